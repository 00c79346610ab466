//! Changes in delegated directories are visible to other clients.

use crate::{MINUTE, lab};
use anyhow::{Result, ensure};
use boomfs_tests::{Fuse, Mounts, Up, eventually, fuse};
use std::fs::{self, File};
use std::path::Path;

fn names(dir: &Path) -> Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.sort();
    Ok(names)
}

/// S31.
#[test]
fn what_one_mount_did_the_other_finds_at_once() -> Result<()> {
    if fuse()? == Fuse::Skip {
        return Ok(());
    }
    let lab = lab()?;
    let mounts = Mounts::start(&lab, 3, 3)?;
    for round in 0..20 {
        let [here, there] = mounts.files(&format!("d{round}"));
        fs::create_dir(&here)?;
        fs::create_dir(here.join("below"))?;
        for n in 0..30 {
            fs::write(here.join("below").join(format!("f{n}")), format!("{n}\n"))?;
        }
        fs::rename(here.join("below/f0"), here.join("f"))?;
        fs::remove_file(here.join("below/f1"))?;
        // The data of a file that was just closed is visible too.
        let read = fs::read_to_string(there.join("below/f29"))?;
        ensure!(read == "29\n", "{read:?} in round {round}");
        ensure!(fs::read_to_string(there.join("f"))? == "0\n");
        ensure!(names(&there.join("below"))?.len() == 28);
        // Changes are also visible in the other direction.
        fs::write(there.join("below/f2"), "theirs\n")?;
        fs::remove_file(there.join("f"))?;
        ensure!(fs::read_to_string(here.join("below/f2"))? == "theirs\n");
        // The kernel may cache a name for a second.
        eventually(MINUTE, "the end of the file", || {
            ensure!(!here.join("f").exists(), "it is still there");
            Ok(())
        })?;
    }
    mounts.stop()
}

#[test]
fn the_last_page_of_what_was_just_written_needs_no_datanode() -> Result<()> {
    if fuse()? == Fuse::Skip {
        return Ok(());
    }
    let lab = lab()?;
    let mut mounts = Mounts::start(&lab, 1, 1)?;
    let [here, _] = mounts.files("d");
    fs::create_dir(&here)?;
    let file = here.join("f");
    // The kernel keeps the first page, and not the second, which is not full.
    let written = "0123456789".repeat(500);
    fs::write(&file, &written)?;
    File::open(&file)?.sync_all()?;
    mounts.kill_datanodes()?;
    ensure!(fs::read_to_string(&file)? == written);
    mounts.stop()
}

/// S31.
#[test]
fn observers_see_closed_files_and_leave_the_delegation() -> Result<()> {
    if fuse()? == Fuse::Skip {
        return Ok(());
    }
    let lab = lab()?;
    let up = Up::start(&lab, &["--datanodes", "1"])?;
    fs::create_dir(up.mount.join("d"))?;
    let rows = |query| anyhow::Ok(up.boomfs(&["query", "--json", query])?.lines().count());
    for (round, observer) in ["status", "lost", "quota"].into_iter().enumerate() {
        for n in 0..100 {
            fs::write(up.mount.join(format!("d/{observer}{n}")), "bytes")?;
        }
        assert_eq!(rows("? file(Path, _, 5);")?, 100 * (round + 1));
        up.boomfs(&[observer])?;
        assert_eq!(rows("? loan(Dir, _);")?, 1, "after {observer}");
    }
    up.stop()
}
