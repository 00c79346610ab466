//! Encodes and writes a connection's queued messages.

use super::access::Restriction;
use super::block_tokens::Recipient;
use super::conn::{Conn, Item};
use super::context::Context;
use crate::codec::errno;
use crate::codec::output::{self, Sent};
use crate::metrics::Metrics;
use boomfs_io::{PeerAuth, WriteHalf};
use boomfs_wire::frame::write_flushed;
use boomfs_wire::{Answer, FromNameNode, Ino, encode_message, role};
use overlog::Row;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

const MIN_PROGRESS: u64 = 64 << 10;
/// How long the peer may take to accept [`MIN_PROGRESS`] bytes.
const WRITE_DEADLINE: Duration = Duration::from_secs(30);

/// Target size of a coalesced write, in bytes.
const WRITE_SIZE: usize = 256 << 10;

/// Writes queued messages until the connection ends. `met` is the peer's identity.
pub(crate) async fn write(
    context: Arc<Context>,
    conn: Arc<Conn>,
    mut half: WriteHalf,
    met: PeerAuth,
) {
    let mut encoder = Encoder {
        context: context.clone(),
        conn: conn.clone(),
        met,
    };
    let mut buffer = Vec::with_capacity(4096);
    'all: loop {
        let mut written = 0;
        for item in conn.take().await {
            written += item.size();
            let close = matches!(item, Item::Close);
            encoder.encode(item, &mut buffer);
            if close || buffer.len() >= WRITE_SIZE {
                let flushed = flush(&context, &conn, &mut half, &mut buffer, &mut written).await;
                if close || !flushed {
                    break 'all;
                }
            }
        }
        if !flush(&context, &conn, &mut half, &mut buffer, &mut written).await {
            break;
        }
    }
    if conn.is_slow() {
        Metrics::add(&context.metrics.connections_slow, 1);
        tracing::warn!(
            "connection {} closed: the peer is not reading its replies",
            conn.id
        );
    }
    let _ = context.io.timeout(WRITE_DEADLINE, half.shutdown()).await;
    conn.end();
}

async fn flush(
    context: &Context,
    conn: &Conn,
    half: &mut WriteHalf,
    buffer: &mut Vec<u8>,
    written: &mut usize,
) -> bool {
    let done = match buffer.is_empty() {
        true => true,
        false => {
            let meter = half.meter();
            // A peer must not hold its replies in memory by reading single bytes.
            let progress = || meter.sent() / MIN_PROGRESS;
            let write =
                context
                    .io
                    .idle_timeout(WRITE_DEADLINE, progress, write_flushed(half, buffer));
            matches!(write.await, Ok(Ok(())))
        }
    };
    buffer.clear();
    conn.written(std::mem::take(written));
    done
}

struct Encoder {
    context: Arc<Context>,
    conn: Arc<Conn>,
    met: PeerAuth,
}

impl Encoder {
    fn encode(&mut self, item: Item, buffer: &mut Vec<u8>) {
        let message = match item {
            Item::Rule(Sent::Bind, row) => {
                self.bind(&row);
                None
            }
            Item::Rule(sent, row) => self.rule(sent, &row),
            Item::Message(message) => Some(*message),
            Item::Close => None,
        };
        let Some(mut message) = message else { return };
        if let Some(block_tokens) = &self.context.block_tokens {
            let now_ns = self.context.io.now_ns();
            if let FromNameNode::Welcome { node, .. } = &message
                && node.0 != 0
            {
                let keys = block_tokens.keys(*node, now_ns);
                self.frame(&FromNameNode::GrantKeys(keys), buffer);
            }
            let number = self.met.badge().map_or(0, |peer| peer.number);
            block_tokens.add_to(Recipient { number, now_ns }, &mut message);
        }
        if let Some(restriction) = self.conn.restriction() {
            restriction.hide_parent(&mut message);
        }
        if let Some(audit) = &self.context.audit {
            let now_ns = self.context.io.now_ns();
            if let FromNameNode::Answered { seq, result } = &message {
                audit.finish_command(self.conn.id, *seq, result, now_ns);
            } else if let Some(new) = self.conn.enrollment() {
                audit.log_enrollment(new, self.met.badge(), &message, now_ns);
            }
        }
        self.frame(&message, buffer);
    }

    /// The number that the peer sees for an inode.
    fn shown(&self, ino: Ino) -> Ino {
        self.conn.restriction().map_or(ino, |r| r.shown(ino))
    }

    fn frame(&self, message: &FromNameNode, buffer: &mut Vec<u8>) {
        match encode_message(message, 0) {
            Ok(bytes) => buffer.extend_from_slice(&bytes),
            Err(e) => {
                let failure = errno::failure(
                    errno::EMSGSIZE,
                    format!("cannot send the reply: {e}; request less data"),
                );
                let instead = match message {
                    FromNameNode::Answered { seq, .. } => FromNameNode::Answered {
                        seq: *seq,
                        result: Err(failure),
                    },
                    FromNameNode::ReadAnswered { req, .. } => FromNameNode::ReadAnswered {
                        req: *req,
                        result: Err(failure),
                    },
                    _ => {
                        tracing::error!(
                            "cannot encode a message for connection {}: {e}",
                            self.conn.id
                        );
                        return;
                    }
                };
                buffer.extend_from_slice(&encode_message(&instead, 0).unwrap_or_default());
            }
        }
    }

    fn rule(&mut self, sent: Sent, row: &Row) -> Option<FromNameNode> {
        let cluster = *self.context.about();
        let mut message =
            match output::message_for(sent, row, &cluster, Some(&|ino| self.shown(ino))) {
                Ok(message) => message,
                Err(e) => {
                    self.bad(&e);
                    return None;
                }
            };
        match &mut message {
            FromNameNode::ReadAnswered {
                result: Ok(Answer::Status(status)),
                ..
            } => {
                status.applied_slot = self.context.metrics.applied_slot.load(Ordering::Relaxed);
            }
            FromNameNode::Welcome { .. } if self.is_unbound() => {
                // This NameNode has not yet applied the slot that admitted the certificate.
                self.conn.push(Item::Close);
                let why = "this NameNode does not know the certificate yet; try again";
                let failure = errno::failure(errno::EAGAIN, why);
                return Some(FromNameNode::Refused { failure });
            }
            FromNameNode::Welcome { session, node, .. } => self.conn.welcome(session.0.max(node.0)),
            FromNameNode::Admitted { .. } => return Some(self.certify()),
            FromNameNode::Refused { .. } => {
                Metrics::add(&self.context.metrics.connections_refused, 1);
            }
            _ => {}
        }
        Some(message)
    }

    /// Whether the certificate is restricted and the rules have not supplied its restrictions.
    fn is_unbound(&self) -> bool {
        let own = self.met.badge().map(|peer| peer.role.as_str());
        self.conn.restriction().is_none() && own.is_some_and(|own| role::LIMITED.contains(&own))
    }

    /// Applies the certificate's restrictions to the connection.
    fn bind(&self, row: &Row) {
        let limits = output::limits(row);
        match limits.map(|limits| self.context.authority.as_ref().zip(Some(limits))) {
            Ok(Some((authority, limits))) => {
                // A key per certificate makes one client's inode numbers useless to another.
                let number = self.met.badge().map_or(0, |peer| peer.number);
                let key = authority.secret_for(&format!("inodes {number}"));
                self.conn.set_restriction(Restriction::new(limits, key));
            }
            Ok(None) => {}
            Err(e) => self.bad(&e),
        }
    }

    /// Issues a certificate to a peer that the rules admitted.
    fn certify(&self) -> FromNameNode {
        self.conn.push(Item::Close);
        let made = self.conn.enrollment().zip(self.context.authority.as_ref());
        let made =
            made.ok_or_else(|| "no certificate request is pending on this connection".to_owned());
        let made = made.and_then(|(new, authority)| {
            let now_ns = boomfs_io::trust::issue_time_ns(&self.context.io);
            let certificate = authority.certify(&new.key, &new.badge, now_ns);
            Ok((
                certificate.map_err(|e| e.to_string())?,
                authority,
                &new.badge,
            ))
        });
        match made {
            Ok((certificate, authority, badge)) => {
                tracing::info!(
                    "issued certificate {} with role {}",
                    badge.number,
                    badge.role
                );
                let needs_authority = badge.role == role::NAMENODE;
                FromNameNode::Admitted {
                    certificate,
                    authority: needs_authority.then(|| authority.to_pem()),
                }
            }
            Err(why) => FromNameNode::Refused {
                failure: errno::failure(errno::EINVAL, why),
            },
        }
    }

    fn bad(&self, e: &output::BadRow) {
        Metrics::add(&self.context.metrics.bad_payloads, 1);
        tracing::error!(
            "the rules produced an invalid message for connection {}: {e}",
            self.conn.id
        );
    }
}
