//! Forms a new cluster's group of NameNodes. Like `boomfs up`, the drill does this as the owner of the cluster's keys,
//! because `boomfs namenode add` requires root.

use crate::{eventually, identify};
use anyhow::{Context, Result, anyhow, ensure};
use boomfs_client::{Caller, Client, Config, NodeId};
use boomfs_io::Io;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Adds the NameNode at `addr` to `members`, and waits until it votes.
pub(super) fn add(io: &Io, members: Vec<String>, addr: &str) -> Result<()> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let client =
            runtime.block_on(Client::connect(io.clone(), Config::new(members, "drill")))?;
        let node =
            eventually(TIMEOUT, "waiting for its admission", || {
                let identity = runtime.block_on(identify::identity(io, addr));
                let nonce = identity.context("it does not respond")?.nonce;
                Ok(runtime.block_on(client.add_namenode(
                    &Caller::default(),
                    addr,
                    nonce,
                    NodeId(0),
                ))?)
            })?;
        eventually(TIMEOUT, "waiting for the change", || {
            let all = runtime.block_on(client.status())?.namenodes;
            ensure!(
                all.iter().any(|one| one.node == node && one.votes),
                "it does not vote"
            );
            Ok(())
        })?;
        Ok(runtime.block_on(client.close())?)
    };
    // The caller's thread may have a runtime already.
    let outcome = std::thread::scope(|scope| scope.spawn(run).join());
    let outcome = outcome.unwrap_or_else(|_| Err(anyhow!("the thread terminated unexpectedly")));
    outcome.with_context(|| format!("cannot add the NameNode at {addr}"))
}
