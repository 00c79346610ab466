//! A caller's signals and task flags.

use super::reader::{isolated, parse_number, read};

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
}
