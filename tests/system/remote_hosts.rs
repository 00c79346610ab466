//! A second machine, in a network namespace: it joins with one token and one command.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_drill::network::Network;
use boomfs_tests::{Process, TestEnv, eventually};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::process::Command;

/// The address in a process's `ready` line.
fn address(process: &mut Process, host: &str) -> Result<String> {
    let line = process.ready(MINUTE)?;
    let is_part = |c: char| !(c.is_ascii_digit() || c == '.' || c == ':');
    let found = line.split(is_part).find(|word| word.starts_with(host));
    Ok(found.with_context(|| line.clone())?.to_owned())
}

/// Starts a command on the second machine, which has its own certificate directory.
fn there(env: &TestEnv, namespace: &str, args: &[&str]) -> Result<Process> {
    let command = env.command(args);
    let mut inside = Command::new("nsenter");
    inside.arg(format!("--net=/run/netns/{namespace}"));
    inside.arg("--").arg(command.get_program());
    inside
        .args(args)
        .current_dir(env.path("."))
        .env("XDG_STATE_HOME", env.path("state"))
        .env("XDG_CONFIG_HOME", env.path("config-there"));
    Process::start("a command there", &mut inside)
}

#[test]
fn a_second_machine_joins_with_one_token_and_one_command() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut network = Network::make()?;
    network.add()?;
    let (here, host) = (network.bridge_address(), network.host(0));
    env.boomfs(&["namenode", "format", "--data", "nn", "--replication", "2"])?
        .ok()?;
    let listen = format!("{here}:0");
    let start = ["namenode", "--data", "nn", "--audit", "log", "--listen"];
    let mut namenode = env.start(&[&start[..], &[&listen]].concat())?;
    let all = address(&mut namenode, &here)?;
    let join = ["datanode", "--namenodes", &all, "--listen"];
    let mut datanode = env.start(&[&join[..], &[&listen, "--data", "dn"]].concat())?;
    datanode.ready(MINUTE)?;

    let token = |role: &str| -> Result<String> {
        let made = env.boomfs(&["token", role, "--namenodes", &all])?.ok()?;
        Ok(made.trim().to_owned())
    };
    let (listen, given) = (format!("{host}:0"), token("datanode")?);
    let more = [listen.as_str(), "--data", "dn-there", "--token", &given];
    let namespace = network.namespace(0);
    let mut second = there(&env, &namespace, &[&join[..], &more].concat())?;
    second.ready(MINUTE)?;
    let (place, given) = (env.mountpoint("mnt")?, token("mount")?);
    let shown = place.display().to_string();
    let mount = ["mount", &shown, "--namenodes", &all, "--token", &given];
    let mut mount = there(&env, &namespace, &mount)?;
    mount.ready(MINUTE)?;

    fs::write(place.join("from-there"), "hello")?;
    let read = ["fs", "--namenodes", &all, "cat", "/from-there"];
    let said = eventually(MINUTE, "the file", || env.boomfs(&read)?.ok())?;
    ensure!(said == "hello", "{said}");
    let work =
        "mkdir -p deep/er; touch deep/er/f; mv deep/er/f deep/g; sync .; cd deep/er; mkdir a";
    env.sh(&place, work)?;
    let replicas = "? on(N) :- replica(_, N);";
    let query = ["query", replicas, "--json", "--namenodes", &all];
    eventually(MINUTE, "both replicas", || {
        let nodes = env.boomfs(&query)?.ok()?;
        ensure!(nodes.lines().count() == 2, "{nodes}");
        Ok(())
    })?;
    mount.stop(MINUTE)?;
    // Plaintext data needs the consent of both sides. The background process must inherit that flag and `-v`.
    let place = env.mountpoint("clear")?;
    let shown = place.display().to_string();
    let clear = ["mount", &shown, "--namenodes", &all, "--plaintext-data"];
    let behind = ["-v", "--background", "--log", "clear.log"];
    let said = env.boomfs(&[&clear[..], &behind].concat())?.ok()?;
    let read = fs::read(place.join("from-there"));
    ensure!(read.is_err(), "{read:?}");
    let number = said.trim_end().trim_end_matches(')').rsplit(' ').next();
    let process = Pid::from_raw(number.context("no process")?.parse()?);
    kill_process(process.context("no process")?, Signal::TERM)?;
    eventually(MINUTE, "the end of the mount", || {
        let log = fs::read_to_string(env.path("clear.log"))?;
        for words in ["does not accept plaintext", "unmounting"] {
            ensure!(log.contains(words), "{words}: {log}");
        }
        ensure!(fs::read_dir(&place)?.next().is_none(), "it is mounted");
        Ok(())
    })?;
    second.stop(MINUTE)?;
    // A denied request appears in the audit log.
    let made = env.boomfs(&["token", "user", "daemon", "--namenodes", &all])?;
    let given = made.ok()?.trim().to_owned();
    let ask = ["token", "mount", "--namenodes", &all, "--token", &given];
    let mut command = env.command(&ask);
    let asked = command.env("XDG_CONFIG_HOME", env.path("config-user"));
    ensure!(!asked.output()?.status.success());
    eventually(MINUTE, "a line of the audit log", || {
        let log = fs::read_to_string(env.path("log"))?;
        let is_it = |line: &str| {
            let parts = [r#""op":"make_token""#, r#""result":"EPERM""#, r#""uid":1,"#];
            parts.iter().all(|role| line.contains(role))
        };
        ensure!(log.lines().any(is_it), "{log}");
        // The log has full paths, even for delegated operations.
        for (op, path) in [
            ("create", r#""path":"/deep/er/f""#),
            ("rename", r#""path":"/deep/er/f""#),
            ("rename", r#""to":"/deep/g""#),
            ("mkdir", r#""path":"/deep/er/a""#),
        ] {
            let is_it =
                |line: &str| line.contains(&format!(r#""op":"{op}""#)) && line.contains(path);
            ensure!(log.lines().any(is_it), "{op} {path}: {log}");
        }
        Ok(())
    })?;
    datanode.stop(MINUTE)?;
    namenode.stop(MINUTE)
}
