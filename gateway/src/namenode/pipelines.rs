//! The blocks of a file that is being written, and the recovery of their pipelines.
//!
//! A client drops the first gateway of its pipeline at each failure. Hadoop's Java client then asks for a replacement if
//! the pipeline is short for the file's replication factor. It is therefore told a large factor, and gets a whole new
//! pipeline each time. Other clients insist on a replacement with a new address, so they get a long pipeline instead.

use super::call::{Call, stream_of};
use crate::exception::{Exception, Result, class};
use crate::proto::namenode::{
    AddBlock, AddDatanode, Block, BlockReply, Datanode, LocatedBlock, UpdateBlock,
};
use boomfs_client::{Attr, Ino, Op, ReadOp};
use std::ops::Range;
use std::sync::atomic::Ordering;

/// The most replacements in a row for which the client could not set up a pipeline. Java would never give up.
const ATTEMPTS: u32 = 32;

/// How a client recovers from the failure of a gateway.
#[derive(Clone, Copy)]
pub(crate) struct Recovery {
    /// The replication factor that it is told.
    pub replication: u32,
    length: usize,
}

impl Recovery {
    pub(crate) fn of(client: &str) -> Recovery {
        match client.starts_with("DFSClient_") {
            // It asks up to three of the remaining gateways to prepare the replacement.
            true => Recovery {
                replication: 2 * ATTEMPTS,
                length: 4,
            },
            false => Recovery {
                replication: 1,
                length: 32,
            },
        }
    }
}

/// All blocks of a file go through the same gateway while it lives, which keeps its DataNode connections.
fn seed(ino: Ino) -> u64 {
    ino.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32
}

pub(crate) fn for_writing(
    call: &Call<'_>,
    client: &str,
    (ino, epoch): (Ino, u64),
    range: Range<u64>,
    exclude: &[Datanode],
) -> LocatedBlock {
    let length = Recovery::of(client).length;
    let nodes = call
        .context
        .topology()
        .pipeline(call.client, exclude, seed(ino), length);
    Block::new(ino, range, epoch).located(nodes, call.block_token(ino, Some(epoch)))
}

/// An open file is addressed by its ID, because it may have been renamed. Very old clients send none.
pub(crate) async fn open_file(call: &Call<'_>, path: &str, file_id: u64) -> Result<Ino> {
    match file_id {
        0 => Ok(call.resolve_file(path).await?.ino),
        id => Ok(Ino(id)),
    }
}

/// The file and the epoch of its stream. Fails unless `client` holds the stream and may write more.
pub(crate) async fn held_stream(
    call: &Call<'_>,
    path: &str,
    ino: Ino,
    client: &str,
) -> Result<(Attr, u64)> {
    let client = Some(client.to_owned());
    stream_of(call.read(path, ReadOp::Stream { ino, client }).await?)
}

fn file_of(block: &Block) -> Result<Ino> {
    let foreign = || {
        Exception::new(
            class::IO,
            format!("block pool {} does not belong to boomfs", block.pool),
        )
    };
    Ok(block.version().ok_or_else(foreign)?.ino)
}

/// The new block starts at the committed length, because the client has waited for all acknowledgments.
pub(crate) async fn add_block(call: &Call<'_>, request: &AddBlock) -> Result<BlockReply> {
    let (path, client) = (&request.path, &request.client);
    let ino = open_file(call, path, request.file_id).await?;
    let (Attr { size, .. }, epoch) = held_stream(call, path, ino, client).await?;
    if let Some(end) = request
        .previous
        .as_ref()
        .map(Block::end)
        .filter(|end| *end != size)
    {
        let why = format!("{path}: the client wrote {end} bytes, but the file has {size}");
        return Err(Exception::new(class::IO, why));
    }
    Ok(BlockReply {
        block: for_writing(call, client, (ino, epoch), size..size, &request.exclude),
    })
}

/// Replaces the whole pipeline. The IDs of its gateways end with the block's generation, which changes when the client has
/// set up a pipeline, and the number of attempts since then.
pub(crate) async fn add_datanode(call: &Call<'_>, request: &AddDatanode) -> Result<BlockReply> {
    let (path, block) = (&request.path, &request.block);
    let ino = file_of(block)?;
    let (_, epoch) = held_stream(call, path, ino, &request.client).await?;
    let label = format!("/{}/", block.generation);
    let attempt = |node: &Datanode| node.id.uuid.rsplit_once(&label)?.1.parse::<u32>().ok();
    let attempts = request
        .existing
        .iter()
        .filter_map(attempt)
        .max()
        .unwrap_or(0);
    let length = request
        .existing
        .len()
        .saturating_add(request.count as usize);
    if attempts >= ATTEMPTS || length > 4 * ATTEMPTS as usize {
        let why = format!(
            "{path}: the client could not write through any gateway; see their logs, and check that it can reach the addresses that they advertise"
        );
        return Err(Exception::new(class::IO, why));
    }
    let label = format!("{label}{}", attempts + 1);
    let nodes = call
        .context
        .topology()
        .replacement(call.client, seed(ino), length, &label);
    Ok(BlockReply {
        block: block
            .clone()
            .located(nodes, call.block_token(ino, Some(epoch))),
    })
}

/// Fences the gateway that was receiving the block.
pub(crate) async fn update_block(
    call: &Call<'_>,
    UpdateBlock { block, client }: &UpdateBlock,
) -> Result<BlockReply> {
    let ino = file_of(block)?;
    let op = Op::FenceStream {
        ino,
        client: client.clone(),
    };
    let (_, epoch) = stream_of(call.once(&format!("inode {ino}"), op).await?)?;
    call.context
        .metrics
        .recoveries
        .fetch_add(1, Ordering::Relaxed);
    Ok(BlockReply {
        block: for_writing(call, client, (ino, epoch), block.id..block.end(), &[]),
    })
}
