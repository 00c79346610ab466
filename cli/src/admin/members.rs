//! Cluster membership changes.

use crate::host;
use anyhow::{Context, anyhow, bail, ensure};
use boomfs_client::{Caller, Client, Error, NameNodeStatus, NodeId, errno};
use boomfs_io::Io;
use std::time::Duration;

/// Timeout of a membership change. A new NameNode may have to fetch the whole state first.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout for reading the identity of a new NameNode.
pub(crate) const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

/// Adds a NameNode, replacing another unless `replaces` is 0, and waits until it is a voting member.
pub(crate) async fn add(
    io: &Io,
    client: &Client,
    caller: &Caller,
    addr: &str,
    nonce: u64,
    replaces: NodeId,
) -> anyhow::Result<NodeId> {
    let add = || client.add_namenode(caller, addr, nonce, replaces);
    let node = retry_on(io, errno::EBUSY, POLL, add).await;
    let node = node.with_context(|| format!("cannot add NameNode {addr}"))?;
    ensure!(
        node != replaces,
        "NameNode {node} at {addr} cannot replace itself; give the address of a new NameNode"
    );
    wait(
        io,
        client,
        &format!("NameNode {node} at {addr} is still not a voting member"),
        |all| all.iter().any(|n| n.node == node && n.votes),
    )
    .await?;
    // A NameNode that was a member before has replaced none.
    let is_replaced = |n: &NameNodeStatus| n.node == replaces && n.votes;
    if replaces.0 != 0 && client.status().await?.namenodes.iter().any(is_replaced) {
        remove(io, client, replaces).await?;
    }
    Ok(node)
}

/// Removes a NameNode and waits until the change takes effect.
pub(crate) async fn remove(io: &Io, client: &Client, node: NodeId) -> anyhow::Result<()> {
    let caller = host::caller()?;
    let remove = || client.remove_namenode(&caller, node);
    let removed = retry_on(io, errno::EBUSY, POLL, remove).await;
    removed.with_context(|| format!("cannot remove NameNode {node}"))?;
    wait(
        io,
        client,
        &format!("NameNode {node} is still a voting member"),
        |all| all.iter().all(|n| n.node != node || !n.votes),
    )
    .await
}

/// Removes a DataNode, retrying while the leader is in safe mode.
pub(crate) async fn remove_datanode(
    io: &Io,
    client: &Client,
    node: NodeId,
    force: bool,
) -> anyhow::Result<()> {
    let caller = host::caller()?;
    let remove = || client.remove_datanode(&caller, node, force);
    let removed = retry_on(io, errno::EAGAIN, POLL * 10, remove).await;
    removed.with_context(|| format!("cannot remove DataNode {node}"))
}

/// Transfers leadership to `node` and waits until it is the leader.
pub(crate) async fn transfer(io: &Io, client: &Client, node: NodeId) -> anyhow::Result<()> {
    let caller = host::caller()?;
    let started = io.mono_ns();
    loop {
        let leads = client.status().await?.ballot.map(|(_, leader)| leader);
        if leads == Some(node) {
            return Ok(());
        }
        if !in_time(io, started) {
            let now = leads.map_or_else(
                || "there is no leader".to_owned(),
                |n| format!("the leader is NameNode {n}"),
            );
            bail!(
                "NameNode {node} did not become the leader ({now}); check in `boomfs status` that it is live and has caught up"
            );
        }
        client
            .transfer(&caller, node)
            .await
            .with_context(|| format!("cannot transfer leadership to NameNode {node}"))?;
        io.sleep(POLL * 10).await;
    }
}

/// Repeats a command while it is refused with `errno`, until the change times out.
async fn retry_on<T, F: Future<Output = Result<T, Error>>>(
    io: &Io,
    errno: i32,
    pause: Duration,
    command: impl Fn() -> F,
) -> Result<T, Error> {
    let started = io.mono_ns();
    loop {
        match command().await {
            Err(Error::Refused(why)) if why.errno == errno && in_time(io, started) => {
                io.sleep(pause).await
            }
            outcome => return outcome,
        }
    }
}

fn in_time(io: &Io, started: u64) -> bool {
    Duration::from_nanos(io.mono_ns().saturating_sub(started)) < CHANGE_TIMEOUT
}

async fn wait(
    io: &Io,
    client: &Client,
    missing: &str,
    fits: impl Fn(&[NameNodeStatus]) -> bool,
) -> anyhow::Result<()> {
    let started = io.mono_ns();
    loop {
        match client.status().await {
            Ok(status) if fits(&status.namenodes) => return Ok(()),
            // There is no leader while a NameNode that the majority needs is loading a large state.
            Err(why) if why.errno() != errno::ETIMEDOUT => return Err(why.into()),
            _ => {}
        }
        if !in_time(io, started) {
            return Err(anyhow!(
                "{missing} after {} s; check that it is running and that the other NameNodes can reach it",
                CHANGE_TIMEOUT.as_secs()
            ));
        }
        io.sleep(POLL).await;
    }
}
