//! `O_TMPFILE`, `fallocate` and `copy_file_range`.

use crate::test_env;
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Numbers, Up};
use rustix::fs::{AtFlags, CWD, FallocateFlags, Mode, OFlags, fallocate, linkat, openat};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

const MIB: u64 = 1 << 20;

fn nameless(dir: &Path) -> Result<File> {
    let how = OFlags::TMPFILE | OFlags::RDWR;
    let fd = openat(CWD, dir, how, Mode::from_raw_mode(0o640));
    Ok(File::from(fd.context("open with O_TMPFILE")?))
}

/// S36.
#[test]
fn tmpfile_is_deleted_on_close_unless_linked() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    let dir = up.mount.join("dir");
    fs::create_dir(&dir)?;
    let mut file = nameless(&dir)?;
    file.write_all(b"secret until it is complete")?;
    assert_eq!(file.metadata()?.nlink(), 0);
    assert_eq!(fs::read_dir(&dir)?.count(), 0);
    let mut gone = nameless(&dir)?;
    gone.write_all(&[1; 100_000])?;
    drop(gone);
    let place = format!("/proc/self/fd/{}", file.as_raw_fd());
    let name = dir.join("complete");
    linkat(CWD, place.as_str(), CWD, &name, AtFlags::SYMLINK_FOLLOW)?;
    drop(file);
    let there = fs::metadata(&name)?;
    assert_eq!((there.nlink(), there.mode() & 0o777), (1, 0o640));
    assert_eq!(fs::read(&name)?, b"secret until it is complete");
    // Orphans are reclaimed by a check that runs every second.
    let left = || up.boomfs(&["query", "--json", "? orphan(I, S);"]);
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(60);
    while !left()?.trim().is_empty() {
        ensure!(std::time::Instant::now() < deadline, "left: {}", left()?);
        std::thread::sleep(std::time::Duration::from_millis(200));
    }
    up.stop()
}

/// Applies the operation selected by `what`.
fn step(file: &File, what: u64, offset: u64, length: u64, byte: u8) -> Result<()> {
    let keep = FallocateFlags::KEEP_SIZE;
    match what {
        0..4 => file.write_all_at(&vec![byte; usize::try_from(length.min(300_000))?], offset)?,
        4 => fallocate(file, FallocateFlags::PUNCH_HOLE | keep, offset, length)?,
        5 => fallocate(file, FallocateFlags::ZERO_RANGE, offset, length)?,
        6 => fallocate(file, FallocateFlags::ZERO_RANGE | keep, offset, length)?,
        7 => fallocate(file, FallocateFlags::empty(), offset, length)?,
        8 => fallocate(file, keep, offset, length)?,
        9 => file.set_len(offset)?,
        _ => file.sync_data()?,
    }
    Ok(())
}

fn whole(path: &Path) -> Result<Vec<u8>> {
    let mut all = Vec::new();
    File::open(path)?.read_to_end(&mut all)?;
    Ok(all)
}

/// S10.
#[test]
fn holes_and_zeros_are_as_in_a_local_file() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--block-size", "1MiB"])?;
    for seed in 1..=4 {
        let places = [
            up.mount.join(format!("{seed}")),
            env.path(&format!("local-{seed}")),
        ];
        let open = |path| {
            File::options()
                .create_new(true)
                .read(true)
                .write(true)
                .open(path)
        };
        let files = [open(&places[0])?, open(&places[1])?];
        let mut numbers = Numbers(seed);
        for n in 0..60 {
            let (what, offset) = (numbers.below(11), numbers.below(5 * MIB));
            let length = 1 + numbers.below(3 * MIB);
            // Often a whole block.
            let offset = if what % 2 == 0 {
                offset / MIB * MIB
            } else {
                offset
            };
            let done = files
                .each_ref()
                .map(|file| step(file, what, offset, length, n as u8));
            for done in done {
                done.with_context(|| {
                    format!("seed {seed}, step {n}: {what} at {offset}, {length} bytes")
                })?;
            }
            let sizes = [files[0].metadata()?.len(), files[1].metadata()?.len()];
            ensure!(
                sizes[0] == sizes[1],
                "seed {seed}, step {n}: {what}: {sizes:?}"
            );
        }
        ensure!(whole(&places[0])? == whole(&places[1])?, "seed {seed}");
    }
    // Punching a hole frees whole blocks.
    let file = File::create(up.mount.join("punched"))?;
    file.write_all_at(&vec![1; 4 << 20], 0)?;
    file.sync_all()?;
    let how = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    fallocate(&file, how, MIB, 2 * MIB + 4096)?;
    drop(file);
    let blocks = up.boomfs(&[
        "query",
        "--json",
        "? fileblock(I, O, B), dentry(_, \"punched\", I);",
    ])?;
    assert_eq!(blocks.lines().count(), 2, "{blocks}");
    up.stop()
}

/// S37.
#[test]
fn copy_file_range_runs_on_the_datanodes() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--block-size", "1MiB"])?;
    env.sh(
        &up.mount,
        "head -c 9999999 /dev/urandom > original
         truncate -s 12M original
         printf end >> original",
    )?;
    let before = boomfs_fuse_mount::stats(&up.mount)?.traffic;
    let (from, to) = (
        File::open(up.mount.join("original"))?,
        File::create(up.mount.join("copy"))?,
    );
    let length = from.metadata()?.len();
    let mut copied = 0;
    while copied < length {
        let more =
            rustix::fs::copy_file_range(&from, None, &to, None, usize::try_from(length - copied)?)?;
        ensure!(more > 0, "{copied} of {length} bytes are copied");
        copied += more as u64;
    }
    drop(to);
    let after = boomfs_fuse_mount::stats(&up.mount)?.traffic;
    assert!(
        after.written_bytes - before.written_bytes < MIB,
        "{after:?}"
    );
    env.sh(&up.mount, "cmp original copy")?;
    // The copy is independent of the original.
    env.sh(
        &up.mount,
        "printf XYZ | dd of=copy bs=1 seek=2000000 conv=notrunc status=none
         printf ABC | dd of=original bs=1 seek=5000000 conv=notrunc status=none
         test $(cmp -l original copy | wc -l) -le 6
         dd if=original bs=1 skip=5000000 count=3 status=none | grep -q ABC
         dd if=copy bs=1 skip=2000000 count=3 status=none | grep -q XYZ
         rm original
         tail -c 3 copy | grep -q end",
    )?;
    up.stop()
}
