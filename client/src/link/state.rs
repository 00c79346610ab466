//! What the link to the NameNode knows: numbers, queues and who waits. No I/O.
//!
//! **Invariant:** a command has a number if and only if it was handed to a socket at least once.
//! One that was not may be given up; one that was stays until it is answered or its session ends.

mod promised;

use super::command::{Ended, InLine, Lease, Queued, Reply};
use super::flushes::Flushes;
use super::leases::Leases;
use super::lent::Lent;
use super::streams::Streams;
use crate::limits;
use crate::pool::nanos;
use crate::traffic::Traffic;
use boomfs_wire::frame::{FrameError, encode_message};
use boomfs_wire::{
    Answer, Attr, Caller, ClusterId, Failure, FromNameNode, Ino, Kind, Op, QueryRequest, ReadOp,
    SessionId, ToNameNode,
};
use promised::First;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use tokio::sync::oneshot;

struct Asked {
    frame: Vec<u8>,
    reply: oneshot::Sender<Ended>,
}

#[derive(Debug, Default)]
struct Opened {
    count: u64,
    unlinked: bool,
}

/// What a message from the NameNode means for the connection.
#[derive(Debug, PartialEq, Eq)]
pub enum Effect {
    /// Go on.
    None,
    /// Ask at once whether the session still stands.
    CheckSession,
    /// Somebody else wants what this session has, or has given back what this one waits for.
    Recall,
    /// Commands that were answered already are decided: who waits for that may look.
    Decided,
    /// The NameNode cannot take a command that was answered already: it has to be sent again.
    NoRoom,
    /// The connection is refused.
    Refused(Failure),
    /// This NameNode does not lead any more; another one may.
    NotLeader(Option<String>),
}

/// See the module.
pub struct State {
    pub epoch: u64,
    pub session: SessionId,
    /// The end of the session was asked for.
    pub closes: bool,
    pub nonce: u64,
    pub cluster: Option<ClusterId>,
    pub block_size: u64,
    pub replication: u32,
    /// What went wrong last, by NameNode.
    pub trouble: BTreeMap<String, String>,
    /// When a NameNode of another cluster was last warned of.
    pub warned_ns: Option<u64>,
    pub connected: Option<String>,
    /// Counts the connections that stood.
    pub connection: u64,
    /// The ballot of the leader that is or was connected.
    pub ballot: u64,
    /// A renewal was sent and not answered.
    pub renewal_owed: bool,
    /// NameNodes that were named as leader and are not in the configuration; the one named last is the last.
    learned: VecDeque<String>,
    /// Renew the session before its time.
    pub renew_now: bool,
    /// How many renewals there were.
    renewals: u64,
    next_seq: u64,
    /// How many were sent, in all sessions.
    commands: u64,
    /// All answers up to this number have come.
    acked: u64,
    /// Answers above `acked` that have come.
    early: BTreeSet<u64>,
    queue: VecDeque<InLine>,
    /// Since when there are commands in the queue, if nobody waits for any of them.
    held_since_ns: Option<u64>,
    sent: BTreeMap<u64, InLine>,
    resend: VecDeque<u64>,
    /// Places in the window that became free since they were last taken.
    freed: usize,
    next_req: u64,
    asked: BTreeMap<u64, Asked>,
    to_ask: VecDeque<u64>,
    pub streams: Streams,
    pub flushes: Flushes,
    opened: HashMap<Ino, Opened>,
    /// What the last renewal named as open.
    named: HashSet<Ino>,
    pub leases: Leases,
    /// Files of whose locks something was told: others want them, or have changed theirs.
    pub locks_told: BTreeMap<Ino, bool>,
    pub lent: Lent,
    first_blocks: HashMap<Ino, First>,
    /// When the last renewal was sent, if it is not confirmed; monotonic clock, ns.
    renewal_ns: Option<u64>,
    /// When the last renewal was sent that was confirmed.
    confirmed_ns: Option<u64>,
    /// What was answered and did not come to be, until somebody is told.
    broken: Option<String>,
    /// How often the NameNode decided otherwise than this client had answered.
    pub broken_promises: u64,
}

impl State {
    pub fn new(nonce: u64) -> State {
        State {
            epoch: 1,
            session: SessionId(0),
            nonce,
            cluster: None,
            block_size: 0,
            replication: 0,
            trouble: BTreeMap::new(),
            warned_ns: None,
            connected: None,
            connection: 0,
            ballot: 0,
            closes: false,
            renewal_owed: false,
            learned: VecDeque::new(),
            renew_now: false,
            renewals: 0,
            next_seq: 1,
            commands: 0,
            acked: 0,
            early: BTreeSet::new(),
            queue: VecDeque::new(),
            held_since_ns: None,
            sent: BTreeMap::new(),
            resend: VecDeque::new(),
            freed: 0,
            next_req: 1,
            asked: BTreeMap::new(),
            to_ask: VecDeque::new(),
            streams: Streams::default(),
            flushes: Flushes::default(),
            opened: HashMap::new(),
            named: HashSet::new(),
            leases: Leases::default(),
            locks_told: BTreeMap::new(),
            lent: Lent::default(),
            first_blocks: HashMap::new(),
            renewal_ns: None,
            confirmed_ns: None,
            broken: None,
            broken_promises: 0,
        }
    }

    /// Queues a command. The caller holds a place in the window for it. `patient`: it may wait for others, to leave with
    /// them.
    pub fn enqueue(&mut self, mut command: Queued, patient: bool, mono_ns: u64) {
        let at_ns = self.lent.pass(&mut command.op, mono_ns);
        self.forget_first_block(&command.op);
        let returns = self.lent.returns();
        if !patient {
            self.held_since_ns = None;
        } else if self.queue.is_empty() {
            self.held_since_ns = Some(mono_ns);
        }
        self.queue.push_back(InLine {
            command,
            at_ns,
            returns,
        });
    }

    /// Queues a question and gives its number.
    pub fn ask(
        &mut self,
        caller: Caller,
        op: ReadOp,
        reply: oneshot::Sender<Ended>,
    ) -> Result<u64, FrameError> {
        let req = self.next_req;
        let frame = encode_message(&ToNameNode::Read { req, caller, op }, 0)?;
        self.next_req += 1;
        self.asked.insert(req, Asked { frame, reply });
        self.to_ask.push_back(req);
        Ok(req)
    }

    /// Queues a query and gives its number.
    pub fn query(&mut self, request: QueryRequest) -> Result<u64, FrameError> {
        let req = self.next_req;
        // A request that does not fit a frame must fail here, where the caller is told.
        let opening = ToNameNode::OpenQuery {
            req,
            request: request.clone(),
            credit: 0,
        };
        encode_message(&opening, 0)?;
        self.next_req += 1;
        self.streams.open(req, request);
        Ok(req)
    }

    /// Nobody waits for this question any more. True when there is something to tell the NameNode.
    pub fn forget(&mut self, req: u64) -> bool {
        self.asked.remove(&req);
        self.streams.cancel(req)
    }

    /// What was asked and commanded so far.
    pub fn traffic(&self) -> Traffic {
        Traffic {
            questions: self.next_req - 1,
            commands: self.commands,
            undecided: (self.queue.len() + self.sent.len()) as u64,
            ..Traffic::default()
        }
    }

    /// Places in the window that became free since the last call.
    pub fn take_freed(&mut self) -> usize {
        std::mem::take(&mut self.freed)
    }

    /// For how long nothing of the queue leaves, ns: commands that nobody waits for go together.
    pub fn held_for(&self, mono_ns: u64) -> u64 {
        let until_ns = match self.held_since_ns {
            Some(since_ns) if self.queue.len() < limits::HELD && !self.lent.is_paused(mono_ns) => {
                since_ns.saturating_add(nanos(limits::HOLD))
            }
            _ => 0,
        };
        until_ns.saturating_sub(mono_ns)
    }

    /// Somebody waits for what is in the queue.
    pub fn hurry(&mut self) {
        self.held_since_ns = None;
    }

    /// Appends messages that wait to leave, until there are none or `limit` bytes.
    pub fn fill(&mut self, out: &mut Vec<u8>, limit: usize, mono_ns: u64) {
        let held = self.held_for(mono_ns) > 0;
        while out.len() < limit {
            if let Some(message) = self.streams.next_message() {
                if let Ok(frame) = encode_message(&message, 0) {
                    out.extend_from_slice(&frame);
                }
            } else if let Some(seq) = self.resend.pop_front() {
                if let Some(Ok(frame)) = self.sent.get(&seq).map(|s| s.frame(seq, self.acked)) {
                    out.extend_from_slice(&frame);
                }
            } else if !held && let Some(next) = self.queue.pop_front() {
                self.send(next, out);
            } else if let Some(req) = self.to_ask.pop_front() {
                if let Some(asked) = self.asked.get(&req) {
                    out.extend_from_slice(&asked.frame);
                }
            } else {
                return;
            }
        }
    }

    /// Numbers a command and appends it.
    fn send(&mut self, next: InLine, out: &mut Vec<u8>) {
        // What is returned was taken off the list of what is lent when the command was put in line.
        let returns = matches!(next.command.op, Op::ReturnLoans);
        if next.command.reply.is_forgotten() && next.at_ns.is_none() && !returns {
            self.freed += 1;
            return;
        }
        let epoch = next.command.epoch;
        let end = if epoch.is_some_and(|epoch| epoch != self.epoch) {
            Ended::SessionLost
        } else {
            let seq = self.next_seq;
            match next.frame(seq, self.acked) {
                Ok(frame) => {
                    self.next_seq += 1;
                    self.commands += 1;
                    out.extend_from_slice(&frame);
                    self.sent.insert(seq, next);
                    return;
                }
                Err(e) => Ended::Unsendable(e.to_string()),
            }
        };
        self.freed += 1;
        self.end(next.command.reply, end);
    }

    /// A command has ended without an answer.
    fn end(&mut self, reply: Reply, end: Ended) {
        match reply {
            Reply::Waiting(reply) => drop(reply.send(end)),
            Reply::Promised(promise) => {
                self.lent.decided(promise.ticket, &promise.changes);
                self.breaks("the session has ended");
            }
        }
    }

    /// All NameNodes that may lead: those of the configuration, then those that were named.
    pub fn candidates(&self, namenodes: &[String]) -> Vec<String> {
        let mut all: Vec<String> = Vec::new();
        for addr in namenodes.iter().chain(&self.learned) {
            if !all.contains(addr) {
                all.push(addr.clone());
            }
        }
        all
    }

    /// Remembers a NameNode that another one named. False: it is no address.
    pub fn learn(&mut self, addr: &str, namenodes: &[String]) -> bool {
        let port = addr.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
        if addr.len() > limits::ADDRESS || !matches!(port, Some(Ok(1..))) {
            return false;
        }
        if namenodes.iter().any(|known| known == addr) {
            return true;
        }
        self.learned.retain(|known| known != addr);
        self.learned.push_back(addr.to_owned());
        if self.learned.len() > limits::LEARNED
            && let Some(oldest) = self.learned.pop_front()
        {
            self.trouble.remove(&oldest);
        }
        true
    }

    /// Remembers what went wrong with a NameNode.
    pub fn note_trouble(&mut self, addr: &str, why: &str, namenodes: &[String]) {
        // One that was forgotten meanwhile leaves nothing behind.
        if namenodes
            .iter()
            .chain(&self.learned)
            .any(|known| known == addr)
        {
            self.trouble.insert(addr.to_owned(), why.to_owned());
        }
    }

    /// Whether the NameNode has to say something.
    pub fn is_owed(&self) -> bool {
        self.renewal_owed
            || !self.sent.is_empty()
            || !self.asked.is_empty()
            || self.streams.are_waiting()
    }

    /// A connection stands: takes what `Welcome` said. Everything unanswered is sent again.
    pub fn welcome(&mut self, session: SessionId) {
        self.connection += 1;
        self.renewal_owed = false;
        self.renewal_ns = None;
        if session != self.session {
            if self.session != SessionId(0) {
                self.lose_session(self.nonce);
            }
            self.session = session;
        }
        self.resend = self.sent.keys().copied().collect();
        self.to_ask = self.asked.keys().copied().collect();
        self.streams.reconnect();
        self.flushes.reconnect();
    }

    /// The session ended: what was sent under it has no answer, what was not goes to the next one.
    pub fn lose_session(&mut self, nonce: u64) {
        let outstanding = self.next_seq - 1 - self.acked;
        self.freed += usize::try_from(outstanding).unwrap_or(usize::MAX);
        let lost = self.lent.undecided();
        if lost > 0 {
            tracing::error!(
                "{lost} changes to names and attributes that programs had made are lost with the session"
            );
        }
        for (_, sent) in std::mem::take(&mut self.sent) {
            self.end(sent.command.reply, Ended::SessionLost);
        }
        // Commands that were answered belong to the session that ended, those that were not go to the next one.
        let queue = std::mem::take(&mut self.queue);
        let is_promised = |next: &InLine| matches!(next.command.reply, Reply::Promised(_));
        let (promised, others): (VecDeque<_>, _) = queue.into_iter().partition(is_promised);
        self.queue = others;
        for next in &mut self.queue {
            // What the next session is lent, it asks for itself.
            if let Op::Mkdir { lend, .. } = &mut next.command.op {
                *lend = false;
            }
        }
        self.freed += promised.len();
        for next in promised {
            self.end(next.command.reply, Ended::SessionLost);
        }
        self.lent.lose();
        self.first_blocks.clear();
        self.confirmed_ns = None;
        self.resend.clear();
        self.early.clear();
        self.leases.lose();
        self.next_seq = 1;
        self.acked = 0;
        self.session = SessionId(0);
        self.nonce = nonce;
        self.epoch += 1;
    }

    /// The client is closed: nobody is answered any more.
    pub fn close(&mut self) {
        self.queue.clear();
        self.sent.clear();
        self.asked.clear();
        self.streams.close();
        self.first_blocks.clear();
    }

    /// Takes a message.
    pub fn take(&mut self, message: FromNameNode, mono_ns: u64) -> Effect {
        match message {
            FromNameNode::Answered { seq, result } => return self.answered(seq, result, mono_ns),
            FromNameNode::ReadAnswered { req, result } => {
                if let Some(asked) = self.asked.remove(&req) {
                    let _ = asked.reply.send(Ended::Answered(result));
                }
            }
            FromNameNode::QueryPage { req, page } => self.streams.receive(req, Some(page)),
            FromNameNode::QueryProgress { req, warning } => {
                if let Some(warning) = warning {
                    tracing::warn!("{warning}");
                }
                self.streams.receive(req, None);
            }
            FromNameNode::Rows { req, failure, .. } => self.streams.finish(req, failure),
            FromNameNode::Flush { number } => {
                self.flushes.request(number);
                return Effect::Recall;
            }
            FromNameNode::Refused { failure } => return Effect::Refused(failure),
            FromNameNode::Renewed => {
                self.renewal_owed = false;
                self.confirmed_ns = self.renewal_ns.take().max(self.confirmed_ns);
            }
            FromNameNode::Recall { ino, locks: false } => {
                self.leases.call(ino);
                return Effect::Recall;
            }
            FromNameNode::Recall { ino, locks: true } => {
                self.locks_told.insert(ino, true);
                return Effect::Recall;
            }
            FromNameNode::Unlocked { ino } => {
                self.locks_told.entry(ino).or_insert(false);
                return Effect::Recall;
            }
            FromNameNode::NotLeader { leader } => return Effect::NotLeader(leader),
            FromNameNode::Welcome { .. }
            | FromNameNode::Admitted { .. }
            | FromNameNode::GrantKeys(_)
            | FromNameNode::Revoked { .. }
            | FromNameNode::Order { .. }
            | FromNameNode::Leads { .. }
            | FromNameNode::State { .. } => {}
        }
        Effect::None
    }

    fn answered(&mut self, seq: u64, result: Result<Answer, Failure>, mono_ns: u64) -> Effect {
        if self.has_to_be_sent_again(seq, &result) {
            return Effect::NoRoom;
        }
        let Some(sent) = self.sent.remove(&seq) else {
            // The answer to a command that was sent twice.
            return Effect::None;
        };
        let InLine {
            command: Queued { mut op, reply, .. },
            at_ns,
            returns,
        } = sent;
        let mut result = self.take_first_block(&op, result);
        if let (Op::Mkdir { lend, .. }, Ok(Answer::Unlent(attr))) = (&mut op, &result) {
            *lend = false;
            result = Ok(Answer::Attr(attr.clone()));
        }
        self.early.insert(seq);
        while self.early.remove(&(self.acked + 1)) {
            self.acked += 1;
            self.freed += 1;
        }
        let reply = match reply {
            Reply::Promised(promise) => {
                self.kept(*promise, &op, &result);
                return Effect::Decided;
            }
            Reply::Waiting(reply) => reply,
        };
        // ESTALE is also what a removed inode gets; a renewal tells the two apart.
        let stale = matches!(&result, Err(failure) if failure.errno == crate::errno::ESTALE);
        // Its space is on its way back as soon as the NameNode knows that nobody has it open.
        let mut gives_space = false;
        if let Ok(Answer::Attr(attr)) = &result {
            self.note_names(attr);
            gives_space |= attr.nlink == 0 && self.is_let_go(attr.ino);
            match Lease::of(&op) {
                Lease::Takes if attr.kind == Kind::File => self.leases.given(attr, seq),
                Lease::GivesBack(ino) => self.leases.returned(ino, seq, self.acked),
                _ => self.leases.told(attr),
            }
            match op {
                Op::Mkdir { at, lend: true, .. } => {
                    if let Some(name) = at.path.into_iter().next() {
                        self.lent.begin(attr, (at.base, name), returns, mono_ns);
                    }
                }
                Op::Commit { .. } | Op::CommitSparse { .. } => self.lent.allocated(attr),
                _ => {}
            }
        } else if let Op::ReleaseLease { ino } = op {
            self.leases.returned(ino, seq, self.acked);
        } else if result.is_err() && at_ns.is_some() {
            // What was foreseen did not come to be.
            self.lent.forget_all();
        }
        let _ = reply.send(Ended::Answered(result));
        if stale || gives_space {
            Effect::CheckSession
        } else {
            Effect::None
        }
    }

    /// The NameNode takes it for open, and it is not any more.
    fn is_let_go(&self, ino: Ino) -> bool {
        self.named.contains(&ino) && !self.opened.contains_key(&ino)
    }

    fn note_names(&mut self, attr: &Attr) {
        if let Some(opened) = self.opened.get_mut(&attr.ino) {
            opened.unlinked = attr.nlink == 0;
        }
    }

    /// Counts an open.
    pub fn note_open(&mut self, ino: Ino) {
        self.opened.entry(ino).or_default().count += 1;
    }

    /// Takes back an open. True: the file has no name any more, and the NameNode is to know that nobody has it open.
    pub fn note_close(&mut self, ino: Ino) -> bool {
        let Some(opened) = self.opened.get_mut(&ino) else {
            return false;
        };
        opened.count = opened.count.saturating_sub(1);
        let (is_closed, is_unlinked) = (opened.count == 0, opened.unlinked);
        if is_closed {
            self.opened.remove(&ino);
            self.first_blocks.remove(&ino);
        }
        let tells = is_closed && is_unlinked && self.is_let_go(ino);
        self.renew_now |= tells;
        tells
    }

    /// Whether an extra renewal is affordable. Each one lists every open file.
    pub fn is_renewal_cheap(&self) -> bool {
        self.opened.len() <= limits::CHEAP_RENEWAL
    }

    /// A renewal, in messages of at most `each` inodes. All open ones are in it, not only those that are known to have no
    /// name: another client, or a rename over them, may have taken their last one.
    pub fn renewal(&mut self, each: usize) -> Vec<ToNameNode> {
        let mut inodes: Vec<Ino> = self.opened.keys().copied().collect();
        inodes.sort_unstable();
        self.named = inodes.iter().copied().collect();
        self.renewals += 1;
        let mut parts: Vec<&[Ino]> = inodes.chunks(each).collect();
        let last = parts.pop().unwrap_or_default();
        let part = |open: &[Ino], ends| ToNameNode::Renew {
            open: open.to_vec(),
            number: self.renewals,
            ends,
        };
        let others = parts.iter().map(|open| part(open, false));
        others.chain([part(last, true)]).collect()
    }

    /// Who the NameNodes are and what is wrong with them, for an error message.
    pub fn who(&self, namenodes: &[String]) -> String {
        let all = self.candidates(namenodes);
        let said = |addr: &String| self.trouble.get(addr).map(|why| format!("; {addr}: {why}"));
        if let Some(connected) = &self.connected {
            let others = all.iter().filter(|addr| *addr != connected);
            let others: String = others.filter_map(said).collect();
            return format!("NameNode {connected} is connected but did not answer{others}");
        }
        let all = all
            .iter()
            .map(|addr| said(addr).unwrap_or_else(|| format!("; {addr}: no answer yet")));
        format!("no NameNode can be reached{}", all.collect::<String>())
    }
}

#[cfg(test)]
mod tests;
