//! Killing nodes that run as separate processes.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result};
use boomfs_tests::{MultiProcess, TestEnv, Tree, differences, eventually, within};
use serde_json::Value;
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::thread;

fn number(status: &Value, name: &str) -> Option<u64> {
    status.get(name).and_then(Value::as_u64)
}

/// Pseudorandom bytes.
fn bytes(count: u32) -> Vec<u8> {
    (0..count)
        .map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect()
}

/// Writes a file in pieces; calls back in the middle of it.
fn write_slowly(path: &Path, content: &[u8], mut middle: impl FnMut() -> Result<()>) -> Result<()> {
    let mut file = std::fs::File::create(path)?;
    let pieces = content.chunks(256 << 10);
    let half = pieces.len() / 2;
    for (at, piece) in pieces.enumerate() {
        if at == half {
            middle()?;
        }
        file.write_all(piece)?;
    }
    file.sync_all()?;
    Ok(())
}

#[test]
fn copy_and_read_survive_a_datanode_kill() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut parts = MultiProcess::start(&env, 3)?;
    let content = bytes(12 << 20);
    let path = parts.mountpoint.join("big");
    write_slowly(&path, &content, || parts.kill_datanode(2))?;
    assert!(std::fs::read(&path)? == content, "the copy differs");
    parts.restart_datanode(2)?;
    parts.wait_status(MINUTE, |status| {
        number(status, "under_replicated") == Some(0)
    })?;
    // Kill a DataNode during a read that bypasses the page cache.
    env.sh(&parts.mountpoint, "touch big")?;
    let mut file = std::fs::File::open(&path)?;
    rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
    let mut read = vec![0; content.len()];
    let (first, rest) = read.split_at_mut(1 << 20);
    file.read_exact(first)?;
    parts.kill_datanode(1)?;
    file.read_exact(rest)?;
    assert!(read == content, "what was read differs");
    Ok(())
}

/// The numbers of the DataNodes that have replicas, in the order in which they were started.
fn with_replicas(env: &TestEnv, parts: &MultiProcess) -> Result<Vec<usize>> {
    let ids = |query: &str| -> Result<Vec<u64>> {
        let ran = env.boomfs(&["query", query, "--json", "--namenodes", &parts.address])?;
        let rows = ran.ok()?;
        let digits = rows.split(|c: char| !c.is_ascii_digit());
        let mut ids: Vec<u64> = digits.filter_map(|id| id.parse().ok()).collect();
        ids.sort_unstable();
        Ok(ids)
    };
    let has = ids("? has(N) :- replica(_, N, _, _);")?;
    let all = ids("? all(N) :- datanode(N, _);")?.into_iter().zip(1..);
    Ok(all
        .filter(|(id, _)| has.contains(id))
        .map(|(_, n)| n)
        .collect())
}

#[test]
fn open_file_is_rereplicated() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut parts = MultiProcess::start(&env, 4)?;
    let path = parts.mountpoint.join("log");
    let mut log = std::fs::File::create(&path)?;
    let mut wrote = String::new();
    let mut write = || -> Result<()> {
        let line = format!("line {}\n", wrote.len());
        log.write_all(line.as_bytes())?;
        wrote += &line;
        Ok(())
    };
    write()?;
    std::fs::File::open(&path)?.sync_all()?;
    let had = eventually(MINUTE, "a report of three replicas", || {
        let had = with_replicas(&env, &parts)?;
        anyhow::ensure!(had.len() == 3, "{had:?}");
        Ok(had)
    })?;
    parts.kill_datanode(had[1])?;
    // The file stays open and keeps growing.
    eventually(2 * MINUTE, "three replicas of an open file", || {
        write()?;
        let status = parts.status()?;
        let whole =
            number(&status, "live") == Some(3) && number(&status, "under_replicated") == Some(0);
        anyhow::ensure!(whole, "{status}");
        Ok(())
    })?;
    // Leave only the new replica.
    write()?;
    std::fs::File::open(&path)?.sync_all()?;
    parts.kill_datanode(had[0])?;
    parts.kill_datanode(had[2])?;
    let args = ["fs", "--namenodes", &parts.address, "cat", "/log"];
    let read = env.boomfs(&args)?.ok()?;
    assert_eq!(read, wrote);
    Ok(())
}

/// S28.
#[test]
fn mount_waits_for_a_killed_namenode() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut parts = MultiProcess::start(&env, 3)?;
    let path = parts.mountpoint.join("open");
    let mut open = std::fs::OpenOptions::new()
        .create_new(true)
        .read(true)
        .write(true)
        .open(&path)?;
    open.write_all(b"before ")?;
    open.sync_all()?;
    let tree = Tree::generate(&env.path("tree"), 60, 4)?;
    let (from, to) = (tree.path.clone(), parts.mountpoint.clone());
    thread::scope(|scope| -> Result<()> {
        let copying = scope.spawn(|| copy(&env, &from, &to));
        parts.namenode.kill()?;
        // Both the copy and this call wait for the restart.
        let mount = parts.mountpoint.clone();
        let asking = scope.spawn(move || {
            within(MINUTE, "a stat", move || {
                Ok(mount.join("open").metadata()?.len())
            })
        });
        parts.restart_namenode()?;
        assert_eq!(asking.join().ok().context("it panicked")??, 7);
        copying.join().ok().context("it panicked")?
    })?;
    assert_eq!(
        differences(&tree.path, &parts.mountpoint.join("tree"))?,
        Vec::<String>::new()
    );
    open.write_all(b"and after")?;
    open.sync_all()?;
    let mut text = String::new();
    open.seek(SeekFrom::Start(0))?;
    open.read_to_string(&mut text)?;
    assert_eq!(text, "before and after");
    Ok(())
}

/// S28.
#[test]
fn a_write_waits_for_the_first_datanode() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut parts = MultiProcess::start(&env, 0)?;
    let path = parts.mountpoint.join("early");
    let mount = parts.mountpoint.clone();
    thread::scope(|scope| -> Result<()> {
        // Write from another process: a child of the test would block while closing the inherited descriptor.
        let writing = scope.spawn(|| env.sh(&mount, "printf early > early && sync early"));
        eventually(MINUTE, "the file", || Ok(path.metadata()?))?;
        parts.add_datanode()?;
        writing.join().ok().context("it panicked")?.map(|_| ())
    })?;
    assert_eq!(std::fs::read(&path)?, b"early");
    Ok(())
}

fn copy(env: &TestEnv, from: &Path, to: &Path) -> Result<()> {
    env.sh(to, &format!("cp -a {} .", from.display()))
        .map(|_| ())
}

#[test]
fn with_four_datanodes_the_loss_of_one_is_repaired() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut parts = MultiProcess::start(&env, 4)?;
    let tree = Tree::generate(&env.path("tree"), 60, 5)?;
    copy(&env, &tree.path, &parts.mountpoint)?;
    parts.wait_status(MINUTE, |status| {
        number(status, "under_replicated") == Some(0)
    })?;
    parts.kill_datanode(1)?;
    // Blocks count as under-replicated as soon as the DataNode is declared dead.
    let healthy = parts.wait_status(MINUTE, |status| {
        number(status, "live") == Some(3) && number(status, "under_replicated") == Some(0)
    })?;
    assert_eq!(number(&healthy, "missing"), Some(0), "{healthy}");
    assert_eq!(
        differences(&tree.path, &parts.mountpoint.join("tree"))?,
        Vec::<String>::new()
    );
    Ok(())
}
