//! Writes a session's messages to its connection.
//!
//! The connection's task does this whenever it is notified. While there is no backlog, a caller does it on its own
//! thread instead, because waking the task costs more than the write.

use crate::limits;
use crate::retry::nanos;
use crate::session::hooks::Hooks;
use crate::session::liveness::{Liveness, Silence};
use crate::session::state::{State, append_frame};
use crate::sync::Mutex;
use boomfs_io::{Io, OutputBuffer, WriteHalf};
use boomfs_wire::{Caller, ReadOp, ToNameNode};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker};
use tokio::sync::Semaphore;

/// The sending side of the current connection.
pub(super) struct Sender {
    output: OutputBuffer,
    /// When the output last made progress.
    progress_ns: u64,
    /// When the next renewal is due.
    renew_ns: u64,
    must_watch: bool,
    silence: Silence,
    /// When the last message arrived.
    heard_ns: Arc<AtomicU64>,
    /// When the connection's task will run again without a notification.
    pub wakes_ns: u64,
}

/// What the connection's task must do next.
pub(super) enum Next {
    /// Run again at this time.
    Wait(u64),
    /// The same, and look for another leader meanwhile.
    Suspect(u64),
    /// Close the connection, for this reason.
    Close(String),
}

impl Sender {
    /// With `must_watch`, the first batch names the release and subscribes to the list of NameNodes.
    pub(crate) fn new(writer: WriteHalf, must_watch: bool, heard_ns: Arc<AtomicU64>) -> Sender {
        let now_ns = heard_ns.load(Ordering::Relaxed);
        Sender {
            output: OutputBuffer::new(writer),
            progress_ns: now_ns,
            // The first renewal goes out at once: a resumed session may be about to expire.
            renew_ns: now_ns,
            must_watch,
            silence: Silence::default(),
            heard_ns,
            wakes_ns: u64::MAX,
        }
    }

    /// Whether the connection has not taken all output.
    pub(crate) fn is_blocked(&self) -> bool {
        !self.output.is_empty()
    }
}

/// The parts of a session from which a [`Sender`] takes its messages.
pub(super) struct Source<'a, H: Hooks> {
    pub io: &'a Io,
    pub state: &'a Mutex<State<H>>,
    pub window: &'a Semaphore,
    pub observer: bool,
}

impl<H: Hooks> Source<'_, H> {
    /// Sends on the caller's thread. Returns whether the connection's task has nothing to do before its timer expires.
    pub(crate) fn send_without_task(&self, sender: &mut Sender) -> bool {
        // A blocked write has registered the task's waker, which must not be replaced.
        if sender.is_blocked() || self.state().requests_in_flight() > limits::UNBATCHED_REQUESTS {
            return false;
        }
        let next = self.send(sender, &mut Context::from_waker(Waker::noop()));
        !sender.is_blocked() && matches!(next, Next::Wait(at_ns) if at_ns >= sender.wakes_ns)
    }

    fn state(&self) -> MutexGuard<'_, State<H>> {
        self.state.lock()
    }

    /// Writes until nothing is left or the connection blocks, and checks whether the leader responds.
    pub(crate) fn send(&self, sender: &mut Sender, cx: &mut Context<'_>) -> Next {
        loop {
            let now_ns = self.io.mono_ns();
            if sender.output.is_empty() {
                let batch = self.next_batch(sender, now_ns);
                sender.output.push(batch);
                sender.progress_ns = now_ns;
            }
            if !sender.output.is_empty() {
                let left = sender.output.len();
                match sender.output.poll_write(cx) {
                    Poll::Ready(Ok(())) => continue,
                    Poll::Ready(Err(e)) => return Next::Close(format!("sending failed: {e}")),
                    Poll::Pending if sender.output.len() < left => sender.progress_ns = now_ns,
                    Poll::Pending => {}
                }
                if now_ns.saturating_sub(sender.progress_ns) >= nanos(limits::SEND_DEADLINE) {
                    return Next::Close("send timed out".to_owned());
                }
            }
            let (awaiting, held_ns) = {
                let state = self.state();
                (state.awaits_reply(), state.delay_ns(now_ns))
            };
            let renewal_ns = (!self.observer && sender.output.is_empty())
                .then(|| sender.renew_ns.saturating_sub(now_ns).max(1));
            let pauses = renewal_ns
                .into_iter()
                .chain(Some(held_ns).filter(|ns| *ns > 0));
            let until = |pause_ns| now_ns.saturating_add(pauses.fold(pause_ns, u64::min));
            let heard_ns = sender.heard_ns.load(Ordering::Relaxed);
            return match sender.silence.look(awaiting, now_ns, heard_ns) {
                Liveness::Fine(pause_ns) => Next::Wait(until(pause_ns)),
                Liveness::Ping => continue,
                Liveness::Suspect => Next::Suspect(until(nanos(limits::SUSPECT_POLL))),
                Liveness::GiveUp => {
                    let limit = limits::SILENCE_LIMIT.as_secs();
                    Next::Close(format!("no response for {limit} s"))
                }
            };
        }
    }

    /// The renewals, pings and requests that are due.
    fn next_batch(&self, sender: &mut Sender, now_ns: u64) -> Vec<u8> {
        let mut batch = Vec::new();
        if std::mem::take(&mut sender.must_watch) {
            if !self.observer {
                append_frame(&mut batch, &ToNameNode::release());
            }
            append_frame(&mut batch, &ToNameNode::WatchNameNodes);
        }
        let requested = {
            let mut state = self.state();
            // Must precede the first renewal, or the NameNode concludes that this client cannot flush.
            while let Some(message) = state.hooks.next_message() {
                append_frame(&mut batch, &message);
            }
            std::mem::take(&mut state.renewals.renew_now) && state.renewals.is_renewal_cheap()
        };
        if !self.observer && (requested || now_ns >= sender.renew_ns) {
            self.renewal(&mut batch);
            sender.renew_ns = now_ns.saturating_add(nanos(limits::RENEW_INTERVAL));
        }
        if sender.silence.take_ping() {
            self.ping(&mut batch);
        }
        let mut state = self.state();
        state.fill(&mut batch, limits::BATCH_BYTES, now_ns);
        if !batch.is_empty() {
            state.journal.flush();
        }
        self.window.add_permits(state.take_freed());
        batch
    }

    fn renewal(&self, batch: &mut Vec<u8>) {
        let mut state = self.state();
        let mut messages = state.renewals.renewal(limits::RENEW_INODES);
        state.renewals.note_renewal(self.io.mono_ns());
        messages.extend(state.hooks.renewal_messages(self.io.mono_ns()));
        for message in &messages {
            append_frame(batch, message);
        }
    }

    /// Appends a request whose reply shows that the NameNode is alive.
    fn ping(&self, batch: &mut Vec<u8>) {
        let op = if self.observer {
            ReadOp::Identify
        } else if self.state().renewals.is_renewal_cheap() {
            return self.renewal(batch);
        } else {
            // Like a renewal, and unlike `Identify`, this is answered only if the rules are running.
            ReadOp::StatFs
        };
        // Request IDs start at 1, so the reply is ignored.
        let request = ToNameNode::Read {
            req: 0,
            caller: Caller::default(),
            op,
        };
        append_frame(batch, &request);
    }
}
