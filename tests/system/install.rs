//! docs/using/INSTALL.md: configuration, readiness notification, completions and man pages.
//! `packaging/smoke-test` covers the Debian package and unprivileged mounts.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Fuse, Port, Process, TestEnv, Up, fuse};
use std::fs;
use std::os::unix::net::UnixDatagram;

/// The user's configuration file in a test environment. It hides the machine's own.
const FILE: &str = "config/boomfs/boomfs.toml";

fn configure(env: &TestEnv, text: &str) -> Result<()> {
    fs::create_dir_all(env.path("config/boomfs"))?;
    Ok(fs::write(env.path(FILE), text)?)
}

/// Runs a script, and checks its exit code and a part of its output.
fn check(env: &TestEnv, script: &str, code: i32, text: &str) -> Result<()> {
    let ran = env.script(&format!("unset BOOMFS_CONFIG; {script}"))?;
    let found = ran.stdout.contains(text) || ran.stderr.contains(text);
    ensure!(
        ran.code == Some(code) && found,
        "{script}: expected {text:?}: {ran}"
    );
    Ok(())
}

/// Starts a process as systemd starts a service of `Type=notify`.
fn start_service(env: &TestEnv, args: &[&str]) -> Result<Process> {
    let name = args.join(" ");
    let path = env.path(&name);
    let socket = UnixDatagram::bind(&path)?;
    socket.set_read_timeout(Some(MINUTE))?;
    let mut command = env.command(args);
    command.args(["--config", FILE]).env("NOTIFY_SOCKET", path);
    let process = Process::start(&name, &mut command)?;
    let mut message = [0; 8];
    let received = socket.recv(&mut message);
    ensure!(
        &message == b"READY=1\n",
        "{received:?}: {:?}",
        process.stderr()
    );
    Ok(process)
}

#[test]
fn services_start_from_one_file_and_notify_readiness() -> Result<()> {
    let (env, port) = (test_env()?, Port::take()?);
    let addr = port.addr();
    configure(
        &env,
        &format!(
            "\u{feff}namenodes = ['{addr}']\r
        insecure = false
        [namenode]
        data = 'nn'
        listen = '{addr}'
        [datanode]
        data = 'dn'
        host = 'from-file'
        rack = 'from-file'
        scrub_rate = 1_000_000
        plaintext-data = true
        [mount]
        options = ['ro', 'noexec']"
        ),
    )?;
    check(
        &env,
        "$BOOMFS namenode format --replication 1",
        0,
        "boomfs/nn",
    )?;
    let _namenode = start_service(&env, &["namenode"])?;
    let _datanode = start_service(&env, &["datanode", "--rack", "from-flag"])?;
    check(
        &env,
        "echo hello >f; $BOOMFS fs put f /; $BOOMFS -v fs cat /f",
        0,
        "hello",
    )?;
    check(&env, "$BOOMFS status --json", 0, r#""host":"from-file""#)?;
    check(
        &env,
        "$BOOMFS status --json --data config/boomfs/nn",
        0,
        r#""rack":"from-flag""#,
    )?;
    if fuse()? == Fuse::Works {
        env.mountpoint("mnt")?;
        let mut mount = start_service(&env, &["mount", "mnt"])?;
        check(&env, "cat mnt/f", 0, "hello")?;
        check(&env, "touch mnt/g", 1, "Read-only")?;
        check(
            &env,
            "$BOOMFS mount --stats --json mnt | head -1",
            0,
            "traffic",
        )?;
        mount.stop(MINUTE)?;
    }
    Ok(())
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() -> Result<()> {
    let env = test_env()?;
    // Nothing listens on these ports, so the error shows which one was chosen.
    let ports = [Port::take()?, Port::take()?, Port::take()?, Port::take()?];
    let [flag, variable, named, file] = ports.each_ref().map(Port::addr);
    configure(&env, &format!("namenodes = '{file}'"))?;
    fs::write(env.path("status"), format!("namenodes = '{named}'"))?;
    let with_env = format!("BOOMFS_NAMENODES={variable} $BOOMFS");
    for (script, chosen) in [
        ("BOOMFS_NAMENODES= $BOOMFS status", file.as_str()),
        ("$BOOMFS namenode transfer 1", &file),
        ("BOOMFS_CONFIG=status $BOOMFS status", &named),
        ("BOOMFS_CONFIG= $BOOMFS status", "no cluster found"),
        (
            "BOOMFS_DATA=other $BOOMFS status",
            "other has no cluster.json",
        ),
        (&format!("{with_env} fs ls"), &variable),
        (&format!("{with_env} --config status status"), &named),
        (&format!("{with_env} fs ls --config status"), &named),
        (&format!("{with_env} status --namenodes {flag}"), &flag),
        (
            &format!("{with_env} status --data typo"),
            "typo has no cluster.json",
        ),
        (
            &format!("BOOMFS_INSECURE=1 BOOMFS_TIMEOUT=0.2 {with_env} status"),
            "within 0.2 s",
        ),
    ] {
        check(&env, script, 3, chosen)?;
    }
    Ok(())
}

#[test]
fn a_command_line_that_selects_a_cluster_ignores_the_file() -> Result<()> {
    let env = test_env()?;
    configure(&env, "not TOML")?;
    check(
        &env,
        "BOOMFS_INSECURE=1 $BOOMFS namenode format --data nn; ls nn",
        0,
        "authority.pem",
    )?;
    check(&env, "$BOOMFS status --help", 0, "Examples:")?;
    if fuse()? == Fuse::Works {
        let up = Up::start(&env, &[])?;
        check(
            &env,
            "ln -s data boomfs-data; $BOOMFS status",
            0,
            "sessions",
        )?;
        let quota = "$BOOMFS quota / --max-files 7; $BOOMFS quota --json";
        check(
            &env,
            quota,
            0,
            r#""max_files":7,"most_bytes":null,"most_files":7"#,
        )?;
        up.stop()?;
    }
    Ok(())
}

#[test]
fn configuration_errors_name_the_line_and_the_cause() -> Result<()> {
    let env = test_env()?;
    for (text, error) in [
        ("\nnamenodes = [", "2: invalid TOML"),
        (
            "namenode = 'localhost'",
            "1: unknown key \"namenode\"; valid keys here: data, namenodes",
        ),
        ("[server]", "1: unknown section"),
        ("namenodes = []", "1: namenodes must not be empty"),
        (
            "namenodes = 'localhost localhost'",
            "1: namenodes must be a comma-separated list",
        ),
        ("timeout = 0", "1: invalid value \"0\" for timeout"),
        ("timeout = [1, 2]", "1: timeout must be a single value"),
        (
            "insecure = 'maybe'",
            "1: invalid value \"maybe\" for insecure: must be true or false",
        ),
        ("token = 'secret'", "1: a join token must not be stored"),
        (
            "[namenode]\nreads = 'x'",
            "2: invalid value \"x\" for reads: must be lease or confirm",
        ),
        (
            "[datanode]\nscrub-rate = 1\nscrub_rate = 2",
            "3: scrub_rate is already set",
        ),
    ] {
        configure(&env, text)?;
        check(&env, "$BOOMFS status", 2, &format!("{FILE}:{error}"))?;
    }
    check(
        &env,
        "$BOOMFS status --config absent",
        2,
        "cannot read configuration file absent",
    )?;
    check(
        &env,
        "BOOMFS_TIMEOUT=soon $BOOMFS status",
        2,
        "BOOMFS_TIMEOUT: invalid value",
    )
}

#[test]
fn every_setting_in_the_example_file_is_valid() -> Result<()> {
    let env = test_env()?;
    let example = include_str!("../../packaging/boomfs.toml");
    let lines: Vec<_> = example
        .lines()
        .filter(|line| !line.starts_with("# "))
        .collect();
    configure(&env, &lines.join("\n").replace('#', ""))?;
    check(
        &env,
        &format!("$BOOMFS namenode format --data nn --config {FILE}"),
        0,
        "created cluster",
    )
}

#[test]
fn completions_and_man_pages_are_generated() -> Result<()> {
    let env = test_env()?;
    let complete = "$BOOMFS completions bash >c
        bash -c '. ./c; COMP_WORDS=(boomfs fs mk); COMP_CWORD=2; _boomfs boomfs mk fs; echo $COMPREPLY'";
    check(&env, complete, 0, "mkdir")?;
    check(
        &env,
        "$BOOMFS manpages man; cat man/boomfs-fs-put.1",
        0,
        "boomfs fs put report.pdf",
    )
}
