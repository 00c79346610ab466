//! The kernel features and limits that a mount requests.

use fuser::{InitFlags, KernelConfig};

/// Maximum bytes per write request, equal to the kernel's own limit.
const MAX_WRITE: u32 = 1 << 20;
/// Maximum outstanding background requests, such as readahead.
const MAX_BACKGROUND: u16 = 64;

/// The kernel features to request.
///
/// The writeback cache is omitted because the kernel would own sizes and times. AUTO_INVAL_DATA is omitted because it
/// drops pages that this mount wrote; versions are compared at open instead.
///
/// POSIX_ACL needs DONT_MASK, since a default ACL replaces the umask. HANDLE_KILLPRIV_V2 makes the mount clear set-id
/// bits and capabilities, which saves a getxattr request before every write.
const INIT_FLAGS: [InitFlags; 12] = [
    InitFlags::FUSE_EXPORT_SUPPORT,
    InitFlags::FUSE_ATOMIC_O_TRUNC,
    InitFlags::FUSE_ASYNC_DIO,
    InitFlags::FUSE_PARALLEL_DIROPS,
    InitFlags::FUSE_DO_READDIRPLUS,
    InitFlags::FUSE_READDIRPLUS_AUTO,
    InitFlags::FUSE_CACHE_SYMLINKS,
    InitFlags::FUSE_POSIX_LOCKS,
    InitFlags::FUSE_FLOCK_LOCKS,
    InitFlags::FUSE_POSIX_ACL,
    InitFlags::FUSE_DONT_MASK,
    InitFlags::FUSE_HANDLE_KILLPRIV_V2,
];

pub(crate) fn request(config: &mut KernelConfig, wants_syncfs: bool) {
    if wants_syncfs {
        let _ = config.add_capabilities(InitFlags::FUSE_HAS_SYNCFS);
    }
    for flag in INIT_FLAGS {
        // All of these are optional on older kernels.
        let _ = config.add_capabilities(flag);
    }
    let _ = config.set_max_write(MAX_WRITE);
    let _ = config.set_max_background(MAX_BACKGROUND);
}
