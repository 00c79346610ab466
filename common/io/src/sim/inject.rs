//! Injection of resource shortages into the file and socket calls of a simulated node.

use rustix::io::Errno;
use std::ops::Range;

/// The resource that a node lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shortage {
    /// EMFILE.
    Descriptors,
    /// ENFILE.
    SystemDescriptors,
    /// ENOMEM.
    Memory,
    /// ENOSPC.
    Space,
    /// EDQUOT.
    Quota,
}

impl Shortage {
    /// Every kind.
    pub const ALL: [Shortage; 5] = [
        Shortage::Descriptors,
        Shortage::SystemDescriptors,
        Shortage::Memory,
        Shortage::Space,
        Shortage::Quota,
    ];

    pub(super) fn errno(self) -> Errno {
        match self {
            Shortage::Descriptors => Errno::MFILE,
            Shortage::SystemDescriptors => Errno::NFILE,
            Shortage::Memory => Errno::NOMEM,
            Shortage::Space => Errno::NOSPC,
            Shortage::Quota => Errno::DQUOT,
        }
    }
}

/// Selects the calls that fail. Any call can get any of the errors, which is more than Linux does.
///
/// A failed file write stores the first half of its bytes. A failed file sync discards the pending writeback: the bytes
/// stay readable, but a power cut takes them unless they are written again.
#[derive(Clone, Debug)]
pub struct Injection {
    pub(super) shortage: Shortage,
    pub(super) calls: Range<u64>,
    pub(super) percent: u32,
    pub(super) sockets: bool,
    pub(super) seen: u64,
    pub(super) failed: u64,
}

impl Injection {
    /// Fails every call.
    #[must_use]
    pub fn always(shortage: Shortage) -> Injection {
        Injection {
            shortage,
            calls: 0..u64::MAX,
            percent: 100,
            sockets: true,
            seen: 0,
            failed: 0,
        }
    }

    /// Restricts it to these calls, counted from 0 at [`World::inject`](super::World::inject).
    #[must_use]
    pub fn calls(self, calls: Range<u64>) -> Injection {
        Injection { calls, ..self }
    }

    /// Restricts it to a share of the calls, drawn from the seed.
    #[must_use]
    pub fn percent(self, percent: u32) -> Injection {
        Injection { percent, ..self }
    }

    /// Restricts it to file calls.
    #[must_use]
    pub fn files_only(self) -> Injection {
        Injection {
            sockets: false,
            ..self
        }
    }
}
