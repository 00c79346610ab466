//! The files that replicas share (`docs/internals/FORMATS.md`). No I/O.
//!
//! An *overlay* is a replica whose file has all checksums, but only the chunks that were written to it. It inherits the
//! others from its *bases*, which are hard links to the files of earlier replicas.
//!
//! **Invariant:** the chunks that an overlay inherits never change. A replica whose file is a base therefore becomes an
//! overlay itself before it is written.
//!
//! - **Cloning.** The new replica links the bases of its source, and also the source's file if that has more than 32
//!   chunks. Otherwise it copies those chunks. Beyond 16 bases, it copies what the least used one supplies. A partial
//!   last chunk, and data that has the checksum of zeros, are always copied.
//! - **Changes.** A replica whose file is a base becomes an overlay of that file before it is written or truncated.
//! - **Space.** Once a base is no replica's own file, holes are punched over the chunks that no overlay needs, and
//!   links that supply nothing go to the trash. After a deletion, the punching waits up to 10 minutes unless space is
//!   low. A replica returns from the trash as a whole copy.
//! - **Recovery.** A link without a replica goes to the trash. A base that is shorter than its name says marks its
//!   overlays corrupt.

use super::layout::{Layout, LinkName, chunks_of};
use super::sparse::Holes;
use boomfs_io::File;
use boomfs_wire::BlockId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The block whose file a base is or was, and the inode of that file.
pub(super) type BaseId = (BlockId, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Link {
    pub name: LinkName,
    pub inode: u64,
}

impl Link {
    pub(crate) fn base(&self) -> BaseId {
        (self.name.source, self.inode)
    }
}

/// Which chunks a base may have. A filesystem need not report all holes.
pub(super) struct Extents {
    pub layout: Layout,
    pub length: u64,
    pub holes: Holes,
}

impl Extents {
    pub(crate) fn has(&self, chunk: u32) -> bool {
        chunk < chunks_of(self.length) && !self.holes.contains(chunk)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.holes.footprint(self.length)
    }
}

#[derive(Clone)]
pub(super) struct Base {
    pub extents: Arc<Extents>,
    pub users: BTreeSet<(BlockId, Link)>,
    /// It is still the file of its replica, which is then charged for its space.
    pub is_owned: bool,
    /// Until then, in monotonic ns, a replica in the trash may need all of it.
    pub kept_until_ns: Option<u64>,
}

#[derive(Default)]
pub(super) struct Bases {
    /// The links of each overlay.
    links: BTreeMap<BlockId, BTreeSet<Link>>,
    bases: BTreeMap<BaseId, Base>,
    /// When to look for chunks that no overlay needs, in monotonic ns.
    reviews: BTreeMap<BaseId, u64>,
    pub open_files: BTreeMap<BaseId, File>,
}

impl Bases {
    pub(crate) fn get(&self, id: BaseId) -> Option<&Base> {
        self.bases.get(&id)
    }

    /// The bases of a replica, the highest level first.
    pub(crate) fn of(&self, block: BlockId) -> Vec<(Link, Arc<Extents>)> {
        let links = self.links.get(&block).into_iter().flatten().rev();
        links
            .filter_map(|link| Some((*link, self.get(link.base())?.extents.clone())))
            .collect()
    }

    pub(crate) fn is_overlay(&self, block: BlockId) -> bool {
        self.links.contains_key(&block)
    }

    /// Whether a present or former file of the block is a base.
    pub(crate) fn is_source(&self, block: BlockId) -> bool {
        self.bases
            .range((block, 0)..=(block, u64::MAX))
            .next()
            .is_some()
    }

    /// The base that is a replica's present file.
    pub(crate) fn owned_by(&self, block: BlockId) -> Option<BaseId> {
        let mut all = self.bases.range((block, 0)..=(block, u64::MAX));
        all.find(|(_, base)| base.is_owned).map(|(id, _)| *id)
    }

    pub(crate) fn shares_files(&self, block: BlockId) -> bool {
        self.is_overlay(block) || self.owned_by(block).is_some()
    }

    /// Adds a link. A base that is new counts as owned.
    pub(crate) fn add(&mut self, block: BlockId, link: Link, extents: Arc<Extents>) {
        let base = self.bases.entry(link.base()).or_insert(Base {
            extents,
            users: BTreeSet::new(),
            is_owned: true,
            kept_until_ns: None,
        });
        base.users.insert((block, link));
        self.links.entry(block).or_default().insert(link);
    }

    /// Removes a link. Returns the bytes that are no longer charged.
    pub(crate) fn remove(&mut self, block: BlockId, link: Link) -> u64 {
        if self
            .links
            .get_mut(&block)
            .is_some_and(|links| links.remove(&link) && links.is_empty())
        {
            self.links.remove(&block);
        }
        let id = link.base();
        if !self
            .bases
            .get_mut(&id)
            .is_some_and(|base| base.users.remove(&(block, link)) && base.users.is_empty())
        {
            return 0;
        }
        self.open_files.remove(&id);
        self.reviews.remove(&id);
        self.bases
            .remove(&id)
            .filter(|base| !base.is_owned)
            .map_or(0, |base| base.extents.bytes())
    }

    /// Notes that a base is no longer the file of its replica. Returns the bytes that it is charged from now on.
    pub(crate) fn disown(&mut self, id: BaseId) -> u64 {
        self.bases
            .get_mut(&id)
            .filter(|base| base.is_owned)
            .map_or(0, |base| {
                base.is_owned = false;
                base.extents.bytes()
            })
    }

    /// Notes that the unused chunks of a base were freed. Returns its charge before and after.
    pub(crate) fn shrink(&mut self, id: BaseId, extents: Extents) -> (u64, u64) {
        self.bases.get_mut(&id).map_or((0, 0), |base| {
            let before = std::mem::replace(&mut base.extents, Arc::new(extents));
            base.kept_until_ns = None;
            (before.bytes(), base.extents.bytes())
        })
    }

    /// An earlier time stays, so that frequent deletions cannot keep the space for good.
    pub(crate) fn keep_until(&mut self, id: BaseId, until_ns: u64) {
        if let Some(base) = self.bases.get_mut(&id).filter(|base| !base.is_owned) {
            base.kept_until_ns.get_or_insert(until_ns);
        }
    }

    pub(crate) fn review_by(&mut self, id: BaseId, due_ns: u64) {
        let due = self.reviews.entry(id).or_insert(due_ns);
        *due = due_ns.min(*due);
    }

    /// Schedules a review of the bases of a replica that has changed.
    pub(crate) fn review_bases_of(&mut self, block: BlockId, due_ns: u64) {
        for (link, _) in self.of(block) {
            self.review_by(link.base(), due_ns);
        }
    }

    pub(crate) fn due(&self, now_ns: u64) -> Vec<BaseId> {
        let due = self.reviews.iter().filter(|(_, due_ns)| **due_ns <= now_ns);
        due.map(|(id, _)| *id).collect()
    }

    pub(crate) fn start_review(&mut self, id: BaseId) -> Option<Base> {
        self.reviews.remove(&id);
        self.get(id).cloned()
    }

    /// The bytes of the bases that no replica is charged for.
    #[cfg(test)]
    pub(crate) fn charged(&self) -> u64 {
        self.bases
            .values()
            .filter(|base| !base.is_owned)
            .map(|base| base.extents.bytes())
            .sum()
    }
}
