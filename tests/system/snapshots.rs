//! Snapshots and clones, through mounts and the command line. The oracle is a local directory.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Mounts, Numbers, Process, TestEnv, Up, eventually};
use rustix::process::Signal;
use std::path::Path;
use std::process::Command;

/// Names, types, modes, link counts and targets, then the contents.
const DESCRIBE: &str = "find . -printf '%p %y %m %l\\n' | LC_ALL=C sort; find . -type f -printf '%p %n\\n' | LC_ALL=C sort; \
                        find . -type f | LC_ALL=C sort | xargs -r md5sum";

/// A shell script of random changes. Those that fail do so on both sides.
fn changes(numbers: &mut Numbers, count: usize) -> String {
    let mut script = String::new();
    for _ in 0..count {
        let mut dir = || {
            *numbers
                .pick(&[".", "a", "b", "a/a", "a/b", "b/a"])
                .unwrap_or(&".")
        };
        let (here, there) = (dir(), dir());
        let file = format!("{here}/f{}", numbers.below(3));
        let other = format!("{there}/f{}", numbers.below(3));
        let (n, size) = (numbers.draw() % 1000, numbers.below(200_000));
        script += &match numbers.below(13) {
            0 | 1 => format!("mkdir -p {here}; yes {n} | head -c {size} >{file}"),
            2 => format!("echo {n} >>{file}"),
            3 | 4 => format!("echo {n} | dd of={file} bs=1 seek={size} conv=notrunc"),
            5 => format!("truncate -s {size} {file}"),
            6 => format!("rm {file}"),
            7 => format!("mv -T {file} {other}"),
            8 => format!("ln -T {file} {other}"),
            9 => format!("mv -T {here} {there}"),
            10 => format!("chmod 7{}0 {file}", n % 8),
            11 => format!("ln -sfT {n} {here}/link"),
            _ => format!("rm -r {here}/a; fallocate -p -o {size} -l 70000 {other}"),
        };
        script += " 2>/dev/null || true\n";
    }
    format!("set +e; exec 2>/dev/null\n{script}")
}

fn until(what: &str, holds: impl Fn() -> Result<bool>) -> Result<()> {
    eventually(MINUTE, what, || holds()?.then_some(()).context("not yet"))
}

fn describe(env: &TestEnv, dir: &Path) -> Result<String> {
    env.sh(dir, DESCRIBE)
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn snapshots_keep_their_trees_through_random_changes_and_a_failover() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 3, 3)?;
    let namenodes = mounts.cluster.addrs().join(",");
    let boomfs = |args: &[&str]| {
        env.boomfs(&[args, &["--namenodes", &namenodes]].concat())?
            .ok()
    };
    let fs = |args: &[&str]| {
        env.boomfs(&[&["fs", "--namenodes", &namenodes], args].concat())?
            .ok()
    };
    let ([one, other], local) = (mounts.files("d"), env.path("local"));
    std::fs::create_dir(&one)?;
    std::fs::create_dir(&local)?;
    let (mut numbers, mut expected) = (Numbers(51), Vec::new());
    for round in 0..6 {
        let script = changes(&mut numbers, 40);
        env.sh(&one, &script)?;
        env.sh(&local, &script)?;
        let name = format!("s{round}");
        boomfs(&["snapshot", "create", "/d", &name])?;
        let files = env.sh(
            &local,
            "find . -type f -printf '/d/%P,%s\\n' | LC_ALL=C sort",
        )?;
        expected.push((name, describe(&env, &local)?, files));
        if round == 2 {
            mounts.kill_leader()?;
        }
    }
    let script = changes(&mut numbers, 40);
    env.sh(&one, &script)?;
    env.sh(&local, &script)?;
    assert_eq!(describe(&env, &other)?, describe(&env, &local)?);

    // Deleting snapshots passes their versions to the older ones.
    for gone in [4, 1] {
        boomfs(&["snapshot", "delete", "/d", &expected.remove(gone).0])?;
    }
    let is_empty = |query: &str| Ok(boomfs(&["query", "--json", query])?.is_empty());
    until("the purge", || is_empty("? deleted_snapshot(Id);"))?;
    assert_eq!(env.sh(&other, "ls .snapshot")?, "s0\ns2\ns3\ns5\n");
    // A known path, or a known inode, gets another plan than a scan.
    let lines = expected.iter().flat_map(|(_, _, files)| files.lines());
    let paths = Vec::from_iter(lines.filter_map(|line| Some(line.rsplit_once(',')?.0)));
    let by_path = format!("? r(P, S) :- P in {paths:?}, file(P, _, S);");
    let by_inode = "? r(P, S) :- Files := list<I> { inode(I, file) }, F in Files, file(P, F, S);";
    for (name, tree, files) in &expected {
        assert_eq!(
            describe(&env, &other.join(".snapshot").join(name))?,
            *tree,
            "{name}"
        );
        for query in ["? r(P, S) :- file(P, _, S);", &by_path, by_inode] {
            let rows = boomfs(&["query", "--at", name, "--format", "csv", query])?;
            assert_eq!(
                Vec::from_iter(rows.lines().skip(1)),
                Vec::from_iter(files.lines()),
                "{name}: {query}"
            );
        }
    }
    fs(&["clone", "/d/.snapshot/s2", "/copy"])?;
    for (name, tree, _) in &expected {
        boomfs(&["snapshot", "restore", "/d", name])?;
        assert_eq!(
            boomfs(&["snapshot", "diff", "/d", name])?
                .lines()
                .find(|line| !line.starts_with("renamed")),
            None,
            "{name}"
        );
        until(name, || Ok(describe(&env, &other)? == *tree))?;
    }
    let [copy, _] = mounts.files("copy");
    assert_eq!(describe(&env, &copy)?, expected[1].1);
    env.sh(&copy, &changes(&mut numbers, 40))?;
    assert_eq!(describe(&env, &one.join(".snapshot/s2"))?, expected[1].1);
    boomfs(&["fsck"])?;

    boomfs(&["snapshot", "delete", "/d", "s0", "s5", "s2", "s3"])?;
    // Each restore has left the snapshot that undoes it.
    let safety = boomfs(&["query", "--format=csv", "? r(N) :- snapshot(Name: N);"])?;
    let safety = Vec::from_iter(safety.lines().skip(1));
    assert_eq!(safety.len(), expected.len(), "{safety:?}");
    boomfs(&[&["snapshot", "delete", "/d"], safety.as_slice()].concat())?;
    fs(&["rm", "-r", "/d", "/copy"])?;
    let left = "left(1) :- block(_); left(2) :- past_inode(_); left(3) :- past_dentry(_); \
                left(4) :- snapshot_slot(_); left(5) :- block_ref(_); left(6) :- block_holes(_); ? left(What);";
    until("all space", || is_empty(left))?;
    boomfs(&["fsck"])?;
    mounts.stop()
}

#[test]
fn snapshots_are_read_only_and_can_be_compared_and_scheduled() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 1)?;
    let namenodes = mounts.cluster.addrs().join(",");
    let run = |args: &[&str]| env.boomfs(&[args, &["--namenodes", &namenodes]].concat());
    let boomfs = |args: &[&str]| run(args)?.ok();
    let fs = |args: &[&str]| {
        env.boomfs(&[&["fs", "--namenodes", &namenodes], args].concat())?
            .ok()
    };
    let [one, other] = mounts.files("");
    env.sh(
        &one,
        "mkdir -p d/old/sub d/gone; cd d; echo 1 >old/sub/same; echo 22 >gone/f; echo 333 >edited; \
                  echo secret >private; chmod 600 private",
    )?;
    assert_eq!(
        boomfs(&["snapshot", "create", "/d", "a"])?,
        "/d/.snapshot/a\n"
    );
    env.sh(&one, "cd d; mv old new; rm -r gone; echo more >>edited; mkdir made; touch made/f; chmod 644 private")?;
    boomfs(&["snapshot", "create", "/d", "b"])?;
    env.sh(&one, "cd d; rm made/f; mv new/sub/same .")?;
    assert_eq!(
        boomfs(&["snapshot", "diff", "/d", "a", "b"])?,
        "modified /d\nmodified /d/edited\ndeleted  /d/gone\ndeleted  /d/gone/f\ncreated  /d/made\ncreated  /d/made/f\n\
         renamed  /d/old -> /d/new\nmodified /d/private\n"
    );
    assert_eq!(
        boomfs(&[
            "query",
            "--at",
            "/d/.snapshot/a",
            "--format",
            "csv",
            "? r(F, D, B) :- du(\"/d\", F, D, B);"
        ])?
        .lines()
        .last(),
        Some("4,4,16")
    );
    // The first version of `edited`, and `gone/f` once it is reaped.
    until("exclusive space", || {
        Ok(boomfs(&["snapshot", "list", "--json"])?.contains("\"exclusive_bytes\":7"))
    })?;

    for change in [
        "echo x >>edited",
        "touch new",
        "rm edited",
        "chmod 0 edited",
        "mkdir ../c",
    ] {
        let said = env.sh(
            &other,
            &format!("cd d/.snapshot/a; ({change}) 2>&1 || true"),
        )?;
        ensure!(said.contains("Read-only file system"), "{change}: {said}");
    }
    let as_nobody = "exec 3<d/.snapshot/a; setpriv --reuid 9 cat /dev/fd/3/private 2>&1 || true";
    assert!(env.sh(&other, as_nobody)?.contains("Permission denied"));
    assert_eq!(fs(&["cat", "/d/.snapshot/a/gone/f"])?, "22\n");
    assert!(!env.sh(&other, "ls -a d")?.contains(".snapshot"));
    assert!(run(&["snapshot", "create", "/d", "a"])?.ok().is_err());
    assert!(env.sh(&other, "rm -r d 2>&1 || true")?.contains("busy"));
    assert_eq!(env.sh(&other, "cat d/.snapshot/b/new/sub/same")?, "1\n");

    boomfs(&["snapshot", "schedule", "/d", "--every", "1s", "--keep", "2"])?;
    let scheduled = || env.sh(&other, "ls d/.snapshot | grep '^every1s-20' || true");
    let first = eventually(MINUTE, "a scheduled snapshot", || {
        scheduled()?
            .lines()
            .next()
            .map(str::to_owned)
            .context("none yet")
    })?;
    until("its expiry", || Ok(!scheduled()?.contains(&first)))?;
    assert_eq!(env.sh(&other, "ls d/.snapshot | head -2")?, "a\nb\n");
    mounts.stop()
}

#[test]
fn a_database_that_is_being_written_is_consistent_in_every_snapshot() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 3)?;
    let [one, other] = mounts.files("");
    let script = format!(
        r#"cd {one}; python3 - <<'END'
import os, shutil, sqlite3, subprocess, threading
os.mkdir("d")
done, ready = threading.Event(), threading.Event()
def write():
    db = sqlite3.connect("d/db")
    db.execute("create table t(k integer primary key, v)")
    db.execute("create index i on t(v)")
    while not done.is_set():
        with db:
            db.executemany("replace into t values(abs(random()) % 500, randomblob(300))", [()] * 20)
        ready.set()
writer = threading.Thread(target=write, daemon=True)
writer.start()
assert ready.wait(60)
for n in range(5):
    subprocess.run([os.environ["BOOMFS"], "snapshot", "create", "/d", str(n), "--namenodes", "{namenodes}"], check=True, stdout=subprocess.DEVNULL)
assert writer.is_alive()
done.set()
writer.join()
for n in range(5):
    copy = shutil.copytree(f"{other}/d/.snapshot/{{n}}", f"{copies}{{n}}")
    print(*sqlite3.connect(copy + "/db").execute("pragma integrity_check").fetchone())
END"#,
        one = one.display(),
        namenodes = mounts.cluster.addrs().join(","),
        other = other.display(),
        copies = env.path("copy").display(),
    );
    assert_eq!(env.script(&script)?.ok()?, "ok\n".repeat(5));
    mounts.stop()
}

#[test]
fn a_paused_writer_fails_a_snapshot_and_is_fenced_once_its_session_has_expired() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 3)?;
    let namenodes = mounts.cluster.addrs().join(",");
    let run = |args: &[&str]| env.boomfs(&[args, &["--namenodes", &namenodes]].concat());
    let generations = || run(&["query", "--format", "csv", "? r(G) :- block(_, _, G);"])?.ok();
    let [one, other] = mounts.files("");
    // In a process of its own, because a child of this one would wait for the paused mount when it closes the file.
    let script = format!(
        "import os, signal\nsignal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])\n\
         f = os.open({:?}, os.O_RDWR | os.O_CREAT)\nos.write(f, b'synced')\nos.fsync(f)\nprint('ready', flush=True)\n\
         signal.sigwait([signal.SIGUSR1])\nos.pwrite(f, b'LATER', 0)\nos.fsync(f)",
        one.join("f")
    );
    let mut writer = Process::start("writer", Command::new("python3").args(["-c", &script]))?;
    writer.line(MINUTE, |line| line == "ready")?;
    let before = generations()?;

    mounts.signal(0, Signal::STOP)?;
    let refused = run(&["snapshot", "create", "/", "s"]).and_then(|outcome| outcome.ok());
    let taken = eventually(MINUTE, "the snapshot", || {
        run(&["snapshot", "create", "/", "s"])?.ok()
    });
    mounts.signal(0, Signal::CONT)?;
    let refused = format!("{:#}", refused.err().context("the writer was ignored")?);
    assert!(refused.contains("does not answer"), "{refused}");
    taken?;
    assert_ne!(generations()?, before);

    // The write fails or goes to a copy, depending on when the mount notices.
    writer.signal(Signal::USR1)?;
    writer.wait(MINUTE)?;
    assert_eq!(env.sh(&other, "cat .snapshot/s/f")?, "synced");
    run(&["fsck"])?.ok()?;
    mounts.kill(0)?;
    mounts.stop()
}

#[test]
fn a_restore_fits_its_quota_and_clones_stay_in_their_partition() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--partition", "/part"])?;
    let refusal = |args: &[&str]| -> Result<String> {
        Ok(format!(
            "{:#}",
            up.boomfs(args).err().context("it succeeded")?
        ))
    };
    up.boomfs(&["trash", "enable", "--keep", "1h"])?;
    let dir = up.mount.join("part/d");
    env.sh(&up.mount, "mkdir -p part/d/old; seq 100000 >part/d/old/f")?;
    up.boomfs(&["quota", "/part/d", "--max-bytes", "1M"])?;
    let before = describe(&env, &dir)?;
    up.boomfs(&["snapshot", "create", "/part", "s"])?;
    env.sh(&dir, "mv old new; echo more >>new/f")?;
    let restore = env.boomfs(&["snapshot", "restore", "/part/d", "s", "--data", "data"])?;
    assert_eq!(restore.stderr, "");
    restore.ok()?;
    until("the restored tree", || Ok(describe(&env, &dir)? == before))?;

    assert!(refusal(&["snapshot", "create", "/", "s"])?.contains("cannot span partitions"));
    let clone = env.boomfs(&["fs", "--data", "data", "clone", "/part/d", "/copy"])?;
    assert!(
        clone.stderr.contains("another partition"),
        "{}",
        clone.stderr
    );
    assert_eq!(env.sh(&up.mount, "ls")?, "part\n");
    // These would otherwise describe the present, or nothing.
    let query = "at_snapshot(1); ? file(Path, _, _);";
    assert!(refusal(&["query", query])?.contains("--partition"));
    assert!(
        refusal(&["query", "--partition", "/part", query])?.contains("no snapshot with the ID 1")
    );
    up.stop()
}

#[test]
fn a_restore_can_be_previewed_and_undone_and_snapshots_have_mapped_pages() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let dir = up.mount.join("d");
    env.sh(
        &up.mount,
        "mkdir -p d/sub; ln -s d link; cd d; printf old >mapped; echo 1 >gone",
    )?;
    let script = format!(
        "import mmap, os, signal\nm = mmap.mmap(os.open({:?}, os.O_RDWR), 3)\nm[:] = b'new'\n\
         print('ready', flush=True)\nsignal.pause()",
        dir.join("mapped")
    );
    let mut mapper = Process::start("mapper", Command::new("python3").args(["-c", &script]))?;
    mapper.line(MINUTE, |line| line == "ready")?;
    up.boomfs(&["snapshot", "create", "/d", "s"])?;
    assert_eq!(env.sh(&dir, "cat .snapshot/s/mapped")?, "new");
    drop(mapper);

    let old = describe(&env, &dir)?;
    env.sh(&dir, "mv sub moved; rm gone; echo 2 >made; echo 3 >>mapped")?;
    let new = describe(&env, &dir)?;
    assert_eq!(
        up.boomfs(&[
            "snapshot",
            "restore",
            "/d",
            "s",
            "--dry-run",
            "--safety-snapshot=undo"
        ])?,
        "rename /d/moved -> /d/sub\nmodify /d/mapped\ncreate /d/gone\ndelete /d/made\n/d: dry run; entries to change: 4\n"
    );
    up.boomfs(&[
        "snapshot",
        "restore",
        "/link",
        "s",
        "--safety-snapshot=undo",
    ])?;
    until("the restore", || Ok(describe(&env, &dir)? == old))?;
    up.boomfs(&["snapshot", "restore", "/link", "undo"])?;
    until("its undo", || Ok(describe(&env, &dir)? == new))?;
    assert_eq!(env.sh(&up.mount, "readlink link")?, "d\n");

    // That restore has destroyed something too, and took a snapshot without being asked.
    let automatic = || env.sh(&dir, "ls .snapshot | grep ^before-restore- | xargs");
    let name = automatic()?;
    up.boomfs(&[
        "snapshot",
        "restore",
        "/d",
        name.trim(),
        "--no-safety-snapshot",
    ])?;
    until("the automatic undo", || Ok(describe(&env, &dir)? == old))?;
    env.sh(&dir, "rm gone")?;
    let output = up.boomfs(&["snapshot", "restore", "/d", "s"])?;
    assert_eq!(
        (output.as_str(), automatic()?),
        ("/d: restored; entries changed: 1\n", name)
    );
    up.stop()
}

#[test]
fn the_diff_of_a_deep_tree_fits_the_default_budget() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let script = "boomfs fs mkdir -p /p$(printf '/d%.0s' $(seq 1000)); boomfs snapshot create /p s >/dev/null
        boomfs fs rm -r /p/d; boomfs snapshot diff /p s | grep -c ^deleted";
    assert_eq!(up.sh(script)?, "1000\n");
    up.stop()
}
