//! docs/INSTALL.md: configuration, readiness notification, completions and man pages.
//! `packaging/smoke-test` covers the Debian package and unprivileged mounts.

use crate::{MINUTE, lab};
use anyhow::{Result, ensure};
use boomfs_tests::{Fuse, Lab, Port, Process, Up, fuse};
use std::fs;
use std::os::unix::net::UnixDatagram;

/// The user's configuration file in a lab. It hides the machine's own.
const FILE: &str = "config/boomfs/boomfs.toml";

fn configure(lab: &Lab, text: &str) -> Result<()> {
    fs::create_dir_all(lab.path("config/boomfs"))?;
    Ok(fs::write(lab.path(FILE), text)?)
}

/// Runs a script, and checks its exit code and a part of its output.
fn check(lab: &Lab, script: &str, code: i32, text: &str) -> Result<()> {
    let ran = lab.script(&format!("unset BOOMFS_CONFIG; {script}"))?;
    let found = ran.stdout.contains(text) || ran.stderr.contains(text);
    ensure!(
        ran.code == Some(code) && found,
        "{script}: expected {text:?}: {ran}"
    );
    Ok(())
}

/// Starts a process as systemd starts a service of `Type=notify`.
fn start_service(lab: &Lab, args: &[&str]) -> Result<Process> {
    let name = args.join(" ");
    let path = lab.path(&name);
    let socket = UnixDatagram::bind(&path)?;
    socket.set_read_timeout(Some(MINUTE))?;
    let mut command = lab.command(args);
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
    let (lab, port) = (lab()?, Port::take()?);
    let addr = port.addr();
    configure(
        &lab,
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
        &lab,
        "$BOOMFS namenode format --replication 1",
        0,
        "boomfs/nn",
    )?;
    let _namenode = start_service(&lab, &["namenode"])?;
    let _datanode = start_service(&lab, &["datanode", "--rack", "from-flag"])?;
    check(
        &lab,
        "echo hello >f; $BOOMFS fs put f /; $BOOMFS -v fs cat /f",
        0,
        "hello",
    )?;
    check(&lab, "$BOOMFS status --json", 0, r#""host":"from-file""#)?;
    check(
        &lab,
        "$BOOMFS status --json --data config/boomfs/nn",
        0,
        r#""rack":"from-flag""#,
    )?;
    if fuse()? == Fuse::Works {
        lab.mountpoint("mnt")?;
        let mut mount = start_service(&lab, &["mount", "mnt"])?;
        check(&lab, "cat mnt/f", 0, "hello")?;
        check(&lab, "touch mnt/g", 1, "Read-only")?;
        check(
            &lab,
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
    let lab = lab()?;
    // Nothing listens on these ports, so the error shows which one was chosen.
    let ports = [Port::take()?, Port::take()?, Port::take()?, Port::take()?];
    let [flag, env, named, file] = ports.each_ref().map(Port::addr);
    configure(&lab, &format!("namenodes = '{file}'"))?;
    fs::write(lab.path("status"), format!("namenodes = '{named}'"))?;
    let with_env = format!("BOOMFS_NAMENODES={env} $BOOMFS");
    for (script, chosen) in [
        ("BOOMFS_NAMENODES= $BOOMFS status", file.as_str()),
        ("$BOOMFS namenode transfer 1", &file),
        ("BOOMFS_CONFIG=status $BOOMFS status", &named),
        ("BOOMFS_CONFIG= $BOOMFS status", "no cluster found"),
        (
            "BOOMFS_DATA=other $BOOMFS status",
            "other has no cluster.json",
        ),
        (&format!("{with_env} fs ls"), &env),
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
        check(&lab, script, 3, chosen)?;
    }
    Ok(())
}

#[test]
fn a_command_line_that_selects_a_cluster_ignores_the_file() -> Result<()> {
    let lab = lab()?;
    configure(&lab, "not TOML")?;
    check(
        &lab,
        "BOOMFS_INSECURE=1 $BOOMFS namenode format --data nn; ls nn",
        0,
        "authority.pem",
    )?;
    check(&lab, "$BOOMFS status --help", 0, "Examples:")?;
    if fuse()? == Fuse::Works {
        let up = Up::start(&lab, &[])?;
        check(
            &lab,
            "ln -s data boomfs-data; $BOOMFS status",
            0,
            "sessions",
        )?;
        let quota = "$BOOMFS quota / --max-files 7; $BOOMFS quota --json";
        check(
            &lab,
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
    let lab = lab()?;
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
        configure(&lab, text)?;
        check(&lab, "$BOOMFS status", 2, &format!("{FILE}:{error}"))?;
    }
    check(
        &lab,
        "$BOOMFS status --config absent",
        2,
        "cannot read configuration file absent",
    )?;
    check(
        &lab,
        "BOOMFS_TIMEOUT=soon $BOOMFS status",
        2,
        "BOOMFS_TIMEOUT: invalid value",
    )
}

#[test]
fn every_setting_in_the_example_file_is_valid() -> Result<()> {
    let lab = lab()?;
    let example = include_str!("../../packaging/boomfs.toml");
    let lines: Vec<_> = example
        .lines()
        .filter(|line| !line.starts_with("# "))
        .collect();
    configure(&lab, &lines.join("\n").replace('#', ""))?;
    check(
        &lab,
        &format!("$BOOMFS namenode format --data nn --config {FILE}"),
        0,
        "created cluster",
    )
}

#[test]
fn completions_and_man_pages_are_generated() -> Result<()> {
    let lab = lab()?;
    let complete = "$BOOMFS completions bash >c
        bash -c '. ./c; COMP_WORDS=(boomfs fs mk); COMP_CWORD=2; _boomfs boomfs mk fs; echo $COMPREPLY'";
    check(&lab, complete, 0, "mkdir")?;
    check(
        &lab,
        "$BOOMFS manpages man; cat man/boomfs-fs-put.1",
        0,
        "boomfs fs put report.pdf",
    )
}
