//! The space that sparse files are charged.

use crate::test_env;
use anyhow::Result;
use boomfs_tests::{Numbers, Up};
use rustix::fs::{FallocateFlags, fallocate};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

const PAGE: u64 = 4096;
const BLOCK: u64 = 1 << 20;

fn open(path: &Path) -> std::io::Result<File> {
    File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(path)
}

/// S23, S38: random writes and punched holes take the same space as on tmpfs, under a quota far below the file's
/// length.
#[test]
fn holes_count_neither_in_du_nor_against_a_quota() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "2", "--block-size", "1M"])?;
    fs::create_dir(up.mount.join("q"))?;
    up.boomfs(&["quota", "/q", "--max-bytes", "3M"])?;
    let (local, image) = (
        env.disk("local", 16)?.join("image"),
        up.mount.join("q/image"),
    );
    for path in [&local, &image] {
        let file = open(path)?;
        for block in 1..=8 {
            file.write_all_at(&[1; PAGE as usize], block * BLOCK - PAGE)?;
        }
        file.sync_all()?;
    }
    let space = |path: &Path| fs::metadata(path).map(|stat| stat.blocks() * 512);
    assert_eq!(space(&image)?, 8 * PAGE);
    let mut numbers = Numbers(1);
    for step in 0..40 {
        let offset = numbers.below(3) * BLOCK + numbers.below(40) * PAGE;
        let length = (1 + numbers.below(20)) * PAGE;
        let punches = numbers.below(3) == 0;
        for path in [&local, &image] {
            let file = open(path)?;
            if punches {
                fallocate(
                    &file,
                    FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                    offset,
                    length,
                )?;
            } else {
                file.write_all_at(&vec![2; length as usize], offset)?;
            }
        }
        assert_eq!(space(&image)?, space(&local)?, "step {step}");
    }
    // `fs::copy` uses copy_file_range, so the DataNodes copy the blocks.
    let copy = up.mount.join("q/copy");
    fs::copy(&image, &copy)?;
    up.stop()?;
    let up = Up::start(&env, &[])?;
    assert_eq!([space(&image)?, space(&copy)?], [space(&local)?; 2]);
    assert!(fs::read(&copy)? == fs::read(&local)?);
    let quota: serde_json::Value = serde_json::from_str(&up.boomfs(&["quota", "--json"])?)?;
    assert_eq!(quota["bytes"], 2 * space(&local)?);
    up.stop()
}
