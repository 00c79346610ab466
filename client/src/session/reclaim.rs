//! Asks the NameNode to reopen an expired session (`namenode/rules/ops/sessions/reclaim_session.olg`).
//!
//! The command runs in a temporary session. The client gets its cached replies back, and sends the commands that had
//! not run under new numbers. It then flushes and releases all write leases, because replicas may have been copied or
//! fenced meanwhile.

use crate::error::{Error, unexpected};
use crate::limits;
use crate::retry::{Backoff, Deadline};
use crate::session::hooks::Hooks;
use crate::session::submit::{Phase, Session};
use boomfs_wire::{Answer, Caller, Op, Reclaimed, errno};
use std::sync::Arc;
use std::time::Duration;

/// The session that carries the request. Dropping it disconnects.
pub(super) struct Temporary<H: Hooks>(pub Arc<Session<H>>);

impl<H: Hooks> Drop for Temporary<H> {
    fn drop(&mut self) {
        self.0.stop();
    }
}

impl<H: Hooks> Temporary<H> {
    /// Runs [`Op::ReclaimSession`]. It has no deadline, because the client can do nothing else without a leader.
    pub(crate) async fn reclaim(self, op: Op) -> Result<Reclaimed, Error> {
        let mut phase = self.0.phase.subscribe();
        let is_refused = |phase: &Phase| matches!(phase, Phase::Refused(_));
        let answer = tokio::select! {
            biased;
            answer = self.command(op, Duration::MAX) => answer,
            Ok(Phase::Refused(failure)) = phase.wait_for(is_refused) => Err(failure.into()),
        };
        // Otherwise it expires.
        let _ = self
            .command(Op::CloseSession, limits::RENEWAL_TIMEOUT)
            .await;
        match answer? {
            Answer::Reclaimed(reclaimed) => Ok(reclaimed),
            other => Err(unexpected("reclaim the session", &other)),
        }
    }

    async fn command(&self, op: Op, within: Duration) -> Result<Answer, Error> {
        let (session, mut backoff) = (&self.0, Backoff::new());
        let (caller, deadline) = (Caller::CHECKED, Deadline::after(&session.io, within));
        loop {
            let pending = session.submit(&caller, op.clone(), None, deadline).await?;
            match session.answer(pending).await {
                Err(error) if error.errno() == errno::EAGAIN => backoff.wait(&session.io).await,
                answer => return answer,
            }
        }
    }
}
