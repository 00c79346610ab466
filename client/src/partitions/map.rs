//! What a client knows of the partitions: their list, and which inodes and paths they serve. No I/O.

use crate::limits;
use crate::retry::nanos;
use boomfs_wire::{At, Caller, Ino, Partition};
use std::collections::{BTreeMap, HashMap};

#[derive(Default)]
pub(crate) struct Map {
    /// Empty until it is first fetched.
    pub partitions: BTreeMap<u32, Partition>,
    /// The partition of the configured NameNodes.
    pub first: u32,
    pub fetched_ns: Option<u64>,
    /// The partition of each top directory, by inode and by path.
    tops: HashMap<Ino, u32>,
    paths: HashMap<Vec<u8>, u32>,
    /// For a restricted certificate: the inodes outside the root partition, in two generations.
    recent: HashMap<Ino, u32>,
    older: HashMap<Ino, u32>,
    /// When a caller was last allowed to search the path of a partition.
    searched_ns: HashMap<(u32, u32, u32, Vec<u32>), u64>,
}

/// An absolute path that leads into a partition.
pub(crate) struct Entrance {
    pub partition: u32,
    pub top: Ino,
    /// The number of components up to the top directory.
    pub depth: usize,
}

impl Map {
    /// Replaces the list.
    pub(crate) fn update(&mut self, first: u32, partitions: Vec<Partition>, now_ns: u64) {
        (self.first, self.fetched_ns) = (first, Some(now_ns));
        self.partitions.clear();
        self.tops.clear();
        self.paths.clear();
        for partition in partitions {
            if partition.number != 0 && !partition.path.is_empty() {
                self.tops.insert(partition.root, partition.number);
                self.paths.insert(partition.path.clone(), partition.number);
            }
            self.partitions.insert(partition.number, partition);
        }
    }

    /// The partition that serves an inode, as far as is known.
    pub(crate) fn owner(&mut self, ino: Ino, is_restricted: bool) -> u32 {
        if !is_restricted {
            return self.tops.get(&ino).copied().unwrap_or(ino.partition());
        }
        if let Some(number) = self.older.remove(&ino) {
            self.recent.entry(ino).or_insert(number);
        }
        self.recent.get(&ino).copied().unwrap_or(0)
    }

    /// Records the partition of an inode whose number is opaque. `is_open` tells which ones must not be forgotten.
    pub(crate) fn remember(&mut self, ino: Ino, number: u32, is_open: impl Fn(Ino, u32) -> bool) {
        if self.recent.len() >= limits::REMEMBERED_INODES {
            self.older.retain(|ino, number| is_open(*ino, *number));
            self.older.extend(self.recent.drain());
        }
        self.recent.insert(ino, number);
    }

    /// The partition that a path leads into, if it starts at the root directory.
    pub(crate) fn entrance(&self, at: &At) -> Option<Entrance> {
        if at.base != Ino::ROOT {
            return None;
        }
        let mut path = Vec::new();
        for (depth, name) in (1..).zip(&at.path) {
            path.push(b'/');
            path.extend_from_slice(name);
            if let Some(partition) = self
                .paths
                .get(&path)
                .and_then(|number| self.partitions.get(number))
            {
                let (partition, top) = (partition.number, partition.root);
                return Some(Entrance {
                    partition,
                    top,
                    depth,
                });
            }
        }
        None
    }

    pub(crate) fn may_search(&self, partition: u32, caller: &Caller, now_ns: u64) -> bool {
        let is_fresh = |at_ns: &u64| now_ns.saturating_sub(*at_ns) < nanos(limits::SEARCH_TTL);
        let key = || (partition, caller.uid, caller.gid, caller.groups.clone());
        caller.uid == 0
            || *caller == Caller::CHECKED
            || self.searched_ns.get(&key()).is_some_and(is_fresh)
    }

    pub(crate) fn note_searched(&mut self, partition: u32, caller: &Caller, at_ns: u64) {
        if self.searched_ns.len() >= limits::SEARCHES {
            self.searched_ns.clear();
        }
        self.searched_ns.insert(
            (partition, caller.uid, caller.gid, caller.groups.clone()),
            at_ns,
        );
    }
}
