//! Injection of resource shortages into the file and socket calls of a simulated node.

use super::{Node, State, World};
use rand::Rng;
use rustix::io::Errno;
use std::io;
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

    fn errno(self) -> Errno {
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
    shortage: Shortage,
    calls: Range<u64>,
    percent: u32,
    sockets: bool,
    seen: u64,
    failed: u64,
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

    /// Restricts it to these calls, counted from 0 at [`World::inject`].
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

impl World {
    /// Makes calls of a node fail, across restarts, until [`World::end_injection`].
    pub fn inject(&self, name: &str, injection: Injection) {
        self.0.lock().node(name).injection = Some(injection);
    }

    /// Ends the injection on a node and returns how many calls it failed.
    pub fn end_injection(&self, name: &str) -> u64 {
        let injection = self.0.lock().node(name).injection.take();
        injection.map_or(0, |injection| injection.failed)
    }

    /// Limits the number of files and directories on a node's disk; `None` removes the limit.
    pub fn set_inode_limit(&self, name: &str, limit: Option<u64>) {
        self.0.lock().node(name).disk.inode_limit = limit;
    }

    /// Limits the number of files that a node has open; `None` removes the limit. Sockets are not counted.
    pub fn set_descriptor_limit(&self, name: &str, limit: Option<u64>) {
        self.0.lock().node(name).disk.descriptor_limit = limit;
    }
}

impl Node {
    fn draw(&self, state: &mut State, call: &str, socket: bool) -> io::Result<()> {
        let node = state.node(&self.name);
        let Some(injection) = node.injection.as_mut().filter(|i| i.sockets || !socket) else {
            return Ok(());
        };
        let selected = injection.calls.contains(&injection.seen);
        injection.seen += 1;
        if !selected || node.chance.random_range(0..100) >= injection.percent {
            return Ok(());
        }
        injection.failed += 1;
        let shortage = injection.shortage;
        state.note(&self.name, format_args!("inject {call}: {shortage:?}"));
        Err(shortage.errno().into())
    }

    /// The injection point of a file call.
    pub(super) async fn file_call(&self, call: &str) -> io::Result<()> {
        self.act(|state| self.draw(state, call, false)).await
    }

    /// The injection point of a socket call.
    pub(super) fn socket_call(&self, state: &mut State, call: &str) -> io::Result<()> {
        self.draw(state, call, true)
    }
}
