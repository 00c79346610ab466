//! The contents of a simulated file, and what a power failure leaves of them.

use rand::rngs::StdRng;
use rand::{Rng, RngExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The unit of allocation and writeback.
pub(super) const PAGE: usize = 4096;
/// Unit that a power cut never tears.
pub(super) const SECTOR: usize = 512;

/// `None` is a page of zeros.
pub(super) type Page = Option<Arc<[u8; PAGE]>>;

/// Contents of a file. A page that is absent is a hole and takes no space.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pub len: u64,
    pub pages: BTreeMap<u64, Page>,
}

impl Image {
    /// Sets the length and returns the changed pages.
    pub(crate) fn truncate(&mut self, len: u64) -> Vec<u64> {
        let gone: Vec<u64> = self.pages.range(pages_of(len)..).map(|(&p, _)| p).collect();
        for page in &gone {
            self.pages.remove(page);
        }
        let (last, used) = (len / PAGE as u64, (len % PAGE as u64) as usize);
        let mut changed = gone;
        if used > 0
            && let Some(Some(bytes)) = self.pages.get_mut(&last)
        {
            Arc::make_mut(bytes)
                .iter_mut()
                .skip(used)
                .for_each(|b| *b = 0);
            changed.push(last);
        }
        self.len = len;
        changed
    }

    /// The contents, with holes as zeros.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.len as usize];
        for (at, page) in &self.pages {
            let rest = bytes.get_mut(*at as usize * PAGE..).unwrap_or_default();
            for (to, from) in rest
                .iter_mut()
                .zip(page.iter().flat_map(|page| page.iter()))
            {
                *to = *from;
            }
        }
        bytes
    }
}

/// Number of pages that `len` bytes touch.
pub(super) fn pages_of(len: u64) -> u64 {
    len.div_ceil(PAGE as u64)
}

#[derive(Debug, Default)]
pub(super) struct Inode {
    pub now: Image,
    pub synced: Image,
    pub dirty: BTreeSet<u64>,
    pub syncs_started: u64,
    pub sync_done: u64,
    pub handles: u32,
    /// The names that it has now.
    pub links: u32,
    /// References from durable and pending directory entries.
    pub held: u32,
}

/// A random outcome for a file after a power failure.
pub(super) fn after_crash(inode: &Inode, rng: &mut StdRng) -> Image {
    match rng.random_range(0..3) {
        0 => return inode.synced.clone(),
        1 => return inode.now.clone(),
        _ => {}
    }
    let mut left = inode.synced.clone();
    for page in &inode.dirty {
        let (old, new) = (inode.synced.pages.get(page), inode.now.pages.get(page));
        match rng.random_range(0..3) {
            0 => continue,
            1 => {
                let torn = tear(
                    old.and_then(Option::as_ref),
                    new.and_then(Option::as_ref),
                    rng,
                );
                left.pages.insert(*page, Some(Arc::new(torn)));
            }
            _ => match new {
                Some(new) => drop(left.pages.insert(*page, new.clone())),
                None => drop(left.pages.remove(page)),
            },
        }
    }
    let len = if rng.random_bool(0.5) {
        inode.now.len
    } else {
        inode.synced.len
    };
    left.truncate(len);
    left
}

/// A page of which some sectors are new.
fn tear(
    old: Option<&Arc<[u8; PAGE]>>,
    new: Option<&Arc<[u8; PAGE]>>,
    rng: &mut StdRng,
) -> [u8; PAGE] {
    let mut page = old.map_or([0; PAGE], |p| **p);
    let new = new.map_or([0; PAGE], |p| **p);
    let choice = rng.next_u32();
    for (i, (to, from)) in page.chunks_mut(SECTOR).zip(new.chunks(SECTOR)).enumerate() {
        if choice >> i & 1 == 1 {
            to.copy_from_slice(from);
        }
    }
    page
}
