//! Command lines, good and bad, and their exit codes.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result};
use boomfs_tests::{Process, Up};
use serde_json::Value;
use std::process::Command;

#[test]
fn bad_command_lines_have_exit_code_2() -> Result<()> {
    let env = test_env()?;
    for (args, said) in [
        (&["fly"][..], "unrecognized subcommand"),
        (&["up"], "--mount"),
        (
            &["up", "--mount", "mnt", "--namenodes", "8"],
            "8 is not in 1..=7",
        ),
        (
            &["up", "--mount", "mnt", "--datanodes", "0"],
            "0 is not in 1..=64",
        ),
        (
            &["up", "--mount", "mnt", "--block-size", "1000"],
            "multiple of 4096",
        ),
        (
            &["up", "--mount", "mnt", "-o", "fast"],
            "mount option fast is unknown",
        ),
        (&["datanode", "--data", "d"], "--namenodes"),
        (
            &["namenode", "--data", "d", "--listen", "[::]:8020"],
            "--advertise HOST:PORT",
        ),
        (
            &[
                "datanode",
                "--data",
                "d",
                "--namenodes",
                "h",
                "--listen",
                "0.0.0.0:1",
            ],
            "--advertise HOST:PORT",
        ),
        (
            &["token", "mount", "--read-only"],
            "apply only to the roles guest and user",
        ),
        (&["quota", "/d"], "--max-files NUMBER"),
        // ID 0 would add a member instead of replacing one.
        (&["namenode", "replace", "0", "h:1"], "0 is not in 1.."),
        (&["fs", "chmod", "rwx", "/f"], "invalid mode"),
        (&["fs", "mv", "/f"], "2"),
    ] {
        let ran = env.boomfs(args)?;
        assert_eq!(ran.code, Some(2), "{args:?}: {ran}");
        assert!(ran.stderr.contains(said), "{args:?}: {ran}");
    }
    assert_eq!(std::fs::read_dir(env.path("."))?.count(), 0);
    Ok(())
}

#[test]
fn a_cluster_that_cannot_be_reached_has_exit_code_3() -> Result<()> {
    let env = test_env()?;
    let is_told = |args: &[&str]| -> Result<()> {
        let ran = env.boomfs(args)?;
        assert_eq!(ran.code, Some(3), "{args:?}: {ran}");
        assert!(ran.stderr.starts_with("boomfs: no "), "{args:?}: {ran}");
        assert_eq!(ran.stderr.lines().count(), 1, "{args:?}: {ran}");
        Ok(())
    };
    for args in [
        &["status"][..],
        &["query", "? inode(Ino: I);"],
        &["fs", "ls", "/"],
        &["mount", "mnt", "--background"],
        &["status", "--namenodes", "127.0.0.1:1", "--timeout", "0.5"],
    ] {
        is_told(args)?;
    }
    // The same applies to a client with a certificate.
    env.boomfs(&["namenode", "format", "--data", "nn"])?.ok()?;
    is_told(&["token", "datanode", "--namenodes", "127.0.0.1:1"])
}

#[test]
fn version_and_help_are_printed() -> Result<()> {
    let env = test_env()?;
    let release = concat!("boomfs ", env!("CARGO_PKG_VERSION"), "\n");
    assert_eq!(env.boomfs(&["-V"])?.ok()?, release);
    let formats =
        "rule level: 4\nNameNode data format: 7\nDataNode data format: 3\nwire protocol: 8\n";
    assert_eq!(
        env.boomfs(&["--version"])?.ok()?,
        [release, formats].concat()
    );
    let help = env.boomfs(&["--help"])?.ok()?;
    assert!(help.contains("\nFiles and queries:\n  fs "), "{help}");
    for command in [
        "up", "namenode", "datanode", "mount", "umount", "fs", "query", "status", "check",
    ] {
        assert!(help.contains(&format!("\n  {command} ")), "{help}");
    }
    Ok(())
}

#[test]
fn all_errors_of_a_rule_file_are_shown() -> Result<()> {
    let env = test_env()?;
    std::fs::write(
        env.path("bad.olg"),
        "table t(A: int) keys(A);\ntable u(A: nosuch) keys(A);\nr1: t(B) :- missing(B);\n",
    )?;
    std::fs::write(
        env.path("good.olg"),
        "event e(A: int);\ntable t(A: int) keys(A);\nr1: t(A) :- e(A);\nview v(A: int);\nv(A) :- t(A);\n",
    )?;
    let ran = env.boomfs(&["check", "bad.olg"])?;
    assert_eq!(ran.code, Some(1), "{ran}");
    for part in [
        "--> bad.olg:2:12",
        "--> bad.olg:3:13",
        "^^^^^^",
        "boomfs: bad.olg: 3 errors",
    ] {
        assert!(ran.stderr.contains(part), "{part}: {}", ran.stderr);
    }
    let ran = env.boomfs(&["check", "good.olg"])?.ok()?;
    assert!(
        ran.starts_with("good.olg: ok: 3 relations, 2 rules"),
        "{ran}"
    );
    let ran = env.boomfs(&["check", "none.olg", "good.olg"])?;
    assert_eq!(ran.code, Some(1), "{ran}");
    assert!(
        ran.stderr
            .starts_with("boomfs: cannot check none.olg: No such file"),
        "{ran}"
    );
    assert!(ran.stdout.contains("good.olg: ok"), "{ran}");
    Ok(())
}

#[test]
fn server_started_with_nohup_survives_sighup() -> Result<()> {
    let env = test_env()?;
    env.boomfs(&["namenode", "format", "--data", "nn"])?.ok()?;
    let serve = ["namenode", "--data", "nn", "--listen", "127.0.0.1:0"];
    let mut command = Command::new("nohup");
    command.arg(env!("CARGO_BIN_EXE_boomfs")).args(serve);
    command.current_dir(env.path("."));
    let mut namenode = Process::start("nohup boomfs namenode", &mut command)?;
    namenode.ready(MINUTE)?;
    let status = std::fs::read_to_string(format!("/proc/{}/status", namenode.pid()))?;
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = u64::from_str_radix(ignored.context("no signals")?.trim(), 16)?;
    // A bit for each signal; SIGHUP is the first.
    assert_eq!(ignored & 1, 1, "{status}");
    namenode.stop(MINUTE)
}

#[test]
fn second_up_on_the_same_data_directory_is_refused() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let other = env.mountpoint("other")?.display().to_string();
    let ran = env.boomfs(&[
        "up",
        "--mount",
        &other,
        "--data",
        &up.data.display().to_string(),
    ])?;
    assert_eq!(ran.code, Some(1), "{ran}");
    let said = format!(
        "is in use by another boomfs up (process {})",
        up.process.pid()
    );
    assert!(ran.stderr.contains(&said), "{ran}");
    up.stop()
}

#[test]
fn fs_du_reads_totals_where_they_equal_a_walk() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    env.sh(
        &up.mount,
        "mkdir -p a/y/z a/x b/p b/q; printf 1 > a/f; printf 20 > a/y/z/f; ln -s target a/x/l
         printf 300 > b/p/f; ln b/p/f b/q/f; ln -s target b/l; ln -P b/l b/q/l",
    )?;
    let data = up.data.display();
    for (args, lines, uses_totals) in [
        ("/a", "0\t/a/x\n2\t/a/y/z\n2\t/a/y\n3\t/a\n", true),
        ("-s /", "6\t/\n", true),
        ("/b", "0\t/b/p\n3\t/b/q\n3\t/b\n", false),
        ("-s /b /b/p", "3\t/b\n0\t/b/p\n", false),
    ] {
        let script = format!("BOOMFS_LOG=debug \"$BOOMFS\" fs --data '{data}' du -b {args}");
        let ran = env.script(&script)?;
        assert_eq!(ran.stdout, lines, "{ran}");
        let used = ran.stderr.contains("using directory totals");
        assert_eq!(used, uses_totals, "{ran}");
    }
    up.stop()
}

#[test]
fn fs_commands_work_without_a_mount() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    let local = env.path("local");
    std::fs::write(&local, "some text")?;
    let here = local.display().to_string();
    up.boomfs(&["fs", "mkdir", "-p", "/a/b"])?;
    up.boomfs(&["fs", "put", &here, "/a/b"])?;
    assert_eq!(up.boomfs(&["fs", "cat", "/a/b/local"])?, "some text");
    assert_eq!(
        std::fs::read_to_string(up.mount.join("a/b/local"))?,
        "some text"
    );
    let refused = up
        .boomfs(&["fs", "put", &here, "/a/b"])
        .unwrap_err()
        .to_string();
    assert!(
        refused.contains("/a/b/local: the destination exists; use -f to overwrite it"),
        "{refused}"
    );
    std::fs::write(&local, "new text")?;
    up.boomfs(&["fs", "put", "-f", &here, "/a/b"])?;
    up.boomfs(&["fs", "mv", "/a/b/local", "/a/moved"])?;
    up.boomfs(&["fs", "chmod", "u=rw,go=", "/a/moved"])?;
    up.boomfs(&["fs", "chown", "12:34", "/a/moved"])?;
    let stat: Value = serde_json::from_str(&up.boomfs(&["fs", "stat", "--json", "/a/moved"])?)?;
    for (name, value) in [
        ("size", Value::from(8)),
        ("mode", "0600".into()),
        ("uid", 12.into()),
        ("gid", 34.into()),
        ("kind", "file".into()),
    ] {
        assert_eq!(stat.get(name), Some(&value), "{stat}");
    }
    assert_eq!(
        up.boomfs(&["fs", "ls", "-R", "/"])?,
        "/:\na\n\n/a:\nb\nmoved\n\n/a/b:\n"
    );
    assert_eq!(up.boomfs(&["fs", "du", "-sb", "/a"])?, "8\t/a\n");
    let refused = up.boomfs(&["fs", "rm", "/a"]).unwrap_err().to_string();
    assert!(
        refused.contains("/a: is a directory; use -r to remove it recursively"),
        "{refused}"
    );
    up.boomfs(&["fs", "rm", "-r", "/a"])?;
    assert_eq!(up.boomfs(&["fs", "ls", "/"])?, "");
    let missing = up.boomfs(&["fs", "stat", "/a"]).unwrap_err().to_string();
    assert!(
        missing.contains("exit code Some(1)") && missing.contains("boomfs: /a: "),
        "{missing}"
    );
    let status = up.status()?;
    assert_eq!(status.get("live"), Some(&Value::from(3)), "{status}");
    assert_eq!(status.get("healthy"), Some(&Value::from(true)), "{status}");
    up.stop()
}
