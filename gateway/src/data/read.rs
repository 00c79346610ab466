//! Reading a block, and computing its checksum.

use super::packet::{self, CHUNK, CRC32C};
use super::{Connection, Failure, STALL_TIMEOUT};
use crate::proto::data::{
    BlockChecksum, COMPOSITE_CRC, Checksum, ChecksumBlock, PacketHeader, ReadBlock, ReadInfo,
    Response, checksum, status,
};
use crate::proto::namenode::Block;
use boomfs_client::{FileReader, Ino};
use bytes::{Buf, Bytes};
use md5::{Digest, Md5};
use prost::Message;
use std::io;
use std::ops::Range;
use tokio::io::AsyncWriteExt;

/// The bytes fetched at a time, which is the client's readahead window.
const PIECE: u64 = 1 << 20;
/// The data in one packet.
const PACKET: usize = 128 << 10;
/// The largest block.
const BLOCK: u64 = 1 << 30;

/// A range of a block that is read piece by piece.
struct Pieces {
    reader: FileReader,
    /// The offset of the block in the file.
    start: u64,
    /// The part of the block that is left.
    left: Range<u64>,
}

impl Pieces {
    async fn next(&mut self) -> Result<Bytes, Failure> {
        let length = (self.left.end - self.left.start).min(PIECE - self.left.start % PIECE);
        let offset = self.start.saturating_add(self.left.start);
        let data = self.reader.read_at(offset, length as usize).await?;
        if (data.len() as u64) < length {
            let why = format!(
                "inode {} was truncated to less than {} bytes",
                self.reader.ino(),
                offset + length
            );
            return Err(Failure::Status(status::ERROR, why));
        }
        self.left.start += length;
        Ok(data)
    }
}

impl Connection<'_> {
    async fn pieces(
        &mut self,
        ino: Ino,
        block: &Block,
        left: Range<u64>,
    ) -> Result<Pieces, Failure> {
        if left.end > BLOCK {
            return Err(Failure::Status(
                status::INVALID,
                "the range ends beyond the largest block size, 1 GiB".to_owned(),
            ));
        }
        let client = &self.context.reader;
        let reader = match self.reader.take().filter(|reader| reader.ino() == ino) {
            Some(reader) => reader,
            None => client.open_read(ino).await?,
        };
        client.note_contents(ino, block.generation);
        self.reader = Some(reader.clone());
        Ok(Pieces {
            reader,
            start: block.id,
            left,
        })
    }

    pub(super) async fn read(&mut self, ino: Ino, request: &ReadBlock) -> Result<(), Failure> {
        let mut offset = request.offset - request.offset % CHUNK as u64;
        let range = offset..request.offset.saturating_add(request.length);
        let mut pieces = self.pieces(ino, &request.header.base.block, range).await?;
        // Fetched first, because only the response can carry an error.
        let mut data = pieces.next().await?;
        let checksum = match request.send_checksums {
            Some(false) => Checksum {
                kind: checksum::NONE,
                ..CRC32C
            },
            _ => CRC32C,
        };
        let read = Some(ReadInfo {
            checksum: checksum.clone(),
            first_offset: offset,
        });
        // The response and the empty last packet share a write with data, so a small read is one segment.
        let mut before = Response {
            read,
            ..Response::default()
        }
        .encode_length_delimited_to_vec();
        for seqno in 0.. {
            let part = data.split_to(data.len().min(PACKET));
            let header = |offset: u64, seqno, last| PacketHeader {
                offset: offset.cast_signed(),
                seqno,
                last,
                ..PacketHeader::default()
            };
            let is_end = data.is_empty() && pieces.left.is_empty();
            before.extend(packet::prefix(
                header(offset, seqno, part.is_empty()),
                &checksum,
                &part,
            ));
            offset += part.len() as u64;
            let after = match is_end && !part.is_empty() {
                true => packet::prefix(header(offset, seqno + 1, true), &checksum, &[]),
                false => Vec::new(),
            };
            let mut bytes = Buf::chain(before.as_slice(), part).chain(after.as_slice());
            let sent = self
                .context
                .io
                .timeout(STALL_TIMEOUT, self.output.write_all_buf(&mut bytes))
                .await;
            sent.map_err(io::Error::from)??;
            before.clear();
            if is_end {
                break;
            }
            if data.is_empty() {
                data = pieces.next().await.map_err(|error| {
                    tracing::warn!(%ino, "read for an HDFS client failed: {error}");
                    io::Error::other(error)
                })?;
            }
        }
        Ok(())
    }

    pub(super) async fn checksum(
        &mut self,
        ino: Ino,
        request: &ChecksumBlock,
    ) -> Result<(), Failure> {
        let block = &request.header.block;
        let mut pieces = self.pieces(ino, block, 0..block.length).await?;
        let is_composite =
            request.options.as_ref().and_then(|options| options.kind) == Some(COMPOSITE_CRC);
        let (mut md5, mut crc) = (Md5::new(), 0);
        while !pieces.left.is_empty() {
            let data = pieces.next().await?;
            if is_composite {
                crc = crc32c::crc32c_append(crc, &data);
            } else {
                let mut crcs = Vec::new();
                CRC32C.compute(&data, &mut crcs);
                md5.update(crcs);
            }
        }
        let checksum = Some(BlockChecksum {
            chunk: CRC32C.chunk,
            chunks: block.length.div_ceil(CHUNK as u64),
            checksum: if is_composite {
                crc.to_be_bytes().to_vec()
            } else {
                md5.finalize().to_vec()
            },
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
