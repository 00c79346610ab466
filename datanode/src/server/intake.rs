//! Receives messages under per-certificate memory budgets, so that a slow or busy sender delays only itself.

use crate::mutex::lock;
use boomfs_io::Io;
use boomfs_wire::ToDataNode;
use boomfs_wire::frame::{FrameError, read_message_after, read_prefix};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::sync::Semaphore;

/// Maximum message size in bytes: 1 MiB of data plus its metadata.
const MAX_MESSAGE: usize = 2 << 20;
/// Messages above this size count against the budget.
const LARGE: usize = 64 << 10;
/// The budget per certificate, in bytes.
const BUDGET: usize = 128 << 20;
/// Timeout for receiving a large message or sending a reply.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// Memory budgets for large messages.
#[derive(Clone)]
pub(super) struct Budgets {
    /// Budgets by certificate ID.
    known: Arc<Mutex<BTreeMap<u64, Weak<Semaphore>>>>,
}

impl Budgets {
    pub fn new() -> Budgets {
        Budgets {
            known: Arc::default(),
        }
    }

    /// The budget for a new connection. Each plaintext connection has its own, so a stalled peer cannot block others.
    pub fn of(&self, certificate: Option<u64>) -> Arc<Semaphore> {
        let Some(certificate) = certificate else {
            return Arc::new(Semaphore::new(MAX_MESSAGE));
        };
        let mut known = lock(&self.known);
        if let Some(budget) = known.get(&certificate).and_then(Weak::upgrade) {
            return budget;
        }
        known.retain(|_, budget| budget.strong_count() > 0);
        let budget = Arc::new(Semaphore::new(BUDGET));
        known.insert(certificate, Arc::downgrade(&budget));
        budget
    }
}

/// The next message; `None` at the end of the stream, or when a large one takes too long.
pub(super) async fn read<R: AsyncRead + Unpin>(
    io: &Io,
    reader: &mut R,
    budget: &Semaphore,
) -> Result<Option<(ToDataNode, Bytes)>, FrameError> {
    let Some(prefix) = read_prefix(reader).await? else {
        return Ok(None);
    };
    let len = prefix.rest();
    if len > MAX_MESSAGE {
        return Err(FrameError::TooLong {
            part: "message",
            len: len as u64,
            max: MAX_MESSAGE,
        });
    }
    let message = read_message_after::<ToDataNode, _>(reader, &prefix);
    if len <= LARGE {
        return message.await.map(Some);
    }
    // Hold the budget only while receiving. Handling a message may wait for another DataNode's budget, which could
    // deadlock. Receiving cannot, because the sender already has the whole message.
    let _permit = budget
        .acquire_many(u32::try_from(len).unwrap_or(u32::MAX))
        .await;
    let read = io.timeout(TRANSFER_TIMEOUT, message).await;
    read.map_or(Ok(None), |read| read.map(Some))
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_io::sim::World;
    use boomfs_wire::frame::encode_message;
    use std::time::Duration;
    use tokio::io::AsyncWriteExt;

    fn frame(body: usize) -> Vec<u8> {
        let mut frame = encode_message(&ToDataNode::ClosePipeline, body).unwrap();
        frame.resize(frame.len() + body, 7);
        frame
    }

    /// T9.
    #[test]
    fn slow_sender_loses_its_memory_budget() {
        let world = World::new(1);
        world.run(async {
            let (io, budget) = (world.node("dn"), Semaphore::new(LARGE * 3 / 2));
            let (small, large) = (frame(5), frame(LARGE));
            let (mut sends, mut arrives) = tokio::io::duplex(LARGE);
            sends.write_all(&large[..LARGE]).await.unwrap();
            let others = async {
                let heard = read(&io, &mut small.as_slice(), &budget).await;
                assert!(matches!(heard, Ok(Some(_))));
                let mut waits = large.as_slice();
                let heard = io.timeout(Duration::from_secs(1), read(&io, &mut waits, &budget));
                assert!(heard.await.is_err(), "there was room for both");
                read(&io, &mut large.as_slice(), &budget).await
            };
            let (slow, next) = tokio::join!(biased; read(&io, &mut arrives, &budget), others);
            assert!(matches!(slow, Ok(None)) && matches!(next, Ok(Some(_))));
            let endless = read(&io, &mut frame(MAX_MESSAGE).as_slice(), &budget).await;
            assert!(matches!(endless, Err(FrameError::TooLong { .. })));
        });
    }

    /// T9.
    #[test]
    fn each_certificate_has_its_own_memory_budget() {
        let budgets = Budgets::new();
        let one = budgets.of(Some(1));
        assert!(Arc::ptr_eq(&one, &budgets.of(Some(1))));
        assert!(!Arc::ptr_eq(&one, &budgets.of(Some(2))));
        assert!(!Arc::ptr_eq(&budgets.of(None), &budgets.of(None)));
    }
}
