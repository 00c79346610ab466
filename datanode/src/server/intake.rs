//! Receives messages under per-certificate memory budgets, so that a slow or busy sender delays only itself.

use crate::body::Body;
use crate::mutex::lock;
use crate::network_meter::NetworkMeter;
use boomfs_io::Io;
use boomfs_wire::ToDataNode;
use boomfs_wire::frame::{FrameError, read_header_after, read_prefix};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Maximum message size in bytes: 1 MiB of data plus its metadata.
const MAX_MESSAGE: usize = 2 << 20;
/// Messages above this size count against the budget.
const LARGE: usize = 64 << 10;
/// The budget per certificate, in bytes.
const BUDGET: usize = 128 << 20;
/// Requests that all connections together may have in memory, besides one each.
const READ_AHEAD: usize = 128;
/// A body is not forwarded in smaller parts.
const MIN_PART: usize = 1 << 10;
pub(super) const MIN_PROGRESS: u64 = 32 << 10;
/// The time in which a peer must send or accept [`MIN_PROGRESS`] bytes of a message. It thus cannot hold memory by
/// trickling single bytes.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// Memory budgets for large messages.
#[derive(Clone)]
pub(super) struct Budgets {
    /// Budgets by certificate ID.
    known: Arc<Mutex<BTreeMap<u64, Weak<Semaphore>>>>,
    pub read_ahead: Arc<Semaphore>,
}

impl Budgets {
    pub(crate) fn new() -> Budgets {
        Budgets {
            known: Arc::default(),
            read_ahead: Arc::new(Semaphore::new(READ_AHEAD)),
        }
    }

    /// The budget for a new connection. Each plaintext connection has its own, so a stalled peer cannot block others.
    pub(crate) fn of(&self, certificate: Option<u64>) -> Arc<Semaphore> {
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

/// A request whose header has arrived.
pub(super) struct Request {
    pub message: ToDataNode,
    pub body: Body,
    /// Held until the request is answered.
    pub slot: Option<OwnedSemaphorePermit>,
}

/// Reads the requests of one connection ahead of their processing.
pub(super) struct Intake {
    pub io: Io,
    pub network: Arc<NetworkMeter>,
    pub budget: Arc<Semaphore>,
    pub read_ahead: Arc<Semaphore>,
    pub requests: mpsc::Sender<Result<Request, FrameError>>,
}

impl Intake {
    /// Runs until the stream ends or fails, or a message takes too long.
    pub(crate) async fn run(self, mut reader: impl AsyncRead + Unpin) {
        if let Err(e) = self.read_all(&mut reader).await {
            let _ = self.requests.send(Err(e)).await;
        }
    }

    async fn read_all(&self, reader: &mut (impl AsyncRead + Unpin)) -> Result<(), FrameError> {
        let own = Arc::new(Semaphore::new(1));
        while let Some(prefix) = read_prefix(reader).await? {
            let len = prefix.rest();
            if len > MAX_MESSAGE {
                return Err(FrameError::TooLong {
                    part: "message",
                    len: len as u64,
                    max: MAX_MESSAGE,
                });
            }
            let Ok(place) = self.requests.reserve().await else {
                break;
            };
            let slot = tokio::select! {
                biased;
                slot = own.clone().acquire_owned() => slot.ok(),
                slot = self.read_ahead.clone().acquire_owned() => slot.ok(),
            };
            // The budget is held only while receiving, which waits for nothing but the sender.
            let cost = if len > LARGE { len as u32 } else { 0 };
            let _permit = self.budget.acquire_many(cost).await;
            let header = self
                .io
                .timeout(TRANSFER_TIMEOUT, read_header_after(reader, &prefix));
            let message = header.await.map_err(std::io::Error::from)??;
            let body = Body::arriving(prefix.body_len());
            let is_data = body.len() > 0 && !matches!(message, ToDataNode::Probe { .. });
            let _transfer = is_data.then(|| self.network.transfer());
            place.send(Ok(Request {
                message,
                body: body.clone(),
                slot,
            }));
            let whole = self.read_body(reader, &body).await;
            body.finish(whole.as_ref().ok().cloned());
            whole?;
        }
        Ok(())
    }

    async fn read_body(
        &self,
        reader: &mut (impl AsyncRead + Unpin),
        body: &Body,
    ) -> std::io::Result<Bytes> {
        let mut bytes = BytesMut::with_capacity(body.len()).limit(body.len());
        let mut published = 0;
        while bytes.has_remaining_mut() {
            let goal = body
                .len()
                .min(bytes.get_ref().len() + MIN_PROGRESS as usize);
            let step = async {
                while bytes.get_ref().len() < goal {
                    let mut read = reader.read_buf(&mut bytes).now_or_never().transpose()?;
                    if read.is_none() {
                        // Publishing copies, so it is done only when the socket is empty.
                        if bytes.get_ref().len() >= published + MIN_PART {
                            published = bytes.get_ref().len();
                            body.extend_to(bytes.get_ref(), self.io.mono_ns());
                        }
                        read = Some(reader.read_buf(&mut bytes).await?);
                    }
                    if read == Some(0) {
                        return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof));
                    }
                }
                Ok(())
            };
            self.io.timeout(TRANSFER_TIMEOUT, step).await??;
        }
        Ok(bytes.into_inner().freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_io::sim::World;
    use boomfs_wire::frame::encode_message;
    use std::time::Duration;
    use tokio::io::AsyncWriteExt;

    /// The body of the only request of a stream; `None` if it is incomplete.
    async fn read(
        io: &Io,
        reader: &mut (impl AsyncRead + Unpin),
        budget: &Arc<Semaphore>,
    ) -> Result<Option<Bytes>, FrameError> {
        let (requests, mut arrived) = mpsc::channel(2);
        let intake = Intake {
            io: io.clone(),
            network: Arc::new(NetworkMeter::new(io.clone())),
            budget: budget.clone(),
            read_ahead: Budgets::new().read_ahead,
            requests,
        };
        intake.run(reader).await;
        Ok(arrived.recv().await.unwrap()?.body.complete())
    }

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
            let (io, budget) = (world.node("dn"), Arc::new(Semaphore::new(LARGE * 3 / 2)));
            let (small, large) = (frame(5), frame(LARGE));
            let (mut sends, mut arrives) = tokio::io::duplex(LARGE);
            sends.write_all(&large[..LARGE]).await.unwrap();
            let others = async {
                let heard = read(&io, &mut small.as_slice(), &budget).await;
                std::assert_matches!(heard, Ok(Some(_)));
                let mut waits = large.as_slice();
                let heard = io.timeout(Duration::from_secs(1), read(&io, &mut waits, &budget));
                assert!(heard.await.is_err(), "there was room for both");
                read(&io, &mut large.as_slice(), &budget).await
            };
            let (slow, next) = tokio::join!(biased; read(&io, &mut arrives, &budget), others);
            assert!(matches!(slow, Ok(None)) && matches!(next, Ok(Some(_))));
            let endless = read(&io, &mut frame(MAX_MESSAGE).as_slice(), &budget).await;
            std::assert_matches!(endless, Err(FrameError::TooLong { .. }));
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
