//! Data directories of earlier releases, recorded by `tests/fixtures/record.sh`.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_io::Io;
use boomfs_io::keyring::{self, AUTHORITY, CERTIFICATE};
use boomfs_io::trust::{Authority, Principal};
use boomfs_tests::{TestEnv, Up, eventually};
use boomfs_wire::role;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::FileExt;

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

fn unpack(fixture: &str) -> Result<TestEnv> {
    let env = test_env()?;
    env.sh(
        &env.path("."),
        &format!("tar -xzf '{FIXTURES}/{fixture}.tar.gz'"),
    )?;
    // Tests that start the same fixture must not reach each other's nodes on its recorded ports.
    let any_port = r#"find data -name cluster.json -exec sed -i -E 's/:[0-9]+"/:0"/' {} +"#;
    env.sh(&env.path("."), any_port)?;
    Ok(env)
}

/// Runs a script of the fixtures, and compares its output with that of the fixture's release.
fn compare(env: &TestEnv, fixture: &str, script: &str) -> Result<()> {
    let binary = env!("CARGO_BIN_EXE_boomfs");
    // Keys may be added to JSON output. Those releases showed outdated times and link counts for directories in `inode`.
    // The cursor of the newest change, a write to the clone, moves with the log.
    let comparable = r#"sed -E 's/"max_(files|bytes)":[0-9]+,//g; /"Kind":"dir".*"Nlink":/d; /"write".*clone"/s/"cursor".*//'"#;
    // Queries of those releases returned the rows of each partition.
    let mode = if fixture.starts_with("0.1.") {
        "BOOMFS_PER_PARTITION=1"
    } else {
        ""
    };
    let diff = format!(
        "{comparable} '{FIXTURES}/{fixture}.{script}' >expected && \
         {mode} BOOMFS='{binary}' '{FIXTURES}/{script}.sh' mnt | {comparable} | diff expected -"
    );
    env.sh(&env.path("."), &diff).map(drop)
}

/// The fixture opens with its contents, reaches the current rule level, and keeps new writes across a crash.
fn upgrade<'a>(env: &'a TestEnv, fixture: &str, flags: &[&str]) -> Result<Up<'a>> {
    let up = Up::start(env, flags)?;
    compare(env, fixture, "contents")?;
    eventually(MINUTE, "the rule level", || {
        up.boomfs(&["upgrade", "finish"])?;
        let active = up.boomfs(&["query", "--json", "? rule_level(supported_level());"])?;
        ensure!(active.contains("Level"), "{active}");
        Ok(())
    })?;
    // Enough slots for the NameNodes to compare their digests. `up` ends if they differ.
    let work = "for n in $(seq 20); do echo $n >>large; done; chmod 2644 setgid; chown 4002 setgid; \
        sync large; stat -c %a setgid";
    assert_eq!(env.sh(&up.mount.join("first"), work)?, "2644\n");
    let contents = || env.sh(&env.path("."), &format!("'{FIXTURES}/contents.sh' mnt"));
    let before = contents()?;
    up.kill()?;
    let up = Up::start(env, flags)?;
    assert_eq!(contents()?, before);
    Ok(up)
}

/// Upgrades each fixture, and checks that it no longer has the old format.
fn upgrade_from(format: u8, fixtures: &[&'static str]) -> Result<()> {
    for &fixture in fixtures {
        let env = unpack(fixture)?;
        let up = upgrade(&env, fixture, &["--insecure"]).context(fixture)?;
        up.stop()?;
        let identity = fs::read(env.path("data/namenode/identity"))?;
        let refused = identity.get(6).is_some_and(|found| *found > format);
        ensure!(refused, "the old release must refuse the directory");
    }
    Ok(())
}

#[test]
fn directories_of_format_3_open_with_their_contents() -> Result<()> {
    require_fuse!();
    upgrade_from(3, &["0.1.1/clean", "0.1.1/killed", "0.1.1/uneven"])
}

#[test]
fn directories_of_format_4_open_with_their_contents() -> Result<()> {
    require_fuse!();
    upgrade_from(4, &["0.1.2/killed", "0.1.2/uneven"])
}

#[test]
fn directories_of_format_5_open_with_their_contents() -> Result<()> {
    require_fuse!();
    upgrade_from(5, &["0.2.0/killed", "0.2.0/uneven"])
}

#[test]
fn directories_of_format_6_open_with_their_contents() -> Result<()> {
    require_fuse!();
    upgrade_from(6, &["0.3.0/killed", "0.3.0/uneven"])
}

#[test]
fn snapshots_views_and_segments_of_format_5_open_also_from_a_backup() -> Result<()> {
    require_fuse!();
    upgrade_snapshots("0.2.0/snapshots")
}

#[test]
fn snapshots_views_and_segments_of_format_6_open_also_from_a_backup() -> Result<()> {
    require_fuse!();
    upgrade_snapshots("0.3.0/snapshots")
}

fn upgrade_snapshots(fixture: &str) -> Result<()> {
    let flags = ["--insecure"];
    let env = unpack(fixture)?;
    env.sh(&env.path("data/datanode-1"), "grep -rq srep segments")?;
    for is_restored in [false, true] {
        if is_restored {
            env.boomfs(&["restore", "backup", "--data", "data", "--replace"])?
                .ok()?;
        }
        let up = Up::start(&env, &flags)?;
        compare(&env, fixture, "contents")?;
        compare(&env, fixture, "history")?;
        up.stop()?;
    }
    upgrade(&env, fixture, &flags)?.stop()
}

/// A killed cluster with coded blocks, overlays, a change log, and policies and views that use former relation names.
const STORAGE: &str = "0.3.0/storage";

#[test]
fn stripes_overlays_policies_and_the_change_log_of_format_6_keep_working() -> Result<()> {
    require_fuse!();
    let env = unpack(STORAGE)?;
    let bases = env.sh(&env.path("data"), "find datanode-*/blocks -name '*+*'")?;
    ensure!(!bases.is_empty(), "the fixture must have overlays");
    let up = Up::start(&env, &["--insecure"])?;
    for script in ["contents", "storage", "changes"] {
        compare(&env, STORAGE, script).context(script)?;
    }
    up.stop()?;

    let up = upgrade(&env, STORAGE, &["--insecure"])?;
    let recorded = fs::read_to_string(format!("{FIXTURES}/{STORAGE}.changes"))?;
    let mut recorded = Vec::from_iter(recorded.lines().filter(|line| line.contains("\"cursor\":")));
    // The cursor of the newest record moves with the log.
    recorded.pop();
    let all = up.boomfs(&["changes", "--json"])?;
    assert_eq!(Vec::from_iter(all.lines().take(recorded.len())), recorded);
    let last: Value = serde_json::from_str(recorded.last().context("no records")?)?;
    let cursor = last["cursor"].as_str().context("no cursor")?;
    let later = up.boomfs(&["changes", "--json", "--since", cursor])?;
    ensure!(later.contains(r#""path":"/first/setgid""#), "{later}");
    let without_cursor = |line: &str| line.split(",\"cursor\"").next().map(str::to_owned);
    ensure!(
        (later.lines().map(without_cursor))
            .eq(all.lines().skip(recorded.len()).map(without_cursor)),
        "{later}"
    );

    policies_and_views_cover_new_files(&up)?;
    let overwrite = "cksum shared/.snapshot/*/file >../snapshots
        for file in coded/first shared/file shared/clone; do
            cat $file >../expected
            for copy in $file ../expected; do echo new | dd of=$copy bs=1 seek=20000 conv=notrunc,fsync; done
            boomfs fs cat /$file | cmp - ../expected
        done
        cksum shared/.snapshot/*/file | cmp - ../snapshots";
    up.sh(overwrite)?;
    up.stop()
}

#[test]
fn stripes_overlays_and_policies_of_format_6_keep_working_from_a_backup() -> Result<()> {
    require_fuse!();
    let env = unpack(STORAGE)?;
    env.boomfs(&["restore", "backup", "--data", "data", "--replace"])?
        .ok()?;
    let up = Up::start(&env, &["--insecure"])?;
    compare(&env, STORAGE, "contents")?;
    compare(&env, STORAGE, "storage")?;
    eventually(MINUTE, "the end of the review", || {
        up.boomfs(&["restore", "finish"])
    })?;
    // Still at the level of the backup.
    policies_and_views_cover_new_files(&up)?;
    up.stop()
}

#[test]
fn stripes_of_format_6_are_decoded_without_any_one_datanode() -> Result<()> {
    require_fuse!();
    for datanode in ["datanode-1", "datanode-2", "datanode-3"] {
        let env = unpack(STORAGE)?;
        let remove_parts = "rm $(grep -rl BOOMRS16 blocks)";
        env.sh(&env.path("data").join(datanode), remove_parts)?;
        let up = Up::start(&env, &["--insecure"])?;
        compare(&env, STORAGE, "contents").context(datanode)?;
        up.stop()?;
    }
    Ok(())
}

/// Files that the release never saw show that its stored programs still run.
fn policies_and_views_cover_new_files(up: &Up) -> Result<()> {
    let has_row = |body: &str| {
        eventually(MINUTE, body, || {
            let query = format!("? r(Rows) :- Rows := count<*> {{ {body} }}, Rows > 0;");
            ensure!(
                !up.boomfs(&["query", "--json", &query])?.is_empty(),
                "no row"
            );
            Ok(())
        })
    };
    up.sh("for dir in hot cold scratch; do echo new >$dir/new; sync $dir/new; done; touch -d @1 scratch/new")?;
    has_row(r#"file("/hot/new", I), fileblock(I, _, B), replicas(B, 3, 3)"#)?;
    has_row(r#"file("/cold/new", I), erasure_code(I, 2, 1)"#)?;
    has_row(r#"file("/cold/new", I), storage_override("cold", I, "class", ["archive"])"#)?;
    has_row(r#"trash_entry("/scratch/new")"#)?;
    assert_eq!(up.sh("ls scratch")?, "first\nsecond\n");
    up.sh("mkdir new")?;
    has_row(r#"delegated("/new")"#)?;
    up.boomfs(&["fsck"]).map(drop)
}

#[test]
fn partitions_trash_and_backups_of_format_4_open_with_their_contents() -> Result<()> {
    require_fuse!();
    upgrade_partitioned("0.1.2/partitioned")
}

#[test]
fn partitions_trash_and_backups_of_format_5_open_with_their_contents() -> Result<()> {
    require_fuse!();
    upgrade_partitioned("0.2.0/partitioned")
}

#[test]
fn partitions_trash_and_backups_of_format_6_open_with_their_contents() -> Result<()> {
    require_fuse!();
    upgrade_partitioned("0.3.0/partitioned")
}

fn upgrade_partitioned(fixture: &str) -> Result<()> {
    let flags = ["--insecure"];
    let env = unpack(fixture)?;
    let up = Up::start(&env, &flags)?;
    compare(&env, fixture, "contents")?;
    compare(&env, fixture, "administration")?;
    up.stop()?;
    for (file, data) in [("backup", "data"), ("backup.1", "data/partition-1")] {
        let ran = env.boomfs(&["restore", file, "--data", data, "--replace"])?;
        ensure!(ran.code == Some(0), "{ran}");
    }
    let up = upgrade(&env, fixture, &flags)?;
    for deleted in ["first/deleted", "logs/second/deleted"] {
        up.boomfs(&["trash", "restore", &format!("/{deleted}")])?;
        env.sh(&up.mount, &format!("seq 30000 | cmp - {deleted}"))?;
    }
    up.stop()
}

#[test]
fn a_directory_of_format_3_gains_a_partition() -> Result<()> {
    require_fuse!();
    let (fixture, flags) = ("0.1.1/killed", ["--insecure", "--partition", "/new"]);
    let env = unpack(fixture)?;
    let refusal = format!(
        "{:?}",
        Up::start(&env, &["--insecure", "--partition", "/first"]).err()
    );
    ensure!(refusal.contains("the directory is not empty"), "{refusal}");
    let up = Up::start(&env, &flags)?;
    env.sh(&up.mount, "cp -a first new/ && sync new")?;
    up.kill()?;
    let up = Up::start(&env, &flags)?;
    env.sh(&up.mount, "diff -r --no-dereference first new/first | grep -v '^File .* is a ' && exit 1; rm -r new/first")?;
    up.boomfs(&["fsck", "--strict"])?;
    let old = format!(
        "'{FIXTURES}/contents.sh' mnt | diff '{FIXTURES}/{fixture}.contents' - | grep '^< [^.]\\|^< \\./' || true"
    );
    assert_eq!(env.sh(&env.path("."), &old)?, "");
    up.stop()
}

#[test]
fn directories_of_format_2_run_as_insecure_clusters_with_a_warning() -> Result<()> {
    require_fuse!();
    for fixture in ["0.1.0/clean", "0.1.0/killed", "0.1.0/uneven"] {
        let env = unpack(fixture)?;
        let up = upgrade(&env, fixture, &[]).context(fixture)?;
        let log = up.process.stderr().join("\n");
        ensure!(log.contains("without authentication"), "{log}");
        up.stop()?;
    }
    Ok(())
}

#[test]
fn released_commands_and_queries_give_the_same_results() -> Result<()> {
    require_fuse!();
    for fixture in ["0.1.1/clean", "0.1.2/clean", "0.2.0/clean", "0.3.0/clean"] {
        let env = unpack(fixture)?;
        let up = Up::start(&env, &["--insecure"])?;
        compare(&env, fixture, "contents").context(fixture)?;
        compare(&env, fixture, "commands").context(fixture)?;
        up.stop()?;
    }
    Ok(())
}

#[test]
fn a_secure_directory_opens_only_with_its_authority() -> Result<()> {
    require_fuse!();
    [
        "0.1.1/secure",
        "0.1.2/secure",
        "0.2.0/secure",
        "0.3.0/secure",
    ]
    .into_iter()
    .try_for_each(|fixture| upgrade_secure(fixture).context(fixture))
}

fn upgrade_secure(fixture: &str) -> Result<()> {
    let env = unpack(fixture)?;
    env.mountpoint("mnt")?;
    let is_refused = || {
        let ran = env.boomfs(&["up", "--mount", "mnt", "--data", "data"])?;
        ensure!(
            ran.code == Some(1) && ran.stderr.contains(AUTHORITY),
            "{ran}"
        );
        Ok(())
    };
    is_refused()?;
    // Fixtures have no keys. A node's certificate carries the nonce from its identity (docs/internals/FORMATS.md).
    let io = Io::real();
    let authority = Authority::found(&io)?;
    for (name, role, offset) in [
        ("namenode", role::NAMENODE, 36),
        ("datanode-1", role::DATANODE, 52),
        ("datanode-2", role::DATANODE, 52),
    ] {
        let dir = env.path("data").join(name);
        let mut nonce = [0; 8];
        fs::File::open(dir.join("identity"))?.read_exact_at(&mut nonce, offset)?;
        let principal = Principal {
            role: role.to_owned(),
            number: u64::from_le_bytes(nonce),
        };
        keyring::write(
            &dir.join(CERTIFICATE),
            authority.credentials(&io, &principal)?.to_pem(),
        )?;
    }
    is_refused()?;
    keyring::write(
        &env.path("data/namenode").join(AUTHORITY),
        &authority.to_pem(),
    )?;
    upgrade(&env, fixture, &[])?.stop()
}
