//! Facts about a caller that FUSE requests do not carry. No other module reads a caller's files in `/proc`.
//!
//! Every fact is optional. A thread outside the mount's PID namespace has the ID 0 and is not visible at all, and most
//! files need ptrace access. ARCHITECTURE.md lists each use with its kernel locks and its fallback.
//!
//! **Invariant:** a read that can block runs through `reader::isolated`, or the client's equivalent. Most files of a
//! process need a lock that `exec` holds while it closes descriptors, and so waits for this mount. `maps` and `mem` also
//! need the lock of the memory map. The others may be read directly only while their thread waits for the reply to a
//! request other than a flush, because `exec` takes its lock after all other threads of the process have exited.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

mod credentials;
mod files;
mod reader;
mod system_call;
mod task;

pub(crate) use credentials::{Credentials, credentials, credentials_of_running};
pub(crate) use files::{can_start_at, has_mapped, mapped_files, open_files};
pub(crate) use reader::{after_reply, is_visible};
pub(crate) use system_call::{Paths, Purpose, SystemCall, Target, may_write};
pub(crate) use task::{is_being_killed, is_dying, is_kernel_thread};
