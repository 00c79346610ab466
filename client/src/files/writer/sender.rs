//! Sends buffered data to the replicas.

use crate::blocks::pipeline::PacketFlags;
use crate::blocks::tails::Tail;
use crate::error::Error;
use crate::files::writer::attempt::{Attempt, Route};
use crate::files::writer::overwrite::SendError;
use crate::files::writer::shared::{Cached, Sender, Writer};
use crate::files::writer::state::{Block, Packet};
use crate::limits;
use crate::retry::Deadline;
use bytes::Bytes;

impl Writer {
    /// Sends the whole buffer. The flags apply to the last packet of each block.
    pub(super) async fn drain(&self, sender: &mut Sender, how: PacketFlags) -> Result<(), Error> {
        while self.send_next(sender, how).await? {}
        Ok(())
    }

    /// Sends one packet as [`Writer::drain`] does. Returns false if the buffer was empty.
    pub(super) async fn send_next(
        &self,
        sender: &mut Sender,
        how: PacketFlags,
    ) -> Result<bool, Error> {
        self.restart_if_needed(sender).await?;
        let taken = {
            let mut state = self.state();
            if state.dirty.is_empty() && state.failed.is_none() {
                state.sent_close = state.pending_close;
            }
            state.take(sender.cursor, false).map(|packet| {
                let of_block =
                    |(offset, _): &(u64, Bytes)| state.dirty.has_block(state.block_start(*offset));
                let last_of_block = !packet.first().is_some_and(of_block);
                (packet, last_of_block)
            })
        };
        let Some((packet, last)) = taken else {
            return Ok(false);
        };
        let how = PacketFlags {
            sync: how.sync && last,
            close: how.close && last,
        };
        self.send(sender, packet, how).await?;
        Ok(true)
    }

    /// Sends in the background while there are full packets or the buffer is under pressure.
    pub(super) async fn send_full(&self) {
        loop {
            let mut sender = self.sender.lock().await;
            let share = self.pool.budgets.buffer_limit();
            let taken = {
                let mut state = self.state();
                let pressed = state.space_wanted || state.dirty.cost() >= share / 2;
                // Write-back makes the next attempt.
                let may_send = !state.must_restart;
                let taken = may_send
                    .then(|| state.take(sender.cursor, !pressed))
                    .flatten();
                if taken.is_none() {
                    state.sender_runs = false;
                    state.space_wanted = false;
                    if state.failed.is_some() {
                        self.buffer_space.notify_waiters();
                    }
                }
                taken
            };
            let Some(packet) = taken else { return };
            // An error empties the buffer or requires a restart, which ends the loop.
            let _ = self.send(&mut sender, packet, PacketFlags::default()).await;
        }
    }

    /// Sends one packet and records the acknowledgment or the error.
    async fn send(
        &self,
        sender: &mut Sender,
        mut packet: Packet,
        how: PacketFlags,
    ) -> Result<(), Error> {
        let Some((last, bytes)) = packet.last() else {
            return Ok(());
        };
        let (block_start, end) = (self.state().block_start(*last), last + bytes.len() as u64);
        // A block that was filled to its end is unlikely to be written again.
        let fills = end == block_start + self.block_size;
        let how = PacketFlags {
            close: how.close || fills,
            ..how
        };
        for (offset, _) in &mut packet {
            *offset -= block_start;
        }
        let mut deadline = self.packet_deadline();
        let sent = loop {
            let connection = self.meta.session.connection();
            let sent = self
                .on_block(sender, block_start, &packet, how, deadline)
                .await;
            if sent.is_ok() {
                break sent;
            }
            match self.retry_after_outage(connection).await {
                Some(next) => deadline = next,
                None => break sent,
            }
        };
        match &sent {
            Ok(()) => {
                sender.cursor = end;
                self.pool.note_progress();
                let mut state = self.state();
                state.acknowledged(how);
                if !state.must_restart {
                    state.stalled = None;
                }
                if self.pool.budgets.writers() > limits::OPEN_TAILS {
                    state.tail = Tail::default();
                }
            }
            Err(error) => {
                if self.state().stalled.is_none() {
                    tracing::warn!(ino = %self.ino, "write failed: {error}");
                }
                self.fail(error);
            }
        }
        self.buffer_space.notify_waiters();
        if let Some(filled) = sender.take_cached(|cached| cached.pipeline.is_filled) {
            self.close_pipeline(sender, filled).await;
        }
        sent
    }

    /// Sends an empty packet to sync or close an existing block.
    pub(super) async fn send_empty(
        &self,
        sender: &mut Sender,
        block_start: u64,
        how: PacketFlags,
    ) -> Result<(), Error> {
        let length = |block: &Block| block.at.length;
        let end = self.state().blocks.get(&block_start).map_or(0, length);
        let nothing = [(end, Bytes::new())];
        self.on_block(sender, block_start, &nothing, how, self.deadline())
            .await
    }

    /// Sends a packet with block-relative offsets, rebuilding the pipeline until all its members acknowledge. A packet
    /// without flags must be in flight, and others may follow it (`window.rs`).
    fn on_block<'a>(
        &'a self,
        sender: &'a mut Sender,
        block_start: u64,
        packet: &'a [(u64, Bytes)],
        how: PacketFlags,
        mut deadline: Deadline,
    ) -> boomfs_io::Boxed<'a, Result<(), Error>> {
        Box::pin(async move {
            let (io, pool) = (&self.io, &self.pool);
            let cached = sender.take_cached(|cached| cached.pipeline.block_start == block_start);
            let (mut open, slot) = match cached {
                Some(cached) => (Some(cached.pipeline), Some(cached.slot)),
                None if how.close => (None, None),
                None => (None, deadline.suspended(io, self.cache_slot(sender)).await),
            };
            let how = PacketFlags {
                close: how.close || slot.is_none(),
                ..how
            };
            // A small file's only block is created, written and closed with one message.
            let whole = match packet {
                [(0, bytes)] if how.close && !bytes.is_empty() => Some((bytes.clone(), how.sync)),
                _ => None,
            };
            let route = self.route(block_start, whole.is_some());
            let is_first_bundle = route == Route::Bundle && block_start == 0;
            self.meta
                .wait_for_create(self.ino, is_first_bundle, deadline)
                .await?;
            let mut attempt = Attempt::start(&self.pool, route, deadline).await;
            // A pipeline with an unresponsive member is abandoned; the other members get a new one.
            open.take_if(|pipeline| !pool.excluded_among(&pipeline.members).is_empty());
            loop {
                if open.is_none() {
                    open = self
                        .open_pipeline(block_start, whole.as_ref(), &mut attempt)
                        .await?;
                }
                let Some(mut pipeline) = open.take() else {
                    return Ok(());
                };
                let sent = match how.sync || how.close {
                    true => {
                        self.send_packet(&mut pipeline, packet, how, attempt.deadline)
                            .await
                    }
                    false => self
                        .stream(&mut pipeline, &mut attempt.deadline)
                        .await
                        .map_err(SendError::Members),
                };
                attempt.deadline.postpone(pipeline.take_transfer_time());
                match sent {
                    Ok(()) => {
                        match slot.filter(|_| !how.close) {
                            Some(slot) => sender.pipelines.push(Cached {
                                used_ns: io.mono_ns(),
                                pipeline,
                                slot,
                            }),
                            None => pool.put_back(pipeline.into_conn()),
                        }
                        return Ok(());
                    }
                    Err(SendError::Fatal(error)) => return Err(error),
                    Err(SendError::Members(failed)) => {
                        let members = std::mem::take(&mut pipeline.members);
                        drop(pipeline);
                        self.members_failed(block_start, &members, failed, &mut attempt)
                            .await?;
                    }
                }
            }
        })
    }
}
