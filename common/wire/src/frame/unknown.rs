//! Messages from a later release. Its wire types may have more variants, and the connection must survive them.

use super::{
    FrameError, Message, PREFIX, PROTOCOL_VERSION, Prefix, decode_header, read_message, read_rest,
};
use crate::messages::ToNameNode;
use bytes::{Buf, Bytes};
use serde::de::DeserializeOwned;
use tokio::io::AsyncRead;

/// What a NameNode can tell about a message with an unknown variant. It is enough to answer with an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownRequest {
    /// A [`ToNameNode::Command`].
    Command {
        /// Its number.
        seq: u64,
        /// All answers up to this number have been received.
        ack: u64,
    },
    /// A [`ToNameNode::Read`] with this number.
    Read(u64),
    /// A [`ToNameNode::OpenQuery`] with this number.
    Query(u64),
    /// Any other message.
    Other,
}

type Request = Result<ToNameNode, UnknownRequest>;

impl UnknownRequest {
    /// Reads the variant index of [`ToNameNode`] and the numbers that follow it.
    fn parse(mut header: &[u8]) -> Option<UnknownRequest> {
        let variant = header.try_get_u32_le().ok()?;
        let mut number = || header.try_get_u64_le().ok();
        match variant {
            1 => Some(UnknownRequest::Command {
                seq: number()?,
                ack: number()?,
            }),
            2 => number().map(UnknownRequest::Read),
            13 => number().map(UnknownRequest::Query),
            _ => None,
        }
    }
}

impl FrameError {
    /// Whether an intact frame has a variant that this release lacks. Serde reports that only as text.
    fn is_unknown_variant(&self) -> bool {
        matches!(self, FrameError::Decode { why, .. } if why.contains("expected variant index"))
    }
}

/// Like [`read_message`], but skips messages with an unknown variant.
///
/// # Errors
/// As [`read_message`].
pub async fn read_known_message<M, R>(reader: &mut R) -> Result<Option<(M, Bytes)>, FrameError>
where
    M: DeserializeOwned + Message,
    R: AsyncRead + Unpin,
{
    loop {
        match read_message(reader).await {
            Err(e) if e.is_unknown_variant() => {}
            read => return read,
        }
    }
}

/// Reads the rest of a message to a NameNode, after [`read_prefix`](super::read_prefix).
///
/// # Errors
/// As [`read_message`], except for an unknown variant.
pub async fn read_request_after<R: AsyncRead + Unpin>(
    reader: &mut R,
    prefix: &Prefix,
) -> Result<Result<ToNameNode, UnknownRequest>, FrameError> {
    prefix.expect_kind(ToNameNode::KIND)?;
    let frame = read_rest(reader, prefix).await?;
    decode_request(&frame.header)
}

/// Like [`read_request_after`], for the frame at the start of `bytes`. Also returns its length. `None` if it is
/// incomplete.
///
/// # Errors
/// As [`read_request_after`].
pub fn parse_request(bytes: &[u8]) -> Result<Option<(Request, usize)>, FrameError> {
    let Some((prefix, rest)) = bytes.split_first_chunk() else {
        return Ok(None);
    };
    let prefix = Prefix::parse(prefix, PROTOCOL_VERSION)?;
    prefix.expect_kind(ToNameNode::KIND)?;
    let frame = rest.get(..prefix.rest());
    let Some(header) = frame.and_then(|frame| frame.get(..prefix.header_len)) else {
        return Ok(None);
    };
    prefix.check(header)?;
    Ok(Some((decode_request(header)?, PREFIX + prefix.rest())))
}

fn decode_request(header: &[u8]) -> Result<Request, FrameError> {
    match decode_header(ToNameNode::KIND, header) {
        Err(e) if e.is_unknown_variant() => Ok(Err(
            UnknownRequest::parse(header).unwrap_or(UnknownRequest::Other)
        )),
        decoded => decoded.map(Ok),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{encode_message, encode_record};
    use crate::messages::{FromNameNode, QueryRequest};

    #[tokio::test]
    async fn an_unknown_variant_is_skipped_but_a_malformed_message_is_not() {
        let kind = FromNameNode::KIND;
        let unknown_order = encode_record(kind, PROTOCOL_VERSION, &(6u32, 1u64, 9_999u32, "news"));
        let truncated_order = encode_record(kind, PROTOCOL_VERSION, &6u32);
        let known = encode_message(&FromNameNode::Renewed, 0);
        let stream = [unknown_order, known, truncated_order]
            .map(Result::unwrap)
            .concat();
        let reader = &mut stream.as_slice();
        let first = read_known_message::<FromNameNode, _>(reader).await;
        assert_eq!(first.unwrap().unwrap().0, FromNameNode::Renewed);
        let second = read_known_message::<FromNameNode, _>(reader).await;
        std::assert_matches!(second, Err(FrameError::Decode { .. }));
    }

    #[test]
    fn a_buffered_request_is_parsed_once_it_is_complete() {
        let known = encode_message(&ToNameNode::WatchNameNodes, 3).unwrap();
        let known = [known, vec![7; 3]].concat();
        let unknown = encode_record(ToNameNode::KIND, PROTOCOL_VERSION, &9_999u32).unwrap();
        let mut stream = [known.as_slice(), &unknown].concat();
        for length in 0..known.len() {
            assert_eq!(parse_request(&stream[..length]).unwrap(), None);
        }
        let first = parse_request(&stream).unwrap();
        assert_eq!(first, Some((Ok(ToNameNode::WatchNameNodes), known.len())));
        let second = parse_request(&stream[known.len()..]).unwrap();
        assert_eq!(second, Some((Err(UnknownRequest::Other), unknown.len())));
        stream[PREFIX] ^= 1;
        let corrupt = parse_request(&stream);
        std::assert_matches!(corrupt, Err(FrameError::Checksum { .. }));
    }

    #[test]
    fn a_query_is_recognized_by_its_start() {
        let query = ToNameNode::OpenQuery {
            req: 7,
            request: QueryRequest::new("? a(B);"),
            credit: 1,
        };
        let frame = encode_message(&query, 0).unwrap();
        let request = UnknownRequest::parse(&frame[PREFIX..]);
        assert_eq!(request, Some(UnknownRequest::Query(7)));
    }
}
