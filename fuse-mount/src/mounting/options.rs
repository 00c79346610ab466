//! The options of a mount.

use crate::mounting::flags::Flags;
use crate::mounting::preflight;
use rustix::mount::MountFlags;
use std::time::Duration;
use tokio::runtime::Handle;

/// Mount options.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of threads that read requests from the kernel; at least 1.
    pub n_threads: usize,
    /// Source shown by `mount` and `df`.
    pub fs_name: String,
    /// Mount read-only.
    pub read_only: bool,
    /// Let other users access the mount, subject to the kernel's permission checks. On by default where permitted: for
    /// root, or if `/etc/fuse.conf` contains `user_allow_other`.
    pub allow_other: bool,
    /// Allow access to device nodes.
    pub dev: bool,
    /// Honor setuid and setgid bits.
    pub suid: bool,
    /// Allow execution of files.
    pub exec: bool,
    /// Make every write durable on all replicas before it returns.
    pub sync: bool,
    /// How long the kernel may cache directory entries and attributes.
    pub attr_timeout: Duration,
    /// Kernel readahead in KiB; 0 keeps the default. Takes effect only for root.
    pub readahead_kb: u32,
    /// The runtime that serves requests; `None`: the current one.
    pub runtime: Option<Handle>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            n_threads: std::thread::available_parallelism().map_or(2, |n| n.get().clamp(2, 8)),
            fs_name: "boomfs".into(),
            read_only: false,
            allow_other: preflight::may_allow_other(),
            dev: false,
            suid: false,
            exec: true,
            sync: false,
            attr_timeout: Duration::from_secs(1),
            readahead_kb: 4096,
            runtime: None,
        }
    }
}

impl Options {
    /// Updates the fields that `flags` names.
    pub fn apply(&mut self, flags: &Flags) {
        let flags = flags.apply(mount_flags(self));
        self.dev = !flags.contains(MountFlags::NODEV);
        self.suid = !flags.contains(MountFlags::NOSUID);
        self.exec = !flags.contains(MountFlags::NOEXEC);
        self.read_only = flags.contains(MountFlags::RDONLY);
        self.sync = flags.contains(MountFlags::SYNCHRONOUS);
    }
}

pub(crate) fn mount_flags(options: &Options) -> MountFlags {
    let mut flags = MountFlags::empty();
    flags.set(MountFlags::NODEV, !options.dev);
    flags.set(MountFlags::NOSUID, !options.suid);
    flags.set(MountFlags::NOEXEC, !options.exec);
    flags.set(MountFlags::RDONLY, options.read_only);
    flags.set(MountFlags::SYNCHRONOUS, options.sync);
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_and_set_id_bits_are_off_unless_asked_for() {
        assert_eq!(
            mount_flags(&Options::default()),
            MountFlags::NODEV | MountFlags::NOSUID
        );
        let open = Options {
            dev: true,
            suid: true,
            exec: false,
            read_only: true,
            sync: true,
            ..Options::default()
        };
        assert_eq!(
            mount_flags(&open),
            MountFlags::NOEXEC | MountFlags::RDONLY | MountFlags::SYNCHRONOUS
        );
    }
}
