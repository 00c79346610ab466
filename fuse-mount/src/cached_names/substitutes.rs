//! Temporary node IDs for directories that another mount has moved.
//!
//! The kernel keeps one entry for a directory, and moves it when a lookup finds the directory in another parent. During
//! a rename it holds the locks that this takes, so the rename would fail with ESTALE however often it is repeated. Such a
//! lookup is therefore answered with an inode that the kernel does not know, and uses for that one rename.

use boomfs_client::Ino;
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

#[derive(Default)]
struct Table {
    directories: HashMap<Ino, Ino>,
    issued: u64,
}

#[derive(Default)]
pub(crate) struct Substitutes(Mutex<Table>);

impl Substitutes {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A new ID for a directory. It is given to the kernel once.
    pub(crate) fn issue(&self, dir: Ino) -> Ino {
        let mut table = self.table();
        table.issued += 1;
        // The NameNodes assign numbers from the low end of their ranges.
        let id = Ino(u64::MAX - table.issued);
        table.directories.insert(id, dir);
        id
    }

    /// The inode behind a node ID.
    pub(crate) fn resolve(&self, id: Ino) -> Ino {
        self.table().directories.get(&id).copied().unwrap_or(id)
    }

    /// Like [`Substitutes::resolve`], for an ID that the kernel no longer uses.
    pub(crate) fn release(&self, id: Ino) -> Ino {
        self.table().directories.remove(&id).unwrap_or(id)
    }
}
