//! Data lost on all replicas is reported, and the file is truncated.

use crate::placement::{datanode, namenode};
use crate::test_env;
use anyhow::{Context, Result, ensure};
use boomfs_tests::eventually;
use serde_json::{Value, json};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A loss is declared after all DataNodes have been live for 30 s. The rest allows for a busy machine.
const DEADLINE: Duration = Duration::from_secs(180);
const CHUNK: u64 = 4096;

fn crc32c(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| {
            (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg())
        })
    })
}

/// The only file in a directory tree.
fn only_file(directory: &Path) -> Result<PathBuf> {
    let mut at = directory.to_owned();
    while at.is_dir() {
        let items: Vec<_> = std::fs::read_dir(&at)?.collect::<Result<_, _>>()?;
        ensure!(items.len() == 1, "{}: {items:?}", at.display());
        at = items.first().context("nothing")?.path();
    }
    Ok(at)
}

/// Truncates a replica to `chunks` chunks, as a power cut could. docs/internals/FORMATS.md has the layout.
fn lose_behind(replica: &Path, chunks: u64) -> Result<()> {
    let file = std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open(replica)?;
    let mut header = [0; 128];
    file.read_exact_at(&mut header, 0)?;
    let block_size = u64::from_le_bytes(header[32..40].try_into()?);
    header[40..48].copy_from_slice(&(chunks * CHUNK).to_le_bytes());
    let sum = crc32c(&header[..124]);
    header[124..].copy_from_slice(&sum.to_le_bytes());
    file.write_all_at(&header, 0)?;
    let data_at = (128 + block_size / CHUNK * 4).next_multiple_of(CHUNK);
    file.set_len(data_at + chunks * CHUNK)?;
    Ok(())
}

/// Empties a journal file. Its position moves ahead, because one that went back would show an outdated directory.
fn drop_records(journal: &Path) -> Result<()> {
    let mut header = [0; 64];
    std::fs::File::open(journal)?.read_exact_at(&mut header, 0)?;
    let first = u64::from_le_bytes(header[24..32].try_into()?) + (1 << 20);
    header[24..32].copy_from_slice(&first.to_le_bytes());
    let sum = crc32c(&header[..60]);
    header[60..].copy_from_slice(&sum.to_le_bytes());
    Ok(std::fs::write(journal, header)?)
}

#[test]
fn file_with_a_lost_tail_is_truncated_and_reported() -> Result<()> {
    let env = test_env()?;
    let (_namenode, address) = namenode(&env)?;
    let start = |number: u64| datanode(&env, &format!("dn{number}"), "h", "r", &address);
    let nodes = (1..=3).map(start).collect::<Result<Vec<_>>>()?;
    let content: Vec<u8> = (0..300_000_u32)
        .map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect();
    let (here, back) = (env.path("content"), env.path("back"));
    std::fs::write(&here, &content)?;
    let on_cluster = |command: &[&str], more: &[&str]| {
        let args = [command, &["--namenodes", &address], more].concat();
        env.boomfs(&args)?.ok()
    };
    let here = here.display().to_string();
    on_cluster(&["fs"], &["put", "--quiet", &here, "/file"])?;
    let status = || -> Result<Value> {
        Ok(serde_json::from_str(&on_cluster(
            &["status"],
            &["--json"],
        )?)?)
    };
    eventually(DEADLINE, "three replicas", || {
        let lacking = status()?["under_replicated"].clone();
        ensure!(lacking == 0, "{lacking}");
        Ok(())
    })?;

    for mut node in nodes {
        node.stop(DEADLINE)?;
    }
    for (number, chunks) in [(1, 10), (2, 30), (3, 0)] {
        let data = env.path(&format!("dn{number}"));
        // If the journal recorded a longer synced length, the replica would count as corrupt.
        for item in std::fs::read_dir(&data)? {
            let path = item?.path();
            if path.file_stem().is_some_and(|stem| stem == "journal") {
                drop_records(&path)?;
            }
        }
        let replica = only_file(&data.join("blocks"))?;
        match chunks {
            0 => std::fs::remove_file(replica)?,
            _ => lose_behind(&replica, chunks)?,
        }
    }
    let _first = [start(1)?, start(3)?];
    eventually(DEADLINE, "a verdict that names the absent DataNode", || {
        let verdict = status()?["verdict"].to_string();
        ensure!(verdict.contains("waiting for"), "{verdict}");
        Ok(())
    })?;
    let _second = start(2)?;
    let lost = eventually(DEADLINE, "the loss", || {
        let rows = on_cluster(&["lost"], &["--json"])?;
        ensure!(!rows.is_empty(), "nothing is listed");
        Ok(serde_json::from_str::<Value>(&rows)?)
    })?;
    let kept = 30 * CHUNK;
    assert_eq!(
        (&lost["path"], &lost["offset"], &lost["length"]),
        (&json!("/file"), &json!(kept), &json!(300_000 - kept))
    );
    assert_eq!(status()?["lost"], 1);
    let back = back.display().to_string();
    on_cluster(&["fs"], &["get", "--quiet", "/file", &back])?;
    ensure!(std::fs::read(&back)? == content[..usize::try_from(kept)?]);
    eventually(DEADLINE, "three replicas", || {
        let status = status()?;
        ensure!(status["under_replicated"] == 0, "{status}");
        Ok(())
    })?;
    on_cluster(&["lost"], &["--forget", &lost["number"].to_string()])?;
    assert_eq!(status()?["healthy"], true);
    Ok(())
}
