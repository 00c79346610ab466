//! Facts about a caller that FUSE requests do not carry. No other module reads a caller's files in `/proc`.
//!
//! Every fact is optional. A thread outside the mount's PID namespace has the ID 0 and is not visible at all, and most
//! files need ptrace access.
//!
//! **Invariant:** a read that can block runs through `reader::isolated`, or the client's equivalent. Most files of a
//! process need a lock that `exec` holds while it closes descriptors, and so waits for this mount. `maps` and `mem` also
//! need the lock of the memory map. The others may be read directly only while their thread waits for the reply to a
//! request other than a flush, because `exec` takes its lock after all other threads of the process have exited.
//!
//! *Exec* is the process's `exec_update_lock`, and *map* its `mmap_lock`.
//!
//! | Files in `/proc/PID` | Purpose | Kernel locks | Needs ptrace access | Without them |
//! |---|---|---|---|---|
//! | `status`, `ns/user`, `uid_map`, `gid_map` | Groups and capabilities | Exec, depending on the kernel | No; `uid_map` replaces `ns/user` | The NameNode accepts the kernel's permission check (S21). |
//! | `status`, `stat` | Whether a signal is fatal | Exec | No | Safe calls fail with EINTR, and others time out (S28). |
//! | `status` of it and its ancestors | The locks under which it changes files | Exec, depending on the kernel | No | The locks of all invisible processes count (S45). |
//! | `stat` | Whether the caller is the NFS server | Exec | No | It counts as a program, and can get ESTALE. |
//! | `syscall` | The call behind a request | Exec | Yes | The exceptions of S44 apply, and lookups use no prefetched pages. |
//! | `syscall` | Whether an append has a second part | Exec | Yes | A recall waits for up to 5 s instead of 1 s (S9). |
//! | `mem` | The paths of a call that has met an outdated name | Exec, map | Yes | The exceptions of S44 apply. |
//! | `fdinfo`, `cwd` | Whether such a call uses a descriptor | Exec | Yes | The descriptors of all processes count. |
//! | `fdinfo` | The files to revalidate after a lock, if others are open | Exec, depending on the kernel | Yes | All open files are revalidated. |
//! | `maps` | Whether a locked file is mapped | Exec, map | Yes | Only files named `*-shm` count as mapped (S33). |
//! | `maps` of all processes | The files to write back before a snapshot | Exec, map | Yes | The pages of all files that are open for writing are written and dropped. |
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

mod credentials;
mod files;
mod lineage;
mod reader;
mod system_call;
mod task;

pub(crate) use credentials::{Credentials, credentials, credentials_of_running};
pub(crate) use files::{can_start_at, has_mapped, mapped_files, open_files};
pub(crate) use lineage::lineage;
pub(crate) use reader::{after_reply, is_visible};
pub(crate) use system_call::{Paths, Purpose, SystemCall, Target, may_write};
pub(crate) use task::{is_being_killed, is_dying, is_kernel_thread};
