//! Calls by path on names that another mount has replaced, renamed or removed.

use crate::kernel::mount_unseen_with;
use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Numbers, Up, eventually};
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// S44. The scenarios are in `paths.c`.
#[test]
fn a_call_by_path_acts_on_the_file_that_has_the_name() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let top = env.path(".");
    fs::write(env.path("paths.c"), include_str!("paths.c"))?;
    env.sh(&top, "cc -o paths paths.c")?;
    let args = ["--datanodes", "1", "--partition", "/part"];
    let up = Up::start(&env, &[&args[..], &["-o", "attr_timeout=0"]].concat())?;
    let place = env.mountpoint("cached")?.display().to_string();
    let options = "attr_timeout=600,delegate=all,allow_other";
    let mut cached = env.start(&["mount", &place, "--data", "data", "-o", options])?;
    cached.ready(MINUTE)?;
    let _unseen = mount_unseen_with(&env, &["-o", "attr_timeout=600"])?;
    up.boomfs(&["trash", "enable", "--keep", "1h"])?;
    let script = "./paths $PWD/mnt/part $PWD/cached/part & first=$!
        mkdir mnt/d; ./paths $PWD/mnt/d $PWD/unseen/d unseen; wait $first";
    env.sh(&top, script)?;
    cached.stop(MINUTE)?;
    up.stop()
}

/// S44.
#[test]
fn a_name_that_was_cached_before_its_directory_was_delegated_is_checked() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let args = ["--datanodes", "1", "--partition", "/part"];
    let up = Up::start(
        &env,
        &[&args[..], &["-o", "attr_timeout=0,dirsync"]].concat(),
    )?;
    let place = env.mountpoint("cached")?.display().to_string();
    let options = "attr_timeout=600,delegate=all";
    let mut cached = env.start(&["mount", &place, "--data", "data", "-o", options])?;
    cached.ready(MINUTE)?;
    let sh = |script: &str| env.sh(&env.path("."), script);
    sh("for d in mnt/p/a mnt/p/b; do mkdir -p $d; echo old > $d/f; done; cat cached/p/a/f cached/p/b/f
        for d in mnt/p/a mnt/p/b; do mv $d $d.1; mkdir $d; echo new > $d/f; done")?;
    let mut round = 0;
    eventually(MINUTE, "the delegation", || {
        round += 1;
        sh(&format!(
            "for n in $(seq 20); do : > cached/p/{round}.$n; done"
        ))?;
        let query = "? r(Dir) :- fqpath('/p', Dir), delegation(Dir);";
        ensure!(
            up.boomfs(&["query", "--stale", "--json", query])?
                .contains("Dir")
        );
        Ok(())
    })?;
    let read = sh("cat cached/p/a/f; : > cached/p/b/g; ls mnt/p/b mnt/p/b.1")?;
    assert_eq!(read, "new\nmnt/p/b:\nf\ng\n\nmnt/p/b.1:\nf\n");
    // The renamed directory itself is delegated, and its parent is not. The top of a partition has a foreign number.
    for top in ["q", "part"] {
        let read = sh(&format!(
            "mkdir -p mnt/{top}/a; echo old > mnt/{top}/a/f; cat cached/{top}/a/f; exec 7< cached/{top}/a
            mv mnt/{top}/a mnt/{top}/a.1; mkdir mnt/{top}/a; echo new > mnt/{top}/a/f; sleep 1.5
            for n in $(seq 100); do : > /proc/self/fd/7/$n; done; cat cached/{top}/a/f"
        ))?;
        assert_eq!(read, "old\nnew\n", "{top}");
    }
    cached.stop(MINUTE)?;
    up.stop()
}

/// S44.
#[test]
fn directories_that_exchange_their_names_are_not_mixed_up() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "-o", "dirsync"])?;
    let place = env.mountpoint("cached")?.display().to_string();
    let options = "attr_timeout=600";
    let mut cached = env.start(&["mount", &place, "--data", "data", "-o", options])?;
    cached.ready(MINUTE)?;
    let script = "mkdir mnt/a mnt/b; printf A > mnt/a/f; printf B > mnt/b/f
        for n in 1 2 3 4; do cat cached/a/f cached/b/f; mv mnt/a mnt/t; mv mnt/b mnt/a; mv mnt/t mnt/b; done";
    assert_eq!(env.sh(&env.path("."), script)?, "ABBAABBA");
    cached.stop(MINUTE)?;
    up.stop()
}

/// S44. The third change in quick succession obtains the delegation of its directory.
#[test]
fn the_change_that_obtains_a_delegation_checks_its_whole_path() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "-o", "attr_timeout=0,dirsync"])?;
    let place = env.mountpoint("cached")?.display().to_string();
    let options = "attr_timeout=600,delegate=all";
    let mut cached = env.start(&["mount", &place, "--data", "data", "-o", options])?;
    cached.ready(MINUTE)?;
    let script = "mkdir -p mnt/a/sub mnt/b; ls cached/a/sub; mv mnt/a mnt/old; mkdir -p mnt/a/sub
        mkdir cached/b/1 cached/b/2 cached/a/sub/new; ls mnt/a/sub mnt/old/sub";
    let listed = env.sh(&env.path("."), script)?;
    assert_eq!(listed, "mnt/a/sub:\nnew\n\nmnt/old/sub:\n");
    cached.stop(MINUTE)?;
    up.stop()
}

/// A call that `two_mounts_agree_with_a_local_directory` makes below a root, and what it returns.
fn random_call(seed: u64, root: &Path) -> io::Result<Vec<u8>> {
    let mut numbers = Numbers(seed);
    let mut directory = || root.join(format!("a{}/b{}", numbers.below(2), numbers.below(2)));
    let (mut first, mut second) = (directory(), directory());
    let mut file = |dir: &Path| dir.join(format!("f{}", numbers.below(4)));
    let (from, to) = (file(&first), file(&second));
    match numbers.below(8) {
        0 => fs::set_permissions(from, fs::Permissions::from_mode(0o600))?,
        1 => fs::remove_file(from)?,
        2 => fs::rename(from, to)?,
        3 => fs::File::create_new(from)?.write_all(&seed.to_le_bytes())?,
        4 => fs::write(from, seed.to_le_bytes())?,
        5 => return fs::read(from),
        swap => {
            if swap == 6 {
                first.pop();
                second.pop();
            }
            let aside = root.join("aside");
            fs::rename(&first, &aside)?;
            if first != second {
                fs::rename(&second, &first)?;
            }
            fs::rename(&aside, &second)?;
        }
    }
    Ok(Vec::new())
}

/// S44. Both mounts keep exchanging the directories that the other has cached.
#[test]
#[ignore = "runs in `.ci/long system`"]
fn two_mounts_agree_with_a_local_directory() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let options = "attr_timeout=600,dirsync";
    let up = Up::start(&env, &["--datanodes", "1", "-o", options])?;
    let place = env.mountpoint("cached")?.display().to_string();
    let mut cached = env.start(&["mount", &place, "--data", "data", "-o", options])?;
    cached.ready(MINUTE)?;
    let script = "for r in local mnt; do mkdir -p $r/a0/b0 $r/a0/b1 $r/a1/b0 $r/a1/b1; done";
    env.sh(&env.path("."), script)?;
    let mut numbers = Numbers(1);
    for step in 0..1500 {
        let (seed, mount) = (numbers.draw(), numbers.below(2));
        let mount = if mount == 0 { "mnt" } else { "cached" };
        let [expected, got] = ["local", mount]
            .map(|root| random_call(seed, &env.path(root)).map_err(|error| error.raw_os_error()));
        assert_eq!(got, expected, "step {step} on {mount}");
    }
    cached.stop(MINUTE)?;
    up.stop()
}
