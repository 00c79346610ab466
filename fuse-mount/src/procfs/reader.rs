//! Reads and parses the files of a thread.

use boomfs_io::Io;
use std::sync::LazyLock;
use std::time::Duration;

/// How long a request waits for a read that can block.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// Set while an operation continues after its reply.
    static ANSWERED: ();
}

/// Runs reads that can block. `None` if they do, as for a thread that is not visible.
pub(super) async fn isolated<T: Send + 'static>(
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

pub(crate) fn is_visible(thread: u32) -> bool {
    thread != 0 && *IS_OURS && ANSWERED.try_get().is_err()
}

/// Whether `/proc` belongs to this process's pid namespace. If not, the ids in requests name unrelated processes there.
static IS_OURS: LazyLock<bool> = LazyLock::new(|| {
    let status = std::fs::read("/proc/self/status");
    status.is_ok_and(|status| parse_list(&status, b"NSpid:").len() <= 1)
});

pub(super) fn path(thread: u32, name: &str) -> Option<String> {
    is_visible(thread).then(|| format!("/proc/{thread}/{name}"))
}

pub(super) fn read(thread: u32, name: &str) -> Option<Vec<u8>> {
    std::fs::read(path(thread, name)?).ok()
}

/// Parses the number on the line that starts with `name`.
pub(super) fn parse_number(text: &[u8], name: &[u8], radix: u32) -> Option<u64> {
    let mut lines = text.split(|byte| *byte == b'\n');
    let digits = lines.find_map(|line| line.strip_prefix(name))?;
    u64::from_str_radix(std::str::from_utf8(digits).ok()?.trim(), radix).ok()
}

pub(super) fn parse_list(status: &[u8], name: &[u8]) -> Vec<u32> {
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
