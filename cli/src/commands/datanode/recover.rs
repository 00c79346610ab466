//! `boomfs datanode recover`: returns deleted replicas of missing blocks from the DataNodes' trash to service.

use crate::admin::queries::status_rows;
use crate::log::note;
use crate::options::ClusterOptions;
use crate::{connection, output};
use anyhow::ensure;
use boomfs_client::Client;
use boomfs_wire::{BlockId, Generation, MAX_SYNCED, ReplicaInfo};
use std::collections::BTreeMap;

/// The blocks that have no valid replica, and those of which a part was declared lost.
const WANTED: &str = "
    wanted(Block, Generation, Length) :- missing(Block), block(Block, _, Generation, _, Length), Length > 0;
    wanted(Block, Generation, Length) :- salvaged(Block: Block, Generation: Generation, Length: Length, Undoable: true);
    ? wanted(Block, Generation, Length);";

/// A request names blocks of about this total size at most, because the DataNode reads them before it answers.
const BATCH_BYTES: u64 = 4 << 30;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
}

type MissingBlock = BTreeMap<BlockId, ReplicaInfo>;

/// Asks each live DataNode for the blocks that are still missing.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = connection::observe(&args.cluster, "recover", false).await?;
    let mut wanted = wanted(&client).await?;
    let missing = wanted.len();
    for node in client.status().await?.nodes {
        if wanted.is_empty() {
            break;
        }
        if !node.live {
            note!(
                "boomfs: DataNode {} is down; its trash was not searched",
                node.node
            );
        } else if let Err(error) = search(&client, &node.addr, &mut wanted).await {
            note!("boomfs: DataNode {}: {error}", node.node);
        }
    }
    client.close().await?;
    let (recovered, left) = (missing - wanted.len(), wanted.len());
    match (args.json, missing) {
        (true, _) => {
            output::json(&serde_json::json!({"missing": missing, "recovered": recovered}))?
        }
        (false, 0) => output::line("no block is missing")?,
        (false, _) => output::line(&format!(
            "recovered {recovered} of {missing} missing block(s)"
        ))?,
    }
    ensure!(
        left == 0,
        "{left} block(s) could not be recovered from the trash of a live DataNode; `boomfs fsck` lists their files"
    );
    Ok(())
}

async fn wanted(client: &Client) -> anyhow::Result<MissingBlock> {
    let mut wanted = MissingBlock::new();
    for partition in client.partitions().await? {
        let client = client.select(partition.number).await?;
        for (block, generation, length) in status_rows(&client, WANTED).await? {
            let info = ReplicaInfo {
                block: BlockId(block),
                generation: Generation(generation),
                length,
            };
            wanted.insert(info.block, info);
        }
    }
    Ok(wanted)
}

/// Removes from `wanted` the blocks that the DataNode at `addr` recovers.
async fn search(client: &Client, addr: &str, wanted: &mut MissingBlock) -> anyhow::Result<()> {
    let all: Vec<ReplicaInfo> = wanted.values().copied().collect();
    let mut rest = all.as_slice();
    while !rest.is_empty() {
        let mut bytes = 0;
        let fitting = rest.iter().take(MAX_SYNCED).take_while(|info| {
            bytes += info.length;
            bytes <= BATCH_BYTES
        });
        let (batch, later) = rest.split_at(fitting.count().max(1));
        rest = later;
        let (recovered, failed) = client.recover_replicas(addr, batch).await?;
        for block in recovered {
            wanted.remove(&block);
        }
        for (_, failure) in failed {
            note!("boomfs: DataNode at {addr}: {}", failure.message);
        }
    }
    Ok(())
}
