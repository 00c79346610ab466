//! Serves the listing of a delegated directory from the page that loaded it. No I/O.

use crate::limits;
use crate::metadata::delegations::Delegations;
use crate::metadata::directory::Listing;
use crate::metadata::races::Touch;
use crate::retry::nanos;
use boomfs_wire::{Answer, DelegatedPage, Entry, Ino, Kind};
use std::collections::HashSet;

impl Delegations {
    /// Keeps a page that has all entries of a directory, if only this session can change their attributes.
    pub(super) fn keep_listing(
        &mut self,
        page: &DelegatedPage,
        touched: &HashSet<Touch>,
        mono_ns: u64,
    ) {
        let ino = page.dir.ino;
        let is_settled = |Entry { name, attr, .. }: &Entry| {
            self.attr(attr.ino).is_some()
                || attr.kind == Kind::Dir
                    && self.is_delegated(attr.ino)
                    && !touched.contains(&Touch::Inode(attr.ino))
                    && !touched.contains(&Touch::Entry(ino, name.clone()))
        };
        if !page.entries.iter().all(is_settled) {
            return;
        }
        let entries = page.entries.iter().map(|Entry { name, cookie, attr }| {
            let own = (attr.kind == Kind::Dir).then(|| Box::new(attr.clone()));
            (name.clone(), *cookie, attr.ino, own)
        });
        let listing = Listing {
            entries: entries.collect(),
            evictions: self.evictions,
            until_ns: mono_ns + nanos(limits::BURST_GAP),
        };
        if let Some(dir) = self.dirs.get_mut(&ino).filter(|dir| dir.changed == 0) {
            dir.listing = Some(listing);
        }
    }

    /// The answer to a request for the first `limit` entries, if those are all and are known.
    pub(crate) fn list(&self, ino: Ino, limit: u32, mono_ns: u64) -> Option<Answer> {
        let dir = self.dirs.get(&ino)?;
        let listing = dir.listing.as_ref()?;
        if listing.entries.len() >= limit as usize {
            return None;
        }
        let is_current = listing.evictions == self.evictions && mono_ns < listing.until_ns;
        let entries = listing.entries.iter().map(|(name, cookie, file, own)| {
            let attr = self.attr(*file).or(own.as_deref().filter(|_| is_current))?;
            let (name, cookie, attr) = (name.clone(), *cookie, attr.clone());
            Some(Entry { name, cookie, attr })
        });
        Some(Answer::Entries {
            parent: dir.place.as_ref().map_or(ino, |(parent, _)| *parent),
            entries: entries.collect::<Option<_>>()?,
            end: true,
        })
    }
}
