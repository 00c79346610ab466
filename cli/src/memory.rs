//! The resident memory of this process, and its use of transparent huge pages.
//!
//! Each partly used huge page is resident as a whole, which costs a server tens of MiB however little it stores. A host
//! runs one DataNode for each disk, so that adds up. A large NameNode does need huge pages: when it is killed, Linux
//! frees its memory page by page before its peers see the connections close.

use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use std::time::Duration;

/// The resident size from which a server uses huge pages.
pub(crate) const LARGE_BYTES: u64 = 512 << 20;

pub(crate) fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let size = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = size.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib * 1024)
}

/// Disables huge pages until the process has this resident size. If it was started without them, they stay disabled.
pub(crate) fn defer_huge_pages(until_bytes: u64) {
    if transparent_huge_pages_are_disabled() != Ok(false) {
        return;
    }
    let disable = |is_disabled| {
        if let Err(why) = disable_transparent_huge_pages(is_disabled) {
            tracing::debug!("cannot control the use of huge pages: {why}");
        }
    };
    let watch = move || {
        while resident_bytes().is_some_and(|bytes| bytes < until_bytes) {
            std::thread::sleep(Duration::from_secs(1));
        }
        disable(false);
    };
    disable(true);
    let thread = std::thread::Builder::new().name("boomfs-memory".into());
    if thread.spawn(watch).is_err() {
        disable(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Instant;

    #[test]
    fn huge_pages_are_disabled_until_the_process_has_grown() {
        let status = || std::fs::read_to_string("/proc/self/status").unwrap();
        disable_transparent_huge_pages(false).unwrap();
        defer_huge_pages(resident_bytes().unwrap() + (256 << 20));
        assert!(status().contains("THP_enabled:\t0"));

        let heap = std::hint::black_box(vec![1_u8; 512 << 20]);
        let deadline = Instant::now() + Duration::from_secs(60);
        while transparent_huge_pages_are_disabled().unwrap() {
            assert!(Instant::now() < deadline, "{}", status());
            std::thread::sleep(Duration::from_millis(50));
        }
        drop(heap);
    }
}
