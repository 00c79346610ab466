//! Which symbolic links a change of attributes follows.
//!
//! A recursive command such as `chmod -R` sends the same call for a link that it has found as for one that the user has
//! named. Only the second may reach the target. They differ in that the client asks for the status of a named path.

use crate::exception::{Exception, Result, class};
use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hasher};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The paths that are remembered. A shell asks for the status of all its arguments before it changes any.
const NAMED: usize = 1024;

/// What one connection has been shown.
#[derive(Default)]
pub(crate) struct Links(Mutex<Shown>);

#[derive(Default)]
struct Shown {
    /// The hashes of the paths whose status the client has requested since a link was last listed.
    named: VecDeque<u64>,
    has_listed: bool,
    /// It has requested any status, so it does not merely continue a walk that another connection began.
    has_asked: bool,
}

fn hash(path: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(path.as_bytes());
    hasher.finish()
}

impl Links {
    fn shown(&self) -> MutexGuard<'_, Shown> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_status(&self, path: &str, has_followed: bool) {
        let mut shown = self.shown();
        shown.has_asked = true;
        if has_followed {
            shown.named.truncate(NAMED - 1);
            shown.named.push_front(hash(path));
        }
    }

    pub(super) fn note_listed_link(&self) {
        let mut shown = self.shown();
        shown.named.clear();
        shown.has_listed = true;
    }

    /// Whether a change of the link at `path` applies to its target. Otherwise the link is skipped.
    pub(super) fn follows(&self, path: &str) -> Result<bool> {
        let shown = self.shown();
        match (shown.has_listed, shown.has_asked) {
            (true, _) => Ok(shown.named.contains(&hash(path))),
            (false, true) => Ok(true),
            (false, false) => {
                let why = format!("{path} is a symbolic link; change its target instead");
                Err(Exception::new(class::IO, why))
            }
        }
    }
}
