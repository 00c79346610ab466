//! Explanations and the trace on running clusters.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Process, TestEnv, Up, eventually};
use serde_json::Value;

/// Two fields of each JSON line, separated by a space.
fn pairs(output: &str, keys: [&str; 2]) -> Result<Vec<String>> {
    let pair = |line| {
        let row: Value = serde_json::from_str(line)?;
        let fields = keys.map(|key| match row.get(key) {
            Some(Value::String(text)) => text.clone(),
            other => other.map(Value::to_string).unwrap_or_default(),
        });
        Ok(fields.join(" "))
    };
    output.lines().map(pair).collect()
}

fn namenode(env: &TestEnv, args: &str) -> Result<(Process, String)> {
    let args = format!("namenode --listen 127.0.0.1:0 {args}");
    let mut process = env.start(&args.split(' ').collect::<Vec<_>>())?;
    let ready = process.ready(MINUTE)?;
    let (_, port) = ready.rsplit_once(':').context("no port")?;
    Ok((process, format!("127.0.0.1:{port}")))
}

fn boomfs(env: &TestEnv, namenodes: &str, args: &str) -> Result<String> {
    let script = match args.strip_prefix("fs ") {
        Some(args) => format!("$BOOMFS fs --namenodes {namenodes} {args}"),
        None => format!("$BOOMFS {args} --namenodes {namenodes}"),
    };
    env.script(&script)?.ok()
}

#[test]
fn paths_are_explained_by_directory_entries() -> Result<()> {
    let env = test_env()?;
    env.script("$BOOMFS namenode format --data nn")?.ok()?;
    let (_process, addr) = namenode(&env, "--data nn")?;
    let run = |args: &str| boomfs(&env, &addr, args);
    run("fs mkdir -p /a/b")?;
    let explain = |mode: &str, query: &str| {
        pairs(
            &run(&format!("query --json {mode} '{query}'"))?,
            ["Kind", "Text"],
        )
    };

    let proof = run(r#"query --json --why 'fqpath("/a/b", _)'"#)?;
    let (entry, root) = (
        "derived full_path_appends_entry_name",
        "derived full_path_starts_at_root",
    );
    assert_eq!(
        pairs(&proof, ["Kind", "Rule"])?,
        [
            "result ", entry, "stored ", entry, "stored ", root, "stored "
        ]
    );
    for link in pairs(&proof, ["Query", ""])?.iter().skip(1) {
        assert_eq!(
            run(&format!("query --json '{link}'"))?.lines().count(),
            1,
            "{link}"
        );
    }

    let lines = explain("--why-not", r#"file("/a/x/y", _, _)"#)?;
    let parent = pairs(&run(r#"query --json 'fqpath("/a", _)'"#)?, ["Ino", ""])?.concat();
    let expected = format!(r#"missing dentry({}, "x", _, _)"#, parent.trim());
    assert_eq!(lines.last(), Some(&expected), "{lines:#?}");
    let lines = explain("--why-not", r#"file("/a/b", _, _)"#)?;
    let last = lines.last().context("no explanation")?;
    ensure!(
        last.starts_with("nearest inode(") && last.contains(r#"Kind: "dir""#),
        "{lines:#?}"
    );

    let refusal = run("query 'trace_removal(Path: P)'").err();
    ensure!(format!("{refusal:?}").contains("--trace"), "{refusal:?}");
    Ok(())
}

#[test]
fn trace_names_the_user_that_removed_delegated_files() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--trace"])?;
    env.sh(
        &up.mount,
        "mkdir -p d/sub; chmod 777 d; touch d/a d/b d/c d/sub/f; mv d/a d/b; ! rmdir d/sub
         (cd d; setpriv --reuid 1234 --regid 1234 --clear-groups rm -f c); mv d e; rm -rf e/sub",
    )?;
    let query = r#"? r(Command, What: Op + " " + Path + " " + Other, Uid) :-
        trace_removal(Command, Time, Path, _, Op, Other, Uid, Session, Client, Certificate),
        session(Session, Name: Client, Badge: Certificate), Time > now() - 600s;"#;
    assert_eq!(
        pairs(&up.boomfs(&["query", "--json", query])?, ["Uid", "What"])?,
        [
            "0 rename /d/a /d/b",
            "0 replace /d/b /d/a",
            "1234 unlink /d/c ",
            "0 rename /d /e",
            "0 unlink /e/sub/f ",
            "0 rmdir /e/sub ",
        ]
    );
    let firings = up.boomfs(&[
        "query",
        "--json",
        r#"trace_firing("unlink_deletes_directory_entry")"#,
    ])?;
    assert_eq!(
        pairs(&firings, ["Rule", "Count"])?,
        ["unlink_deletes_directory_entry 2"]
    );

    let manual = include_str!("../../docs/using/PROVENANCE.md").lines();
    let examples: Vec<_> = manual
        .filter(|line| line.starts_with("boomfs query "))
        .collect();
    ensure!(!examples.is_empty());
    for example in examples {
        let command = example.replacen("boomfs", "$BOOMFS", 1);
        env.script(&format!("{command} --data {}", up.data.display()))?
            .ok()?;
    }
    up.stop()
}

#[test]
fn new_leader_traces_earlier_removals_and_its_election() -> Result<()> {
    let env = test_env()?;
    env.script("$BOOMFS namenode format --data nn1")?.ok()?;
    // The first one is not traced. A follower whose digest differed from the leader's would stop.
    let (first, nn1) = namenode(&env, "--data nn1")?;
    let (_second, nn2) = namenode(&env, &format!("--data nn2 --join {nn1} --trace 30"))?;
    let (_third, nn3) = namenode(&env, &format!("--data nn3 --join {nn1} --trace 30"))?;
    let run = |args: &str| boomfs(&env, &format!("{nn1},{nn2},{nn3}"), args);
    let query = |text: &str, keys| pairs(&run(&format!("query --json '{text}'"))?, keys);
    run(&format!("namenode add {nn2}"))?;
    run(&format!("namenode add {nn3}"))?;
    run("fs mkdir -p /old $(seq -f /tree/%g 40)")?;
    run("fs rm -r /old")?;
    run("namenode transfer 1")?;
    drop(first);
    let removed = eventually(MINUTE, "a new leader", || {
        query("trace_removal(Path: P)", ["Op", "Path"])
    })?;
    assert_eq!(removed, ["rmdir /old"]);

    run("fs rm -r /tree")?;
    assert_eq!(
        query(r#"trace_buffer("trace_removal")"#, ["Rows", "Evicted"])?,
        ["30 12"]
    );
    assert_eq!(
        query(r#"trace_removal(Path: "/tree")"#, ["Op", "Path"])?,
        ["rmdir /tree"]
    );
    let cause =
        r#"leading([Round, _]), trace_election(_, _, Event, Round, Rule, _), Event != "leads""#;
    // The first lease of a leader is about as long as the election timeout, so either may end first.
    let expected = ["pre_vote_majority", "election_timeout"].map(|trigger| {
        format!("campaign {trigger}_starts_election, elected candidate_wins_election")
    });
    let found = query(cause, ["Event", "Rule"])?.join(", ");
    assert!(expected.contains(&found), "{found}");

    let other = query("namenode(Node), Node != 1, notin me(Node)", ["Node", ""])?.concat();
    run(&format!("namenode transfer {other}"))?;
    let mut events = Vec::new();
    for addr in [&nn2, &nn3] {
        let args = [
            "query",
            "--json",
            "--stale",
            "trace_election(Time)",
            "--namenodes",
            addr,
        ];
        events.extend(pairs(&env.boomfs(&args)?.ok()?, ["Event", "Rule"])?);
    }
    for expected in [
        "transfer leader_transfer_replies_ok",
        "resigned leader_transfer_starts_if_successor_live",
        "campaign transfer_target_starts_election",
    ] {
        ensure!(events.iter().any(|event| event == expected), "{events:#?}");
    }
    Ok(())
}
