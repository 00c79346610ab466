//! The change log (docs/using/CHANGES.md).

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_drill::cluster::Cluster;
use boomfs_tests::{Up, eventually};
use rustix::process::Signal;
use serde_json::Value;

const GUIDE: &str = include_str!("../../docs/using/CHANGES.md");

fn parse(output: &str) -> Result<Vec<Value>> {
    output
        .lines()
        .map(|line| Ok(serde_json::from_str(line)?))
        .collect()
}

/// Some fields of each record, as a line.
fn fields(output: &str, keys: &[&str]) -> Result<Vec<String>> {
    let line = |record: Value| {
        Vec::from_iter(keys.iter().filter_map(|key| record.get(key)?.as_str())).join(" ")
    };
    Ok(parse(output)?.into_iter().map(line).collect())
}

fn refusal(up: &Up, command: &str) -> Result<String> {
    up.sh(&format!("if {command} 2>&1; then exit 1; fi"))
}

#[test]
fn the_log_names_the_user_and_the_paths_of_each_change() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--partition", "/p", "-o", "allow_other"])?;
    ensure!(refusal(&up, "boomfs changes")?.contains("boomfs changes enable"));
    up.sh("boomfs trash enable; chmod 777 .; boomfs changes enable --keep 1h")?;
    let mut records = Vec::new();
    let steps = [
        "mkdir a; : >a/f",
        "chmod 666 a/f",
        "setpriv --reuid 1 --regid 1 --clear-groups sh -c 'echo x >>a/f; sync a/f'",
        "setpriv --reuid 1 --regid 1 --clear-groups truncate -s 1 a/f",
        "mv a b; ln b/f g",
        "boomfs fs clone /b /c; boomfs fs rm -r --background /b",
        "ln -s x \"p/$(printf 'n\\377\\nl')\"",
        "rm g; boomfs trash restore /g",
    ];
    for step in steps {
        let script =
            format!("{{ {step}; }} >/dev/null; boomfs changes --json --cursor-file ../cursor");
        records.extend(fields(
            &up.sh(&script)?,
            &["user", "action", "kind", "path", "new_path"],
        )?);
    }
    let expected = [
        "root create dir /a",
        "root create file /a/f",
        "root setattr file /a/f",
        "daemon write file /a/f",
        "daemon write file /a/f",
        "root rename dir /a /b",
        "root link file /g",
        "root attach dir /c",
        "root delete dir /b",
        "root create symlink /p/n\u{fffd}ff\nl",
        "root delete file /g",
        "root link file /g",
    ];
    assert_eq!(records, expected);
    assert_eq!(up.sh("boomfs changes 2>/dev/null | wc -l")?.trim(), "12");
    assert_eq!(
        fields(&up.sh("boomfs changes --json --path /b/")?, &["action"])?,
        ["rename", "delete"]
    );

    let query = |text: &str| up.sh(&format!("boomfs query --format csv '{text}' | tail -n +2"));
    assert_eq!(
        query("? r(User, count<*>) :- change(User: User);")?,
        "daemon,2\nroot,10\n"
    );
    let written = r#"? r(Then, Now) :- change(T, "write", Then, Ino: I), T > now() - 1h, entry(Now, Ino: I);"#;
    assert_eq!(query(written)?, "/a/f,/g\n");
    assert_eq!(query("change(7); ? change(X);")?, "7\n");
    std::fs::write(env.path("v.olg"), "? v(T) :- change(T);")?;
    for command in ["query --watch -f", "query --observer -f", "view create v"] {
        let text = refusal(&up, &format!("boomfs {command} ../v.olg"))?;
        ensure!(text.contains("relation change"), "{command}: {text}");
    }

    up.sh("boomfs partition remove /p --force; boomfs changes --cursor-file ../cursor 2>&1 | grep 'was removed'")?;
    up.sh("boomfs changes disable; boomfs changes enable")?;
    ensure!(refusal(&up, "boomfs changes --cursor-file ../cursor")?.contains("was restarted"));
    up.stop()
}

#[test]
fn a_path_has_the_records_of_the_directories_above_it() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let script = "mkdir -p site/data next/data sit; boomfs changes enable; chmod 700 site; touch site/database
        mv sit sat; mv site old; mv next site; boomfs fs rm -r --background /site; boomfs fs clone /old /site";
    up.sh(script)?;
    assert_eq!(
        fields(
            &up.sh("boomfs changes --json --path /site/data")?,
            &["action", "path"]
        )?,
        [
            "rename /site",
            "rename /next",
            "delete /site",
            "attach /site"
        ]
    );
    up.stop()
}

#[test]
fn a_cursor_passes_only_the_records_that_were_taken() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    up.sh("boomfs changes enable; mkdir $(seq 50)")?;
    let changes = "boomfs changes --json --cursor-file ../cursor";
    // This consumer waits for the records, and exits without them.
    let idle = "python3 -c 'import select; select.select([0], [], [])'";
    up.sh(&format!("{changes} | {idle}; {changes} --follow | {idle}"))?;
    ensure!(
        refusal(&up, &format!("{changes} --exec 'cat >/dev/null; exit 3'"))?
            .contains("--exec failed")
    );
    assert_eq!(
        up.sh(&format!(
            "{changes} --exec 'wc -l'; {changes} --exec 'wc -l'"
        ))?,
        "50\n"
    );
    assert_eq!(
        up.sh(&format!("mkdir a b; {changes} | wc -l; {changes} | wc -l"))?,
        "2\n0\n"
    );
    ensure!(refusal(&up, "boomfs changes --cursor-file /dev/zero")?.contains("limit of 1 MiB"));
    up.stop()
}

#[test]
fn the_examples_of_the_manual_run() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    up.sh("boomfs changes enable; mkdir data; echo x >data/report.csv; mv data/report.csv data/old.csv; rm data/old.csv")?;
    let blocks = GUIDE
        .split("```sh\n")
        .skip(1)
        .filter_map(|rest| rest.split("```").next());
    let blocks = Vec::from_iter(blocks.filter(|block| !block.contains("--follow")));
    ensure!(blocks.len() >= 4);
    for block in blocks {
        let output = up.sh(&format!("cd ..; {block}"))?;
        ensure!(
            !block.contains("query") || output.contains("root"),
            "{block}: {output}"
        );
    }
    up.stop()
}

#[test]
fn the_log_survives_a_kill_and_expires_by_size_and_age() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    let before = up.sh("boomfs changes enable >/dev/null; mkdir d e; boomfs changes --json")?;
    up.kill()?;
    let up = Up::start(&env, &[])?;
    let after = up.sh("boomfs changes --json")?;
    assert_eq!(fields(&after, &["path"])?, ["/d", "/e"]);
    assert_eq!(after.lines().next(), before.lines().next());
    let first = fields(&before, &["cursor"])?.remove(0);
    up.sh("boomfs changes enable --max-size 64K; for i in $(seq 40); do (cd d; mkdir $(seq -f $i-%g 100)); boomfs changes status; done")?;
    let is_expired = |cursor: &str| {
        let text = refusal(&up, &format!("boomfs changes --since {cursor}"))?;
        ensure!(text.contains("have expired"), "{text}");
        Ok(())
    };
    eventually(MINUTE, "the size limit", || {
        is_expired(&first)?;
        let bytes: u64 = up
            .sh("cat ../data/namenode/log/changes/*.changes | wc -c")?
            .trim()
            .parse()?;
        ensure!((16 << 10..80 << 10).contains(&bytes), "{bytes} bytes");
        Ok(())
    })?;
    let cursors = fields(&up.sh("boomfs changes --json | tail -n 2")?, &["cursor"])?;
    up.sh("boomfs changes enable --keep 1s")?;
    eventually(MINUTE, "the age limit", || is_expired(&cursors[0]))?;
    // This consumer has missed nothing.
    assert_eq!(
        up.sh(&format!("boomfs changes --json --since {}", cursors[1]))?,
        ""
    );
    up.stop()
}

#[test]
fn a_follower_of_the_log_outlasts_all_namenodes_that_recorded_it() -> Result<()> {
    let env = test_env()?;
    std::fs::create_dir(env.path("cluster"))?;
    let mut cluster = Cluster::start(&env.plan(3, 0))?;
    cluster.shell("\"$BOOMFS\" changes enable")?;
    let mut follower = env.start(&[
        "changes",
        "--follow",
        "--json",
        "--namenodes",
        &cluster.addrs().join(","),
    ])?;
    // With this many slots, a new NameNode starts from a checkpoint.
    cluster.shell("\"$BOOMFS\" fs mkdir $(seq -f /a%g 2500)")?;
    let mut expected = Vec::from_iter((1..=2500).map(|n| format!("/a{n}")));
    let runtime = tokio::runtime::Runtime::new()?;
    for at in 0..3 {
        let old = runtime
            .block_on(cluster.identity(at))
            .context("it is down")?
            .node;
        cluster.kill_namenode(at)?;
        cluster.shell(&format!("\"$BOOMFS\" fs mkdir /b{at}"))?;
        expected.push(format!("/b{at}"));
        cluster.replace_namenode(at, old)?;
        // A new NameNode reports the ID 0 until it has applied its own addition.
        eventually(MINUTE, "the transfer", || {
            let new = runtime.block_on(cluster.identity(at));
            let new = new.context("it is down")?.node;
            cluster.shell(&format!("\"$BOOMFS\" namenode transfer {}", new.0))
        })?;
        let all = cluster.shell("\"$BOOMFS\" changes --json")?;
        assert!(fields(&all, &["path"])? == expected, "from NameNode {at}");
    }
    follower.line(MINUTE, |line| line.contains("/b2"))?;
    assert!(fields(&follower.stdout().join("\n"), &["path"])? == expected);
    Ok(())
}

#[test]
fn a_subscription_reports_what_changed_while_it_was_disconnected() -> Result<()> {
    let env = test_env()?;
    std::fs::create_dir(env.path("cluster"))?;
    let mut cluster = Cluster::start(&env.plan(1, 0))?;
    cluster.shell("\"$BOOMFS\" fs mkdir /kept /old")?;
    let addrs = cluster.addrs().join(",");
    let subscribe = |text| {
        env.start(&[
            "query",
            "--json",
            "--changes-only",
            text,
            "--namenodes",
            &addrs,
        ])
    };
    let mut paths = subscribe("? r(Path) :- entry(Path);")?;
    let mut events = subscribe("? r(Name) :- dentry#insert(_, Name);")?;
    for process in [&mut paths, &mut events] {
        process.line(MINUTE, |line| line.contains("start"))?;
        process.signal(Signal::STOP)?;
    }
    cluster.kill_namenode(0)?;
    cluster.start_namenode(0)?;
    cluster.shell("\"$BOOMFS\" fs mv /old /new")?;
    paths.signal(Signal::CONT)?;
    events.signal(Signal::CONT)?;
    let reported = eventually(MINUTE, "the difference", || {
        let mut lines = paths.stdout();
        for line in &mut lines {
            let update: Value = serde_json::from_str(line)?;
            let words = [&update["change"], &update["row"]["Path"]]
                .into_iter()
                .filter_map(Value::as_str);
            *line = Vec::from_iter(words).join(" ");
        }
        lines.sort();
        ensure!(lines.len() >= 4 && events.stderr().concat().contains("may be missing"));
        Ok(lines)
    })?;
    assert_eq!(reported, ["added /new", "removed /old", "start", "start"]);
    assert_eq!(paths.stderr(), [""; 0]);
    assert_eq!(events.wait(MINUTE)?.code(), Some(1));
    Ok(())
}
