//! Frames: the envelope of every message and of every stored record.
//!
//! ```text
//!  0  magic       u32   0x464d4f42, the bytes "BOMF"
//!  4  kind        u16   which message or record
//!  6  version     u16   of the protocol, or of the record's format
//!  8  header_len  u32   at most MAX_HEADER
//! 12  body_len    u32   at most MAX_BODY; 0 in records
//! 16  crc         u32   CRC-32C of the bytes 0..16 and of the header
//! 20  header            bincode 1.3, fixed-size integers
//!     body              raw bytes, described (and checksummed) by the header
//! ```
//!
//! All integers are little-endian. The CRC does not cover the body: file data carries checksums
//! of its own, which stay with it from the client's memory to the disk.
//!
//! Lengths are untrusted: they are checked against the limits before any allocation, and buffers grow only as data
//! arrives.

mod unknown;

pub use unknown::{UnknownRequest, parse_request, read_known_message, read_request_after};

use bincode::Options;
use bytes::{Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The version of the protocol that this build speaks.
pub const PROTOCOL_VERSION: u16 = 8;

/// Maximum header length in bytes.
pub const MAX_HEADER: usize = 16 << 20;

/// Maximum body length in bytes.
pub const MAX_BODY: usize = 4 << 20;

/// Length in bytes of the fixed prefix of a frame.
pub const PREFIX: usize = 20;

/// First four bytes of a frame.
const MAGIC: u32 = u32::from_le_bytes(*b"BOMF");

/// How many bytes the CRC covers before the header.
const CRC_AT: usize = 16;

/// Copying a body of up to this size behind its header costs less than a second write.
const JOINED_BODY: usize = 16 << 10;

/// Initial capacity of a receive buffer.
const FIRST_READ: usize = 64 << 10;

/// Why a frame could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The data does not start with the magic number.
    #[error(
        "not a boomfs frame: it starts with {got:#010x}; the data is corrupt or the peer is not boomfs"
    )]
    BadMagic {
        /// The first four bytes, as a little-endian number.
        got: u32,
    },
    /// An unsupported protocol or record version.
    #[error(
        "frame of kind {kind:#06x} has version {got}, but this build supports 1 to {max}; \
         use a compatible release"
    )]
    UnknownVersion {
        /// The frame's kind.
        kind: u16,
        /// Its version.
        got: u16,
        /// The newest version known.
        max: u16,
    },
    /// The frame is of the wrong kind.
    #[error("frame of kind {got:#06x} where {expected:#06x} was expected")]
    UnexpectedKind {
        /// The expected kind.
        expected: u16,
        /// The actual kind.
        got: u16,
    },
    /// The header was corrupted in transit or on disk.
    #[error("frame of kind {kind:#06x} is corrupt: CRC-32C is {got:#010x}, should be {want:#010x}")]
    Checksum {
        /// The frame's kind.
        kind: u16,
        /// As computed.
        got: u32,
        /// As stored.
        want: u32,
    },
    /// A header or body over its limit.
    #[error("frame has a {part} of {len} bytes, the limit is {max}")]
    TooLong {
        /// `header` or `body`.
        part: &'static str,
        /// The length in bytes.
        len: u64,
        /// The limit in bytes.
        max: usize,
    },
    /// The data ends in the middle of a frame.
    #[error("frame ends early: {got} of {want} bytes of its {part}")]
    Truncated {
        /// `prefix`, `header` or `body`.
        part: &'static str,
        /// The bytes of that part that are present.
        got: usize,
        /// The expected length of that part.
        want: usize,
    },
    /// A record has trailing data or a body.
    #[error("record of kind {kind:#06x} is followed by {extra} bytes that do not belong to it")]
    Trailing {
        /// The record's kind.
        kind: u16,
        /// The number of extra bytes.
        extra: usize,
    },
    /// The header has a valid CRC but does not decode as the expected type.
    #[error("frame of kind {kind:#06x} does not decode: {why}")]
    Decode {
        /// The frame's kind.
        kind: u16,
        /// The decoder's error.
        why: String,
    },
    /// The value cannot be encoded.
    #[error("frame of kind {kind:#06x} does not encode: {why}")]
    Encode {
        /// The frame's kind.
        kind: u16,
        /// The encoder's error.
        why: String,
    },
    /// The connection failed.
    #[error("connection failed: {0}")]
    Io(#[from] io::Error),
}

fn truncated(part: &'static str, got: usize, want: usize) -> FrameError {
    FrameError::Truncated { part, got, want }
}

impl From<FrameError> for io::Error {
    fn from(e: FrameError) -> io::Error {
        match e {
            FrameError::Io(e) => e,
            FrameError::Truncated { .. } => io::Error::new(io::ErrorKind::UnexpectedEof, e),
            e => io::Error::new(io::ErrorKind::InvalidData, e),
        }
    }
}

/// A type that travels as a frame's header.
pub trait Message {
    /// The frame's kind. Messages are below 0x100, stored records from there on.
    const KIND: u16;
}

/// A received frame, verified but not decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The message type.
    pub kind: u16,
    /// Version of the protocol.
    pub version: u16,
    /// The verified header, encoded with bincode.
    pub header: Bytes,
    /// The raw body.
    pub body: Bytes,
}

impl Frame {
    /// The message in the header.
    ///
    /// # Errors
    /// [`FrameError::UnexpectedKind`] and [`FrameError::Decode`].
    pub fn decode<M: DeserializeOwned + Message>(&self) -> Result<M, FrameError> {
        if self.kind != M::KIND {
            return Err(FrameError::UnexpectedKind {
                expected: M::KIND,
                got: self.kind,
            });
        }
        decode_header(self.kind, &self.header)
    }
}

/// The fixed part of a frame, with lengths that are within the limits.
pub struct Prefix {
    kind: u16,
    version: u16,
    header_len: usize,
    body_len: usize,
    crc: u32,
    crc_of_prefix: u32,
}

impl Prefix {
    /// Bytes of the frame that follow it.
    #[must_use]
    pub fn rest(&self) -> usize {
        self.header_len + self.body_len
    }

    /// Bytes of the body.
    #[must_use]
    pub fn body_len(&self) -> usize {
        self.body_len
    }

    /// Parses the prefix. The version is checked before the lengths, because another version may have other limits.
    fn parse(bytes: &[u8; PREFIX], max_version: u16) -> Result<Prefix, FrameError> {
        let [
            m0,
            m1,
            m2,
            m3,
            k0,
            k1,
            v0,
            v1,
            h0,
            h1,
            h2,
            h3,
            b0,
            b1,
            b2,
            b3,
            c0,
            c1,
            c2,
            c3,
        ] = *bytes;
        let magic = u32::from_le_bytes([m0, m1, m2, m3]);
        if magic != MAGIC {
            return Err(FrameError::BadMagic { got: magic });
        }
        let kind = u16::from_le_bytes([k0, k1]);
        let version = u16::from_le_bytes([v0, v1]);
        check_version(kind, version, max_version)?;
        let header_len = within(
            "header",
            u32::from_le_bytes([h0, h1, h2, h3]).into(),
            MAX_HEADER,
        )?;
        let body_len = within(
            "body",
            u32::from_le_bytes([b0, b1, b2, b3]).into(),
            MAX_BODY,
        )?;
        let (covered, _) = bytes.split_at(CRC_AT);
        Ok(Prefix {
            kind,
            version,
            header_len,
            body_len,
            crc: u32::from_le_bytes([c0, c1, c2, c3]),
            crc_of_prefix: crc32c::crc32c(covered),
        })
    }

    fn expect_kind(&self, expected: u16) -> Result<(), FrameError> {
        match self.kind {
            got if got == expected => Ok(()),
            got => Err(FrameError::UnexpectedKind { expected, got }),
        }
    }

    /// Compares the CRC with the header's bytes.
    fn check(&self, header: &[u8]) -> Result<(), FrameError> {
        let got = crc32c::crc32c_append(self.crc_of_prefix, header);
        if got == self.crc {
            Ok(())
        } else {
            Err(FrameError::Checksum {
                kind: self.kind,
                got,
                want: self.crc,
            })
        }
    }
}

fn check_version(kind: u16, got: u16, max: u16) -> Result<(), FrameError> {
    if (1..=max).contains(&got) {
        Ok(())
    } else {
        Err(FrameError::UnknownVersion { kind, got, max })
    }
}

fn within(part: &'static str, len: u64, max: usize) -> Result<usize, FrameError> {
    match usize::try_from(len) {
        Ok(len) if len <= max => Ok(len),
        _ => Err(FrameError::TooLong { part, len, max }),
    }
}

pub(crate) fn codec() -> impl Options {
    bincode::DefaultOptions::new()
        .with_fixint_encoding()
        .with_limit(MAX_HEADER as u64)
        .reject_trailing_bytes()
}

// Crates share their instances of a generic function only if it is never inlined.
#[inline(never)]
fn decode_header<T: DeserializeOwned>(kind: u16, header: &[u8]) -> Result<T, FrameError> {
    codec().deserialize(header).map_err(|e| FrameError::Decode {
        kind,
        why: e.to_string(),
    })
}

/// Prefix and header of one frame.
#[inline(never)]
fn encode<T: Serialize>(
    kind: u16,
    version: u16,
    value: &T,
    body_len: usize,
) -> Result<Vec<u8>, FrameError> {
    let body_len = within("body", body_len as u64, MAX_BODY)?;
    let failed = |e: bincode::Error| FrameError::Encode {
        kind,
        why: e.to_string(),
    };
    let header_len = codec()
        .with_no_limit()
        .serialized_size(value)
        .map_err(failed)?;
    let header_len = within("header", header_len, MAX_HEADER)?;
    let mut frame = Vec::with_capacity(PREFIX + header_len);
    frame.extend_from_slice(&MAGIC.to_le_bytes());
    frame.extend_from_slice(&kind.to_le_bytes());
    frame.extend_from_slice(&version.to_le_bytes());
    // The limits keep both lengths far below `u32::MAX`.
    frame.extend_from_slice(&(header_len as u32).to_le_bytes());
    frame.extend_from_slice(&(body_len as u32).to_le_bytes());
    let crc_of_prefix = crc32c::crc32c(&frame);
    frame.extend_from_slice(&[0; PREFIX - CRC_AT]);
    codec()
        .with_no_limit()
        .serialize_into(&mut frame, value)
        .map_err(failed)?;
    let crc = crc32c::crc32c_append(crc_of_prefix, frame.get(PREFIX..).unwrap_or_default());
    if let Some(place) = frame.get_mut(CRC_AT..PREFIX) {
        place.copy_from_slice(&crc.to_le_bytes());
    }
    Ok(frame)
}

/// Encodes a message without its body, so that several can be batched into one write. The caller must send `body_len`
/// bytes of body after it.
///
/// # Errors
/// [`FrameError::TooLong`] and [`FrameError::Encode`].
pub fn encode_message<M: Serialize + Message>(
    message: &M,
    body_len: usize,
) -> Result<Vec<u8>, FrameError> {
    encode(M::KIND, PROTOCOL_VERSION, message, body_len)
}

/// Writes bytes and flushes them. TLS keeps what a full socket does not take, so without the flush the end of a message
/// would wait for the next one. This module offers no write without it.
///
/// # Errors
/// The connection failed.
pub async fn write_flushed<W: AsyncWrite + Unpin>(writer: &mut W, bytes: &[u8]) -> io::Result<()> {
    writer.write_all(bytes).await?;
    writer.flush().await
}

/// Writes and flushes a message and its body.
///
/// # Errors
/// [`FrameError::TooLong`] and [`FrameError::Encode`], before anything is written; [`FrameError::Io`], which leaves the
/// connection unusable.
pub async fn write_message<M, W>(writer: &mut W, message: &M, body: &[u8]) -> Result<(), FrameError>
where
    M: Serialize + Message,
    W: AsyncWrite + Unpin,
{
    let mut frame = encode_message(message, body.len())?;
    if body.len() <= JOINED_BODY {
        frame.extend_from_slice(body);
        return Ok(write_flushed(writer, &frame).await?);
    }
    writer.write_all(&frame).await?;
    Ok(write_flushed(writer, body).await?)
}

/// Reads the next message and its body; `None` at a clean end of the stream. Canceling the call leaves the connection
/// unusable. The reader should be buffered, because reads are small.
///
/// # Errors
/// Any [`FrameError`] except `Encode` and `Trailing`. Every error leaves the connection unusable.
pub async fn read_message<M, R>(reader: &mut R) -> Result<Option<(M, Bytes)>, FrameError>
where
    M: DeserializeOwned + Message,
    R: AsyncRead + Unpin,
{
    match read_prefix(reader).await? {
        Some(prefix) => read_message_after(reader, &prefix).await.map(Some),
        None => Ok(None),
    }
}

/// Reads the rest of a message and its body, after [`read_prefix`].
///
/// # Errors
/// As [`read_message`].
async fn read_message_after<M, R>(reader: &mut R, prefix: &Prefix) -> Result<(M, Bytes), FrameError>
where
    M: DeserializeOwned + Message,
    R: AsyncRead + Unpin,
{
    prefix.expect_kind(M::KIND)?;
    let frame = read_rest(reader, prefix).await?;
    Ok((frame.decode()?, frame.body))
}

/// Like [`read_message_after`], but leaves the [`Prefix::body_len`] bytes of the body to the caller.
///
/// # Errors
/// As [`read_message`].
pub async fn read_header_after<M, R>(reader: &mut R, prefix: &Prefix) -> Result<M, FrameError>
where
    M: DeserializeOwned + Message,
    R: AsyncRead + Unpin,
{
    prefix.expect_kind(M::KIND)?;
    let header = read_part(reader, "header", prefix.header_len).await?;
    prefix.check(&header)?;
    decode_header(prefix.kind, &header)
}

/// Like [`read_message`], but accepts a frame of any kind.
///
/// # Errors
/// As [`read_message`], but nothing is decoded.
pub async fn read_frame<R: AsyncRead + Unpin>(reader: &mut R) -> Result<Option<Frame>, FrameError> {
    match read_prefix(reader).await? {
        Some(prefix) => Ok(Some(read_rest(reader, &prefix).await?)),
        None => Ok(None),
    }
}

/// Reads only the next frame's prefix, so that the caller can reserve memory for the rest. `None` at a clean end of the
/// stream.
///
/// # Errors
/// As [`read_frame`].
pub async fn read_prefix<R: AsyncRead + Unpin>(
    reader: &mut R,
) -> Result<Option<Prefix>, FrameError> {
    let mut bytes = [0; PREFIX];
    let mut got = 0;
    while let Some(room) = bytes.get_mut(got..).filter(|room| !room.is_empty()) {
        match reader.read(room).await? {
            0 if got == 0 => return Ok(None),
            0 => return Err(truncated("prefix", got, PREFIX)),
            n => got += n,
        }
    }
    Prefix::parse(&bytes, PROTOCOL_VERSION).map(Some)
}

async fn read_rest<R: AsyncRead + Unpin>(
    reader: &mut R,
    prefix: &Prefix,
) -> Result<Frame, FrameError> {
    let header = read_part(reader, "header", prefix.header_len).await?;
    prefix.check(&header)?;
    let body = read_part(reader, "body", prefix.body_len).await?;
    Ok(Frame {
        kind: prefix.kind,
        version: prefix.version,
        header,
        body,
    })
}

/// Reads exactly `want` bytes. The buffer grows to at most 16 times the data received, in few steps, because each
/// copies it.
async fn read_part<R: AsyncRead + Unpin>(
    reader: &mut R,
    part: &'static str,
    want: usize,
) -> Result<Bytes, FrameError> {
    if want == 0 {
        return Ok(Bytes::new());
    }
    let mut bytes = BytesMut::with_capacity(want.min(FIRST_READ));
    let mut rest = reader.take(want as u64);
    while bytes.len() < want {
        if bytes.len() == bytes.capacity() {
            bytes.reserve((want - bytes.len()).min(15 * bytes.len()));
        }
        if rest.read_buf(&mut bytes).await? == 0 {
            return Err(truncated(part, bytes.len(), want));
        }
    }
    Ok(bytes.freeze())
}

/// Encodes an on-disk record as a frame. Record kinds start at 0x100, and versions at 1.
///
/// # Errors
/// [`FrameError::TooLong`] and [`FrameError::Encode`].
pub fn encode_record<T: Serialize>(
    kind: u16,
    version: u16,
    value: &T,
) -> Result<Vec<u8>, FrameError> {
    encode(kind, version, value, 0)
}

/// Decodes a record that fills `bytes` exactly and has a version from 1 to `max_version`. A newer version is reported
/// only if the CRC is valid, since the version field may itself be corrupt.
///
/// # Errors
/// Every [`FrameError`] but `Encode` and `Io`.
pub fn decode_record<T: DeserializeOwned>(
    kind: u16,
    max_version: u16,
    bytes: &[u8],
) -> Result<T, FrameError> {
    let Some((prefix, rest)) = bytes.split_first_chunk::<PREFIX>() else {
        return Err(truncated("prefix", bytes.len(), PREFIX));
    };
    let prefix = Prefix::parse(prefix, u16::MAX)?;
    let Some((header, behind)) = rest.split_at_checked(prefix.header_len) else {
        return Err(truncated("header", rest.len(), prefix.header_len));
    };
    prefix.check(header)?;
    check_version(prefix.kind, prefix.version, max_version)?;
    prefix.expect_kind(kind)?;
    let extra = behind.len() + prefix.body_len;
    if extra > 0 {
        return Err(FrameError::Trailing { kind, extra });
    }
    decode_header(kind, header)
}

/// The length of the first record in `bytes`, according to its prefix. The length is within the limits but not yet
/// verified by the CRC.
///
/// # Errors
/// [`FrameError::Truncated`] for an incomplete prefix, `BadMagic`, `UnknownVersion` or `TooLong`.
pub fn record_len(max_version: u16, bytes: &[u8]) -> Result<usize, FrameError> {
    let Some(prefix) = bytes.first_chunk::<PREFIX>() else {
        return Err(truncated("prefix", bytes.len(), PREFIX));
    };
    let prefix = Prefix::parse(prefix, max_version)?;
    Ok(PREFIX + prefix.header_len + prefix.body_len)
}
