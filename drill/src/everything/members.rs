//! Changes of the NameNodes of a partition.

use super::run::{ADMIN, Run};
use super::testbed::{NAMENODES, Node};
use crate::identify;
use anyhow::{Context, Result, ensure};
use boomfs_client::{Identity, NodeId};

pub(crate) async fn identity(run: &Run<'_>, node: Node) -> Result<Identity> {
    let addr = run.testbed.addr(node);
    let ask = async || {
        identify::identity(&run.io, &addr)
            .await
            .context("it does not answer")
    };
    run.retry(&format!("identify {node}"), ask).await
}

/// Adds NameNodes until the partition has `count`.
pub(crate) async fn grow(run: &Run<'_>, partition: u32, count: usize) -> Result<()> {
    for slot in 0..NAMENODES {
        let (node, members) = (Node::NameNode { partition, slot }, run.members(partition));
        if members.len() < count && !members.contains(&node) {
            add(run, partition, node, NodeId(0)).await?;
        }
    }
    Ok(())
}

/// Adds a NameNode, removes one, or replaces one that has lost its disk.
pub(crate) async fn change(run: &Run<'_>) -> Result<()> {
    let partition = run.any_partition();
    let members = run.members(partition);
    if members.len() == 1 || members.len() < NAMENODES && run.one_in(2) {
        return grow(run, partition, members.len() + 1).await;
    }
    let node = run
        .pick(&members)
        .context("the partition has no NameNode")?;
    let id = identity(run, node).await?.node;
    if members.len() == NAMENODES && run.one_in(2) {
        run.crash(node).await?;
        return add(run, partition, node, id).await;
    }
    run.testbed.tell(&format!("  remove {node}"));
    let remove = async || {
        let client = run.admin().select(partition).await?;
        let votes = async || {
            let all = client.status().await?.namenodes;
            anyhow::Ok(all.iter().any(|member| member.node == id && member.votes))
        };
        if votes().await? {
            client.remove_namenode(&ADMIN, id).await?;
        }
        ensure!(!votes().await?, "it still votes");
        Ok(())
    };
    run.retry(&format!("remove {node}"), remove).await?;
    run.namenodes.borrow_mut().remove(&node);
    run.crash(node).await
}

/// Starts a NameNode on an empty disk and makes it a member, in place of `replaces` unless that is 0.
async fn add(run: &Run<'_>, partition: u32, node: Node, replaces: NodeId) -> Result<()> {
    run.testbed.erase(node).await?;
    run.start(node).await?;
    let (addr, nonce) = (run.testbed.addr(node), identity(run, node).await?.nonce);
    let admit = async || {
        let client = run.admin().select(partition).await?;
        Ok(client.add_namenode(&ADMIN, &addr, nonce, replaces).await?)
    };
    let id = run.retry(&format!("add {node}"), admit).await?;
    let votes = async || {
        let all = run
            .admin()
            .select(partition)
            .await?
            .status()
            .await?
            .namenodes;
        ensure!(
            all.iter().any(|member| member.node == id && member.votes),
            "it has no vote"
        );
        Ok(())
    };
    run.retry(&format!("see {node} vote"), votes).await?;
    run.namenodes.borrow_mut().insert(node);
    Ok(())
}
