//! The checksums of blocks and files, which equal those of HDFS for the same data and block size.

use crate::context::Context;
use crate::data::packet::{CHUNK, CRC32C};
use crate::exception::Result;
use crate::reading::{Pieces, Version};
use boomfs_client::Attr;
use md5::{Digest, Md5};
use std::ops::Range;
use std::sync::Arc;

/// The MD5 of the CRCs of a block's chunks, or with `is_composite` the CRC of all its data.
pub(crate) async fn of_block(
    context: &Arc<Context>,
    version: Version,
    range: Range<u64>,
    is_composite: bool,
) -> Result<Vec<u8>> {
    let mut pieces = Pieces::open(context, version, range).await?;
    let (mut md5, mut crc) = (Md5::new(), 0);
    while !pieces.is_done() {
        let data = pieces.next().await?.data;
        if is_composite {
            crc = crc32c::crc32c_append(crc, &data);
        } else {
            let mut crcs = Vec::new();
            CRC32C.compute(&data, &mut crcs);
            md5.update(crcs);
        }
    }
    Ok(match is_composite {
        true => crc.to_be_bytes().to_vec(),
        false => md5.finalize().to_vec(),
    })
}

/// The name of the algorithm, and the checksum as Java serializes it.
pub(crate) async fn of_file(
    context: &Arc<Context>,
    attr: &Attr,
    version: Version,
) -> Result<(String, Vec<u8>)> {
    let (size, block_size) = (attr.size, attr.block_size.max(1));
    let mut digests = Vec::new();
    for start in (0..size).step_by(block_size as usize) {
        let range = start..size.min(start.saturating_add(block_size));
        digests.extend(of_block(context, version, range, false).await?);
    }
    // Hadoop's client hashes its whole buffer, which starts at 32 bytes and doubles.
    digests.resize(digests.len().next_power_of_two().max(32), 0);
    let chunks = if size > block_size {
        block_size / CHUNK as u64
    } else {
        0
    };
    let (chunk, crc) = if size > 0 {
        (CRC32C.chunk, "CRC32C")
    } else {
        (0, "CRC32")
    };
    let bytes = [
        &chunk.to_be_bytes()[..],
        &chunks.to_be_bytes(),
        &Md5::digest(digests),
    ]
    .concat();
    Ok((format!("MD5-of-{chunks}MD5-of-{chunk}{crc}"), bytes))
}
