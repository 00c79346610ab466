//! The system call behind a request.
//!
//! FUSE sends the same request for `chmod` as for `fchmod`, and the same lookup for `stat` as for `mkdir`. Where a
//! cached name makes the difference matter, the mount reads the call from `/proc`. That needs ptrace access to the
//! caller, so every user of this module has a fallback.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::procfs;
use libc::c_long;
use std::time::Duration;

/// A caller is still running for a moment after it has sent a request, and may need this thread's processor. Yielding
/// instead of sleeping would give a whole time slice to other programs.
const PEEKS: usize = 3;
const PEEK_INTERVAL: Duration = Duration::from_micros(10);
/// Where the answer is essential, a busy machine gets more time.
const POLLS: usize = 500;
const POLL_INTERVAL: Duration = Duration::from_millis(1);

// These have the same numbers on all architectures, and are missing from `libc` on some.
const FCHMODAT2: c_long = 452;
const SETXATTRAT: c_long = 463;
const REMOVEXATTRAT: c_long = 466;

/// What a system call does with a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Reads attributes.
    Inspect,
    /// Opens a file that may exist.
    Open,
    /// Adds a name. The kernel does not retry if the lookup of that name fails with ESTALE.
    Add,
    /// Adds the name of a socket. The kernel does not retry at all.
    Bind,
    /// Changes attributes.
    Change,
    /// Removes a name, or renames it and replaces any file that has the new name.
    Remove,
    /// Any operation of an `io_uring`.
    Unknown,
    /// Everything else, including all calls on descriptors.
    Other,
}

/// One invocation: the number, the arguments, the stack pointer and the program counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SystemCall {
    number: c_long,
    words: Vec<u64>,
}

enum Reading {
    Sleeping(SystemCall),
    Running,
    Invisible,
}

fn read(thread: u32) -> Reading {
    match procfs::system_call_line(thread) {
        Some(line) => SystemCall::parse(&line).map_or(Reading::Running, Reading::Sleeping),
        None => Reading::Invisible,
    }
}

impl SystemCall {
    /// The call of a thread that waits for a reply, if that is known without delay.
    pub(crate) fn peek(thread: u32) -> Option<SystemCall> {
        for _ in 0..PEEKS {
            match read(thread) {
                Reading::Sleeping(call) => return Some(call),
                Reading::Running => std::thread::sleep(PEEK_INTERVAL),
                Reading::Invisible => break,
            }
        }
        None
    }

    /// The call of a thread that waits for a reply; `None` if the thread is not visible.
    pub(crate) async fn of(thread: u32) -> Option<SystemCall> {
        for _ in 0..POLLS {
            match read(thread) {
                Reading::Sleeping(call) => return Some(call),
                Reading::Running => tokio::time::sleep(POLL_INTERVAL).await,
                Reading::Invisible => break,
            }
        }
        None
    }

    pub(crate) fn parse(line: &str) -> Option<SystemCall> {
        let mut words = line.split_ascii_whitespace();
        let number = words.next()?.parse().ok()?;
        let hexadecimal = |word: &str| u64::from_str_radix(word.strip_prefix("0x")?, 16).ok();
        let words = words.map(hexadecimal).collect::<Option<_>>()?;
        Some(SystemCall { number, words })
    }

    fn argument(&self, at: usize) -> u64 {
        self.words.get(at).copied().unwrap_or(0)
    }

    fn has_flag(&self, at: usize, flag: i32) -> bool {
        self.argument(at) & u64::from(flag.cast_unsigned()) != 0
    }

    pub(crate) fn purpose(&self) -> Purpose {
        match self.number {
            libc::SYS_newfstatat
            | libc::SYS_statx
            | libc::SYS_faccessat
            | libc::SYS_faccessat2
            | libc::SYS_readlinkat
            | libc::SYS_getxattr
            | libc::SYS_lgetxattr
            | libc::SYS_listxattr
            | libc::SYS_llistxattr => Purpose::Inspect,
            libc::SYS_openat if !self.has_flag(2, libc::O_EXCL) => Purpose::Open,
            libc::SYS_mkdirat | libc::SYS_mknodat | libc::SYS_symlinkat | libc::SYS_linkat => {
                Purpose::Add
            }
            libc::SYS_bind => Purpose::Bind,
            libc::SYS_unlinkat => Purpose::Remove,
            libc::SYS_renameat2 if self.argument(4) == 0 => Purpose::Remove,
            libc::SYS_fchmodat
            | FCHMODAT2
            | libc::SYS_fchownat
            | libc::SYS_truncate
            | libc::SYS_setxattr
            | libc::SYS_lsetxattr
            | libc::SYS_removexattr
            | libc::SYS_lremovexattr => Purpose::Change,
            // Without a path, this is `futimens`.
            libc::SYS_utimensat if self.argument(1) != 0 => Purpose::Change,
            SETXATTRAT | REMOVEXATTRAT if !self.has_flag(2, libc::AT_EMPTY_PATH) => Purpose::Change,
            libc::SYS_io_uring_enter => Purpose::Unknown,
            _ => self.legacy_purpose(),
        }
    }

    /// The calls that newer architectures have only in their `at` form.
    #[cfg(target_arch = "x86_64")]
    fn legacy_purpose(&self) -> Purpose {
        match self.number {
            libc::SYS_stat | libc::SYS_lstat | libc::SYS_access | libc::SYS_readlink => {
                Purpose::Inspect
            }
            libc::SYS_open if !self.has_flag(1, libc::O_EXCL) => Purpose::Open,
            libc::SYS_mkdir | libc::SYS_mknod | libc::SYS_symlink | libc::SYS_link => Purpose::Add,
            libc::SYS_unlink | libc::SYS_rename | libc::SYS_renameat => Purpose::Remove,
            libc::SYS_chmod
            | libc::SYS_chown
            | libc::SYS_lchown
            | libc::SYS_utime
            | libc::SYS_utimes => Purpose::Change,
            libc::SYS_futimesat if self.argument(1) != 0 => Purpose::Change,
            _ => Purpose::Other,
        }
    }

    #[cfg(not(target_arch = "x86_64"))]
    fn legacy_purpose(&self) -> Purpose {
        Purpose::Other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_decide_the_purpose() {
        for (number, arguments, purpose) in [
            (libc::SYS_openat, "0xffffff9c 0x7f00 0x41", Purpose::Open),
            (libc::SYS_openat, "0xffffff9c 0x7f00 0xc1", Purpose::Other),
            (libc::SYS_utimensat, "0x3 0x7f00 0x0", Purpose::Change),
            (libc::SYS_utimensat, "0x3 0x0 0x0", Purpose::Other),
            (SETXATTRAT, "0x3 0x7f00 0x1000", Purpose::Other),
            (libc::SYS_fchmod, "0x3 0x1a4", Purpose::Other),
            (
                libc::SYS_renameat2,
                "0x3 0x7f00 0x3 0x7f10 0x0",
                Purpose::Remove,
            ),
            (
                libc::SYS_renameat2,
                "0x3 0x7f00 0x3 0x7f10 0x1",
                Purpose::Other,
            ),
        ] {
            let call = SystemCall::parse(&format!("{number} {arguments}\n")).unwrap();
            assert_eq!(call.purpose(), purpose, "{call:?}");
        }
        assert_eq!(SystemCall::parse("running\n"), None);
    }
}
