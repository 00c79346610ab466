//! State that all opens of a file for writing share.

use crate::error::Error;
use crate::sync::Mutex;

/// A period in which this client held a file's write lease. No other client changed the file between the two versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeasePeriod {
    /// The file's `Attr::contents` version when the lease was acquired.
    pub begun: u64,
    /// The version after the last commit.
    pub contents: u64,
}

/// A group of opens that share a sticky error. It outlives the writers, each of which lasts for one lease.
#[derive(Default)]
pub(crate) struct Opens(pub(super) Mutex<OpenState>);

#[derive(Default)]
pub(super) struct OpenState {
    pub count: usize,
    failed: Option<Error>,
    /// The failure lost written data.
    has_lost: bool,
    /// The lease was lost or all opens were closed, so the next open starts a new group.
    pub retired: bool,
    /// The last finished lease period.
    turn: LeasePeriod,
    /// The epoch of the HDFS stream that these opens write.
    pub stream: Option<u64>,
}

impl Opens {
    /// Records an error. Only the first is kept.
    pub(crate) fn fail(&self, error: &Error, has_lost: bool) {
        let mut state = self.0.lock();
        state.failed.get_or_insert_with(|| error.clone());
        state.has_lost |= has_lost;
    }

    /// Records the loss of the session and its lease.
    pub(crate) fn lose(&self, error: &Error, has_lost: bool) {
        self.fail(error, has_lost);
        self.0.lock().retired = true;
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        self.0.lock().failed.clone().map_or(Ok(()), Err)
    }

    /// Returns the sticky error only if data was lost.
    pub(crate) fn check_lost(&self) -> Result<(), Error> {
        let state = self.0.lock();
        let failed = state.failed.clone().filter(|_| state.has_lost);
        failed.map_or(Ok(()), Err)
    }

    pub(crate) fn note(&self, turn: LeasePeriod) {
        self.0.lock().turn = turn;
    }

    pub(crate) fn last_turn(&self) -> LeasePeriod {
        self.0.lock().turn
    }

    pub(crate) fn is_stream(&self) -> bool {
        self.0.lock().stream.is_some()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.0.lock().count > 0
    }
}
