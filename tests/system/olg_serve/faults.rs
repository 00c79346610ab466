//! Served nodes whose disk, stdout or port misbehaves.
#![allow(clippy::disallowed_types)] // The silent connections are real ones.

use super::{Node, REGISTER, arguments, prepare, warns};
use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{TestEnv, eventually};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::mpsc::channel;

const FILL: &str = "event fill(Count: int); event out(N: int); table filled(Count: int);
    out(N) :- fill(Count), N in range(0, Count); filled(Count) :- fill(Count);";

/// Thaws the disk of node a when it is dropped.
struct Frozen<'a>(&'a TestEnv);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        let _ = self.0.script("fsfreeze --unfreeze a");
    }
}

/// Puts the data directory of node a on an ext4 image.
fn mount_image(env: &TestEnv) -> Result<()> {
    env.mountpoint("a")?;
    env.script("truncate -s 256M a.img; mkfs.ext4 -q a.img; mount -o loop a.img a")?
        .ok()?;
    Ok(())
}

#[test]
fn only_eager_messages_leave_a_node_whose_disk_hangs() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let program = r#"event put(N: int); table stored(N: int); event hint(@To: addr, N: int) eager;
        event promise(@To: addr, N: int); event hinted(N: int); table promised(N: int);
        stored(N) :- put(N); hint(@"b", N) :- put(N); promise(@"r", N) :- put(N);
        hinted(N) :- hint(_, N); promised(N) :- promise(_, N);"#;
    let _ports = prepare(&env, program, None)?;
    mount_image(&env)?;
    let [mut a, b, mut r] = [
        Node::start(&env, "a")?,
        Node::start(&env, "b")?,
        Node::start(&env, "r")?,
    ];
    let mut is_promised = |rows: serde_json::Value| {
        eventually(MINUTE, "the promises", || {
            ensure!(json!(r.dump("promised")?) == rows);
            Ok(())
        })
    };
    a.give("put", json!([0]))?;
    assert_eq!(b.next()?["values"], json!([0]));
    is_promised(json!([[0]]))?;

    let frozen = Frozen(&env);
    env.script("fsfreeze --freeze a")?.ok()?;
    for number in 1..=2 {
        a.write(
            json!({ "relation": "put", "values": [number], "id": number })
                .to_string()
                .as_bytes(),
        )?;
        assert_eq!(b.next()?["values"], json!([number]));
    }
    is_promised(json!([[0]]))?;
    assert!(a.lines.try_recv().is_err());
    drop(frozen);
    assert_eq!(
        [a.next()?, a.next()?],
        [json!({ "done": 1 }), json!({ "done": 2 })]
    );
    is_promised(json!([[0], [1], [2]]))
}

#[test]
fn finished_lines_survive_a_power_failure() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let _ports = prepare(&env, FILL, None)?;
    mount_image(&env)?;
    let mut node = Node::start(&env, "a")?;
    for count in 0..20 {
        node.give("fill", json!([count]))?;
    }
    drop(node);
    // The image lacks what is only in the page cache of its filesystem.
    env.script("cp --sparse=always a.img cut.img; umount a; mount -o loop cut.img a")?
        .ok()?;
    assert_eq!(Node::start(&env, "a")?.dump("filled")?.len(), 20);
    Ok(())
}

#[test]
fn a_node_does_not_start_from_damaged_files() -> Result<()> {
    let env = test_env()?;
    let _ports = prepare(
        &env,
        "event put(Text: string); table t(Text: string); t(Text) :- put(Text);",
        None,
    )?;
    for texts in [["checkpointed", "second"], ["logged", "fourth"]] {
        let mut node = Node::start(&env, "a")?;
        for text in texts {
            node.give("put", json!([text]))?;
        }
    }
    let serve = arguments("p.olg", "a", "--data damaged");
    for text in ["checkpointed", "logged"] {
        let damage = format!(
            "rm -rf damaged before; cp -a a damaged
             grep -rl {text} damaged | xargs sed -i 's/{text}/{}/'; cp -a damaged before",
            text.to_uppercase()
        );
        env.script(&damage)?.ok()?;
        let ran = env.boomfs(&serve)?;
        ensure!(
            ran.code == Some(1) && ran.stderr.contains("is corrupt at byte"),
            "{ran}"
        );
        env.script("diff -r before damaged")?.ok()?;
    }
    assert_eq!(Node::start(&env, "a")?.dump("t")?.len(), 4);
    Ok(())
}

#[test]
fn a_node_whose_stdout_is_not_read_obeys_sigterm() -> Result<()> {
    let env = test_env()?;
    let _ports = prepare(&env, FILL, None)?;
    let mut command = env.command(&arguments("p.olg", "a", "--data a"));
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command
        .stderr(std::fs::File::create(env.path("a.err"))?)
        .spawn()?;
    let mut stdout = BufReader::new(child.stdout.take().context("no stdout")?).lines();
    let mut node = Node {
        child,
        lines: channel().1,
    };
    node.write(br#"{"relation": "fill", "values": [50000]}"#)?;
    ensure!(stdout.nth(1).context("no output")??.contains("out"));
    kill_process(Pid::from_child(&node.child), Signal::TERM)?;
    let status = eventually(MINUTE, "the exit", || {
        node.child.try_wait()?.context("it still runs")
    })?;
    assert_eq!(status.code(), Some(1));
    warns(&env, "a", "stdout is not being read")?;

    let mut node = Node::start(&env, "a")?;
    assert_eq!(node.dump("filled")?, [json!([50_000])]);
    assert_eq!(node.give("fill", json!([50_001]))?.len(), 50_001);
    Ok(())
}

#[test]
fn a_node_whose_stderr_is_not_read_continues() -> Result<()> {
    let env = test_env()?;
    let _ports = prepare(
        &env,
        "event put(N: int); table t(N: int); t(1 / N) :- put(N);",
        None,
    )?;
    env.script("mkfifo a.err")?.ok()?;
    let _unread = std::fs::File::options()
        .read(true)
        .write(true)
        .open(env.path("a.err"))?;
    let mut node = Node::start(&env, "a")?;
    // The warnings about these lines exceed the capacity of a pipe.
    node.write(&b"{\"relation\": \"put\", \"values\": [0]}\n".repeat(1_500))?;
    node.give("put", json!([1]))?;
    assert_eq!(node.dump("t")?, [json!([1])]);
    Ok(())
}

#[test]
fn silent_connections_do_not_keep_peers_out() -> Result<()> {
    let env = test_env()?;
    let [_a, port, _r] = prepare(&env, REGISTER, None)?;
    let mut b = Node::start(&env, "b")?;
    let silent = std::iter::repeat_with(|| TcpStream::connect(port.addr())).take(100);
    let _silent: Vec<_> = silent.collect::<Result<_, _>>()?;
    warns(&env, "b", "too many unauthenticated connections")?;
    let mut a = Node::start(&env, "a")?;
    a.give("put", json!(["a", 1]))?;
    eventually(MINUTE, "the message", || {
        ensure!(b.dump("history")? == [json!([[1]])]);
        Ok(())
    })
}
