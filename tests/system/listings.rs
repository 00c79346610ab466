//! Listing a directory that changes meanwhile.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Mounts, Up, eventually};
use std::fs;
use std::io::Write;

/// S18, for directories of less and of more than one page.
#[test]
fn a_listing_ends_while_its_entries_are_replaced() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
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

/// S18. The second listing within a second is remembered, and later ones only revalidate it.
#[test]
fn a_repeated_listing_shows_the_changes_of_another_mount_at_once() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("d");
    fs::create_dir(&there)?;
    env.sh(&there, "touch $(seq 300)")?;
    let mut open = rustix::fs::Dir::read_from(fs::File::open(&here)?)?;
    for added in 1..=5 {
        for _ in 0..3 {
            assert_eq!(fs::read_dir(&here)?.count(), 299 + added);
        }
        fs::write(there.join(format!("new-{added}")), "")?;
        open.rewind();
        assert_eq!(open.by_ref().count(), 2 + 300 + added);
    }
    drop(open);
    mounts.stop()
}

/// S11, S13. Lookups that are served from a prefetched page do not hide a change from `open`.
#[test]
fn prefetched_attributes_do_not_hide_a_closed_file() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("d");
    fs::create_dir(&there)?;
    env.sh(&there, "touch $(seq 200)")?;
    for n in (1..=200).step_by(20) {
        (n..n + 18).try_for_each(|n| fs::metadata(here.join(n.to_string())).map(drop))?;
        let [grown, replaced] = [n + 18, n + 19].map(|n| n.to_string());
        fs::write(there.join(&grown), "grown")?;
        fs::write(there.join("new"), "replaced")?;
        fs::rename(there.join("new"), there.join(&replaced))?;
        assert_eq!(fs::read_to_string(here.join(&grown))?, "grown");
        assert_eq!(fs::read_to_string(here.join(&replaced))?, "replaced");
    }
    mounts.stop()
}

/// S13. The kernel takes only the first names of a listing, so later lookups are served from the prefetched page.
#[test]
fn prefetched_attributes_do_not_hide_the_changes_of_their_own_mount() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(
        &env,
        &["--datanodes", "1", "-o", "attr_timeout=3600,dirsync"],
    )?;
    let place = env.mountpoint("cached")?.display().to_string();
    let options = "attr_timeout=3600";
    let mut cached = env.start(&["mount", &place, "--data", "data", "-o", options])?;
    cached.ready(MINUTE)?;
    let prepare = "mkdir d; cd d; touch $(seq 600); echo moved > moved
        for f in changed removed replaced; do touch $f $f.alone; ln $f $f.link; done";
    let change = "cd d; ls -f > /dev/null; chmod 600 changed changed.alone; unlink removed; unlink removed.alone
        mv moved replaced; mv 600 replaced.alone
        names=; for f in changed removed replaced; do for end in '' .link .alone; do names=\"$names $f$end\"; done; done
        for f in $names moved 600; do stat -c '%n %a %h %s' $f 2> /dev/null || echo $f is missing; done";
    fs::create_dir(env.path("local"))?;
    env.sh(&env.path("local"), prepare)?;
    env.sh(&up.mount, prepare)?;
    let expected = env.sh(&env.path("local"), change)?;
    assert_eq!(env.sh(&env.path("cached"), change)?, expected);
    cached.stop(MINUTE)?;
    up.stop()
}

#[test]
fn bench_covers_new_and_existing_directories_and_cleans_up() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let mount = up.mount.display().to_string();
    let args = [
        "bench",
        &mount,
        "--baseline",
        &mount,
        "--time=1",
        "--files=8",
        "--threads=1",
        "--json",
    ];
    let output = env.boomfs(&args)?.ok()?;
    let count = |kind| {
        output
            .matches(&format!(r#""directories":"{kind}""#))
            .count()
    };
    assert_eq!((count("existing"), count("new")), (8, 13));
    assert_eq!(fs::read_dir(&up.mount)?.count(), 0);
    up.stop()
}

/// S11. A scan reads files ahead, and another mount then overwrites them with as many bytes.
#[test]
fn prefetched_contents_do_not_hide_a_closed_file() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let [here, there] = mounts.files("d");
    fs::create_dir(&there)?;
    let contents = |n: u64, version: &str| format!("{version} {n:5}").repeat(500);
    (0..40).try_for_each(|n| fs::write(there.join(n.to_string()), contents(n, "old")))?;
    assert_eq!(fs::read_dir(&here)?.count(), 40);
    let read = |n: u64| fs::read_to_string(here.join(n.to_string()));
    for n in 0..20 {
        assert_eq!(read(n)?, contents(n, "old"));
    }
    eventually(MINUTE, "reads beyond the twentieth file", || {
        let traffic = boomfs_fuse_mount::stats(mounts.place(0)?)?.traffic;
        ensure!(traffic.read_bytes >= 24 * 4500, "{traffic:?}");
        Ok(())
    })?;
    for n in 20..40 {
        let mut file = fs::File::options()
            .write(true)
            .open(there.join(n.to_string()))?;
        file.write_all(contents(n, "new").as_bytes())?;
        drop(file);
        assert_eq!(read(n)?, contents(n, "new"));
    }
    mounts.stop()
}
