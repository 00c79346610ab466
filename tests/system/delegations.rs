//! Changes in delegated directories are visible to other clients.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_fuse_mount::Call;
use boomfs_tests::{Mounts, Up, eventually};
use std::fs::{self, File, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::Instant;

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
fn delegated_changes_are_visible_to_other_mounts_at_once() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 3, 3)?;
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
fn last_written_page_is_read_without_a_datanode() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 1)?;
    let [here, _] = mounts.files("d");
    fs::create_dir(&here)?;
    let file = here.join("f");
    // The kernel keeps the first page, and not the second, which is not full.
    let written = "0123456789".repeat(500);
    fs::write(&file, &written)?;
    // A page in a pipe can be invalidated, but not reclaimed.
    let (_reader, pipe) = std::io::pipe()?;
    rustix::fs::sendfile(&pipe, File::open(&file)?, None, 1)?;
    // No open during the background close may take its commit for another mount's change and drop the first page.
    let began = Instant::now();
    for closed in 2.. {
        let _open = File::open(&file)?;
        let stats = boomfs_fuse_mount::stats(&here)?;
        let releases = stats.calls.get(&Call::Release);
        // Another test's child can inherit the writer's descriptor, which delays its release beyond later ones.
        if stats.traffic.undecided == 0 && releases.is_some_and(|all| all.answered() == closed) {
            break;
        }
        ensure!(began.elapsed() < MINUTE, "the close does not finish");
    }
    File::open(&file)?.sync_all()?;
    mounts.kill_datanodes()?;
    ensure!(fs::read_to_string(&file)? == written);
    mounts.stop()
}

/// S31.
#[test]
fn observers_see_closed_files_without_recalling_the_delegation() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    fs::create_dir(up.mount.join("d"))?;
    let rows = |query| anyhow::Ok(up.boomfs(&["query", "--json", query])?.lines().count());
    for (round, observer) in ["status", "lost", "quota"].into_iter().enumerate() {
        for n in 0..100 {
            fs::write(up.mount.join(format!("d/{observer}{n}")), "bytes")?;
        }
        assert_eq!(rows("? file(Path, _, 5);")?, 100 * (round + 1));
        up.boomfs(&[observer])?;
        assert_eq!(rows("? delegation(Dir, _);")?, 1, "after {observer}");
    }
    up.stop()
}

/// S43, S17, S20. The other mount has one file open for reading and one for writing, and reaches a third by a hard link.
#[test]
fn existing_directories_are_delegated_and_stay_coherent() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    env.sh(&up.mount, "mkdir d && touch $(seq -f d/f%g 300) && echo old | tee d/read d/written d/linked && ln d/linked link")?;
    up.stop()?;
    let up = Up::start(
        &env,
        &["--datanodes", "1", "-o", "delegate=new,attr_timeout=0"],
    )?;
    let (there, place) = (up.mount.join("d"), env.mountpoint("all")?);
    let (shown, data) = (place.display().to_string(), up.data.display().to_string());
    let mut mount = env.start(&[
        "mount",
        &shown,
        "--data",
        &data,
        "-o",
        "delegate=all,attr_timeout=0",
    ])?;
    mount.ready(MINUTE)?;
    let here = place.join("d");
    let mut read = File::open(there.join("read"))?;
    let mut written = File::options().append(true).open(there.join("written"))?;
    written.write_all(b"more\n")?;
    let delegations = || {
        anyhow::Ok(
            up.boomfs(&["query", "--json", "? delegation(Dir, _);"])?
                .lines()
                .count(),
        )
    };
    let delegate = || {
        eventually(MINUTE, "a delegation", || {
            env.sh(&here, "chmod 600 f*")?;
            ensure!(delegations()? == 1);
            Ok(())
        })
    };
    delegate()?;

    // Reads elsewhere see every completed change, by name and by descriptor, and leave the delegation.
    fs::set_permissions(here.join("read"), Permissions::from_mode(0o640))?;
    assert_eq!(read.metadata()?.mode() & 0o777, 0o640);
    fs::write(here.join("new"), "new\n")?;
    assert_eq!(fs::read_to_string(there.join("new"))?, "new\n");
    fs::remove_file(here.join("read"))?;
    assert_eq!(read.metadata()?.nlink(), 0);
    assert_eq!(std::io::read_to_string(&mut read)?, "old\n");
    written.sync_all()?;
    assert_eq!(fs::read_to_string(here.join("written"))?, "old\nmore\n");
    assert_eq!(delegations()?, 1);

    // A change elsewhere recalls it, and it is granted again later.
    fs::write(up.mount.join("link"), "through the link\n")?;
    assert_eq!(
        fs::read_to_string(here.join("linked"))?,
        "through the link\n"
    );
    fs::remove_file(there.join("f1"))?;
    assert_eq!((here.join("f1").exists(), delegations()?), (false, 0));
    delegate()?;
    drop((read, written));
    env.sh(&place, "rm -r d")?;
    assert_eq!(names(&up.mount)?, ["link"]);
    mount.stop(MINUTE)?;
    up.stop()
}
