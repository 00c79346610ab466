//! A caller's descriptors, working directory and mappings.

use super::reader::{parse_number, path, read};
use boomfs_client::Ino;
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};
use std::collections::BTreeSet;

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shared_writable_mappings_count() {
        let maps = b"7f01-7f02 r-xp 00000000 fd:01 41 /bin/sh\n\
            7f02-7f03 rw-s 00008000 00:2f 42 /mnt/a b\n7f03-7f04 r--s 00000000 00:2f 43 /mnt/c\n";
        assert!(parse_mapped(maps, Ino(42)));
        assert!(!parse_mapped(maps, Ino(41)));
        assert!(!parse_mapped(maps, Ino(43)), "only read");
        assert!(!parse_mapped(b"", Ino(0)));
    }
}
