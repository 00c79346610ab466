//! HDFS clients beside the mounts, while their gateways are restarted.
//!
//! Unlike the calls of a mount, none of theirs may fail: one gateway is always running, and the NameNodes come back.

use super::run::{ADMIN, GATEWAYS, PARTITION_DIR, QUOTA_DIR, Run, TOP_DIRS, at};
use super::testbed::{BLOCK_SIZE, Node};
use super::workload::work;
use crate::hdfs::Workload;
use anyhow::{Context, Result, ensure};
use boomfs_client::{Account, Op};
use boomfs_gateway::probe::Probe;
use boomfs_wire::Credential;
use futures_util::future::{try_join_all, try_join4};
use std::cell::Cell;

/// More than a pipeline has gateways.
const RESTARTS: usize = 6;
/// The longest pause between two restarts, and between two writes.
const RESTART_PAUSE_MS: usize = 600;
const WRITE_PAUSE_MS: usize = 200;

/// The gateways accept the name of a client.
async fn root_login(run: &Run<'_>) -> Result<Credential> {
    let account = Account {
        name: "root".to_owned(),
        identity: ADMIN,
    };
    let op = Op::SetAccount {
        name: account.name.clone(),
        identity: Some(ADMIN),
    };
    run.retry("add an account", async || {
        Ok(run.admin().command(&ADMIN, op.clone()).await?)
    })
    .await?;
    Ok(Credential {
        id: 0,
        account,
        until_ns: i64::MAX,
        secrets: None,
    })
}

/// Restarts the gateways in turn, and a NameNode in between.
async fn restart_in_turn(run: &Run<'_>) -> Result<()> {
    let namenode = run.pick(&run.members(run.any_partition()));
    let mut nodes = Vec::from_iter((0..RESTARTS).map(|turn| Node::Gateway(turn % GATEWAYS)));
    nodes.insert(
        run.below(RESTARTS),
        namenode.context("there is no NameNode")?,
    );
    for node in nodes {
        run.delay(RESTART_PAUSE_MS).await;
        run.crash(node).await?;
        run.delay(RESTART_PAUSE_MS).await;
        run.start(node).await?;
        if !matches!(node, Node::Gateway(_)) {
            run.wait_healthy().await?;
        }
    }
    Ok(())
}

/// Keeps one file open until `is_over`, moves it into the directory with a quota, and reads it through a mount.
async fn write_log(run: &Run<'_>, mut probe: Probe, dir: &str, is_over: &Cell<bool>) -> Result<()> {
    let mut log = probe.create(&format!("{dir}/log"), BLOCK_SIZE).await?;
    let mut contents = Vec::new();
    while !is_over.get() {
        let record = format!("record at {}\n", contents.len());
        log.write(&mut probe, record.as_bytes(), run.one_in(4))
            .await?;
        run.count("HDFS client", "hdfs-flush", None);
        contents.extend(record.bytes());
        run.delay(WRITE_PAUSE_MS).await;
    }
    log.close(&mut probe).await?;
    let moved = format!("{QUOTA_DIR}/{}", dir.rsplit('/').next().unwrap_or_default());
    let moved = match probe.rename(dir, &moved).await {
        // The administrator's workload may have lowered the quota meanwhile.
        Err(refusal) if refusal.class.ends_with("QuotaExceededException") => dir.to_owned(),
        renamed => {
            ensure!(renamed?, "rename returned false");
            moved
        }
    };
    let session = run.session(0).context("client 0 is not mounted")?;
    let read = async || {
        Ok(session
            .mount
            .read(format!("{moved}/log"), contents.len() + 1)
            .await?)
    };
    let read = run.retry("read an HDFS client's file", read).await?;
    ensure!(
        read == contents,
        "{moved}/log has {} bytes that differ from the {} flushed",
        read.len(),
        contents.len()
    );
    ensure!(probe.delete(&moved).await?, "delete returned false");
    Ok(())
}

pub(crate) async fn restart(run: &Run<'_>) -> Result<()> {
    let gateways = || (0..GATEWAYS).map(Node::Gateway);
    let credential = root_login(run).await?;
    try_join_all(gateways().map(|node| run.start(node))).await?;
    let addrs = Vec::from_iter(gateways().map(|node| run.testbed.addr(node)));
    let ([plain, ..], stamp) = (TOP_DIRS, run.model.borrow_mut().stamp());
    let [log_dir, dir] = [plain, PARTITION_DIR].map(|top| format!("{top}/hdfs-{stamp}"));
    crate::hdfs::await_full_pipelines(&run.io, &addrs, &credential, &log_dir).await?;

    let is_over = Cell::new(false);
    let restarts = async {
        restart_in_turn(run).await?;
        is_over.set(true);
        anyhow::Ok(())
    };
    let files = async {
        let mut workload = Workload::new(&run.io, addrs.clone(), credential.clone(), dir.clone());
        while !is_over.get() {
            workload.round().await?;
            run.count("HDFS client", "hdfs-file", None);
            run.delay(4 * RESTART_PAUSE_MS).await;
        }
        workload.verify().await
    };
    let probe = Probe::new(&run.io, addrs.clone(), credential.clone());
    let log = async {
        write_log(run, probe, &log_dir, &is_over)
            .await
            .context("HDFS log")
    };
    Box::pin(try_join4(restarts, files, log, work(run))).await?;

    // The model does not know these files, so they must be gone before a fault may destroy their replicas.
    run.admin().remove_tree(&ADMIN, &at(&dir)).await?;
    try_join_all(gateways().map(|node| run.crash(node))).await?;
    Ok(())
}
