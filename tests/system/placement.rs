//! Replica placement across hosts, and the failure of a whole host.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Process, TestEnv, eventually};
use serde_json::Value;

/// Starts a NameNode and returns its process and address.
pub(crate) fn namenode(env: &TestEnv) -> Result<(Process, String)> {
    let data = env.path("namenode").display().to_string();
    env.boomfs(&["namenode", "format", "--data", &data])?.ok()?;
    let mut process = env.start(&["namenode", "--data", &data, "--listen", "127.0.0.1:0"])?;
    let ready = process.ready(MINUTE)?;
    let address = ready.rsplit(' ').next().context("no address")?.to_owned();
    Ok((process, address))
}

/// Starts a DataNode in the environment.
pub(crate) fn datanode(
    env: &TestEnv,
    name: &str,
    host: &str,
    rack: &str,
    namenode: &str,
) -> Result<Process> {
    let data = env.path(name).display().to_string();
    let mut process = env.start(&[
        "datanode",
        "--data",
        &data,
        "--namenodes",
        namenode,
        "--host",
        host,
        "--rack",
        rack,
    ])?;
    process.ready(MINUTE)?;
    Ok(process)
}

/// Rows of a query, as text.
fn query(env: &TestEnv, namenode: &str, text: &str) -> Result<Vec<String>> {
    let ran = env.boomfs(&["query", "--json", "--namenodes", namenode, text])?;
    Ok(ran.ok()?.lines().map(str::to_owned).collect())
}

/// Replicas on a single host spread out when other hosts join, and then survive the loss of that host.
#[test]
fn replicas_leave_a_host_that_they_share() -> Result<()> {
    let env = test_env()?;
    let (_namenode, address) = namenode(&env)?;
    let mut first = Vec::new();
    for number in 1..=3 {
        first.push(datanode(
            &env,
            &format!("a{number}"),
            "a",
            "east",
            &address,
        )?);
    }
    let content: Vec<u8> = (0..300_000_u32)
        .map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8)
        .collect();
    std::fs::write(env.path("content"), &content)?;
    let fs = |args: &[&str]| {
        let all = [&["fs", "--namenodes", &address], args].concat();
        env.boomfs(&all)?.ok()
    };
    let here = env.path("content").display().to_string();
    for number in 0..5 {
        fs(&["put", "--quiet", &here, &format!("/f{number}")])?;
    }
    let together = "? together(B) :- spread(B, Replicas, Hosts, _), Hosts < Replicas;";
    let shared = query(&env, &address, together)?;
    ensure!(shared.len() == 5, "{shared:?}");

    let _others = [
        datanode(&env, "b", "b", "east", &address)?,
        datanode(&env, "c", "c", "west", &address)?,
        datanode(&env, "d", "d", "west", &address)?,
    ];
    let apart = "? apart(B) :- spread(B, 3, 3, 2);";
    eventually(MINUTE, "replicas on three hosts", || {
        let rows = query(&env, &address, apart)?;
        ensure!(rows.len() == 5, "{rows:?}");
        Ok(())
    })?;
    let status: Value = serde_json::from_str(
        &env.boomfs(&["status", "--json", "--namenodes", &address])?
            .ok()?,
    )?;
    let nodes = status.get("datanodes").and_then(Value::as_array);
    let mut hosts: Vec<String> = nodes
        .into_iter()
        .flatten()
        .map(|node| format!("{} {}", node["host"], node["rack"]))
        .collect();
    hosts.sort();
    let expected = ["a", "a", "a", "b", "c", "d"].iter().map(|host| {
        format!(
            "\"{host}\" \"{}\"",
            if *host < "c" { "east" } else { "west" }
        )
    });
    assert_eq!(hosts, expected.collect::<Vec<_>>());

    for process in &mut first {
        process.kill()?;
    }
    let back = env.path("back").display().to_string();
    for number in 0..5 {
        fs(&["get", "--quiet", &format!("/f{number}"), &back])?;
        ensure!(std::fs::read(&back)? == content, "f{number} differs");
        std::fs::remove_file(&back)?;
    }
    Ok(())
}
