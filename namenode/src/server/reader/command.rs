//! Authorizes a client's commands and queues them.

use super::Reader;
use super::error::Disconnect;
use crate::codec::errno;
use crate::codec::input::{self, Numbers};
use crate::server::conn::Item;
use crate::server::queue::Payload;
use boomfs_wire::{Caller, Failure, FromNameNode, Op};
use overlog::Row;
use overlog::ir::RelId;

impl Reader {
    pub(super) async fn command(
        &mut self,
        numbers: Numbers,
        caller: Caller,
        op: &Op,
        at_ns: Option<i64>,
    ) -> Result<(), Disconnect> {
        match op {
            // Conditions ignore permissions, so they would show a restricted client the names in any directory.
            Op::IfPaths { paths, command }
                if self.conn.restriction().is_none()
                    && let Some(event) = self.context.events.expected_paths =>
            {
                let malformed =
                    || errno::failure(errno::EINVAL, "the wrapped command is malformed");
                let op = Op::from_bytes(command).ok_or_else(malformed);
                match (op, input::expected_paths(numbers.arrival, paths)) {
                    (Ok(op), Ok((row, steps))) => {
                        let expected = ((event, row), steps);
                        self.queue_command(numbers, caller, &op, at_ns, Some(expected))
                            .await
                    }
                    (Err(why), _) | (_, Err(why)) => self.refuse_command(numbers, &why).await,
                }
            }
            _ => self.queue_command(numbers, caller, op, at_ns, None).await,
        }
    }

    /// The refusal goes through the log, so that the session's sequence has no gap.
    pub(super) async fn refuse_command(
        &mut self,
        numbers: Numbers,
        why: &Failure,
    ) -> Result<(), Disconnect> {
        self.queue(Payload::Command {
            seq: numbers.seq,
            is_delegated: false,
            steps: 0,
            row: input::refused(numbers, why).map_err(Disconnect::Refused)?,
            expected: None,
        })
        .await
    }

    /// `expected` has the command's conditions and their cost.
    async fn queue_command(
        &mut self,
        numbers: Numbers,
        mut caller: Caller,
        op: &Op,
        at_ns: Option<i64>,
        expected: Option<((RelId, Row), usize)>,
    ) -> Result<(), Disconnect> {
        let principal = self.requester();
        // Only delegated work carries its own time, and restricted clients get no delegations.
        let at_ns = at_ns.filter(|_| principal.restriction.is_none());
        let call = principal.command(op);
        let allowed = call.as_ref().map_err(Failure::clone).and_then(|call| {
            principal.authorize(call, &mut caller)?;
            Ok((call.request(numbers, &caller, at_ns)?, call.cost()))
        });
        let is_allowed = allowed.is_ok();
        let queued = allowed.or_else(|why| input::refused(numbers, &why).map(|row| (row, 0)));
        if let (Some(audit), Ok((row, _))) = (&self.context.audit, &queued) {
            // A denied command is recorded as requested, a malformed one as `refuse`.
            let call = call.as_ref().ok();
            let asked = call.and_then(|call| call.request(numbers, &caller, at_ns).ok());
            let (row, call) = asked.as_ref().map_or((row, None), |asked| (asked, call));
            let (badge, now_ns) = (self.met.badge(), self.context.io.now_ns());
            audit.begin_command(self.conn.id, &self.from, badge, row, call, now_ns);
        }
        if is_allowed && let Op::AddNameNode { addr, nonce, .. } = op {
            self.probe(numbers.arrival, *nonce, addr).await?;
        }
        let (seq, is_delegated) = (numbers.seq, at_ns.is_some());
        match queued {
            Ok((row, steps)) => {
                let (expected, names) = expected.filter(|_| is_allowed).unzip();
                self.queue(Payload::Command {
                    seq,
                    is_delegated,
                    steps: steps + names.unwrap_or(0),
                    row,
                    expected,
                })
                .await?
            }
            Err(failure) => {
                let result = Err(failure);
                self.conn
                    .push(Item::message(FromNameNode::Answered { seq, result }));
            }
        }
        Ok(())
    }
}
