//! Hadoop RPC frames: a big-endian 32-bit length, then messages that each start with a varint length.

use crate::exception::{Exception, class};
use crate::proto::rpc::{RequestHeader, ResponseHeader, VERSION, call, detail, status};
use bytes::Bytes;
use prost::Message;
use std::io;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};

/// A reason to close the connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fatal {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The client is sent these bytes first.
    #[error("{why}")]
    Reply { bytes: Vec<u8>, why: String },
}

impl Fatal {
    pub(crate) fn new(detail: i32, error: &Exception) -> Fatal {
        Fatal::Reply {
            bytes: fatal_response(detail, error),
            why: error.message.clone(),
        }
    }

    /// Fails one call before closing, because hdfs-native would reconnect after a fatal response without showing it. The
    /// fatal response follows, so that Java gives the same reason for the calls that it has sent meanwhile.
    pub(crate) fn of_call(call: &RequestHeader, error: Exception) -> Fatal {
        let fatal = fatal_response(detail::UNAUTHORIZED, &error);
        Fatal::Reply {
            why: error.message.clone(),
            bytes: [response(call, Err(error)), fatal].concat(),
        }
    }

    pub(crate) fn malformed(detail: i32, why: impl std::fmt::Display) -> Fatal {
        Fatal::new(
            detail,
            &Exception::new(class::RPC_SERVER, format!("malformed request: {why}")),
        )
    }
}

fn fatal_response(detail: i32, error: &Exception) -> Vec<u8> {
    let header = ResponseHeader {
        call_id: call::INVALID.cast_unsigned(),
        ..failure(status::FATAL, detail, error)
    };
    encode(&header, &[])
}

fn failure(status: i32, detail: i32, error: &Exception) -> ResponseHeader {
    ResponseHeader {
        status,
        version: Some(VERSION.into()),
        class: Some(error.class.clone()),
        message: Some(error.message.clone()),
        detail: Some(detail),
        ..ResponseHeader::default()
    }
}

/// A frame of a header and messages that are already delimited.
pub(crate) fn encode(header: &impl Message, rest: &[u8]) -> Vec<u8> {
    let header_length = header.encoded_len();
    let length = prost::length_delimiter_len(header_length) + header_length + rest.len();
    let mut frame = Vec::with_capacity(size_of::<u32>() + length);
    frame.extend((length as u32).to_be_bytes());
    prost::encoding::encode_varint(header_length as u64, &mut frame);
    header.encode_raw(&mut frame);
    frame.extend(rest);
    frame
}

/// The response to a call. A result is a delimited message.
pub(crate) fn response(request: &RequestHeader, result: Result<Vec<u8>, Exception>) -> Vec<u8> {
    let header = match &result {
        Ok(_) => ResponseHeader {
            status: status::SUCCESS,
            version: Some(VERSION.into()),
            ..ResponseHeader::default()
        },
        Err(error) => {
            let detail = match error.class.as_str() {
                class::NO_SUCH_METHOD => detail::NO_SUCH_METHOD,
                class::NO_SUCH_PROTOCOL => detail::NO_SUCH_PROTOCOL,
                _ => detail::APPLICATION,
            };
            failure(status::ERROR, detail, error)
        }
    };
    let header = ResponseHeader {
        call_id: request.call_id.cast_unsigned(),
        client_id: Some(request.client_id.clone()),
        retry_count: request.retry_count,
        ..header
    };
    encode(&header, &result.unwrap_or_default())
}

/// The next frame of at most `limit` bytes, or `None` at the end of the stream.
pub(crate) async fn read(
    input: &mut (impl AsyncBufRead + Unpin),
    limit: usize,
) -> Result<Option<Bytes>, Fatal> {
    if input.fill_buf().await?.is_empty() {
        return Ok(None);
    }
    let length = input.read_u32().await? as usize;
    if length > limit {
        let why = format!("the frame has {length} bytes; the limit is {limit}");
        return Err(Fatal::malformed(detail::INVALID_HEADER, why));
    }
    let mut frame = vec![0; length];
    input.read_exact(&mut frame).await?;
    Ok(Some(frame.into()))
}

/// The next frame, if all of it is in the buffer.
pub(crate) fn take_buffered(input: &mut BufReader<impl AsyncRead + Unpin>) -> Option<Bytes> {
    let (length, rest) = input.buffer().split_first_chunk()?;
    let frame = Bytes::copy_from_slice(rest.get(..u32::from_be_bytes(*length) as usize)?);
    input.consume(size_of::<u32>() + frame.len());
    Some(frame)
}

/// Takes the next message from a frame.
pub(crate) fn take<M: Message + Default>(frame: &mut Bytes) -> Result<M, Fatal> {
    M::decode_length_delimited(frame).map_err(|error| Fatal::malformed(detail::UNDECODABLE, error))
}
