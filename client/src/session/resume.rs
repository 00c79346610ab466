//! Continues the session of an earlier process from its journal. No I/O.

use crate::journal::log::Journal;
use crate::session::hooks::{Command, Hooks};
use crate::session::state::{INCOMPLETE, State};
use tokio::sync::oneshot;

impl<H: Hooks> State<H> {
    /// The commands without a reply are sent again under their numbers, as after a lost connection.
    pub(super) fn start_from(&mut self, journal: &Journal) {
        self.journal = journal.clone();
        let (identity, last_seq, sent) =
            journal.read(|saved| (saved.identity.clone(), saved.last_seq, saved.sent.clone()));
        if let Some(identity) = identity {
            (self.session, self.nonce) = (identity.session, identity.nonce);
            (self.block_size, self.replication) = (identity.block_size, identity.replication);
            (self.cluster, self.is_unconfirmed) = (Some(identity.cluster), true);
            self.was_reclaiming = journal.read(|saved| saved.is_reclaiming);
            self.next_seq = last_seq + 1;
            self.acked = sent.keys().next().map_or(last_seq, |first| first - 1);
            let answered = (self.acked + 1..self.next_seq).filter(|seq| !sent.contains_key(seq));
            self.early = answered.collect();
            self.last_run = self.early.last().copied().unwrap_or(self.acked);
            let open = journal.handles().values().map(|one| one.ino).collect();
            self.renewals.inherit(journal.generation(), open);
        }
        for (seq, sent) in sent {
            let mut command = Command::new(&sent.caller, sent.op, None);
            (command.expected, command.at_ns, command.mark) =
                (sent.expected, sent.at_ns, sent.mark);
            // Its caller is gone, so it is dropped if it turns out not to have run.
            command.reply = sent.mark.operation.is_none().then(|| oneshot::channel().0);
            self.sent.insert(seq, command);
        }
        self.hooks.started(journal, &mut self.sent, &mut self.queue);
        self.overdrawn = (self.next_seq - 1 - self.acked) as usize + self.queue.len();
    }

    /// Compares a session from the journal with the NameNode's next sequence number. After an error it must be given up.
    pub(super) fn confirm(&mut self, next: u64) -> Result<(), &'static str> {
        if self.is_unconfirmed && next > self.next_seq {
            return Err(INCOMPLETE);
        }
        self.is_unconfirmed = false;
        match std::mem::take(&mut self.was_reclaiming) {
            true => Err("the previous process has died while it reclaimed the session"),
            false => Ok(()),
        }
    }
}
