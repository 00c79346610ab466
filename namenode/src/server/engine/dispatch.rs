//! Runs the rules on one feed, logs their changes and sends their messages.

use super::{Engine, Feed};
use crate::codec::{ConnId, errno, input};
use crate::metrics::Metrics;
use crate::server::conn::Item;
use crate::server::context::now;
use crate::server::node::key_of;
use crate::server::outbox::Outgoing;
use crate::server::replay::digest_change;
use crate::store::record::Change;
use boomfs_wire::{Blob, FromNameNode};
use overlog::api::{Output, RunError};
use overlog::ir::{Program, RelId, RelKind, TableClass};
use overlog::{Row, Value};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

impl Engine {
    pub(super) fn send(&self, conn: ConnId, message: FromNameNode) {
        let mail = Outgoing::one(conn, Item::message(message));
        self.context.outbox.deliver(mail);
    }

    pub(super) fn feed_one(&mut self, rel: RelId, row: Row) {
        self.run_feed(Feed {
            inputs: vec![(rel, row)],
            ..Feed::default()
        });
    }

    /// Runs the rules and dispatches their output. If the run fails, bisects the input to isolate the offending event.
    pub(super) fn run_feed(&mut self, mut feed: Feed) {
        // Every attempt gets all conditions. They have no effect without their command, which must not run without them.
        let expected = std::mem::take(&mut feed.expected);
        let time = now(&self.io);
        let started = self.io.mono_ns();
        let mut left = vec![feed];
        while let Some(Feed {
            mut inputs,
            commands,
            reads,
            ..
        }) = left.pop()
        {
            let copy = inputs.clone();
            inputs.extend(expected.iter().cloned());
            match self.rules.run(inputs, time) {
                Ok(output) => self.dispatch(output),
                Err(e) => {
                    Metrics::add(&self.metrics.runs_dropped, 1);
                    if copy.len() <= 1 {
                        tracing::error!("cannot process the event {copy:?}: {e}");
                        self.fail(&commands, &reads, &e);
                    } else {
                        left.extend(self.halves(copy, &commands, &reads));
                    }
                }
            }
        }
        let spent = self.io.mono_ns().saturating_sub(started);
        Metrics::add(&self.metrics.run_ns, spent);
    }

    /// Splits a feed in half. `commands` and `reads` are in the order of their rows.
    fn halves(
        &self,
        inputs: Vec<(RelId, Row)>,
        commands: &[(ConnId, u64)],
        reads: &[(ConnId, i64)],
    ) -> [Feed; 2] {
        let middle = inputs.len() / 2;
        let events = self.rules.inputs;
        let mut halves = [Feed::default(), Feed::default()];
        let (mut commands, mut reads) = (commands.iter(), reads.iter());
        let [first, second] = &mut halves;
        for (i, (rel, row)) in inputs.into_iter().enumerate() {
            let half = if i < middle {
                &mut *first
            } else {
                &mut *second
            };
            if rel == events.request {
                half.commands.extend(commands.next());
            } else if rel == events.ask {
                half.reads.extend(reads.next());
            }
            half.inputs.push((rel, row));
        }
        halves.reverse();
        halves
    }

    pub(super) fn fail(&self, commands: &[(ConnId, u64)], reads: &[(ConnId, i64)], e: &RunError) {
        let failure = || {
            errno::failure(
                errno::EIO,
                format!("the NameNode cannot process this request: {e}"),
            )
        };
        for (conn, seq) in commands {
            self.send(
                *conn,
                FromNameNode::Answered {
                    seq: *seq,
                    result: Err(failure()),
                },
            );
        }
        for (conn, req) in reads {
            let req = req.cast_unsigned();
            self.send(
                *conn,
                FromNameNode::ReadAnswered {
                    req,
                    result: Err(failure()),
                },
            );
        }
    }

    /// Logs a run's changes, handles its observed events and sends its messages.
    pub(super) fn dispatch(&mut self, output: Output) {
        match self.rules.levels.observe(&output.observed) {
            Ok(None) => {}
            Ok(Some(level)) => {
                tracing::info!("rule level {level} is active");
                self.context.level.store(level, Ordering::Relaxed);
            }
            Err(fault) => {
                self.fault = Some(fault);
                return self.decisions.clear();
            }
        }
        let program = self.rules.program.clone();
        let before = self.store.log.appended();
        let entry = self.changes(&program, &output).unwrap_or(before);
        for (rel, row) in output.observed {
            if let Some(observation) = self.rules.observed.get(rel) {
                self.handle_observed(observation, row);
            } else if self.context.uplink.observed() == Some(rel) {
                self.context.uplink.ask(&row);
            } else {
                let context = &self.context;
                self.queries
                    .observe(rel, &row, &context.outbox, &context.peers);
            }
        }
        let (mut eager, mut held) = (Outgoing::default(), Outgoing::default());
        for message in output.messages {
            let mail = match program.relation(message.rel).eager {
                true => &mut eager,
                false => &mut held,
            };
            self.address(message, mail);
        }
        // A vote for a slot that is also proposed to others cannot complete a majority before one of them replies.
        held.own.awaits_reply = (!eager.peers.is_empty()).then(|| self.context.inbox.arrivals());
        self.context.outbox.deliver(eager);
        self.context.outbox.push(entry, held);
        // Last, because the writer often takes this thread's processor, and the followers need longer than it does.
        if entry > before {
            self.store.log.wake_writer();
        }
    }

    /// Logs a run's changes to local tables. Returns their entry, if there are any.
    fn changes(&mut self, program: &Program, output: &Output) -> Option<u64> {
        let local = |rel: RelId| {
            matches!(
                program.relation(rel).kind,
                RelKind::Table(TableClass::Local)
            )
        };
        let mut entry: Vec<Change> = Vec::new();
        let (gone, came): (Vec<_>, Vec<_>) = output
            .changes
            .iter()
            .filter(|c| local(c.rel))
            .partition(|c| !c.insert);
        let key = |c: &overlog::api::Change| (c.rel, key_of(program.relation(c.rel), &c.row));
        let replacements = came.iter().take_while(|_| !gone.is_empty());
        let replaced: BTreeSet<(RelId, Vec<u8>)> = replacements.map(|c| key(c)).collect();
        for change in gone {
            let (rel, key) = key(change);
            if !replaced.contains(&(rel, key.clone())) {
                entry.push(Change {
                    table: program.stored_name(rel).to_owned(),
                    insert: false,
                    row: Blob(key),
                });
            }
        }
        entry.extend(came.into_iter().map(|c| Change {
            table: program.stored_name(c.rel).to_owned(),
            insert: true,
            row: Blob(c.row.as_bytes().to_vec()),
        }));
        if entry.is_empty() {
            return None;
        }
        // The digest accompanies an entry that is written anyway, so it costs no sync.
        if self.digest_logged < self.applied {
            self.digest_logged = self.applied;
            let (digest, rules) = (self.rules.node.digest(), self.context.peers.me().rules);
            entry.push(digest_change(self.applied, digest.sum, rules));
        }
        Some(self.store.log.enqueue(entry))
    }

    fn address(&self, message: overlog::api::Message, mail: &mut Outgoing) {
        let Value::Addr(to) = &message.to else {
            Metrics::add(&self.metrics.messages_dropped, 1);
            return;
        };
        if to.as_ref() == b"disk" {
            mail.own.rows.push((message.rel, message.row));
        } else if let Some(nonce) = input::peer_nonce(to) {
            let rows = mail.peers.entry(nonce).or_default();
            rows.push((message.rel, message.row));
        } else if let Some(sent) = self.rules.outputs.get(message.rel) {
            match ConnId::parse(to) {
                Some(conn) => mail.conns.push((conn, Item::Rule(sent, message.row))),
                None => Metrics::add(&self.metrics.messages_dropped, 1),
            }
        } else {
            Metrics::add(&self.metrics.bad_payloads, 1);
        }
    }
}
