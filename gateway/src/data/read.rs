//! Reading a block, and computing its checksum.

use super::packet::{self, CHUNK, CRC32C};
use super::{Connection, Failure, STALL_TIMEOUT};
use crate::checksums;
use crate::proto::data::{
    BlockChecksum, COMPOSITE_CRC, Checksum, ChecksumBlock, PacketHeader, ReadBlock, ReadInfo,
    Response, checksum, status,
};
use crate::proto::namenode::Block;
use crate::reading::{Pieces, Version};
use boomfs_io::WriteHalf;
use bytes::Bytes;
use prost::Message;
use std::io::{self, IoSlice};
use std::ops::Range;
use tokio::io::AsyncWriteExt;

/// The data in one packet.
const PACKET: usize = 128 << 10;
/// The bytes per checksum in a read. Clients take it from the response, so they can be given the DataNodes' checksums.
const READ_CHUNK: usize = boomfs_wire::CHUNK;
/// The largest block.
const BLOCK: u64 = 1 << 30;

/// The range of the file that a part of a block stands for.
fn in_file(block: &Block, part: Range<u64>) -> Result<Range<u64>, Failure> {
    match block
        .id
        .checked_add(BLOCK)
        .and_then(|end| i64::try_from(end).ok())
    {
        Some(_) if part.end <= BLOCK => Ok(block.id + part.start..block.id + part.end),
        _ => Err(Failure::Status(
            status::INVALID,
            "the range ends beyond the largest block size, 1 GiB".to_owned(),
        )),
    }
}

async fn write_all(output: &mut WriteHalf, parts: &[Bytes]) -> io::Result<()> {
    let mut slices = Vec::from_iter(
        parts
            .iter()
            .filter(|part| !part.is_empty())
            .map(|part| IoSlice::new(part)),
    );
    let mut left = slices.as_mut_slice();
    while !left.is_empty() {
        match output.write_vectored(left).await? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => IoSlice::advance_slices(&mut left, written),
        }
    }
    Ok(())
}

impl Connection<'_> {
    pub(super) async fn read(
        &mut self,
        version: Version,
        request: &ReadBlock,
    ) -> Result<(), Failure> {
        let mut offset = request.offset - request.offset % READ_CHUNK as u64;
        let range = offset..request.offset.saturating_add(request.length);
        let range = in_file(&request.header.base.block, range)?;
        let mut pieces = Pieces::open(self.context, version, range).await?;
        // Fetched first, because only the response can carry an error.
        let mut piece = pieces.next().await?;
        let checksum = Checksum {
            kind: if request.send_checksums == Some(false) {
                checksum::NONE
            } else {
                checksum::CRC32C
            },
            chunk: READ_CHUNK as u32,
        };
        let read = Some(ReadInfo {
            checksum: checksum.clone(),
            first_offset: offset,
        });
        let response = Response {
            read,
            ..Response::default()
        };
        // A piece is one write, which includes the response and the empty last packet, so a small read is one segment.
        let mut parts = vec![Bytes::from(response.encode_length_delimited_to_vec())];
        let mut seqno = 0;
        loop {
            let is_last = pieces.is_done();
            let (data, mut known) = (&piece.data, piece.checksums.chunks(PACKET / READ_CHUNK));
            let starts = (0..data.len()).step_by(PACKET);
            let packets = starts.map(|start| data.slice(start..data.len().min(start + PACKET)));
            for part in packets.chain(is_last.then(Bytes::new)) {
                let header = PacketHeader {
                    offset: offset.cast_signed(),
                    seqno,
                    last: part.is_empty(),
                    ..PacketHeader::default()
                };
                (offset, seqno) = (offset + part.len() as u64, seqno + 1);
                let known = known.next().filter(|_| checksum.kind == checksum::CRC32C);
                let prefix = packet::prefix(header, &checksum, known.unwrap_or_default(), &part);
                parts.extend([prefix.into(), part]);
            }
            let sent = self
                .context
                .io
                .timeout(STALL_TIMEOUT, write_all(&mut self.output, &parts))
                .await;
            sent.map_err(io::Error::from)??;
            parts.clear();
            if is_last {
                self.last_read = Some(pieces.finish());
                return Ok(());
            }
            piece = pieces.next().await.map_err(|error| {
                tracing::warn!(ino = %version.ino, "read for an HDFS client failed: {error}");
                io::Error::other(error)
            })?;
        }
    }

    pub(super) async fn checksum(
        &mut self,
        version: Version,
        request: &ChecksumBlock,
    ) -> Result<(), Failure> {
        let block = &request.header.block;
        let range = in_file(block, 0..block.length)?;
        let is_composite =
            request.options.as_ref().and_then(|options| options.kind) == Some(COMPOSITE_CRC);
        let checksum = Some(BlockChecksum {
            chunk: CRC32C.chunk,
            chunks: block.length.div_ceil(CHUNK as u64),
            checksum: checksums::of_block(self.context, version, range, is_composite).await?,
            kind: Some(CRC32C.kind),
            options: request.options.clone(),
        });
        Ok(self
            .respond(Response {
                checksum,
                ..Response::default()
            })
            .await?)
    }
}
