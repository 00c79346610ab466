//! Backup, restore, recovery from one survivor, and fsck.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Outcome, Port, Process, TestEnv, Tree, Up, differences, eventually};
use serde_json::{Value, json};
use std::fs;

/// Three NameNodes and three DataNodes, each in its own process.
struct Cluster<'a> {
    env: &'a TestEnv,
    ports: Vec<Port>,
    namenodes: Vec<Process>,
    datanodes: Vec<Process>,
}

impl<'a> Cluster<'a> {
    /// The DataNodes also know a fourth address, where no NameNode runs yet.
    fn start(env: &'a TestEnv) -> Result<Cluster<'a>> {
        env.script("$BOOMFS namenode format --data nn0 --block-size 256K")?
            .ok()?;
        let ports = (0..4).map(|_| Port::take()).collect::<Result<_>>()?;
        let (namenodes, datanodes) = (Vec::new(), Vec::new());
        let mut cluster = Cluster {
            env,
            ports,
            namenodes,
            datanodes,
        };
        cluster.start_namenodes()?;
        cluster.start_datanodes(3)?;
        Ok(cluster)
    }

    fn addr(&self, number: usize) -> String {
        self.ports.get(number).map(Port::addr).unwrap_or_default()
    }

    fn addrs(&self) -> String {
        Vec::from_iter(self.ports.iter().map(Port::addr)).join(",")
    }

    fn serve(&self, command: &str) -> Result<Process> {
        let mut process = self.env.start(&Vec::from_iter(command.split(' ')))?;
        process.ready(MINUTE)?;
        Ok(process)
    }

    /// Starts the NameNode in `nn0`, and adds two new ones.
    fn start_namenodes(&mut self) -> Result<()> {
        let first = self.addr(0);
        self.namenodes = vec![self.serve(&format!("namenode --data nn0 --listen {first}"))?];
        self.script("$BOOMFS status")?;
        for (number, addr) in [1, 2].map(|number| (number, self.addr(number))) {
            let joined = self.serve(&format!(
                "namenode --data nn{number} --listen {addr} --join {first}"
            ))?;
            self.namenodes.push(joined);
            self.script(&format!("$BOOMFS namenode add {addr}"))?;
        }
        Ok(())
    }

    fn start_datanodes(&mut self, upto: usize) -> Result<()> {
        for number in self.datanodes.len()..upto {
            let started = self.serve(&format!(
                "datanode --data dn{number} --namenodes {}",
                self.addrs()
            ))?;
            self.datanodes.push(started);
        }
        Ok(())
    }

    fn run(&self, script: &str) -> Result<Outcome> {
        self.env.script(&format!(
            "export BOOMFS_NAMENODES={}\n{script}",
            self.addrs()
        ))
    }

    fn script(&self, script: &str) -> Result<String> {
        self.run(script)?.ok().with_context(|| script.to_owned())
    }

    /// The lines of a command with `--json`.
    fn json(&self, command: &str) -> Result<Vec<Value>> {
        lines(&self.script(&format!("$BOOMFS {command} --json"))?)
    }

    fn refuses(&self, script: &str, said: &str) -> Result<()> {
        let ran = self.run(script)?;
        ensure!(
            ran.code == Some(1) && ran.stderr.contains(said),
            "{script}: {ran}"
        );
        Ok(())
    }
}

fn lines(text: &str) -> Result<Vec<Value>> {
    text.lines()
        .map(|line| Ok(serde_json::from_str(line)?))
        .collect()
}

fn is_same(env: &TestEnv, original: &str, copy: &str) -> Result<()> {
    let different = differences(&env.path(original), &env.path(copy))?;
    ensure!(different.is_empty(), "{different:#?}");
    Ok(())
}

#[test]
fn a_cluster_that_lost_all_namenodes_is_restored_from_a_backup() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut cluster = Cluster::start(&env)?;
    env.mountpoint("mnt")?;
    let mut mount = cluster.serve(&format!("mount mnt --namenodes {}", cluster.addrs()))?;
    Tree::generate(&env.path("original"), 60, 7)?;
    cluster.script(
        "for who in trusted stolen; do
            token=$($BOOMFS token mount)
            XDG_CONFIG_HOME=$who $BOOMFS fs --token $token ls /
        done
        printf 0123456789 | tee mnt/rewritten > mnt/emptied
        cp -a original mnt/tree
        $BOOMFS trash enable --keep 1h
        rm -r mnt/tree
        test ! -e mnt/tree",
    )?;
    eventually(MINUTE, "a check without findings", || {
        cluster.script("$BOOMFS fsck --strict")
    })?;
    cluster.script("$BOOMFS trash restore /tree")?;
    is_same(&env, "original", "mnt/tree")?;
    cluster.script(
        "echo kept > mnt/trashed; rm mnt/trashed
        $BOOMFS backup backup
        test $(stat -c %a backup) = 600",
    )?;
    cluster.refuses("$BOOMFS backup backup", "use --force")?;
    cluster.refuses(
        "XDG_CONFIG_HOME=trusted $BOOMFS backup other",
        "cannot administer",
    )?;

    // The history that will be lost.
    cluster.start_datanodes(4)?;
    let newest = cluster.script(
        "$BOOMFS revoke $(basename stolen/boomfs/*.pem .pem) >&2
        printf abcd | dd of=mnt/rewritten bs=1 seek=8 conv=notrunc,fsync status=none
        truncate -s 0 mnt/emptied
        head -c 300000 /dev/urandom > mnt/newer; sync mnt/newer
        stat -c %i mnt/newer",
    )?;
    eventually(
        MINUTE,
        "the deletion of the emptied file's replicas",
        || {
            let garbage = cluster.json("query '? r(B) :- replica(B), notin block(B);'")?;
            ensure!(garbage.is_empty(), "{garbage:?}");
            Ok(())
        },
    )?;
    mount.stop(MINUTE)?;
    cluster
        .namenodes
        .drain(..)
        .try_for_each(|mut node| node.kill())?;
    cluster
        .datanodes
        .drain(..)
        .try_for_each(|mut node| node.stop(MINUTE))?;
    cluster.script("rm -r nn0 nn1 nn2")?;

    for damage in [
        "head -c -1 backup",
        "head -c 3000 backup",
        "true",
        "cat backup backup",
        "sed s/rewritten/rewrItten/ backup",
    ] {
        let script = format!("{damage} > bad; $BOOMFS restore bad --data nn0");
        cluster.refuses(&script, "not a complete boomfs backup")?;
    }
    cluster.refuses(
        "$BOOMFS restore backup --data nn0 --cluster 1f",
        "not of 000000000000001f",
    )?;
    cluster.refuses(
        "$BOOMFS restore backup --data dn0 --replace",
        "not a NameNode data directory",
    )?;
    ensure!(!env.path("nn0").exists());

    cluster.script("$BOOMFS restore backup --data nn0")?;
    // Until the DataNodes have told of the revocation, only the new certificate works.
    let mut alone = cluster.serve(&format!("namenode --data nn0 --listen {}", cluster.addr(0)))?;
    cluster.script(&format!(
        "XDG_CONFIG_HOME=none $BOOMFS status --data nn0 --namenodes {}",
        cluster.addr(0)
    ))?;
    // On a busy machine, the client's one second can end before the NameNode has answered.
    eventually(MINUTE, "the refusal of the stolen certificate", || {
        let early = cluster.run("XDG_CONFIG_HOME=stolen $BOOMFS fs --timeout 1 ls /")?;
        assert_ne!(early.code, Some(0), "{early}");
        ensure!(
            early.stderr.contains("revoked certificates first"),
            "{early}"
        );
        Ok(())
    })?;
    cluster.start_datanodes(4)?;
    alone.kill()?;
    cluster.start_namenodes()?;
    cluster.script("XDG_CONFIG_HOME=trusted $BOOMFS fs ls /")?;
    let stolen = format!(
        "XDG_CONFIG_HOME=stolen $BOOMFS fs --namenodes {} ls /",
        cluster.addr(0)
    );
    cluster.refuses(&stolen, "revoked")?;

    let mut report = eventually(MINUTE, "the reports of all DataNodes", || {
        let (report, status) = (cluster.json("restore status")?, cluster.json("status")?);
        let totals = report.last().context("no totals")?;
        ensure!(
            totals["waiting_for"] == json!([]) && status[0]["live"] == 4,
            "{report:?} {status:?}"
        );
        Ok(report)
    })?;
    let totals = report.pop().context("no totals")?;
    ensure!(
        totals["newer_blocks"] == 2 && totals["newer_bytes"] == 300_000,
        "{totals}"
    );
    let change = |row: &Value| format!("{} {}", row["path"], row["change"]);
    let mut changes: Vec<_> = report
        .iter()
        .filter(|row| row["change"] != "open")
        .map(change)
        .collect();
    changes.sort();
    assert_eq!(
        changes,
        [r#""/emptied" "missing""#, r#""/rewritten" "rewritten""#]
    );

    let mut mount = cluster.serve(&format!("mount mnt --namenodes {}", cluster.addrs()))?;
    is_same(&env, "original", "mnt/tree")?;
    assert_eq!(
        cluster.script("ls mnt; cat mnt/rewritten")?,
        "emptied\nrewritten\ntree\n01234567ab"
    );
    assert_eq!(
        cluster.script("$BOOMFS trash restore /trashed >&2; cat mnt/trashed")?,
        "kept\n"
    );
    let fresh = cluster.script(
        "printf z >> mnt/rewritten; echo new > mnt/fresh; sync mnt/fresh; stat -c %i mnt/fresh",
    )?;
    ensure!(fresh.trim().parse::<u64>()? > newest.trim().parse()?);
    assert_eq!(
        fs::read_to_string(env.path("mnt/rewritten"))?,
        "01234567abz"
    );

    let checked = cluster.run("$BOOMFS fsck")?;
    let named = checked
        .stdout
        .contains("/emptied: error: 1 block(s) have no up-to-date replica");
    ensure!(checked.code == Some(1) && named, "{checked}");
    cluster.refuses("$BOOMFS restore finish", "would delete 2 block(s)")?;
    cluster.script(
        "$BOOMFS fsck /tree; rm mnt/emptied; $BOOMFS restore finish --discard; $BOOMFS fsck",
    )?;
    eventually(MINUTE, "the deletion of the newer blocks", || {
        let newer = cluster.json("query '? r(B) :- replica(B), notin block(B);'")?;
        ensure!(newer.is_empty(), "{newer:?}");
        Ok(())
    })?;
    mount.stop(MINUTE)
}

#[test]
fn recovered_namenode_takes_over_datanodes_from_old_namenodes() -> Result<()> {
    let env = test_env()?;
    let mut cluster = Cluster::start(&env)?;
    cluster.script("head -c 900000 /dev/urandom > content; $BOOMFS fs put -q content /file")?;
    eventually(MINUTE, "the survivor's copy", || {
        let size = format!(
            "$BOOMFS fs --stale --namenodes {} du -sb /file",
            cluster.addr(2)
        );
        ensure!(cluster.script(&size)?.starts_with("900000"));
        Ok(())
    })?;
    cluster.refuses("$BOOMFS recover --data nn2", "is in use")?;
    cluster
        .namenodes
        .pop()
        .context("no NameNode")?
        .stop(MINUTE)?;
    // The others are thought to be lost, but still have a quorum.
    let (old, new) = (
        format!("{},{}", cluster.addr(0), cluster.addr(1)),
        cluster.addr(3),
    );
    cluster.script(&format!(
        "$BOOMFS recover --data nn2 --advertise {new}; test -f nn2/replaced-*/identity"
    ))?;
    let _survivor = cluster.serve(&format!("namenode --data nn2 --listen {new}"))?;
    cluster.script(&format!(
        "$BOOMFS fs --namenodes {new} cat /file | cmp - content"
    ))?;
    eventually(MINUTE, "the old leader to lose the DataNodes", || {
        let status = cluster.json(&format!("status --namenodes {old}"))?;
        ensure!(status[0]["live"] == 0, "{status:?}");
        Ok(())
    })?;
    cluster.refuses(
        &format!("$BOOMFS namenode add {} --namenodes {new}", cluster.addr(0)),
        "replaced by a restore",
    )?;
    cluster.script(&format!(
        "export BOOMFS_NAMENODES={new}
        $BOOMFS restore finish; $BOOMFS fs put -q content /again; $BOOMFS fs cat /again | cmp - content; $BOOMFS fsck"
    ))?;
    Ok(())
}

#[test]
fn a_snapshot_during_the_review_keeps_the_data_of_a_later_backup() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut up = Up::start(&env, &[])?;
    up.sh("exec 3>log
        printf first | dd conv=fsync status=none >&3; boomfs backup ../older
        printf second | dd conv=fsync status=none >&3; boomfs backup ../later")?;
    for (backup, contents) in [("older", "first"), ("later", "firstsecond")] {
        up.stop()?;
        env.script(&format!("$BOOMFS restore {backup} --data data --replace"))?
            .ok()?;
        up = Up::start(&env, &[])?;
        let changes = up.sh("boomfs restore status")?;
        ensure!(changes.contains("/log"), "{changes}");
        let read = up.sh("boomfs snapshot create / s >/dev/null; cat .snapshot/s/log")?;
        ensure!(read == contents, "{backup}: {read}");
    }
    up.stop()
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn a_data_directory_of_up_is_restored_only_from_its_own_backup() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--insecure"])?;
    // A killed backup has left this behind.
    fs::write(env.path(".boomfs-partial-1"), "key")?;
    up.boomfs(&["backup", "foreign"])?;
    ensure!(!env.path(".boomfs-partial-1").exists());
    up.stop()?;
    env.script("$BOOMFS restore foreign --data data --replace")?
        .ok()?;
    Up::start(&env, &["--insecure"])?.stop()?;
    fs::remove_dir_all(env.path("data"))?;

    let up = Up::start(&env, &["--namenodes", "3"])?;
    Tree::generate(&env.path("original"), 24, 3)?;
    env.script(
        "cp -a original mnt/tree; $BOOMFS backup --no-key backup --data data; mkdir mnt/later",
    )?
    .ok()?;
    ensure!(env.script("grep -q PRIVATE backup")?.code == Some(1));
    ensure!(up.boomfs(&["backup", "foreign", "--force"]).is_err());
    let refuses = |args: &str, said: &str| {
        let list = || {
            env.sh(
                &env.path("data"),
                "find . -path './datanode-*' -prune -o -print | sort",
            )
        };
        let (before, ran) = (
            list()?,
            env.script(&format!("$BOOMFS restore --data data {args}"))?,
        );
        ensure!(
            ran.code == Some(1) && ran.stderr.contains(said) && before == list()?,
            "{args}: {ran}"
        );
        Ok(())
    };
    refuses("backup --replace", "is in use")?;
    up.stop()?;
    refuses("backup", "--replace")?;
    refuses("foreign --replace", "belongs to cluster")?;
    env.script("cp data/namenode/authority.pem ca.pem; rm -r data/namenode*")?
        .ok()?;
    refuses("foreign", "datanode-1 belongs to cluster")?;
    refuses("backup", "--authority")?;

    env.script("$BOOMFS restore backup --data data --authority ca.pem")?
        .ok()?;
    let up = Up::start(&env, &[])?;
    is_same(&env, "original", "mnt/tree")?;
    assert_eq!(env.sh(&up.mount, "ls")?, "tree\n");
    assert_eq!(up.status()?["namenodes"].as_array().map(Vec::len), Some(3));
    let report = lines(&up.boomfs(&["fsck", "--json"])?)?;
    ensure!(
        report.iter().any(|row| row["check"] == "open_restore"),
        "{report:?}"
    );
    ensure!(up.boomfs(&["fsck", "--strict"]).is_err() && up.boomfs(&["fsck", "/nothing"]).is_err());
    up.stop()
}

#[test]
fn offline_commands_run_as_root_keep_ownership_and_are_repeatable() -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let (env, port) = (test_env()?, Port::take()?);
    let addr = port.addr();
    let run = |script: &str| {
        let script = format!("{script}\nfind service ! -user 65534 -o ! -group 65533 >&2");
        let ran = env.script(&script)?;
        let foreign = ran.stderr.lines().any(|line| line.starts_with("service"));
        ensure!(ran.code == Some(0) && !foreign, "{script}: {ran}");
        Ok(())
    };
    run("mkdir service; chown 65534:65533 service; $BOOMFS namenode format --data service/nn")?;
    // The server runs as root, so it gets a copy.
    run("cp -r service/nn copy")?;
    let mut namenode = env.start(&["namenode", "--data", "copy", "--listen", &addr])?;
    namenode.ready(MINUTE)?;
    run(&format!(
        "$BOOMFS backup backup --data service/nn --namenodes {addr}"
    ))?;
    namenode.stop(MINUTE)?;
    run("$BOOMFS restore backup --data service/nn --replace")?;
    run("$BOOMFS restore backup --data service/lost/nn")?;

    // A recovery that was killed after its first two moves.
    run(
        "cd service/nn; mkdir restore.tmp replaced-then; touch restore.tmp/identity
        printf 'replaced-then\\nidentity' > restore.tmp/journal
        mv identity authority.pem replaced-then; chown -R 65534:65533 .; cd ../..",
    )?;
    let started = env.boomfs(&["namenode", "--data", "service/nn", "--listen", &addr])?;
    ensure!(started.stderr.contains("must be repeated"), "{started}");
    run("$BOOMFS recover --data service/nn; test ! -e service/nn/replaced-then")
}
