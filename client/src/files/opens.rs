//! State that all opens of a file for writing share.

use crate::error::Error;
use crate::sync::Mutex;

/// One time that this client has the write lease of a file, by [`Attr::contents`]: nobody else changed the file between
/// these two.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Turn {
    /// What the file had when it began.
    pub begun: u64,
    /// What it has since the last commit.
    pub contents: u64,
}

/// Opens of a file for writing that share its failures. They outlast its writers, of which there is one for each time
/// that this client has the lease.
#[derive(Default)]
pub struct Opens(pub(super) Mutex<OpenState>);

#[derive(Default)]
pub(super) struct OpenState {
    pub count: usize,
    failed: Option<Error>,
    /// Something that was written was lost with that.
    has_lost: bool,
    /// The session ended while it had the lease, or all are closed: who opens the file for writing from now on begins
    /// anew.
    pub retired: bool,
    /// The last turn that has ended.
    turn: Turn,
}

impl Opens {
    /// Keeps the first failure. `has_lost`: something that was written was lost.
    pub fn fail(&self, error: &Error, has_lost: bool) {
        let mut state = self.0.lock();
        state.failed.get_or_insert_with(|| error.clone());
        state.has_lost |= has_lost;
    }

    /// The session ended, and the lease with it.
    pub fn lose(&self, error: &Error, has_lost: bool) {
        self.fail(error, has_lost);
        self.0.lock().retired = true;
    }

    /// The failure that was kept.
    pub fn check(&self) -> Result<(), Error> {
        self.0.lock().failed.clone().map_or(Ok(()), Err)
    }

    /// The same, if something that was written was lost.
    pub fn check_lost(&self) -> Result<(), Error> {
        let state = self.0.lock();
        let failed = state.failed.clone().filter(|_| state.has_lost);
        failed.map_or(Ok(()), Err)
    }

    /// A turn has ended.
    pub fn note(&self, turn: Turn) {
        self.0.lock().turn = turn;
    }

    /// The last turn that has ended.
    pub fn last_turn(&self) -> Turn {
        self.0.lock().turn
    }

    /// Somebody has the file open.
    pub fn is_open(&self) -> bool {
        self.0.lock().count > 0
    }
}
