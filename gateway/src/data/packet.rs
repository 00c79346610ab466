//! DataTransfer packets and their checksums.
//!
//! A packet is a 32-bit length (4 + checksums + data), a 16-bit header length, the header, one CRC per chunk of data,
//! and the data. All numbers are big-endian.

use crate::proto::data::{Checksum, PacketHeader, checksum};
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt};

/// The bytes per checksum in the checksum of a file: the default of HDFS, so that they compare equal.
pub(crate) const CHUNK: usize = 512;
/// The largest packet, as in HDFS.
const PACKET: usize = 16 << 20;
/// The largest message outside packets.
const MESSAGE: usize = 64 << 10;

/// The checksum that clients are told to write with.
pub(crate) const CRC32C: Checksum = Checksum {
    kind: checksum::CRC32C,
    chunk: CHUNK as u32,
};

fn malformed(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.to_string())
}

impl Checksum {
    pub(crate) fn is_supported(&self) -> bool {
        self.chunk > 0 && (checksum::NONE..=checksum::CRC32C).contains(&self.kind)
    }

    /// Appends the checksums of `data`.
    pub(crate) fn compute(&self, data: &[u8], out: &mut Vec<u8>) {
        let crc = match self.kind {
            checksum::CRC32 => crc32fast::hash,
            checksum::CRC32C => crc32c::crc32c,
            _ => return,
        };
        out.reserve(data.len().div_ceil(self.chunk.max(1) as usize) * 4);
        for chunk in data.chunks(self.chunk.max(1) as usize) {
            out.extend(crc(chunk).to_be_bytes());
        }
    }
}

pub(crate) struct Packet {
    pub header: PacketHeader,
    checksums: Bytes,
    pub data: Bytes,
}

impl Packet {
    pub(crate) async fn read(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Packet> {
        let length = input.read_u32().await? as usize;
        let header_length = usize::from(input.read_u16().await?);
        if !(4..=PACKET).contains(&length) {
            return Err(malformed(format!(
                "packet length {length} must be between 4 and {PACKET}"
            )));
        }
        let total = header_length + length - 4;
        let mut buffer = BytesMut::with_capacity(total).limit(total);
        while buffer.has_remaining_mut() {
            if input.read_buf(&mut buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut data = buffer.into_inner().freeze();
        let header = PacketHeader::decode(data.split_to(header_length)).map_err(malformed)?;
        let checksums = usize::try_from(header.length)
            .ok()
            .and_then(|length| data.len().checked_sub(length));
        let checksums =
            checksums.ok_or_else(|| malformed("the packet is shorter than its data length"))?;
        Ok(Packet {
            header,
            checksums: data.split_to(checksums),
            data,
        })
    }

    pub(crate) fn is_intact(&self, checksum: &Checksum) -> bool {
        let mut computed = Vec::new();
        checksum.compute(&self.data, &mut computed);
        computed == self.checksums
    }
}

/// Everything of a packet that precedes `data`. This sets the header's length. `known` has the checksums of the
/// first chunks.
pub(crate) fn prefix(
    header: PacketHeader,
    checksum: &Checksum,
    known: &[u32],
    data: &[u8],
) -> Vec<u8> {
    let header = PacketHeader {
        length: data.len() as i32,
        ..header
    }
    .encode_to_vec();
    let mut out = vec![0; 4];
    out.put_u16(header.len() as u16);
    out.extend(&header);
    out.extend(known.iter().flat_map(|crc| crc.to_be_bytes()));
    let rest = data.get(known.len() * checksum.chunk as usize..);
    checksum.compute(rest.unwrap_or_default(), &mut out);
    let length = out.len() - 2 - header.len() + data.len();
    out.splice(..4, (length as u32).to_be_bytes());
    out
}

/// Reads a message that starts with its varint length.
pub(crate) async fn read_delimited<M: Message + Default>(
    input: &mut (impl AsyncRead + Unpin),
) -> io::Result<M> {
    let mut length = 0;
    for shift in [0, 7, 14] {
        let byte = input.read_u8().await?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 && length <= MESSAGE {
            let mut message = vec![0; length];
            input.read_exact(&mut message).await?;
            return M::decode(message.as_slice()).map_err(malformed);
        }
    }
    Err(malformed(format!(
        "a message must not exceed {MESSAGE} bytes"
    )))
}
