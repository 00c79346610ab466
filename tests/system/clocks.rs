//! Certificates that were issued or checked under a wrong clock.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_io::trust::{Authority, Credentials, PrivateKey};
use boomfs_io::{Io, keyring};
use boomfs_tests::{Port, Process, TestEnv, eventually};
use std::fs;
use std::path::Path;

const DAY_NS: i64 = 86_400_000_000_000;

/// A NameNode and a DataNode. Each process is started with its clock off by a number of days.
struct Cluster {
    env: TestEnv,
    port: Port,
}

fn shifted(days: i64, args: &str) -> String {
    format!("exec env LD_PRELOAD=$PWD/shift.so SHIFT_DAYS={days} $BOOMFS {args}")
}

impl Cluster {
    /// Formats it, stores a file and stops it.
    fn create(days: i64) -> Result<Cluster> {
        let env = test_env()?;
        fs::write(env.path("shift.c"), include_str!("clock_shift.c"))?;
        env.script("cc -shared -fPIC -o shift.so shift.c; echo kept >f")?
            .ok()?;
        env.script(&shifted(days, "namenode format --data nn --replication 1"))?
            .ok()?;
        let cluster = Cluster {
            env,
            port: Port::take()?,
        };
        let nodes = cluster.start(days, days)?;
        cluster.fs(days, "put f /f")?;
        stop(nodes)?;
        Ok(cluster)
    }

    fn node(&self, days: i64, args: &str) -> Result<Process> {
        let script = shifted(days, &format!("{args} {}", self.port.addr()));
        let mut process = Process::start(args, &mut self.env.shell(&script))?;
        process.ready(MINUTE)?;
        Ok(process)
    }

    fn start(&self, namenode_days: i64, datanode_days: i64) -> Result<[Process; 2]> {
        let namenode = self.node(namenode_days, "namenode --data nn --listen")?;
        Ok([
            self.node(datanode_days, "datanode --data dn --namenodes")?,
            namenode,
        ])
    }

    fn fs(&self, days: i64, args: &str) -> Result<String> {
        let args = format!("fs --namenodes {} {args}", self.port.addr());
        self.env.script(&shifted(days, &args))?.ok()
    }

    fn serves_with_correct_clocks(&self) -> Result<()> {
        let nodes = self.start(0, 0)?;
        ensure!(self.fs(0, "cat /f")? == "kept\n");
        let enrolling = format!(
            "t=$($BOOMFS token mount --namenodes {0}); XDG_CONFIG_HOME=$PWD/new $BOOMFS fs --namenodes {0} --token $t cat /f",
            self.port.addr()
        );
        ensure!(self.env.script(&enrolling)?.ok()? == "kept\n");
        stop(nodes)
    }

    /// Replaces a certificate with one whose issue date is `days` from now.
    fn redate(&self, file: &Path, days: i64) -> Result<()> {
        let authority = Authority::from_pem(&fs::read(self.env.path("nn/authority.pem"))?)?;
        let (io, old) = (Io::real(), keyring::read(file)?.context("no certificate")?);
        let secret = PrivateKey::new(&io)?;
        let new = authority.certify(&secret.public(), old.badge(), io.now_ns() + days * DAY_NS)?;
        Ok(keyring::write(
            file,
            Credentials::new(&secret, &new)?.to_pem(),
        )?)
    }
}

fn stop(mut nodes: [Process; 2]) -> Result<()> {
    nodes.iter_mut().try_for_each(|node| node.stop(MINUTE))
}

/// T8.
#[test]
fn certificates_renewed_by_clocks_that_were_ahead_are_accepted() -> Result<()> {
    let cluster = Cluster::create(0)?;
    let files = ["nn/certificate.pem", "dn/certificate.pem"].map(|name| cluster.env.path(name));
    for file in &files {
        cluster.redate(file, 0)?;
    }
    let before = files.each_ref().map(fs::read);
    let nodes = cluster.start(400, 400)?;
    cluster.fs(400, "ls /")?;
    for (file, before) in files.iter().zip(before) {
        let before = before?;
        eventually(MINUTE, "a renewal", || {
            ensure!(fs::read(file)? != before, "{} is unchanged", file.display());
            Ok(())
        })?;
    }
    stop(nodes)?;
    cluster.serves_with_correct_clocks()
}

/// T8.
#[test]
fn clocks_that_are_behind_do_not_shorten_certificates() -> Result<()> {
    let cluster = Cluster::create(-10_000)?;
    let admin = keyring::files(&cluster.env.path("config/boomfs"))?.remove(0);
    let issued = keyring::read(&admin)?.context("no certificate")?;
    // Two years after the earliest issue date.
    ensure!(issued.expiry()?.as_secs() >= 1_859_155_200);
    for file in [
        &admin,
        &cluster.env.path("nn/certificate.pem"),
        &cluster.env.path("dn/certificate.pem"),
    ] {
        cluster.redate(file, 5_000)?;
    }
    let before = fs::read(&admin)?;
    let nodes = cluster.start(-10_000, -5)?;
    // The last of these asks for a renewal.
    for days in [-10_000, 0, 5_100] {
        ensure!(cluster.fs(days, "cat /f")? == "kept\n");
    }
    ensure!(fs::read(&admin)? == before);
    stop(nodes)
}

/// T8.
#[test]
fn expired_certificates_are_renewed_with_the_authority() -> Result<()> {
    let cluster = Cluster::create(0)?;
    let env = &cluster.env;
    for file in ["nn/certificate.pem", "dn/certificate.pem"] {
        cluster.redate(&env.path(file), -800)?;
    }
    let foreign = "XDG_CONFIG_HOME=$PWD/x $BOOMFS namenode format --data other
        $BOOMFS namenode renew --data other dn/certificate.pem";
    let ran = env.script(foreign)?;
    ensure!(
        ran.code == Some(1) && ran.stderr.contains("another cluster"),
        "{ran}"
    );
    env.script("cd dn; $BOOMFS namenode renew --data ../nn certificate.pem")?
        .ok()?;
    cluster.serves_with_correct_clocks()
}

/// T8.
#[test]
fn future_dated_certificate_needs_a_valid_signature() -> Result<()> {
    let cluster = Cluster::create(0)?;
    let admin = keyring::files(&cluster.env.path("config/boomfs"))?.remove(0);
    cluster.redate(&admin, 100)?;
    let nodes = cluster.start(0, 0)?;
    cluster.fs(0, "ls /")?;
    // A certificate ends with its signature.
    let mut pem = fs::read_to_string(&admin)?;
    let end = pem.find("-----END CERTIFICATE").context("no certificate")?;
    let at = pem[..end - 20]
        .rfind(|c: char| c.is_alphanumeric() && c != 'A')
        .context("no signature")?;
    pem.replace_range(at..=at, "A");
    fs::write(&admin, pem)?;
    ensure!(keyring::read(&admin)?.is_some());
    ensure!(cluster.fs(0, "--timeout 1 ls /").is_err());
    let ran = cluster
        .env
        .script("$BOOMFS namenode renew --data nn config/boomfs/*.pem")?;
    ensure!(
        ran.code == Some(1) && ran.stderr.contains("Signature"),
        "{ran}"
    );
    stop(nodes)
}
