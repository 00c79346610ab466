//! The cached entries of one delegated directory. No I/O.

use crate::hash::HashMap;
use boomfs_wire::{Attr, Ino, Kind, Name};

/// The inode that a name refers to, or `None` if the name does not exist.
pub(crate) type Target = Option<(Ino, Kind)>;

/// Directories with equal values count against the same quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quota {
    /// The quota root, as the NameNode reported it.
    Root(Option<Ino>),
    /// The same as that of this directory, which was not cached.
    SameAs(Ino),
}

/// All entries of a directory, in cookie order (`listing.rs`).
#[derive(Debug)]
pub(crate) struct Listing {
    /// The name, cookie and inode, and the attributes of a subdirectory.
    pub entries: Vec<(Name, u64, Ino, Option<Box<Attr>>)>,
    /// Those attributes are used until the cache's count of evictions differs from this, or until this monotonic time.
    pub evictions: u64,
    pub until_ns: u64,
}

#[derive(Debug)]
pub(crate) struct Dir {
    /// Until the directory is complete, this also records names that do not exist.
    names: HashMap<Name, Target>,
    /// All entries up to this cookie are known. `None` if the directory is complete.
    pub loaded: Option<u64>,
    /// Its parent and name, unless it has none.
    pub place: Option<(Ino, Name)>,
    pub quota: Quota,
    /// The ticket of the last local change to the entries, or 0.
    pub changed: u64,
    /// It was read from the NameNode and has not been changed since.
    pub is_pristine: bool,
    /// Subdirectories that have not been requested ahead of use.
    pub subdirs: Vec<Ino>,
    /// Only the NameNode assigns cookies, so any change of an entry drops this.
    pub listing: Option<Listing>,
}

impl Dir {
    /// A directory that was just created.
    pub(crate) fn empty(place: (Ino, Name), quota: Quota) -> Dir {
        Dir {
            loaded: None,
            is_pristine: false,
            ..Dir::unknown(Some(place), quota)
        }
    }

    /// An existing directory of which no entry is known yet.
    pub(crate) fn unknown(place: Option<(Ino, Name)>, quota: Quota) -> Dir {
        Dir {
            names: HashMap::default(),
            loaded: Some(0),
            place,
            quota,
            changed: 0,
            is_pristine: true,
            subdirs: Vec::new(),
            listing: None,
        }
    }

    /// `None` if only the NameNode knows the name.
    pub(crate) fn get(&self, name: &Name) -> Option<Target> {
        let absent = self.loaded.is_none().then_some(None);
        self.names.get(name).copied().or(absent)
    }

    pub(crate) fn set(&mut self, name: &Name, target: Target) {
        self.listing = None;
        match (target, self.loaded) {
            (None, None) => self.names.remove(name),
            _ => self.names.insert(name.clone(), target),
        };
    }

    /// Records that every entry is known.
    pub(crate) fn complete(&mut self) {
        self.loaded = None;
        self.names.retain(|_, target| target.is_some());
    }

    /// The number of recorded names.
    pub(crate) fn recorded(&self) -> usize {
        self.names.len()
    }

    /// The known entries that are not directories.
    pub(crate) fn files(&self) -> impl Iterator<Item = Ino> {
        let targets = self.names.values().flatten();
        targets
            .filter(|(_, kind)| *kind != Kind::Dir)
            .map(|(ino, _)| *ino)
    }
}
