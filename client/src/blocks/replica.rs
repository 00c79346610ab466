//! One read of one replica, and the verification of its checksums.

use crate::blocks::connection::{DataConn, NodeError};
use crate::blocks::pool::Pool;
use crate::limits;
use boomfs_wire::{CHUNK, FromDataNode, LocatedBlock, NodeAddr, ToDataNode, chunk_checksum, errno};
use bytes::Bytes;
use std::ops::Range;

/// Reads and verifies a range of one replica. Returns the data, which is short if the replica is, and the replica's
/// length.
pub(crate) async fn read_replica(
    pool: &Pool,
    node: &NodeAddr,
    at: &LocatedBlock,
    want: Range<u64>,
    within: std::time::Duration,
) -> Result<(Bytes, u64), NodeError> {
    let (block, offset, len) = (at.block, want.start, want.end - want.start);
    let (cluster, generation, length, grant) = (pool.cluster, at.generation, len, at.grant.clone());
    let message = match pool.part_at(at, offset) {
        Some(_) => ToDataNode::ReadCoded {
            cluster,
            block,
            generation,
            offset,
            length,
            grant,
        },
        None => ToDataNode::Read {
            cluster,
            block,
            generation,
            offset,
            length,
            grant,
        },
    };
    let (conn, answer, body) = pool.call(&node.addr, &message, &[], within).await?;
    let FromDataNode::Data {
        start,
        checksums,
        length,
    } = answer
    else {
        return Err(other_answer(pool, conn, at, answer));
    };
    match verified(start, &checksums, &body, offset, len) {
        Ok(bytes) => {
            pool.put_back(conn);
            Ok((bytes, length))
        }
        Err(why) => Err(report_corrupt(pool, conn, node, at, why).await),
    }
}

/// The error for an answer without data. If the block is erasure-coded, the next read of it knows where to go.
pub(crate) fn other_answer(
    pool: &Pool,
    conn: DataConn,
    at: &LocatedBlock,
    answer: FromDataNode,
) -> NodeError {
    let FromDataNode::Coded {
        part_bytes,
        holders,
    } = answer
    else {
        return NodeError::unexpected(&answer);
    };
    pool.put_back(conn);
    pool.stripes
        .learn(at.block, part_bytes, holders, pool.io.mono_ns());
    NodeError::Failed(errno::failure(
        errno::EREMOTE,
        "another DataNode has this part of the block",
    ))
}

/// Asks the DataNode to verify a replica. No reply is read, so the connection is not reused.
pub(crate) async fn report_corrupt(
    pool: &Pool,
    mut conn: DataConn,
    node: &NodeAddr,
    at: &LocatedBlock,
    why: String,
) -> NodeError {
    let (block, grant) = (at.block, at.grant.clone());
    tracing::warn!(node = %node.node, block = %block, "replica returned corrupt data: {why}");
    let suspect = ToDataNode::Suspect { block, grant };
    let _ = pool
        .io
        .timeout(limits::READ_DEADLINE, conn.sender.send(&suspect, &[]))
        .await;
    pool.demote(&node.addr);
    NodeError::Corrupt(why)
}

/// Verifies the checksums and returns the requested bytes.
pub(crate) fn verified(
    start: u64,
    checksums: &[u32],
    body: &Bytes,
    offset: u64,
    len: u64,
) -> Result<Bytes, String> {
    let chunk = CHUNK as u64;
    if !start.is_multiple_of(chunk) || start > offset {
        return Err(format!(
            "the reply starts at offset {start}, but the request at {offset}"
        ));
    }
    if body.chunks(CHUNK).len() != checksums.len() {
        return Err(format!(
            "{} bytes arrived with {} checksums",
            body.len(),
            checksums.len()
        ));
    }
    for (at, (bytes, sum)) in body.chunks(CHUNK).zip(checksums).enumerate() {
        if chunk_checksum(bytes) != *sum {
            return Err(format!(
                "the chunk at offset {} does not match its checksum",
                start + at as u64 * chunk
            ));
        }
    }
    let here = |at: u64| {
        usize::try_from(at - start)
            .unwrap_or(usize::MAX)
            .min(body.len())
    };
    Ok(body.slice(here(offset)..here(offset.saturating_add(len))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verified_chunks_are_sliced_to_requested_range() {
        let body = Bytes::from((0..5000_u32).map(|n| n as u8).collect::<Vec<_>>());
        let sums: Vec<u32> = body.chunks(CHUNK).map(crc32c::crc32c).collect();
        assert_eq!(
            verified(8192, &sums, &body, 8200, 10),
            Ok(body.slice(8..18))
        );
        assert_eq!(
            verified(8192, &sums, &body, 13_000, 900),
            Ok(body.slice(4808..5000))
        );
        assert_eq!(verified(8192, &sums, &body, 20_000, 5), Ok(Bytes::new()));
    }

    #[test]
    fn checksum_error_identifies_corrupt_chunk() {
        let body = Bytes::from(vec![3; 5000]);
        let mut sums: Vec<u32> = body.chunks(CHUNK).map(crc32c::crc32c).collect();
        assert_eq!(
            verified(4096, &sums, &body, 0, 1),
            Err("the reply starts at offset 4096, but the request at 0".to_owned())
        );
        sums[1] ^= 1;
        let why = "the chunk at offset 4096 does not match its checksum".to_owned();
        assert_eq!(verified(0, &sums, &body, 0, 1), Err(why));
        sums.pop();
        assert_eq!(
            verified(0, &sums, &body, 0, 1),
            Err("5000 bytes arrived with 1 checksums".to_owned())
        );
    }
}
