//! Keeps several packets of one block in flight, so that a round trip does not leave the link idle.

use crate::blocks::connection::Failed;
use crate::blocks::pipeline::{PacketFlags, Pipeline, Window};
use crate::files::writer::shared::Writer;
use crate::files::writer::state::{Packet, WriterState};
use crate::limits;
use crate::retry::Deadline;
use crate::sync::Mutex;
use std::collections::VecDeque;

/// The packets on one pipeline.
struct InFlight<'a> {
    writer: &'a Writer,
    block_start: u64,
    /// Locked after the writer's state.
    queue: Mutex<Queue>,
}

struct Queue {
    unsent: VecDeque<Packet>,
    unacknowledged: usize,
    /// The end of the block's data in the file, including the packets that were sent.
    end: u64,
    has_overwritten: bool,
    is_filled: bool,
}

impl Writer {
    /// Sends the packets in flight, and further full packets of their block. The acknowledgment of the last one is left
    /// for the caller to record. After an error, the unacknowledged ones are still in flight.
    pub(super) async fn stream(
        &self,
        pipeline: &mut Pipeline,
        deadline: &mut Deadline,
    ) -> Result<(), Failed> {
        let block_start = pipeline.block_start;
        let queue = {
            let state = self.state();
            Queue {
                unsent: state.sending.clone(),
                unacknowledged: state.sending.len(),
                end: block_start
                    + state
                        .blocks
                        .get(&block_start)
                        .map_or(0, |block| block.at.length),
                has_overwritten: pipeline.has_overwritten,
                is_filled: false,
            }
        };
        // The writer has failed, and dropped its data.
        if queue.unsent.is_empty() {
            return Ok(());
        }
        let window = InFlight {
            writer: self,
            block_start,
            queue: Mutex::new(queue),
        };
        let outcome = pipeline.stream(&window, deadline).await;
        let queue = window.queue.lock();
        (pipeline.has_overwritten, pipeline.is_filled) = (queue.has_overwritten, queue.is_filled);
        outcome
    }
}

impl InFlight<'_> {
    fn take(&self, state: &mut WriterState) -> Option<Packet> {
        let mut queue = self.queue.lock();
        // Write-back needs the sender to commit, and pauses the writes once it has it.
        let must_yield = state.in_writeback && state.pauses == 0;
        if queue.unsent.is_empty()
            && queue.unacknowledged < limits::PACKETS_IN_FLIGHT
            && !must_yield
        {
            queue
                .unsent
                .push_back(state.take_following(self.block_start)?);
            queue.unacknowledged += 1;
        }
        let mut packet = queue.unsent.pop_front()?;
        for (offset, bytes) in &mut packet {
            queue.has_overwritten |= *offset < queue.end;
            queue.end = queue.end.max(*offset + bytes.len() as u64);
            *offset -= self.block_start;
            queue.is_filled = *offset + bytes.len() as u64 == self.writer.block_size;
        }
        Some(packet)
    }
}

impl Window for InFlight<'_> {
    async fn next(&self) -> Packet {
        loop {
            let changed = self.writer.sendable.notified();
            if let Some(packet) = self.take(&mut self.writer.state()) {
                return packet;
            }
            changed.await;
        }
    }

    fn advance(&self) -> bool {
        let (mut state, mut queue) = (self.writer.state(), self.queue.lock());
        queue.unacknowledged -= 1;
        if queue.unacknowledged == 0 {
            return false;
        }
        state.acknowledged(PacketFlags::default());
        self.writer.pool.note_progress();
        self.writer.buffer_space.notify_waiters();
        self.writer.sendable.notify_waiters();
        true
    }
}
