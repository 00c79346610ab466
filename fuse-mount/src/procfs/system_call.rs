//! The system call behind a request.
//!
//! FUSE sends the same request for `chmod` as for `fchmod`, and the same lookup for `stat` as for `mkdir`. Where a
//! cached name makes the difference matter, the mount reads the call from `/proc`. That needs ptrace access to the
//! caller, so every user of this module has a fallback.

use super::reader::{is_visible, isolated, path};
use libc::c_long;
use std::cell::RefCell;
use std::fs::File;
use std::os::unix::fs::FileExt;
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
// The C library of these architectures uses this call for a rename without flags. Newer ones do not have it.
#[cfg(target_arch = "x86_64")]
const RENAMEAT: c_long = libc::SYS_renameat;
#[cfg(target_arch = "aarch64")]
const RENAMEAT: c_long = 38;
#[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
const RENAMEAT: c_long = c_long::MIN;
/// Replaces a number that is not from this architecture's table.
const FOREIGN: c_long = c_long::MAX;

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
    /// A recognized call with none of these purposes, such as one on a descriptor.
    Other,
    /// Any call that is not recognized, including the operations of an `io_uring`. It may have any purpose.
    Unknown,
}

/// What a system call requires of the last name of its last path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The kernel returns EEXIST if its lookup finds the name.
    New,
    /// The kernel returns ENOENT if it does not.
    Existing,
    Any,
}

/// The path arguments of a system call. A new name is in the last.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Paths(Vec<Vec<u8>>);

/// The components of a path, last first.
fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    let names = path.rsplit(|byte| *byte == b'/');
    names.filter(|name| !name.is_empty())
}

impl Paths {
    /// Whether this is the last name of the last path.
    pub(crate) fn is_target(&self, name: &[u8]) -> bool {
        self.0.last().and_then(|path| names(path).next()) == Some(name)
    }

    /// Whether any path has this component.
    pub(crate) fn contains(&self, name: &[u8]) -> bool {
        self.0
            .iter()
            .flat_map(|path| names(path))
            .any(|one| one == name)
    }

    /// Whether exactly one component has this name.
    pub(crate) fn is_unique(&self, name: &[u8]) -> bool {
        let all = self.0.iter().flat_map(|path| names(path));
        all.filter(|one| *one == name).count() == 1
    }

    /// Whether the name ends a path, and no path leads through it.
    pub(crate) fn is_only_last(&self, name: &[u8]) -> bool {
        let mut passed = self.0.iter().flat_map(|path| names(path).skip(1));
        self.contains(name) && !passed.any(|one| one == name)
    }
}

/// One invocation: the number, the arguments, the stack pointer and the program counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SystemCall {
    number: c_long,
    words: Vec<u64>,
}

/// The number and arguments of the system call that a thread sleeps in, or `running`; `None` if it is not visible.
fn system_call_line(thread: u32) -> Option<String> {
    thread_local! {
        /// Opening the file costs several times as much as reading it, and one caller often sends many requests.
        static LAST: RefCell<Option<(u32, File)>> = const { RefCell::new(None) };
    }
    let line_of = |file: &File| {
        let mut line = [0; 256];
        let length = file.read_at(&mut line, 0).ok()?;
        Some(std::str::from_utf8(line.get(..length)?).ok()?.to_owned())
    };
    LAST.with_borrow_mut(|last| {
        let kept = last
            .as_ref()
            .filter(|(known, _)| *known == thread && is_visible(thread));
        // The read fails if that thread has exited, even if another one has its ID now.
        kept.and_then(|(_, file)| line_of(file)).or_else(|| {
            let file = File::open(path(thread, "syscall")?).ok()?;
            line_of(&last.insert((thread, file)).1)
        })
    })
}

/// The path at this address of a thread's memory. The kernel has just read it, so its pages need no request.
fn path_at(thread: u32, mut address: u64) -> Option<Vec<u8>> {
    const BLOCK: u64 = 256;
    let (memory, mut text) = (File::open(path(thread, "mem")?).ok()?, Vec::new());
    while text.len() < libc::PATH_MAX as usize {
        // An aligned block never reaches into a later page, which could be a mapping of a file on this mount.
        let mut block = vec![0; usize::try_from(BLOCK - address % BLOCK).ok()?];
        memory.read_exact_at(&mut block, address).ok()?;
        let end = block.iter().position(|byte| *byte == 0);
        text.extend(block.iter().take(end.unwrap_or(usize::MAX)));
        if end.is_some() {
            return Some(text);
        }
        address += block.len() as u64;
    }
    None
}

/// The system call that a thread sleeps in; `None` if it is running, not visible or has other numbers.
fn system_call(thread: u32) -> Option<i64> {
    let call = SystemCall::parse(&system_call_line(thread)?)?;
    Some(call.number).filter(|number| *number != FOREIGN)
}

/// Whether a thread may be in a write system call. True if it is running or not visible.
pub(crate) fn may_write(thread: u32) -> bool {
    const WRITE: [i64; 9] = [
        libc::SYS_write,
        libc::SYS_writev,
        libc::SYS_pwrite64,
        libc::SYS_pwritev,
        libc::SYS_pwritev2,
        libc::SYS_sendfile,
        libc::SYS_splice,
        libc::SYS_io_submit,
        libc::SYS_io_uring_enter,
    ];
    system_call(thread).is_none_or(|call| WRITE.contains(&call))
}

enum Reading {
    Sleeping(SystemCall),
    Running,
    Invisible,
}

fn read(thread: u32) -> Reading {
    match system_call_line(thread) {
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

    /// Whether the thread is visible, and its call passes the test or is not known yet.
    pub(crate) fn may_match(thread: u32, test: impl Fn(&SystemCall) -> bool) -> bool {
        match read(thread) {
            Reading::Sleeping(call) => test(&call),
            Reading::Running => true,
            Reading::Invisible => false,
        }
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
        let words: Vec<u64> = words.map(hexadecimal).collect::<Option<_>>()?;
        // A 32-bit program numbers its calls differently. A worker of the kernel has no user stack and makes no calls.
        let is_foreign = matches!(words[..], [_, _, _, _, _, _, stack, _] if stack >> 32 == 0);
        let number = if is_foreign { FOREIGN } else { number };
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
            libc::SYS_openat
            | libc::SYS_renameat2
            | libc::SYS_execve
            | libc::SYS_execveat
            | libc::SYS_chdir
            | libc::SYS_statfs
            | libc::SYS_inotify_add_watch
            | libc::SYS_connect
            | libc::SYS_utimensat
            | SETXATTRAT
            | REMOVEXATTRAT
            | libc::SYS_fchmod
            | libc::SYS_fchown
            | libc::SYS_ftruncate
            | libc::SYS_fsetxattr
            | libc::SYS_fremovexattr => Purpose::Other,
            // These remove set-id bits and file capabilities.
            libc::SYS_write
            | libc::SYS_writev
            | libc::SYS_pwrite64
            | libc::SYS_pwritev
            | libc::SYS_pwritev2
            | libc::SYS_sendfile
            | libc::SYS_splice
            | libc::SYS_copy_file_range
            | libc::SYS_fallocate => Purpose::Other,
            _ => self.legacy_purpose(),
        }
    }

    /// The positions of the paths among the arguments of a call that can change entries, and what it does to the last.
    fn path_arguments(&self) -> (&'static [usize], Target) {
        let open = |flags| match (
            self.has_flag(flags, libc::O_CREAT),
            self.has_flag(flags, libc::O_EXCL),
        ) {
            (true, true) => Target::New,
            (true, false) => Target::Any,
            (false, _) => Target::Existing,
        };
        let replaces = !self.has_flag(4, libc::RENAME_NOREPLACE.cast_signed());
        match self.number {
            libc::SYS_openat => (&[1], open(2)),
            libc::SYS_mkdirat | libc::SYS_mknodat => (&[1], Target::New),
            libc::SYS_symlinkat => (&[2], Target::New),
            libc::SYS_unlinkat => (&[1], Target::Existing),
            libc::SYS_renameat2 if replaces => (&[1, 3], Target::Any),
            libc::SYS_linkat | libc::SYS_renameat2 => (&[1, 3], Target::New),
            RENAMEAT => (&[1, 3], Target::Any),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_open => (&[0], open(1)),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_mkdir | libc::SYS_mknod => (&[0], Target::New),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_symlink => (&[1], Target::New),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_link => (&[0, 1], Target::New),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_creat => (&[0], Target::Any),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_rename => (&[0, 1], Target::Any),
            #[cfg(target_arch = "x86_64")]
            libc::SYS_unlink | libc::SYS_rmdir => (&[0], Target::Existing),
            _ => (&[], Target::Any),
        }
    }

    /// What the call requires of its last name.
    pub(crate) fn target(&self) -> Target {
        match self.purpose() {
            Purpose::Inspect | Purpose::Change => Target::Existing,
            _ => self.path_arguments().1,
        }
    }

    pub(crate) fn is_unknown(&self) -> bool {
        self.purpose() == Purpose::Unknown
    }

    pub(crate) fn renames(&self) -> bool {
        self.purpose() != Purpose::Add && self.has_two_paths()
    }

    pub(crate) fn has_two_paths(&self) -> bool {
        self.path_arguments().0.len() == 2
    }

    /// The paths of a call that can change entries; none for other calls, or if the thread's memory cannot be read.
    pub(crate) async fn paths(&self, thread: u32) -> Paths {
        let positions = self.path_arguments().0.iter();
        let addresses = Vec::from_iter(positions.map(|at| self.argument(*at)));
        if addresses.is_empty() {
            return Paths::default();
        }
        let read = move || addresses.iter().map(|at| path_at(thread, *at)).collect();
        // The read waits for the process's memory map, whose holder may be waiting for a reply from this mount.
        Paths(isolated(read).await.unwrap_or_default())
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
            libc::SYS_open | libc::SYS_creat | libc::SYS_rmdir | libc::SYS_futimesat => {
                Purpose::Other
            }
            _ => Purpose::Unknown,
        }
    }

    #[cfg(not(target_arch = "x86_64"))]
    fn legacy_purpose(&self) -> Purpose {
        match self.number {
            RENAMEAT => Purpose::Other,
            _ => Purpose::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_that_sleeps_in_another_call_does_not_write() {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let (tell, told) = std::sync::mpsc::channel();
        let sleeper = std::thread::spawn(move || {
            let me = std::fs::read_link("/proc/thread-self").unwrap();
            let thread = me.file_name().unwrap().to_str().unwrap();
            tell.send(thread.parse::<u32>().unwrap()).unwrap();
            std::io::Read::read(&mut reader, &mut [0]).unwrap()
        });
        let thread = told.recv().unwrap();
        while system_call(thread) != Some(libc::SYS_read) {
            assert!(!sleeper.is_finished());
            std::thread::yield_now();
        }
        assert!(!may_write(thread));
        drop(writer);
        assert_eq!(sleeper.join().unwrap(), 0);
        // An exited thread is not visible, but it stays in /proc briefly after being joined.
        while !may_write(thread) {
            std::thread::yield_now();
        }
    }

    #[test]
    fn arguments_decide_the_purpose() {
        for (number, arguments, purpose) in [
            (libc::SYS_openat, "0xffffff9c 0x7f00 0x41", Purpose::Open),
            (libc::SYS_openat, "0xffffff9c 0x7f00 0xc1", Purpose::Other),
            (libc::SYS_utimensat, "0x3 0x7f00 0x0", Purpose::Change),
            (libc::SYS_utimensat, "0x3 0x0 0x0", Purpose::Other),
            (SETXATTRAT, "0x3 0x7f00 0x1000", Purpose::Other),
            (libc::SYS_fchmod, "0x3 0x1a4", Purpose::Other),
            (libc::SYS_openat2, "0x3 0x7f00 0x7f10", Purpose::Unknown),
            (100_000, "0x3", Purpose::Unknown),
            (
                libc::SYS_fchownat,
                "0x3 0x0 0x0 0x0 0x0 0x0 0xffd01000 0xf7f01000",
                Purpose::Unknown,
            ),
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

    #[test]
    fn a_name_is_located_in_the_paths() {
        let paths = Paths(vec![b"/a/b//c".to_vec(), b"../c/b/d/".to_vec()]);
        let roles = |name| {
            (
                paths.contains(name),
                paths.is_only_last(name),
                paths.is_target(name),
            )
        };
        assert_eq!(roles(b"c"), (true, false, false));
        assert_eq!(roles(b"d"), (true, true, true));
        assert_eq!(roles(b"e"), (false, false, false));
    }
}
