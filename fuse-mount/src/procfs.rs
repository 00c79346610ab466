//! Facts about a calling thread that FUSE requests do not carry, read from `/proc`.
//!
//! A thread outside the pid namespace of the mount has the id 0 and is not visible.
//!
//! **Invariant:** a read that can block runs through [`isolated`], or the client's equivalent. Most files of a process
//! need a lock that `exec` holds while it closes descriptors, and so waits for this mount. `maps` and `mem` also need
//! the lock of the memory map. The others may be read directly only while their thread waits for the reply to a request
//! other than a flush, because `exec` takes its lock after all other threads of the process have exited.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use boomfs_client::Ino;
use boomfs_io::Io;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

/// How long a request waits for a read that can block.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// Set while an operation continues after its reply.
    static ANSWERED: ();
}

/// Runs reads that can block. `None` if they do, as for a thread that is not visible.
pub(crate) async fn isolated<T: Send + 'static>(
    read: impl FnOnce() -> Option<T> + Send + 'static,
) -> Option<T> {
    static IO: LazyLock<Io> = LazyLock::new(Io::real);
    IO.isolated(READ_TIMEOUT, read).await.flatten()
}

/// Finishes the operation of an abandoned request. Its caller is not visible any more: a thread in `exec` may have
/// taken over the ID.
pub(crate) async fn after_reply<F: Future>(work: F) -> F::Output {
    ANSWERED.scope((), work).await
}

fn is_visible(thread: u32) -> bool {
    thread != 0 && *IS_OURS && ANSWERED.try_get().is_err()
}

/// Whether `/proc` belongs to this process's pid namespace. If not, the ids in requests name unrelated processes there.
static IS_OURS: LazyLock<bool> = LazyLock::new(|| {
    let status = std::fs::read("/proc/self/status");
    status.is_ok_and(|status| parse_list(&status, b"NSpid:").len() <= 1)
});

fn path(thread: u32, name: &str) -> Option<String> {
    is_visible(thread).then(|| format!("/proc/{thread}/{name}"))
}

fn read(thread: u32, name: &str) -> Option<Vec<u8>> {
    std::fs::read(path(thread, name)?).ok()
}

/// A thread's credentials, with ids as the mount's user namespace sees them.
pub(crate) struct Credentials {
    /// Filesystem user id.
    pub uid: u32,
    /// Filesystem group id.
    pub gid: u32,
    pub groups: Vec<u32>,
    /// Effective capabilities, in the thread's own user namespace.
    pub capabilities: u64,
    /// That namespace, if it is not the mount's.
    pub namespace: Option<UserNamespace>,
}

pub(crate) struct UserNamespace {
    uids: Vec<Range<u32>>,
    gids: Vec<Range<u32>>,
}

impl Credentials {
    /// Whether the thread has a capability in the mount's user namespace.
    pub(crate) fn has(&self, capability: u64) -> bool {
        self.capabilities & capability != 0 && self.namespace.is_none()
    }

    /// Whether the thread's capabilities extend to files with this owner and group.
    pub(crate) fn maps(&self, uid: u32, gid: Option<u32>) -> bool {
        let within = |ranges: &[Range<u32>], id| ranges.iter().any(|range| range.contains(&id));
        self.namespace.as_ref().is_none_or(|ids| {
            within(&ids.uids, uid) && gid.is_none_or(|gid| within(&ids.gids, gid))
        })
    }
}

/// `None` if the thread is not visible.
pub(crate) fn credentials(thread: u32) -> Option<Credentials> {
    let status = read(thread, "status")?;
    let namespace = match shares_user_namespace(thread)? {
        true => None,
        false => Some(UserNamespace {
            uids: id_map(thread, "uid_map")?,
            gids: id_map(thread, "gid_map")?,
        }),
    };
    Some(Credentials {
        uid: *parse_list(&status, b"Uid:").last()?,
        gid: *parse_list(&status, b"Gid:").last()?,
        groups: parse_groups(&status),
        capabilities: parse_number(&status, b"CapEff:", 16)?,
        namespace,
    })
}

fn shares_user_namespace(thread: u32) -> Option<bool> {
    static OURS: LazyLock<Option<PathBuf>> =
        LazyLock::new(|| std::fs::read_link("/proc/self/ns/user").ok());
    Some(match std::fs::read_link(path(thread, "ns/user")?) {
        Ok(theirs) => Some(theirs) == *OURS,
        // Reading the link needs ptrace access; the map is public.
        Err(_) => read(thread, "uid_map") == read(std::process::id(), "uid_map"),
    })
}

fn id_map(thread: u32, name: &str) -> Option<Vec<Range<u32>>> {
    let range = |line: &[u8]| match parse_list(line, b"").as_slice() {
        &[_inside, first, count] => Some(first..first.saturating_add(count)),
        _ => None,
    };
    Some(
        read(thread, name)?
            .split(|byte| *byte == b'\n')
            .filter_map(range)
            .collect(),
    )
}

/// Whether a pending signal will terminate a thread; `None` if the thread is not visible.
pub(crate) async fn is_being_killed(thread: u32) -> Option<bool> {
    let read = move || Some(read(thread, "status").map(|status| has_fatal_signal(&status)));
    isolated(read).await.unwrap_or(Some(false))
}

/// Whether a thread has taken a fatal signal. That cannot change while it waits for a reply.
pub(crate) async fn is_dying(thread: u32) -> bool {
    isolated(move || exits_on_signal(&read(thread, "stat")?)).await == Some(true)
}

/// The signal is no longer pending while the dying thread closes its files.
fn exits_on_signal(stat: &[u8]) -> Option<bool> {
    const PF_SIGNALED: u32 = 0x400;
    Some(parse_flags(stat)? & PF_SIGNALED != 0)
}

/// False if the thread is not visible.
pub(crate) fn is_kernel_thread(thread: u32) -> bool {
    const PF_KTHREAD: u32 = 0x0020_0000;
    let flags = read(thread, "stat").and_then(|stat| parse_flags(&stat));
    flags.is_some_and(|flags| flags & PF_KTHREAD != 0)
}

fn parse_flags(stat: &[u8]) -> Option<u32> {
    let after_name = std::str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    after_name.split_ascii_whitespace().nth(6)?.parse().ok()
}

fn has_fatal_signal(status: &[u8]) -> bool {
    use libc::{SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH};
    let harmless = [
        SIGCHLD, SIGCONT, SIGSTOP, SIGTSTP, SIGTTIN, SIGTTOU, SIGURG, SIGWINCH,
    ];
    let harmless: u64 = harmless.iter().map(|signal| 1_u64 << (signal - 1)).sum();
    let set = |name| parse_number(status, name, 16).unwrap_or(0);
    let survived = harmless | set(b"SigBlk:") | set(b"SigIgn:") | set(b"SigCgt:");
    (set(b"SigPnd:") | set(b"ShdPnd:")) & !survived != 0
}

/// The number and arguments of the system call that a thread sleeps in, or `running`; `None` if it is not visible.
pub(crate) fn system_call_line(thread: u32) -> Option<String> {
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
pub(crate) fn path_at(thread: u32, mut address: u64) -> Option<Vec<u8>> {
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

/// The system call that a thread sleeps in; `None` if it is running or not visible.
fn system_call(thread: u32) -> Option<i64> {
    let text = system_call_line(thread)?;
    text.split_ascii_whitespace().next()?.parse().ok()
}

/// Whether a thread may be in a write system call. True if it is running or not visible.
pub(crate) fn may_write(thread: u32) -> bool {
    const WRITE: [i64; 8] = [
        libc::SYS_write,
        libc::SYS_writev,
        libc::SYS_pwrite64,
        libc::SYS_pwritev,
        libc::SYS_pwritev2,
        libc::SYS_sendfile,
        libc::SYS_splice,
        libc::SYS_io_uring_enter,
    ];
    system_call(thread).is_none_or(|call| WRITE.contains(&call))
}

/// Inode numbers of the files that a process has open, on any filesystem; `None` if it is not visible.
pub(crate) fn open_files(pid: u32) -> Option<BTreeSet<Ino>> {
    let files = std::fs::read_dir(path(pid, "fdinfo")?).ok()?;
    let number = |file: std::io::Result<std::fs::DirEntry>| {
        let info = std::fs::read(file.ok()?.path()).ok()?;
        parse_number(&info, b"ino:", 10).map(Ino)
    };
    Some(files.filter_map(number).collect())
}

/// Whether a thread's relative paths can start at a directory, because it is open or is the working directory. False
/// if the thread is not visible.
pub(crate) fn can_start_at(thread: u32, dir: Ino) -> bool {
    // Without the flag, this could send a request to the mount itself.
    let cached = |link| statx(CWD, link, AtFlags::STATX_DONT_SYNC, StatxFlags::INO).ok();
    let working = path(thread, "cwd").and_then(cached);
    working.is_some_and(|working| working.stx_ino == dir.0)
        || open_files(thread).is_some_and(|files| files.contains(&dir))
}

/// Parses the number on the line that starts with `name`.
fn parse_number(text: &[u8], name: &[u8], radix: u32) -> Option<u64> {
    let mut lines = text.split(|byte| *byte == b'\n');
    let digits = lines.find_map(|line| line.strip_prefix(name))?;
    u64::from_str_radix(std::str::from_utf8(digits).ok()?.trim(), radix).ok()
}

/// Whether a process has a shared writable mapping of the file. False if the process is not visible.
pub(crate) fn has_mapped(pid: u32, ino: Ino) -> bool {
    let maps = read(pid, "maps").unwrap_or_default();
    parse_mapped(&maps, ino)
}

fn parse_mapped(maps: &[u8], ino: Ino) -> bool {
    maps.split(|byte| *byte == b'\n').any(|line| {
        // The fields are address, permissions, offset, device, inode and path.
        let mut words = line.split(u8::is_ascii_whitespace).skip(1);
        let rights = words.next().unwrap_or_default();
        let number = words.nth(2).and_then(|word| std::str::from_utf8(word).ok());
        matches!(rights, [_, b'w', _, b's']) && number.and_then(|n| n.parse().ok()) == Some(ino.0)
    })
}

fn parse_groups(status: &[u8]) -> Vec<u32> {
    parse_list(status, b"Groups:")
}

fn parse_list(status: &[u8], name: &[u8]) -> Vec<u32> {
    status
        .split(|byte| *byte == b'\n')
        .find_map(|line| line.strip_prefix(name))
        .and_then(|list| std::str::from_utf8(list).ok())
        .map(|list| {
            list.split_ascii_whitespace()
                .filter_map(|number| number.parse().ok())
                .collect()
        })
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_counts_unless_it_is_blocked() {
        let status = |own, shared, blocked| {
            format!(
                "SigQ:\t0/1\nSigPnd:\t{own:016x}\nShdPnd:\t{shared:016x}\nSigBlk:\t{blocked:016x}\nSigIgn:\t0\n"
            )
        };
        assert!(has_fatal_signal(status(2, 0, 0).as_bytes()));
        assert!(has_fatal_signal(status(0, 0x4000, 2).as_bytes()));
        assert!(!has_fatal_signal(status(0, 2, 2).as_bytes()));
        assert!(!has_fatal_signal(status(0, 0, 0).as_bytes()));
        assert!(!has_fatal_signal(b""));
        assert!(!has_fatal_signal(b"ShdPnd:\t2\nSigCgt:\t2\n"), "handled");
        assert!(!has_fatal_signal(b"ShdPnd:\t40000\n"), "SIGSTOP");
    }

    #[test]
    fn a_thread_that_sleeps_in_another_call_does_not_write() {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let (reply_xattr, told) = std::sync::mpsc::channel();
        let sleeper = std::thread::spawn(move || {
            let me = std::fs::read_link("/proc/thread-self").unwrap();
            let thread = me.file_name().unwrap().to_str().unwrap();
            reply_xattr.send(thread.parse::<u32>().unwrap()).unwrap();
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
    fn only_shared_writable_mappings_count() {
        let maps = b"7f01-7f02 r-xp 00000000 fd:01 41 /bin/sh\n\
            7f02-7f03 rw-s 00008000 00:2f 42 /mnt/a b\n7f03-7f04 r--s 00000000 00:2f 43 /mnt/c\n";
        assert!(parse_mapped(maps, Ino(42)));
        assert!(!parse_mapped(maps, Ino(41)));
        assert!(!parse_mapped(maps, Ino(43)), "only read");
        assert!(!parse_mapped(b"", Ino(0)));
    }

    #[test]
    fn groups_are_read_from_status() {
        assert_eq!(
            parse_groups(b"Name:\tx\nGid:\t1\t1\t1\t1\nGroups:\t4 24 1000 \nNStgid:\t1\n"),
            [4, 24, 1000]
        );
        assert_eq!(parse_groups(b"Name:\tx\nGroups:\t \n"), Vec::<u32>::new());
        assert_eq!(parse_groups(b""), Vec::<u32>::new());
    }
}
