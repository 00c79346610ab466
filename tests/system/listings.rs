//! Listing a directory that changes meanwhile.

use crate::lab;
use anyhow::Result;
use boomfs_tests::{Fuse, Up, fuse};
use std::fs;

/// S18, for directories of less and of more than one page.
#[test]
fn a_listing_ends_while_its_entries_are_replaced() -> Result<()> {
    if fuse()? == Fuse::Skip {
        return Ok(());
    }
    let lab = lab()?;
    let up = Up::start(&lab, &["--datanodes", "1"])?;
    for count in [60, 300] {
        let dir = up.mount.join(count.to_string());
        fs::create_dir(&dir)?;
        let files: Vec<_> = (0..count).map(|n| dir.join(n.to_string())).collect();
        files.iter().try_for_each(|file| fs::write(file, ""))?;
        let mut listed = Vec::new();
        for entry in fs::read_dir(&dir)?.take(2 * count) {
            let path = entry?.path();
            fs::rename(&path, dir.join("aside"))?;
            fs::rename(dir.join("aside"), &path)?;
            listed.push(path);
        }
        assert_eq!(listed, files);
        assert_eq!(fs::read_dir(&dir)?.count(), count);
    }
    up.stop()
}
