//! Conversions between boomfs and fuser types.

use boomfs_client::{Attr, Ino, Kind, SetTime};
use fuser::{Errno, FileAttr, FileType, INodeNo, OpenAccMode, OpenFlags, RenameFlags, TimeOrNow};
use rustix::fs::OFlags;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum length of a file name in bytes, as on ext4.
pub(crate) const NAME_MAX: usize = 255;
/// `st_blksize`, which stdio uses as its buffer size.
const IO_SIZE: u32 = 64 << 10;
/// Unit of `st_blocks`, bytes.
const SECTOR: u64 = 512;

pub(crate) fn file_attr(attr: &Attr) -> FileAttr {
    FileAttr {
        ino: INodeNo(attr.ino.0),
        size: attr.size,
        blocks: attr.allocated.div_ceil(SECTOR),
        atime: system_time(attr.atime_ns),
        mtime: system_time(attr.mtime_ns),
        ctime: system_time(attr.ctime_ns),
        crtime: system_time(attr.crtime_ns),
        kind: file_type(attr.kind),
        perm: u16::try_from(attr.mode & 0o7777).unwrap_or_default(),
        nlink: attr.nlink,
        uid: attr.uid,
        gid: attr.gid,
        // Stored as mknod passed it, in the kernel's 32-bit encoding.
        rdev: u32::try_from(attr.rdev).unwrap_or(u32::MAX),
        blksize: IO_SIZE,
        flags: 0,
    }
}

/// Attributes of a regular file, for a reply that the kernel must not cache.
pub(crate) fn partial_file_attr(ino: Ino, size: u64, [mode, uid, gid]: [u32; 3]) -> FileAttr {
    let unknown = system_time(0);
    FileAttr {
        ino: INodeNo(ino.0),
        size,
        blocks: 0,
        atime: unknown,
        mtime: unknown,
        ctime: unknown,
        crtime: unknown,
        kind: FileType::RegularFile,
        perm: u16::try_from(mode & 0o7777).unwrap_or_default(),
        nlink: 1,
        uid,
        gid,
        rdev: 0,
        blksize: IO_SIZE,
        flags: 0,
    }
}

/// Whether using a name takes a request that can check it. The kernel follows symbolic links and opens FIFOs and
/// devices by itself.
pub(crate) fn is_checked_later(attr: &FileAttr) -> bool {
    !matches!(attr.kind, FileType::Symlink | FileType::NamedPipe) && attr.rdev == 0
}

pub(crate) fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::File => FileType::RegularFile,
        Kind::Dir => FileType::Directory,
        Kind::Symlink => FileType::Symlink,
        Kind::Fifo => FileType::NamedPipe,
        Kind::Socket => FileType::Socket,
        Kind::CharDevice => FileType::CharDevice,
        Kind::BlockDevice => FileType::BlockDevice,
    }
}

/// `None` if `mknod` cannot create that type.
pub(crate) fn mknod_kind(kind: FileType) -> Option<Kind> {
    match kind {
        FileType::RegularFile => Some(Kind::File),
        FileType::NamedPipe => Some(Kind::Fifo),
        FileType::Socket => Some(Kind::Socket),
        FileType::CharDevice => Some(Kind::CharDevice),
        FileType::BlockDevice => Some(Kind::BlockDevice),
        FileType::Directory | FileType::Symlink => None,
    }
}

/// Converts signed nanoseconds since the epoch.
fn system_time(ns: i64) -> SystemTime {
    let distance = Duration::from_nanos(ns.unsigned_abs());
    let time = if ns >= 0 {
        UNIX_EPOCH.checked_add(distance)
    } else {
        UNIX_EPOCH.checked_sub(distance)
    };
    time.unwrap_or(UNIX_EPOCH)
}

/// Clamps the time to the range of 64-bit nanoseconds (the years 1677 to 2262).
pub(crate) fn set_time(time: TimeOrNow) -> SetTime {
    match time {
        TimeOrNow::Now => SetTime::Now,
        TimeOrNow::SpecificTime(time) => SetTime::At(match time.duration_since(UNIX_EPOCH) {
            Ok(after) => i64::try_from(after.as_nanos()).unwrap_or(i64::MAX),
            Err(before) => {
                let distance = i128::try_from(before.duration().as_nanos()).unwrap_or(i128::MAX);
                i64::try_from(-distance).unwrap_or(i64::MIN)
            }
        }),
    }
}

/// The flags of `open` that matter here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OpenMode {
    /// As the kernel has passed them.
    pub flags: i32,
    /// `O_WRONLY` or `O_RDWR`.
    pub write: bool,
    pub write_only: bool,
    pub append: bool,
    pub truncate: bool,
    pub exclusive: bool,
    pub direct: bool,
    /// The kernel opens a program to run it.
    pub executes: bool,
    /// `O_DSYNC` or `O_SYNC`: data is durable when a write returns.
    pub sync: bool,
    /// `O_SYNC`: the modification time is durable too.
    pub sync_time: bool,
    /// Its reads are reported: it can read the old contents.
    pub is_read: bool,
    /// `O_NOATIME`. Its reads are reported all the same, because overlayfs opens all its files that way.
    pub keeps_atime: bool,
}

/// The kernel's own open flag for `execve`.
const FMODE_EXEC: i32 = 0x20;

impl OpenMode {
    /// Whether the handle can back a shared writable mapping.
    pub(crate) fn can_store(&self) -> bool {
        self.write && !self.write_only
    }

    pub(crate) fn new(flags: OpenFlags) -> OpenMode {
        let set = |flag: OFlags| flags.0.cast_unsigned() & flag.bits() != 0;
        OpenMode {
            flags: flags.0,
            write: flags.acc_mode() != OpenAccMode::O_RDONLY,
            write_only: flags.acc_mode() == OpenAccMode::O_WRONLY,
            append: set(OFlags::APPEND),
            truncate: set(OFlags::TRUNC),
            exclusive: set(OFlags::EXCL),
            direct: set(OFlags::DIRECT),
            executes: flags.0 & FMODE_EXEC != 0,
            // O_SYNC includes the O_DSYNC bit.
            sync: flags.0 & libc::O_DSYNC != 0,
            sync_time: flags.0 & libc::O_SYNC & !libc::O_DSYNC != 0,
            is_read: flags.acc_mode() != OpenAccMode::O_WRONLY && !set(OFlags::TRUNC),
            keeps_atime: set(OFlags::NOATIME),
        }
    }
}

/// `renameat2` flags as (no_replace, exchange); `None` if they are unsupported or conflict.
pub(crate) fn rename_flags(flags: RenameFlags) -> Option<(bool, bool)> {
    let no_replace = flags.contains(RenameFlags::RENAME_NOREPLACE);
    let exchange = flags.contains(RenameFlags::RENAME_EXCHANGE);
    let known = RenameFlags::RENAME_NOREPLACE | RenameFlags::RENAME_EXCHANGE;
    (flags.bits() & !known.bits() == 0 && !(no_replace && exchange))
        .then_some((no_replace, exchange))
}

/// Converts a client errno for the kernel. Invalid values become EIO, and so does ENOSYS, which would make the kernel
/// disable the operation for the whole mount.
pub(crate) fn errno(number: i32) -> Errno {
    match number {
        1..=4095 if number != rustix::io::Errno::NOSYS.raw_os_error() => Errno::from_i32(number),
        _ => Errno::EIO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_client::Ino;

    fn attr() -> Attr {
        Attr {
            ino: Ino(7),
            kind: Kind::File,
            mode: 0o4755,
            uid: 1,
            gid: 2,
            size: 1000,
            allocated: 513,
            nlink: 3,
            rdev: 0x801,
            atime_ns: 1_500_000_000,
            mtime_ns: -1_500_000_000,
            ctime_ns: 3,
            crtime_ns: 4,
            block_size: 64 << 20,
            replication: 3,
            contents: 5,
            extended: false,
        }
    }

    #[test]
    fn attributes_convert() {
        let got = file_attr(&attr());
        assert_eq!(
            (got.ino, got.size, got.blocks, got.nlink),
            (INodeNo(7), 1000, 2, 3)
        );
        assert_eq!(
            (got.perm, got.kind, got.uid, got.gid, got.rdev),
            (0o4755, FileType::RegularFile, 1, 2, 0x801)
        );
        assert_eq!(got.atime, UNIX_EPOCH + Duration::from_millis(1500));
        assert_eq!(got.mtime, UNIX_EPOCH - Duration::from_millis(1500));
    }

    #[test]
    fn times_before_the_epoch_round_trip() {
        // Seconds, mostly before the epoch, and nanoseconds after them, as the kernel has it.
        let at = |secs: i64, nanos: u32| -> TimeOrNow {
            let after = Duration::from_nanos(nanos.into());
            TimeOrNow::SpecificTime(if secs >= 0 {
                UNIX_EPOCH + Duration::from_secs(secs.unsigned_abs()) + after
            } else {
                UNIX_EPOCH - Duration::from_secs(secs.unsigned_abs()) + after
            })
        };
        assert_eq!(set_time(at(1, 5)), SetTime::At(1_000_000_005));
        assert_eq!(set_time(at(0, 0)), SetTime::At(0));
        assert_eq!(set_time(at(-1, 0)), SetTime::At(-1_000_000_000));
        assert_eq!(set_time(at(-2, 800_000_000)), SetTime::At(-1_200_000_000));
        assert_eq!(set_time(at(-1, 999_999_999)), SetTime::At(-1));
        assert_eq!(set_time(at(1 << 40, 0)), SetTime::At(i64::MAX));
        assert_eq!(set_time(at(-(1 << 40), 0)), SetTime::At(i64::MIN));
        assert_eq!(set_time(TimeOrNow::Now), SetTime::Now);
        for ns in [0, 1, -1, 1_999_999_999, -1_999_999_999, i64::MAX, i64::MIN] {
            let time = system_time(ns);
            let back = match time.duration_since(UNIX_EPOCH) {
                Ok(after) => i128::try_from(after.as_nanos()).unwrap(),
                Err(before) => -i128::try_from(before.duration().as_nanos()).unwrap(),
            };
            assert_eq!(back, i128::from(ns));
        }
    }

    #[test]
    fn open_flags_convert() {
        let open = |flags: OFlags| {
            let mut mode = OpenMode::new(OpenFlags(flags.bits().cast_signed()));
            assert_eq!(std::mem::take(&mut mode.flags), flags.bits().cast_signed());
            mode
        };
        assert!(open(OFlags::NOATIME).is_read && open(OFlags::NOATIME).keeps_atime);
        assert!(open(OFlags::RDONLY).is_read && !open(OFlags::RDWR | OFlags::TRUNC).is_read);
        assert_eq!(
            open(OFlags::RDWR),
            OpenMode {
                write: true,
                is_read: true,
                ..OpenMode::default()
            }
        );
        assert_eq!(
            open(OFlags::WRONLY | OFlags::APPEND | OFlags::SYNC),
            OpenMode {
                write: true,
                write_only: true,
                append: true,
                sync: true,
                sync_time: true,
                ..OpenMode::default()
            }
        );
        assert_eq!(
            open(
                OFlags::WRONLY
                    | OFlags::CREATE
                    | OFlags::EXCL
                    | OFlags::TRUNC
                    | OFlags::from_bits_retain(libc::O_DSYNC.cast_unsigned())
            ),
            OpenMode {
                write: true,
                write_only: true,
                truncate: true,
                exclusive: true,
                sync: true,
                ..OpenMode::default()
            }
        );
        assert!(open(OFlags::DIRECT).direct && !open(OFlags::RDONLY).direct);
    }

    #[test]
    fn rename_flags_convert() {
        assert_eq!(rename_flags(RenameFlags::empty()), Some((false, false)));
        assert_eq!(
            rename_flags(RenameFlags::RENAME_NOREPLACE),
            Some((true, false))
        );
        assert_eq!(
            rename_flags(RenameFlags::RENAME_EXCHANGE),
            Some((false, true))
        );
        assert_eq!(rename_flags(RenameFlags::RENAME_WHITEOUT), None);
        assert_eq!(
            rename_flags(RenameFlags::RENAME_NOREPLACE | RenameFlags::RENAME_EXCHANGE),
            None
        );
        assert_eq!(rename_flags(RenameFlags::from_bits_retain(1 << 20)), None);
    }

    #[test]
    fn node_kinds_convert() {
        assert_eq!(mknod_kind(FileType::RegularFile), Some(Kind::File));
        assert_eq!(mknod_kind(FileType::NamedPipe), Some(Kind::Fifo));
        assert_eq!(mknod_kind(FileType::CharDevice), Some(Kind::CharDevice));
        assert_eq!(mknod_kind(FileType::BlockDevice), Some(Kind::BlockDevice));
        assert_eq!(mknod_kind(FileType::Socket), Some(Kind::Socket));
        assert_eq!(mknod_kind(FileType::Directory), None);
        assert_eq!(mknod_kind(FileType::Symlink), None);
    }

    #[test]
    fn errors_keep_client_errno_or_become_eio() {
        assert_eq!(errno(2).code(), 2);
        assert_eq!(errno(110).code(), 110);
        assert_eq!(errno(38).code(), Errno::EIO.code());
        assert_eq!(errno(0).code(), Errno::EIO.code());
        assert_eq!(errno(-2).code(), Errno::EIO.code());
        assert_eq!(errno(5000).code(), Errno::EIO.code());
    }
}
