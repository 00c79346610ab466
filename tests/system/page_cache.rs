//! Reads through the page cache of a file that changes while it is open.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Mounts, Process, eventually};
use rustix::fs::{AtFlags, StatxFlags, statx};
use rustix::process::Signal;
use std::fs::{self, File, OpenOptions};
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

/// Repeats each step on its own thread until `work` returns.
fn while_repeating(
    steps: &[&(dyn Fn() -> Result<()> + Sync)],
    work: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let is_done = &AtomicBool::new(false);
    std::thread::scope(|threads| {
        let mut running = Vec::new();
        for step in steps {
            running.push(threads.spawn(move || -> Result<()> {
                while !is_done.load(Ordering::Relaxed) {
                    step()?;
                }
                Ok(())
            }));
        }
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        running
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .and(result)
    })
}

fn read_without_fstat(path: &Path) -> Result<Vec<u8>> {
    let mut contents = Vec::new();
    File::open(path)?
        .take(u64::MAX)
        .read_to_end(&mut contents)?;
    Ok(contents)
}

fn list(dir: &Path) -> std::io::Result<()> {
    fs::read_dir(dir)?.try_for_each(|entry| entry.map(drop))
}

/// S12.
#[test]
fn an_open_reader_sees_every_change_that_fstat_shows() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("state");
    fs::write(&here, "v0")?;
    let reader = File::open(there)?;
    for version in ["v0", "v1", "v2", "longer v3", "longer v4"] {
        File::options()
            .write(true)
            .open(&here)?
            .write_all(version.as_bytes())?;
        let modified = fs::metadata(&here)?.modified()?;
        eventually(MINUTE, "the new mtime", || {
            ensure!(reader.metadata()?.modified()? == modified);
            Ok(())
        })?;
        let mut read = vec![0; 64];
        let length = reader.read_at(&mut read, 0)?;
        read.truncate(length);
        assert_eq!(String::from_utf8(read)?, version);
    }
    drop(reader);
    mounts.stop()
}

/// S11, S12. The kernel's readahead sends concurrent requests before and beyond the new end of the file.
#[test]
fn a_file_that_another_mount_has_truncated_is_read_to_its_new_end() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    for round in 0..100 {
        let [here, there] = mounts.files(&format!("f{round}"));
        let length = 5000 + 500 * round;
        fs::write(&here, vec![1; 200_000])?;
        let held = File::open(&there)?;
        File::options().write(true).open(&here)?.set_len(length)?;
        let mut reader = match round % 4 {
            0 => File::open(&there)?,
            1 => File::open(format!("/proc/self/fd/{}", held.as_raw_fd()))?,
            _ => held,
        };
        // `read_to_end` would refresh the size with `fstat`, and hide EINTR.
        let (mut read, mut buffer) = (0, [0; 8192]);
        while let count @ 1.. = reader.read(&mut buffer)? {
            assert!(!buffer[..count].contains(&0), "round {round}, {read}");
            read += count as u64;
        }
        // An earlier open may have prefetched the old contents.
        let is_old = round % 4 > 1 && read > length;
        assert!(read == length || is_old, "round {round}, {read}");
    }
    mounts.stop()
}

/// S12.
#[test]
fn concurrent_readers_get_no_zeros_beyond_the_end_of_a_truncated_file() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    for round in 0..50 {
        let [here, there] = mounts.files(&format!("f{round}"));
        fs::write(&here, vec![1; 200_000])?;
        let held = &File::open(&there)?;
        File::options().write(true).open(&here)?.set_len(5000)?;
        std::thread::scope(|threads| {
            for offset in (5000..200_000).step_by(30_000) {
                threads.spawn(move || {
                    let read = held.read_exact_at(&mut [0], offset).map_err(|e| e.kind());
                    assert_eq!(
                        read,
                        Err(ErrorKind::UnexpectedEof),
                        "round {round}, {offset}"
                    );
                });
            }
        });
    }
    mounts.stop()
}

/// S12. The kernel drops the last page of a large file long after it has raised the size.
#[test]
fn a_reader_at_the_end_gets_no_zeros_when_another_thread_notices_an_append() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("log");
    let length = 8_000_100;
    fs::write(&here, vec![1; length])?;
    let held = File::open(&there)?;
    for end in (length as u64..).take(20) {
        ensure!(fs::read(&there)?.len() as u64 == end);
        File::options().append(true).open(&here)?.write_all(&[2])?;
        let (mut byte, deadline) = ([9], Instant::now() + MINUTE);
        std::thread::scope(|threads| {
            let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
            let held = &held;
            threads.spawn(move || statx(held, "", flags, StatxFlags::SIZE).unwrap());
            while held.read_at(&mut byte, end)? == 0 {
                ensure!(Instant::now() < deadline, "the append is not visible");
            }
            Ok(())
        })?;
        assert_eq!(byte, [2], "offset {end}");
    }
    drop(held);
    mounts.stop()
}

/// S12. Each of these replies carries the new size.
#[test]
fn a_reader_sees_an_append_after_a_listing_a_link_or_a_change_of_times() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("log");
    let length = 8_000_100;
    fs::write(&here, vec![1; length])?;
    let (held, dir) = (File::open(&there)?, mounts.place(1)?);
    for end in (length as u64..).take(12) {
        ensure!(fs::read(&there)?.len() as u64 == end);
        File::options().append(true).open(&here)?.write_all(&[2])?;
        let notice = || match end % 3 {
            0 => list(dir),
            1 => fs::hard_link(&there, dir.join(end.to_string())),
            _ => held.set_modified(std::time::UNIX_EPOCH),
        };
        let (mut byte, deadline) = ([9], Instant::now() + MINUTE);
        std::thread::scope(|threads| {
            threads.spawn(|| notice().unwrap());
            while held.read_at(&mut byte, end)? == 0 {
                ensure!(Instant::now() < deadline, "the append is not visible");
            }
            Ok(())
        })?;
        assert_eq!(byte, [2], "offset {end}");
    }
    drop(held);
    mounts.stop()
}

#[test]
fn fstat_shows_an_append_without_datanodes() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("log");
    fs::write(&here, vec![1; 200_000])?;
    let held = File::open(there)?;
    held.read_exact_at(&mut [0], 199_999)?;
    let mut writer = File::options().append(true).open(&here)?;
    writer.write_all(&[2])?;
    writer.sync_all()?;
    drop(writer);
    mounts.kill_datanodes()?;
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
    assert_eq!(statx(&held, "", flags, StatxFlags::SIZE)?.stx_size, 200_001);
    drop(held);
    mounts.kill(0)?;
    mounts.stop()
}

/// S13. After a truncation, the next open invalidates the pages, while the write waits for its lease.
#[test]
fn a_read_during_a_write_leaves_no_old_contents_in_the_cache() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [file, _] = mounts.files("f");
    fs::write(&file, [0; 1000])?;
    let write = || -> Result<()> {
        for round in 1..=100 {
            let writer = File::options().read(true).write(true).open(&file)?;
            let mut read = [0; 1000];
            writer.set_len(1000)?;
            writer.read_exact_at(&mut read, 0)?;
            writer.write_all_at(&[round; 1000], 0)?;
            writer.read_exact_at(&mut read, 0)?;
            ensure!(read == [round; 1000], "round {round} read {}", read[0]);
        }
        Ok(())
    };
    while_repeating(&[&|| read_without_fstat(&file).map(drop)], write)?;
    mounts.stop()
}

/// Writes a page and then one byte of a mapped file, which delays the request while that file's mount is paused.
const DELAYED_WRITE: &str = "
import mmap, os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
file = os.open(sys.argv[1], os.O_RDWR)
source = mmap.mmap(os.open(sys.argv[2], os.O_RDONLY), 1, prot=mmap.PROT_READ)
print('ready', flush=True)
signal.sigwait([signal.SIGUSR1])
os.pwritev(file, [b'n' * mmap.PAGESIZE, source], 0)
print('read', os.pread(file, 1, 0).decode(), flush=True)
";

/// S13. The pages are invalidated and read again after the kernel has copied a write, but before it sends the request.
#[test]
fn a_read_that_overtakes_a_write_leaves_no_old_contents_in_the_cache() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 1)?;
    let paused = mounts.add(&[])?;
    let (length, mut stale) = (1 << 18, Vec::new());
    for invalidation in ["open", "size", "notification"] {
        let [here, there] = mounts.files(invalidation);
        let source = format!("{invalidation}.source");
        fs::write(there.with_file_name(&source), "s")?;
        fs::write(&there, vec![b'a'; length])?;
        let mut command = Command::new("python3");
        command.args(["-c", DELAYED_WRITE]).arg(&here);
        let mut writer = Process::start("writer", command.arg(mounts.place(paused)?.join(source)))?;
        writer.line(MINUTE, |line| line == "ready")?;
        let reader = File::open(&here)?;
        let first_byte_becomes = |expected: u8| {
            eventually(MINUTE, "the first byte", || {
                let mut byte = [0];
                reader.read_exact_at(&mut byte, 0)?;
                ensure!(byte == [expected], "it is {:?}", char::from(byte[0]));
                Ok(())
            })
        };
        let overtake = || -> Result<()> {
            writer.signal(Signal::USR1)?;
            first_byte_becomes(b'n')?;
            let offset = if invalidation == "size" { length } else { 1 };
            let remote = File::options().write(true).open(&there)?;
            remote.write_all_at(b"b", offset as u64)?;
            drop(remote);
            let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
            match invalidation {
                "open" => drop(File::open(&here)?),
                _ => drop(statx(&reader, "", flags, StatxFlags::SIZE)?),
            }
            first_byte_becomes(b'a')
        };
        mounts.signal(paused, Signal::STOP)?;
        let overtaken = overtake();
        mounts.signal(paused, Signal::CONT)?;
        overtaken?;
        if writer.line(MINUTE, |line| line.starts_with("read "))? != "read n" {
            stale.push(invalidation);
        }
        writer.wait(MINUTE)?;
    }
    ensure!(stale.is_empty(), "old contents after {stale:?}");
    mounts.stop()
}

/// S11. A listing may have attributes that are a second old.
#[test]
fn concurrent_listings_do_not_end_a_read_early() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let append_and_read = |[here, there]: [PathBuf; 2], options: &OpenOptions| {
        fs::create_dir(&here)?;
        fs::write(here.join("log"), "")?;
        let stat_all = || -> Result<()> {
            Ok(fs::read_dir(&there)?.try_for_each(|entry| entry?.metadata().map(drop))?)
        };
        while_repeating(&[&|| Ok(list(&there)?), &stat_all, &stat_all], || {
            for round in 1..=200 {
                File::options()
                    .append(true)
                    .open(here.join("log"))?
                    .write_all(&[1; 100])?;
                let mut read = [0; 32768];
                let mut reader = options.open(there.join("log"))?;
                let length = reader.read(&mut read)?;
                ensure!(
                    read[..length] == vec![1; 100 * round],
                    "round {round} with {options:?}: {length} bytes"
                );
                ensure!(reader.read(&mut read)? == 0, "round {round}: extra bytes");
            }
            Ok(())
        })
    };
    std::thread::scope(|threads| {
        for mode in ["r", "r+", "a+"] {
            let (dirs, mut options) = (mounts.files(mode), File::options());
            options.read(true).write(mode == "r+").append(mode == "a+");
            threads.spawn(move || append_and_read(dirs, &options).unwrap());
        }
    });
    mounts.stop()
}

/// S11.
#[test]
fn concurrent_opens_all_see_a_closed_file() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("f");
    for round in 0..100 {
        let contents = vec![round; 100_000];
        fs::write(&here, &contents)?;
        std::thread::scope(|threads| {
            for _ in 0..4 {
                threads.spawn(|| {
                    assert!(
                        read_without_fstat(&there).unwrap() == contents,
                        "round {round}"
                    )
                });
            }
        });
    }
    mounts.stop()
}

/// S25. The NameNode grants the lock to one of them, and the mount to the others.
#[test]
fn concurrent_shared_locks_all_see_the_last_write() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("f");
    let writer = File::create(&here)?;
    let readers = [(); 4].map(|()| File::open(&there).unwrap());
    for round in 0..100 {
        writer.lock()?;
        fs::write(&here, vec![round; 100_000])?;
        writer.unlock()?;
        std::thread::scope(|threads| {
            for reader in &readers {
                threads.spawn(move || {
                    let mut read = vec![0; 100_000];
                    reader.lock_shared().unwrap();
                    reader.read_exact_at(&mut read, 0).unwrap();
                    reader.unlock().unwrap();
                    assert!(read.iter().all(|byte| *byte == round), "round {round}");
                });
            }
        });
    }
    drop((writer, readers));
    mounts.stop()
}

/// S25.
#[test]
fn a_locally_granted_lock_revalidates_the_open_files_of_its_process() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let ([here, there], [_, lock]) = (mounts.files("data"), mounts.files("lock"));
    fs::write(&here, "old")?;
    let (data, mut read) = (File::open(there)?, [0; 3]);
    data.read_exact_at(&mut read, 0)?;
    fs::write(&here, "new")?;
    // Another process, without the data file, obtains the grant.
    ensure!(
        Command::new("flock")
            .arg(&lock)
            .arg("true")
            .status()?
            .success()
    );
    File::open(lock)?.lock()?;
    data.read_exact_at(&mut read, 0)?;
    assert_eq!(&read, b"new");
    drop(data);
    mounts.stop()
}
