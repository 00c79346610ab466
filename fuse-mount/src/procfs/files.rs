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

/// The inode numbers, on any filesystem, that visible processes have mapped shared. A read-only mapping may have been
/// writable. `None` if a process cannot be inspected.
pub(crate) async fn mapped_files() -> Option<BTreeSet<Ino>> {
    super::reader::isolated(|| {
        let mut all = BTreeSet::new();
        for entry in std::fs::read_dir("/proc").ok()?.flatten() {
            let Ok(pid) = entry.file_name().to_string_lossy().parse() else {
                continue;
            };
            match read(pid, "maps") {
                Some(maps) => all.extend(shared_mappings(&maps).map(|(ino, _)| ino)),
                None if entry.path().exists() => return None,
                None => {}
            }
        }
        Some(all)
    })
    .await
}

/// The inode of each shared mapping, and whether it is writable.
fn shared_mappings(maps: &[u8]) -> impl Iterator<Item = (Ino, bool)> {
    maps.split(|byte| *byte == b'\n').filter_map(|line| {
        // The fields are address, permissions, offset, device, inode and path.
        let mut words = line.split(u8::is_ascii_whitespace).skip(1);
        let [_, write, _, b's'] = words.next()? else {
            return None;
        };
        let number = std::str::from_utf8(words.nth(2)?).ok()?.parse().ok()?;
        Some((Ino(number), *write == b'w'))
    })
}

fn parse_mapped(maps: &[u8], ino: Ino) -> bool {
    shared_mappings(maps).any(|mapping| mapping == (ino, true))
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
