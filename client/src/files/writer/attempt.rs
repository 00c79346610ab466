//! The retry state of one packet: its deadline, its budget permit and the failures so far.

use crate::blocks::budget::Permit;
use crate::blocks::connection::{Failed, NodeError, has_failed};
use crate::blocks::pool::Pool;
use crate::limits;
use crate::retry::{Backoff, Deadline, nanos};
use boomfs_wire::{NodeAddr, NodeId, errno};
use std::collections::BTreeSet;

/// How a packet travels.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    Pipeline,
    /// As a whole new block, together with others.
    Bundle,
}

pub(super) struct Attempt {
    pub deadline: Deadline,
    backoff: Backoff,
    /// DataNodes that must not get a new block.
    pub exclude: Vec<NodeId>,
    /// Error messages so far, newest last.
    pub reasons: Vec<String>,
    /// The errors of the DataNodes that failed.
    pub errnos: BTreeSet<i32>,
    /// Since when there is no free space and none is being reclaimed.
    pub full_since_ns: Option<u64>,
    /// The DataNodes have failed to clone a shared block, and must copy it.
    pub must_copy: bool,
    admitted: Option<(Route, Permit)>,
    /// Since when descriptors or memory have been short anywhere.
    short_since_ns: Option<u64>,
    /// Since when the write could have continued without the members that are short.
    avoidable_since_ns: Option<u64>,
    /// The members that reported a shortage.
    short: BTreeSet<NodeId>,
}

impl Attempt {
    /// Starts an attempt once its budget admits it.
    pub(crate) async fn start(pool: &Pool, route: Route, deadline: Deadline) -> Attempt {
        let mut attempt = Attempt {
            deadline,
            backoff: Backoff::new(),
            exclude: Vec::new(),
            reasons: Vec::new(),
            errnos: BTreeSet::new(),
            full_since_ns: None,
            must_copy: false,
            admitted: None,
            short_since_ns: None,
            avoidable_since_ns: None,
            short: BTreeSet::new(),
        };
        attempt.admit(pool, route).await;
        attempt.exclude = pool.silent();
        attempt
    }

    /// Waits for a permit for the route, holding no other permit meanwhile.
    pub(crate) async fn admit(&mut self, pool: &Pool, route: Route) {
        self.admitted.take_if(|(held, _)| *held != route);
        if self.admitted.is_none() {
            let budget = match route {
                Route::Pipeline => &pool.budgets.transfers,
                Route::Bundle => &pool.budgets.small_blocks,
            };
            self.admitted = Some((route, budget.admit(&pool.io, &mut self.deadline).await));
        }
    }

    /// Leaves the budget to other files until the next [`Attempt::admit`].
    pub(crate) fn suspend(&mut self) {
        self.admitted = None;
    }

    /// Backs off and leaves the budget to other files meanwhile. False if the deadline would pass.
    pub(crate) async fn back_off(&mut self, pool: &Pool) -> bool {
        self.admitted = None;
        self.backoff.wait_within(&pool.io, self.deadline).await
    }

    /// Removes from `failed` the members that only lack descriptors or memory, as long as they are worth waiting for.
    /// If it returns true, the caller must drop its pipeline, call [`Attempt::await_resources`] and retry with them.
    pub(crate) fn excuse_shortage(
        &mut self,
        pool: &Pool,
        members: &[NodeAddr],
        failed: &mut Failed,
    ) -> bool {
        let reported = failed.iter().filter(|(_, error)| error.is_shortage());
        let is_reported = reported.clone().next().is_some();
        self.short.extend(reported.map(|(node, _)| *node));
        // A DataNode without descriptors may be unable to accept the connection of a retry.
        let is_short = |(node, error): &(NodeId, NodeError)| {
            error.is_shortage() || (error.is_timeout() && self.short.contains(node))
        };
        let Some((_, cause)) = failed.iter().find(|one| is_short(one)) else {
            return false;
        };
        let is_local = failed
            .iter()
            .any(|(_, error)| matches!(error, NodeError::Local(_)));
        let now_ns = pool.io.mono_ns();
        let has_lasted = |since: &mut Option<u64>, span| {
            now_ns.saturating_sub(*since.get_or_insert(now_ns)) >= nanos(span)
        };
        if has_lasted(&mut self.short_since_ns, limits::SHORTAGE_TIMEOUT) {
            return false;
        }
        if is_local || (is_reported && members.iter().all(|node| has_failed(failed, node))) {
            self.avoidable_since_ns = None;
        } else if has_lasted(
            &mut self.avoidable_since_ns,
            limits::MEMBER_SHORTAGE_TIMEOUT,
        ) {
            for (node, _) in failed.iter().filter(|one| is_short(one)) {
                pool.exclude(*node);
            }
            return false;
        }
        pool.note_shortage(cause);
        failed.retain(|one| !is_short(one));
        true
    }

    /// Backs off after a shortage and restarts the deadline. The permit is kept, so that other files do not add to the
    /// load.
    pub(crate) async fn await_resources(&mut self, pool: &Pool) {
        pool.note_progress();
        self.backoff.wait(&pool.io).await;
        self.deadline.restart(&pool.io);
    }

    pub(crate) fn note(&mut self, failed: &Failed) {
        for (node, error) in failed {
            self.errnos.insert(match error {
                NodeError::Failed(failure) if !error.is_shortage() => failure.errno,
                _ => errno::EIO,
            });
            self.add_reason(format!("DataNode {node}: {error}"));
        }
    }

    /// The error of the failed DataNodes if they agree, otherwise EIO.
    pub(crate) fn errno(&self) -> i32 {
        match (self.errnos.first(), self.errnos.len()) {
            (Some(errno), 1) => *errno,
            _ => errno::EIO,
        }
    }

    pub(crate) fn add_reason(&mut self, reason: String) {
        if !self.reasons.contains(&reason) {
            self.reasons.push(reason);
        }
        if self.reasons.len() > 8 {
            self.reasons.remove(0);
        }
    }
}
