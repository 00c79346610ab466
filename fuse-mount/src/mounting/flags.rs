//! The filesystem-independent options of mount(8), and those that change the guarantees of a mount.

use rustix::mount::MountFlags;
use std::time::Duration;

/// The option that sets a flag, the option that clears it, and the flag.
const NAMES: [(&str, &str, MountFlags); 12] = [
    ("ro", "rw", MountFlags::RDONLY),
    ("sync", "async", MountFlags::SYNCHRONOUS),
    ("dirsync", "nodirsync", MountFlags::DIRSYNC),
    ("nodev", "dev", MountFlags::NODEV),
    ("nosuid", "suid", MountFlags::NOSUID),
    ("noexec", "exec", MountFlags::NOEXEC),
    ("nosymfollow", "symfollow", MountFlags::NOSYMFOLLOW),
    ("lazytime", "nolazytime", MountFlags::LAZYTIME),
    ("noatime", "atime", MountFlags::NOATIME),
    ("nodiratime", "diratime", MountFlags::NODIRATIME),
    ("relatime", "norelatime", MountFlags::RELATIME),
    ("strictatime", "nostrictatime", MountFlags::STRICTATIME),
];

/// Mutually exclusive flags.
const ATIME: MountFlags = MountFlags::NOATIME
    .union(MountFlags::RELATIME)
    .union(MountFlags::STRICTATIME);

/// SELinux options, which the kernel interprets.
const LABELS: [&str; 4] = ["context=", "fscontext=", "defcontext=", "rootcontext="];

/// Changes to the flags of a mount. Flags that were not named keep their value.
#[derive(Clone, Debug)]
pub struct Flags {
    named: MountFlags,
    set: MountFlags,
    pub(crate) labels: Vec<String>,
    /// Request delegations of existing directories too.
    pub(crate) delegates_all: bool,
    is_hard: bool,
    /// Whether the kernel must or must not forward syncfs(2). `None`: where it can.
    pub(crate) syncfs: Option<bool>,
}

impl Default for Flags {
    fn default() -> Flags {
        Flags::new(MountFlags::empty(), MountFlags::empty())
    }
}

impl Flags {
    pub(crate) fn new(named: MountFlags, set: MountFlags) -> Flags {
        Flags {
            named,
            set,
            labels: Vec::new(),
            delegates_all: false,
            is_hard: false,
            syncfs: None,
        }
    }

    /// Adds an option such as `noexec`, which overrides earlier ones. Returns false if it is unknown.
    pub fn add(&mut self, option: &str) -> bool {
        if let Some(which @ ("new" | "all")) = option.strip_prefix("delegate=") {
            self.delegates_all = which == "all";
            return true;
        }
        if let "hard" | "soft" = option {
            self.is_hard = option == "hard";
            return true;
        }
        if let "syncfs" | "nosyncfs" = option {
            self.syncfs = Some(option == "syncfs");
            return true;
        }
        if LABELS.iter().any(|label| option.starts_with(label)) {
            self.labels.push(option.to_owned());
            return true;
        }
        let Some(&(on, _, flag)) = NAMES
            .iter()
            .find(|(on, off, _)| [*on, *off].contains(&option))
        else {
            return false;
        };
        if option == on && ATIME.contains(flag) {
            self.named |= ATIME;
            self.set -= ATIME;
        }
        self.named |= flag;
        self.set.set(flag, option == on);
        true
    }

    /// The time limit for the mount's client: `soft`, or none with the option `hard`.
    pub fn deadline(&self, soft: Duration) -> Duration {
        if self.is_hard { Duration::MAX } else { soft }
    }

    /// Whether reads update `atime`, which takes an explicit option.
    pub(crate) fn sets_atime(&self) -> bool {
        self.set
            .intersects(MountFlags::RELATIME | MountFlags::STRICTATIME)
    }

    /// The flags for mount(2) that result from these changes.
    pub(crate) fn apply(&self, before: MountFlags) -> MountFlags {
        let flags = (before - self.named) | self.set;
        // Without any atime flag, a remount would keep the previous ones.
        if flags.intersects(ATIME) {
            flags
        } else {
            flags | MountFlags::RELATIME
        }
    }

    /// Options for `fusermount3` beyond those of [`crate::Options`]. The time flags are left out: the kernel does not
    /// need them, and older versions refuse some of them.
    pub(crate) fn for_fusermount(&self) -> impl Iterator<Item = String> {
        let wanted = self.set & (MountFlags::DIRSYNC | MountFlags::NOSYMFOLLOW);
        let names = NAMES
            .iter()
            .filter(move |(_, _, flag)| wanted.contains(*flag));
        names
            .map(|(on, _, _)| (*on).to_owned())
            .chain(self.labels.clone())
    }
}

/// The flags in an option list from `/proc/self/mountinfo`.
pub(crate) fn shown(options: &str) -> MountFlags {
    let is_shown = |name| options.split(',').any(|option| option == name);
    let flags: MountFlags = NAMES
        .iter()
        .filter(|(on, _, _)| is_shown(*on))
        .map(|(_, _, flag)| *flag)
        .collect();
    if flags.intersects(ATIME) {
        flags
    } else {
        flags | MountFlags::STRICTATIME
    }
}
