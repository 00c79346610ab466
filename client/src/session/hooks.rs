//! Commands, and the interface through which the layer above observes them.

use crate::journal::log::Journal;
use crate::journal::record::{Mark, Sent};
use boomfs_wire::frame::{FrameError, encode_message};
use boomfs_wire::{Answer, At, Caller, Failure, FromNameNode, Ino, Op, Reclaimed, ToNameNode};
use std::collections::{BTreeMap, VecDeque};
use tokio::sync::oneshot;

/// Replies to read requests with this or a higher ID go to [`Hooks::received`].
pub(crate) const HOOK_REQUESTS: u64 = 1 << 62;

/// How a request ended.
#[derive(Debug)]
pub(crate) enum Outcome {
    Answered(Result<Answer, Failure>),
    SessionLost,
    /// The request cannot be encoded.
    Unsendable(String),
}

/// A command that is queued or awaiting its reply.
pub(crate) struct Command<T> {
    pub caller: Caller,
    pub op: Op,
    /// Paths that must lead to their inodes for the command to run.
    pub expected: Vec<(At, Ino)>,
    /// The session that the command must run in; `None` allows any.
    pub epoch: Option<u64>,
    /// `None` if success was already reported to the caller.
    pub reply: Option<oneshot::Sender<Outcome>>,
    /// The command's timestamp, if the client chose it.
    pub at_ns: Option<i64>,
    /// Send the command even if the caller has stopped waiting.
    pub must_send: bool,
    /// What its success settles in the journal.
    pub mark: Mark,
    /// It has been sent again after ESTALE, to learn whether the session had expired.
    pub was_stale: bool,
    pub tag: T,
}

impl<T: Default> Command<T> {
    pub(crate) fn new(caller: &Caller, op: Op, epoch: Option<u64>) -> Self {
        Command {
            caller: caller.clone(),
            op,
            expected: Vec::new(),
            epoch,
            reply: None,
            at_ns: None,
            must_send: false,
            mark: Mark::default(),
            was_stale: false,
            tag: T::default(),
        }
    }

    /// Whether it stands for an operation in the journal, and so outlasts its session.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.reply.is_none() && self.mark.operation.is_some()
    }

    pub(crate) fn to_record(&self) -> Box<Sent> {
        Box::new(Sent {
            caller: self.caller.clone(),
            op: self.op.clone(),
            expected: self.expected.clone(),
            at_ns: self.at_ns,
            mark: self.mark,
        })
    }

    /// Encodes the command. `ack` acknowledges all replies up to that sequence number.
    pub(crate) fn frame(&self, seq: u64, ack: u64) -> Result<Vec<u8>, FrameError> {
        let command = ToNameNode::Command {
            seq,
            ack,
            caller: self.caller.clone(),
            op: match self.expected.is_empty() {
                true => self.op.clone(),
                false => self.op.if_paths(self.expected.clone())?,
            },
            at_ns: self.at_ns,
        };
        encode_message(&command, 0)
    }
}

/// The NameNode's reply to command `seq`, received at `mono_ns`.
pub(crate) struct Reply {
    pub result: Result<Answer, Failure>,
    pub seq: u64,
    /// All replies up to this sequence number have arrived.
    pub acked: u64,
    pub mono_ns: u64,
}

/// State of the layer above that must change atomically with the command queue. Every method runs under the session's
/// lock and must not block.
pub(crate) trait Hooks: Default + Send + 'static {
    /// Data attached to each command.
    type Tag: Default + Send;

    /// The session starts with this journal. `sent` has the commands that an earlier process has sent, and `queued` gets
    /// those that it has not.
    fn started(
        &mut self,
        journal: &Journal,
        sent: &mut BTreeMap<u64, Command<Self::Tag>>,
        queued: &mut VecDeque<Command<Self::Tag>>,
    );
    /// A connection was established to a cluster with these defaults.
    fn connected(&mut self, block_size: u64, replication: u32);
    /// A submitted command is about to be queued.
    fn submitted(&mut self, command: &mut Command<Self::Tag>, mono_ns: u64);
    /// Adds a command to the queue. May add commands of its own.
    fn enqueue(&mut self, command: Command<Self::Tag>, queue: &mut VecDeque<Command<Self::Tag>>);
    /// Whether a queued command must not be sent yet. Those behind it wait too.
    fn is_held(&self, command: &Command<Self::Tag>) -> bool;
    /// Whether a command would overtake held ones. It then needs no window permit, because they may have taken all.
    fn overtakes(&self, op: &Op) -> bool;
    /// A command got its reply. Returns the result for the caller.
    fn replied(&mut self, command: &Command<Self::Tag>, reply: Reply) -> Result<Answer, Failure>;
    /// An operation that was acknowledged has failed, and must return to the queue.
    fn rejected(&mut self, command: Command<Self::Tag>, queued: &mut VecDeque<Command<Self::Tag>>);
    /// A command will never get a reply.
    fn discarded(&mut self, tag: Self::Tag);
    /// The NameNode sent a message that the session does not handle.
    fn received(&mut self, message: FromNameNode, mono_ns: u64);
    /// Whether commands may be delayed to form a batch.
    fn may_delay(&self, mono_ns: u64) -> bool;
    /// How many commands at the end of a delayed batch should wait for the next, because they will probably be amended.
    fn amendable_tail(&self, queue: &VecDeque<Command<Self::Tag>>) -> usize;
    /// A message to send ahead of the next batch.
    fn next_message(&mut self) -> Option<ToNameNode>;
    /// The messages to send with a renewal. Read requests among them must have IDs from [`HOOK_REQUESTS`] on.
    fn renewal_messages(&mut self, mono_ns: u64) -> Vec<ToNameNode>;
    /// The session expired. `queued` holds the unsent commands, which may run in the next session.
    fn session_lost(&mut self, queued: &mut VecDeque<Command<Self::Tag>>);
    /// The session was reclaimed, and continues with this epoch and sequence number. `queued` holds the commands that
    /// have not run.
    fn session_reclaimed(
        &mut self,
        reclaimed: &Reclaimed,
        epoch: u64,
        seq: u64,
        queued: &mut VecDeque<Command<Self::Tag>>,
    );
    /// Whether a command relies on something that the session has lost since this epoch.
    fn is_revoked(&self, op: &Op, epoch: u64) -> bool;
    /// The client was closed.
    fn closed(&mut self);
}
