//! Authentication: certificates, join tokens and roles.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_client::{Caller, Client, Config, Error, errno};
use boomfs_io::trust::{Authority, Credentials, Keys, Principal, PrivateKey};
use boomfs_io::{Io, keyring};
use boomfs_tests::{Process, TestEnv, Up, eventually, within};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;

/// Stands in for another machine: a separate, initially empty certificate directory.
struct Machine {
    config: PathBuf,
}

impl Machine {
    fn command(&self, env: &TestEnv, args: &[&str]) -> Command {
        let mut command = env.command(args);
        command.env("XDG_CONFIG_HOME", &self.config);
        command
    }

    fn start(&self, env: &TestEnv, args: &[&str]) -> Result<Process> {
        Process::start("a command elsewhere", &mut self.command(env, args))
    }

    /// The stdout of a command that must succeed.
    fn ran(&self, env: &TestEnv, args: &[&str]) -> Result<String> {
        let ended = self.command(env, args).output()?;
        ensure!(ended.status.success(), "{args:?}: {ended:?}");
        Ok(String::from_utf8_lossy(&ended.stdout).into_owned())
    }

    /// The stderr of a command that must fail.
    fn refused(&self, env: &TestEnv, args: &[&str]) -> Result<String> {
        let ended = self.command(env, args).output()?;
        let said = String::from_utf8_lossy(&ended.stderr).into_owned();
        ensure!(!ended.status.success(), "{args:?} was not refused");
        Ok(said)
    }
}

fn namenode(up: &Up) -> Result<String> {
    let status = up.status()?;
    let addr = status.pointer("/namenodes/0/addr").and_then(|a| a.as_str());
    Ok(addr.context("no NameNode")?.to_owned())
}

#[test]
fn data_directory_is_private_to_its_owner() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    fs::write(up.mount.join("f"), "for nobody else")?;
    let data = up.data.clone();
    up.stop()?;
    let open = env.sh(&data, "find . -type f -perm /077")?;
    ensure!(open.is_empty(), "{open}");
    // A restart tightens permissions that were loosened.
    env.sh(&data, "chmod 755 namenode/log datanode-1/blocks")?;
    Up::start(&env, &["--datanodes", "1"])?.stop()?;
    let open = env.sh(
        &data,
        "find namenode/* datanode-1/* -maxdepth 0 -type d -perm /077",
    )?;
    ensure!(open.is_empty(), "{open}");
    Ok(())
}

#[test]
fn foreign_directories_are_left_unchanged() -> Result<()> {
    let env = test_env()?;
    let here = env.path(".");
    env.sh(&here, "mkdir -p var/log var/trash; chmod 755 var/*")?;
    let start = ["datanode", "--data", "var", "--insecure"];
    let nowhere = ["--namenodes", "127.0.0.1:1"];
    let ran = env.boomfs(&[&start[..], &nowhere].concat())?;
    ensure!(ran.code == Some(1), "{ran}");
    let modes = env.sh(&here, "stat -c %a var/log var/trash")?;
    ensure!(modes == "755\n755\n", "{modes}");
    Ok(())
}

/// T2, T5.
#[test]
fn join_token_enrolls_a_peer_only_once() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let all = namenode(&up)?;
    let there = Machine {
        config: env.path("elsewhere"),
    };
    let data = env.path("new").display().to_string();
    let join = ["datanode", "--data", &data, "--namenodes", &all];
    let said = there.refused(&env, &join)?;
    ensure!(said.contains("boomfs token datanode"), "{said}");
    let token = up.boomfs(&["token", "datanode"])?.trim().to_owned();
    // The token is valid for one role only.
    let place = env.mountpoint("far")?.display().to_string();
    let mount = ["mount", &place, "--namenodes", &all];
    let said = there.refused(&env, &[&mount[..], &["--token", &token]].concat())?;
    ensure!(said.contains("the token is for a datanode"), "{said}");
    // A mistyped token is close to the secret, so it must not be echoed.
    let mistyped = token.replace('-', "_");
    let said = there.refused(&env, &[&join[..], &["--token", &mistyped]].concat())?;
    ensure!(
        said.contains("invalid token") && !said.contains(&mistyped),
        "{said}"
    );
    // The environment keeps the token out of process listings.
    let mut datanode = Process::start(
        "a DataNode elsewhere",
        there.command(&env, &join).env("BOOMFS_TOKEN", &token),
    )?;
    datanode.ready(MINUTE)?;
    let other = env.path("other").display().to_string();
    let again = [
        "datanode",
        "--data",
        &other,
        "--namenodes",
        &all,
        "--token",
        &token,
    ];
    let said = there.refused(&env, &again)?;
    ensure!(said.contains("no such token"), "{said}");
    // The key is private.
    let mode = fs::metadata(env.path("new").join("certificate.pem"))?
        .permissions()
        .mode();
    ensure!(mode & 0o077 == 0, "{mode:o}");
    // A restart needs no token. Commands that have a certificate ignore the variable.
    datanode.stop(MINUTE)?;
    let spare = up.boomfs(&["token", "user", "daemon"])?.trim().to_owned();
    for token in [spare.as_str(), ""] {
        let mut status = env.command(&["status", "--data"]);
        let ran = status.arg(&up.data).env("BOOMFS_TOKEN", token).output()?;
        ensure!(ran.status.success(), "{ran:?}");
    }
    let mut datanode = there.start(&env, &join)?;
    datanode.ready(MINUTE)?;

    let token = up.boomfs(&["token", "mount"])?.trim().to_owned();
    let mut mounted = there.start(&env, &[&mount[..], &["--token", &token]].concat())?;
    mounted.ready(MINUTE)?;
    // A mount certificate may act as root on files but may not administer the cluster.
    for command in [
        &["token", "mount"][..],
        &["revoke", "5"],
        &["quota", "/", "--max-files", "1"],
        &["datanode", "remove", "1", "--force"],
        &["namenode", "remove", "1"],
        &["lost", "--forget", "1"],
    ] {
        let said = there.refused(&env, &[command, &["--namenodes", &all]].concat())?;
        ensure!(
            said.contains("cannot administer the cluster"),
            "{command:?}: {said}"
        );
    }
    let new = env.path("another").display().to_string();
    let join = ["namenode", "--data", &new, "--join", &all];
    let said = there.refused(&env, &join)?;
    ensure!(said.contains("boomfs token namenode"), "{said}");
    // Access to a NameNode's data directory is enough to administer its cluster.
    let directory = up.data.join("namenode").display().to_string();
    there.ran(
        &env,
        &["token", "admin", "--data", &directory, "--namenodes", &all],
    )?;
    fs::write(up.mount.join("f"), "from here")?;
    let far = PathBuf::from(&place).join("f");
    ensure!(fs::read_to_string(&far)? == "from here");
    // A revoked client is disconnected and cannot reconnect.
    let own = fs::read_dir(there.config.join("boomfs"))?
        .next()
        .context("no certificate")??;
    let number = own.file_name().to_string_lossy().into_owned();
    up.boomfs(&["revoke", &number])?;
    let path = PathBuf::from(&place).join("late");
    let late = within(MINUTE, "a write", move || Ok(fs::write(path, "x")));
    ensure!(late?.is_err() || !up.mount.join("late").exists());
    let said = there.refused(&env, &["status", "--namenodes", &all, "--timeout", "5"]);
    ensure!(said.is_ok(), "{said:?}");
    mounted.kill()?;
    datanode.stop(MINUTE)?;
    up.stop()
}

/// T6, T7.
#[test]
fn user_certificate_cannot_impersonate_and_guest_is_confined() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let all = namenode(&up)?;
    let script = "umask 022; mkdir open secret shared; chmod 1777 open; chmod 700 secret; \
        echo all >open/all; echo root >open/root; chmod 600 open/root; echo hidden >secret/file; \
        echo ours >shared/file; ln -s /open/all shared/out";
    env.sh(&up.mount, script)?;
    let mounted = |name: &str, token: &[&str]| -> Result<_> {
        let there = Machine {
            config: env.path(&format!("config-{name}")),
        };
        let token = up.boomfs(&[&["token"], token].concat())?.trim().to_owned();
        let place = env.mountpoint(name)?;
        let shown = place.display().to_string();
        let mount = ["mount", &shown, "--namenodes", &all, "--token", &token];
        let mut mount = there.start(&env, &mount)?;
        mount.ready(MINUTE)?;
        // Passing the used token again is harmless.
        let look = ["fs", "--namenodes", &all, "--token", &token, "stat", "/"];
        let looked = there.command(&env, &look).output()?;
        ensure!(looked.status.success(), "{looked:?}");
        Ok((there, place, mount))
    };
    // Root on the client maps to the certificate's user.
    let (there, place, mut mount) = mounted("daemon", &["user", "daemon"])?;
    let script = "cat open/all; echo mine >open/mine; stat -c %U open/mine; \
        cat open/root || echo no; ls secret || echo no; cat secret/file || echo no; \
        rm -f open/all || echo no; touch new || echo no; echo more >>open/mine; cat open/mine";
    let said = env.sh(&place, script)?;
    let right = "all\ndaemon\nno\nno\nno\nno\nno\nmine\nmore\n";
    ensure!(said == right, "{said}");
    let query = ["query", "? names(N) :- dentry(_, N);", "--namenodes", &all];
    let said = there.refused(&env, &query)?;
    ensure!(said.contains("does not allow queries"), "{said}");
    let said = there.refused(&env, &["token", "mount", "--namenodes", &all])?;
    ensure!(said.contains("cannot administer the cluster"), "{said}");
    mount.stop(MINUTE)?;

    // Root and IDs outside the range map to nobody.
    let (_, place, mut mount) = mounted("several", &["guest", "--id-range", "1-2"])?;
    let script = "one() { setpriv --reuid $1 --regid $1 --clear-groups sh -c \"umask 077; $2\"; }; \
        cat open/root || echo no; ls secret || echo no; touch new || echo no; \
        echo root >open/nobodys; stat -c %u:%g open/nobodys; chown 1 open/nobodys || echo no; \
        one 1 'echo a >open/one; echo b >>open/one; cat open/one; stat -c %u open/one'; \
        one 2 'cat open/one || echo no'; one 3 'echo c >open/three; stat -c %u open/three'; \
        rm -f open/one || echo no; one 1 'rm open/one; mkdir open/d; echo x >open/d/x; ls open/d'";
    let said = env.sh(&place, script)?;
    let right = "no\nno\nno\n65534:65534\nno\na\nb\n1\nno\n65534\nno\nx\n";
    ensure!(said == right, "{said}");
    mount.stop(MINUTE)?;

    // `--no-root-squash` disables root squash.
    let (there, place, mut mount) =
        mounted("trusted", &["guest", "--no-root-squash", "--queries"])?;
    let said = env.sh(&place, "cat secret/file; touch new; stat -c %u new; rm new")?;
    ensure!(said == "hidden\n0\n", "{said}");
    let said = there.ran(&env, &query)?;
    ensure!(said.contains("hidden") || said.contains("secret"), "{said}");
    mount.stop(MINUTE)?;

    let reader = ["user", "daemon", "--dir", "/open", "--read-only"];
    let (_, place, mut mount) = mounted("reader", &reader)?;
    let script = "cat all; cat root || echo no; touch x 2>&1 | grep -o Read-only";
    let said = env.sh(&place, script)?;
    ensure!(said == "all\nno\nRead-only\n", "{said}");
    mount.stop(MINUTE)?;

    let limits = ["guest", "--dir", "/shared", "--read-only"];
    let (_, place, mut mount) = mounted("guest", &limits)?;
    let script = "ls -a; cat file; cat out || echo no; touch x 2>&1 | grep -o Read-only; ls ../..  >/dev/null";
    let said = env.sh(&place, script)?;
    ensure!(said == ".\n..\nfile\nout\nours\nno\nRead-only\n", "{said}");
    mount.stop(MINUTE)?;
    up.stop()
}

/// T7.
#[test]
fn commands_work_with_restricted_certificates() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--partition", "/top/part"])?;
    let all = namenode(&up)?;
    let script = "umask 0; echo secret >outside; mkdir -p top/part/d top/d/e; chmod 777 top top/part; cd top; \
        echo near >d/e/f; echo far >part/d/f; ln -s d/e dir; ln -s ../dir/../e/f d/relative; ln -s /part/d/f absolute; \
        ln -s ../outside up; ln -s /outside out; ln -s loop loop";
    env.sh(&up.mount, script)?;
    up.boomfs(&["snapshot", "create", "/top/d", "s"])?;
    fs::write(env.path("local"), "new\n")?;
    let there = Machine {
        config: env.path("config-guest"),
    };
    let token = up.boomfs(&["token", "guest", "--dir", "/top", "--queries"])?;
    let words = |command: &'static str| {
        let cluster = ["--namenodes", &all, "--token", token.trim()];
        let mut words = Vec::from_iter(command.split(' '));
        let at = if words[0] == "fs" { 1 } else { words.len() };
        words.splice(at..at, cluster);
        words
    };
    for (command, expected) in [
        (
            "fs cat /d/e/f /dir/f /d/relative /absolute /d/.snapshot/s/e/f",
            "near\nnear\nnear\nfar\nnear\n",
        ),
        ("fs mkdir -p /part/d/x/y", ""),
        ("fs put local /dir/put", ""),
        ("fs mv /dir/put /d/moved", ""),
        ("fs chmod 600 /d/moved", ""),
        ("fs get /d/moved fetched", ""),
        ("fs rm -r /part/d/x", ""),
        ("fs ls /part/d", "f\n"),
        (
            "snapshot diff /top/d s",
            "modified /top/d\nmodified /top/d/e\ncreated  /top/d/moved\n",
        ),
        (
            "query --format csv --at /top/d/.snapshot/s ?r(P):-file(P);",
            "P\n/top/d/e/f\n",
        ),
    ] {
        assert_eq!(there.ran(&env, &words(command))?, expected, "{command}");
    }
    assert_eq!(fs::read_to_string(env.path("fetched"))?, "new\n");
    ensure!(
        there
            .ran(&env, &words("snapshot list /top/d --json"))?
            .contains(r#""name":"s""#)
    );
    for (command, expected) in [
        ("fs cat /up", "no such"),
        ("fs cat /out", "no such"),
        ("fs cat /loop", "symbolic links"),
        ("fs cat /d/e/f/g", "not a directory"),
    ] {
        let said = there.refused(&env, &words(command))?;
        ensure!(said.contains(expected), "{command}: {said}");
    }
    up.stop()
}

/// T8.
#[test]
fn aging_certificate_is_renewed_and_expired_one_is_refused() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let all = namenode(&up)?;
    let authority = fs::read(up.data.join("namenode").join(keyring::AUTHORITY))?;
    let authority = Authority::from_pem(&authority)?;
    let io = Io::real();
    let made = |role: &str, number, days: u64| -> Result<Credentials> {
        let principal = Principal {
            role: role.to_owned(),
            number,
        };
        let age = Duration::from_secs(days * 24 * 3600).as_nanos();
        let then = io.now_ns() - i64::try_from(age)?;
        let secret = PrivateKey::new(&io)?;
        let certificate = authority.certify(&secret.public(), &principal, then)?;
        Ok(Credentials::new(&secret, &certificate)?)
    };
    let data = env.path("old");
    let path = data.join(keyring::CERTIFICATE);
    let old = made("datanode", 5_000_000, 100)?;
    keyring::write(&path, old.to_pem())?;
    let shown = data.display().to_string();
    let mut datanode = env.start(&["datanode", "--data", &shown, "--namenodes", &all])?;
    datanode.ready(MINUTE)?;
    eventually(MINUTE, "a new certificate", || {
        let now = keyring::read(&path)?.context("no certificate")?;
        ensure!(now.badge() == old.badge());
        ensure!(now.to_pem() != old.to_pem(), "it is the old one");
        Ok(())
    })?;
    datanode.stop(MINUTE)?;
    let expired = Machine {
        config: env.path("expired"),
    };
    let own = made("mount", 5_000_001, 731)?;
    keyring::write(&expired.config.join("boomfs/old.pem"), own.to_pem())?;
    let status = ["status", "--namenodes", &all, "--timeout", "5"];
    let said = expired.refused(&env, &status)?;
    ensure!(said.contains("CertificateExpired"), "{said}");
    // The client prefers a valid certificate, and any command renews an old one.
    let path = expired.config.join("boomfs/other.pem");
    let old = made("mount", 5_000_002, 100)?;
    keyring::write(&path, old.to_pem())?;
    eventually(MINUTE, "a new certificate", || {
        let ran = expired.command(&env, &status).output()?;
        ensure!(ran.status.success(), "{ran:?}");
        let now = keyring::read(&path)?.context("no certificate")?;
        ensure!(now.badge() == old.badge());
        ensure!(now.to_pem() != old.to_pem(), "it is the old one");
        Ok(())
    })?;
    up.stop()
}

/// Loads a certificate for outgoing connections.
fn load_identity(file: &std::path::Path) -> Result<(Io, Credentials)> {
    let own = keyring::read(file)?.with_context(|| file.display().to_string())?;
    let keys = Keys::new(std::slice::from_ref(&own))?;
    Ok((Io::real().with_keys(Arc::new(keys)), own))
}

/// T1, T3.
#[test]
fn certificate_is_limited_to_its_role() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let all = vec![namenode(&up)?];
    let config = || Config {
        deadline: MINUTE,
        ..Config::new(all.clone(), "test")
    };
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        let refused = |outcome: Result<Client, Error>| match outcome {
            Err(Error::Refused(failure)) => Ok(failure.errno),
            Err(other) => Err(other.into()),
            Ok(_) => Err(anyhow::anyhow!("it was let in")),
        };
        // An idle unauthenticated connection is closed.
        let (io, addr) = (Io::real(), all.first().context("no NameNode")?);
        let mut silent = io.connect(addr, "namenode", MINUTE).await?;
        let mut said = [0; 8];
        let end = io.timeout(MINUTE, silent.read(&mut said)).await?;
        ensure!(end? == 0, "it may stay");
        // Neither plaintext nor a DataNode certificate can open a session.
        let errno = refused(Client::connect(Io::real(), config()).await)?;
        ensure!(errno == errno::EACCES, "{errno}");
        let (datanode, _) = load_identity(&up.data.join("datanode-1/certificate.pem"))?;
        let errno = refused(Client::connect(datanode.clone(), config()).await)?;
        ensure!(errno == errno::EACCES, "{errno}");
        // A DataNode certificate cannot obtain other certificates.
        let principal = Principal {
            role: "mount".to_owned(),
            number: 5,
        };
        let asked =
            boomfs_client::request_certificate(&datanode, &all, &principal, b"", MINUTE).await;
        let why = asked.err().context("it was let in")?;
        ensure!(why.errno() == errno::EACCES, "{why}");
        let (person, _) = load_identity(&up.data.join("client.pem"))?;
        let client = Client::connect(person, config()).await?;
        let user = Caller {
            uid: 7,
            ..Caller::default()
        };
        let made = client
            .make_token(&user, b"secret", "mount", MINUTE, None)
            .await;
        ensure!(made.is_err_and(|e| e.errno() == errno::EPERM));
        client.close().await?;
        Ok(())
    })?;
    up.stop()
}

/// Both servers and clients of an unauthenticated cluster need `--insecure`.
#[test]
fn insecure_mode_must_be_explicit() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--insecure"])?;
    let all = namenode(&up)?;
    fs::write(up.mount.join("f"), "x")?;
    let there = Machine {
        config: env.path("elsewhere"),
    };
    let said = there.refused(&env, &["status", "--namenodes", &all])?;
    ensure!(said.contains("--insecure"), "{said}");
    let open = ["status", "--namenodes", &all, "--insecure"];
    ensure!(there.command(&env, &open).status()?.success());
    let (mount, data) = (
        up.mount.display().to_string(),
        up.data.display().to_string(),
    );
    up.stop()?;
    let said = there.refused(&env, &["up", "--mount", &mount, "--data", &data])?;
    ensure!(said.contains("--insecure"), "{said}");
    eventually(MINUTE, "another start", || {
        let mut again = env.start(&["up", "--mount", &mount, "--data", &data, "--insecure"])?;
        again.ready(MINUTE)?;
        again.stop(MINUTE)
    })
}
