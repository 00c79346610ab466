//! Declines the requests of a later release, and keeps their connection.

use super::Reader;
use super::error::{Disconnect, failure};
use crate::codec::input::Numbers;
use crate::server::conn::Item;
use boomfs_wire::FromNameNode;
use boomfs_wire::frame::UnknownRequest;

impl Reader {
    /// Answers a request with EOPNOTSUPP, and ignores a message that expects no answer.
    pub(super) async fn decline(&mut self, request: UnknownRequest) -> Result<(), Disconnect> {
        let answer = match request {
            UnknownRequest::Command { seq, ack } => return self.decline_command(seq, ack).await,
            UnknownRequest::Read(req) => FromNameNode::ReadAnswered {
                req,
                result: Err(failure("read request")),
            },
            UnknownRequest::Query(req) => FromNameNode::Rows {
                req,
                columns: Vec::new(),
                run: 0,
                added: Vec::new(),
                removed: Vec::new(),
                end: true,
                failure: Some(failure("query mode")),
            },
            UnknownRequest::Other => {
                tracing::debug!("ignoring an unknown message from {}", self.from);
                return Ok(());
            }
        };
        self.conn.push(Item::message(answer));
        Ok(())
    }

    async fn decline_command(&mut self, seq: u64, ack: u64) -> Result<(), Disconnect> {
        let session = self.session;
        let numbers = Numbers {
            arrival: self.arrival(),
            conn: self.conn.id,
            session: session.ok_or(Disconnect::Unexpected("peer without a session"))?,
            seq,
            ack,
        };
        self.refuse_command(numbers, &failure("operation")).await
    }
}
