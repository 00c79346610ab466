//! The names that the kernel may resolve from its cache, without a request.
//!
//! Requests carry inode numbers, not paths. This table tells which names may have led to an inode, so that they can be
//! checked at the NameNode (`cached_names/revalidate.rs`, `cached_names/locked_names.rs`).
//!
//! The kernel repeats a refused call only once, which is not enough for a file that another client replaces again and
//! again. Such a *contended* name is not cached, so every call looks it up and needs no check.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::hash::HashMap;
use crate::kernel::name_log::{NameChange, NameLog};
use boomfs_client::{At, Ino};
use fuser::{FileAttr, FileType};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A name is kept this long after the kernel stops using it, for requests whose path was resolved just before.
const GRACE: Duration = Duration::from_secs(2);
/// The timeout of a name starts when its caller has been scheduled, and is rounded up.
pub(crate) const KERNEL_DELAY: Duration = Duration::from_millis(100);
/// How long a name is contended after another client has changed it.
const CONTENTION: Duration = Duration::from_secs(2);
/// Names kept per inode. Each costs a read request when the inode is opened.
const MAX_NAMES: usize = 8;
/// Maximum components of a path that is checked.
pub(crate) const MAX_DEPTH: usize = 32;
/// Expired names are removed when the table has doubled, plus this many.
const SWEEP_MARGIN: usize = 1024;

/// A directory and a name in it.
type Key = (Ino, Vec<u8>);

struct Dentry {
    key: Key,
    since: Instant,
    lifetime: Duration,
    /// A request that was sent at or after this time has found the name.
    fetched: Instant,
    /// The kernel looks the name up before its next use.
    is_expired: bool,
    /// That has been so for every use.
    is_contended: bool,
}

/// What a name leads to, as of a request that was sent at `fetched`.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    ino: Ino,
    is_file: bool,
    fetched: Instant,
}

impl Entry {
    pub(crate) fn of(attr: &FileAttr, fetched: Instant) -> Entry {
        Entry {
            ino: Ino(attr.ino.0),
            is_file: attr.kind == FileType::RegularFile,
            fetched,
        }
    }
}

/// A name that the kernel would use without a request.
pub(crate) struct CachedName {
    pub at: At,
    pub ino: Ino,
    /// When the kernel was told.
    pub since: Instant,
    pub fetched: Instant,
}

impl Dentry {
    fn is_live(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.since) < self.lifetime
    }
}

#[derive(Default)]
struct Table {
    /// What the kernel was told last about each name.
    targets: HashMap<Key, Ino>,
    /// The names of each inode, oldest first, including those that were just found to be outdated.
    names: HashMap<Ino, Vec<Dentry>>,
    /// When each contended name was last found to have changed.
    changed: HashMap<Key, Instant>,
    /// When the NameNode last granted a lock. Replies to earlier requests must not be cached.
    locked: Option<Instant>,
    sweep_at: usize,
    /// Present if another process can take over.
    log: Option<NameLog>,
}

impl Table {
    fn log(&mut self, change: impl FnOnce() -> NameChange) {
        if let Some(log) = &mut self.log {
            log.push(&change());
        }
    }

    fn attach(&mut self, ino: Ino, dentry: Dentry) {
        let names = self.names.entry(ino);
        let names = names.or_insert_with(|| Vec::with_capacity(1));
        names.retain(|known| known.key != dentry.key);
        if names.len() == MAX_NAMES {
            names.remove(0);
        }
        names.push(dentry);
    }

    fn detach(&mut self, key: &Key) -> Option<(Ino, Dentry)> {
        let ino = self.targets.remove(key)?;
        let names = self.names.get_mut(&ino)?;
        let at = names.iter().position(|known| known.key == *key)?;
        Some((ino, names.remove(at)))
    }

    /// Starts the grace period of a name. It keeps its place, because a directory may have been given a newer one.
    fn displace(&mut self, key: &Key, now: Instant) -> Option<Ino> {
        let ino = self.targets.remove(key)?;
        let mut names = self.names.get_mut(&ino)?.iter_mut();
        let dentry = names.find(|known| known.key == *key)?;
        (dentry.since, dentry.lifetime, dentry.is_expired) = (now, GRACE, true);
        self.changed.insert(key.clone(), now);
        Some(ino)
    }

    fn is_contended(&self, ino: Ino, key: &Key, now: Instant) -> bool {
        let was_cached = |name: &Dentry| name.is_live(now) && !name.is_contended;
        self.changed
            .get(key)
            .is_some_and(|at| now.saturating_duration_since(*at) < CONTENTION)
            && !self.names.get(&ino).into_iter().flatten().any(was_cached)
    }

    /// The entry behind a name, unless the kernel has been told of it again.
    fn unchanged(&mut self, name: &CachedName) -> Option<&mut Dentry> {
        let mut names = self.names.get_mut(&name.ino)?.iter_mut();
        names.find(|known| known.since == name.since && known.key == key(&name.at))
    }

    /// Restarts the timeout of an inode's newest name, if that is this one and is undisputed.
    fn renew(&mut self, dir: Ino, name: &[u8], entry: Entry, now: Instant) -> bool {
        let newest = self
            .names
            .get_mut(&entry.ino)
            .and_then(|names| names.last_mut());
        let same = newest.filter(|known| known.key.0 == dir && known.key.1 == name);
        let Some(known) =
            same.filter(|known| !known.is_expired && !self.changed.contains_key(&known.key))
        else {
            return false;
        };
        (known.since, known.fetched) = (now, entry.fetched);
        known.is_expired = self.locked > Some(entry.fetched);
        true
    }

    fn insert(&mut self, ino: Ino, dentry: Dentry) {
        self.targets.insert(dentry.key.clone(), ino);
        self.attach(ino, dentry);
    }

    fn live(&self, ino: Ino, now: Instant) -> impl Iterator<Item = &Key> {
        let names = self.names.get(&ino).into_iter().flatten();
        names
            .filter(move |name| name.is_live(now))
            .map(|name| &name.key)
    }

    /// The kernel has one name for a directory, the newest. A call may have used the others if that is recent, for
    /// example a rename whose second path has led to the new name.
    fn of_directory(&self, dir: Ino, now: Instant) -> Vec<Key> {
        let names = self.names.get(&dir).into_iter().flatten();
        let mut live = names.filter(|name| name.is_live(now));
        let Some(newest) = live.next_back() else {
            return Vec::new();
        };
        let is_recent = now.saturating_duration_since(newest.since) < GRACE;
        let names = live.filter(|_| is_recent).chain([newest]);
        names.map(|name| name.key.clone()).collect()
    }

    fn sweep(&mut self, now: Instant) {
        if self.targets.len().max(self.names.len()) < self.sweep_at {
            return;
        }
        self.names.retain(|_, names| {
            names.retain(|name| name.is_live(now));
            !names.is_empty()
        });
        self.changed
            .retain(|_, at| now.saturating_duration_since(*at) < CONTENTION);
        let names = &self.names;
        self.targets.retain(|key, ino| {
            let mut known = names.get(ino).into_iter().flatten();
            known.any(|name| name.key == *key)
        });
        self.sweep_at = 2 * self.targets.len().max(self.names.len()) + SWEEP_MARGIN;
        self.targets.shrink_to(self.sweep_at);
        self.names.shrink_to(self.sweep_at);
    }
}

/// The directory entries that were given to the kernel within the cache timeout.
pub(crate) struct Dentries {
    ttl: Duration,
    table: Mutex<Table>,
}

fn key(at: &At) -> Key {
    (at.base, at.path.first().cloned().unwrap_or_default())
}

impl Dentries {
    pub(crate) fn new(ttl: Duration) -> Dentries {
        let table = Mutex::default();
        Dentries { ttl, table }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes over the names that earlier processes have given to the kernel, and logs the following ones.
    pub(crate) fn inherit(&self, file: OwnedFd) -> io::Result<()> {
        let (log, changes) = NameLog::open(file, self.ttl.saturating_add(GRACE))?;
        let now = Instant::now();
        for (age, change) in changes {
            match change {
                NameChange::Found(dir, name, ino) => {
                    // The log does not say which names were contended, so all are checked.
                    let (is_file, fetched) = (false, now.checked_sub(age).unwrap_or(now));
                    let entry = |ino| Entry {
                        ino,
                        is_file,
                        fetched,
                    };
                    self.record_at(fetched, dir, &name, ino.map(entry));
                }
                NameChange::Removed(at) => self.removed(&at),
                NameChange::Renamed { from, to, exchange } => self.renamed(&from, &to, exchange),
            }
        }
        self.table().log = Some(log);
        Ok(())
    }

    /// Must precede a reply that gives the kernel a name.
    pub(crate) fn flush_log(&self) {
        self.with_log(NameLog::flush);
    }

    pub(crate) fn trim_log(&self) {
        self.with_log(NameLog::trim);
    }

    fn with_log(&self, act: fn(&mut NameLog) -> io::Result<()>) {
        if let Some(Err(error)) = self.table().log.as_mut().map(act) {
            tracing::debug!("cannot update the log of cached names: {error}");
        }
    }

    /// Records what the kernel is told about a name; `None` if it does not exist. Returns the inode that the name led
    /// to before, if that was another one.
    pub(crate) fn record_reply(&self, dir: Ino, name: &[u8], target: Option<Entry>) -> Option<Ino> {
        self.record_at(Instant::now(), dir, name, target)
    }

    fn record_at(
        &self,
        since: Instant,
        dir: Ino,
        name: &[u8],
        target: Option<Entry>,
    ) -> Option<Ino> {
        if self.ttl.is_zero() || matches!(name, b"." | b"..") {
            return None;
        }
        let mut table = self.table();
        table.log(|| NameChange::Found(dir, name.to_vec(), target.map(|entry| entry.ino)));
        if target.is_some_and(|entry| table.renew(dir, name, entry, since)) {
            return None;
        }
        let key = (dir, name.to_vec());
        let is_same = table.targets.get(&key) == target.as_ref().map(|entry| &entry.ino);
        let displaced = (!is_same).then(|| table.displace(&key, since)).flatten();
        if let Some(Entry {
            ino,
            is_file,
            fetched,
        }) = target
        {
            let is_contended = is_file && table.is_contended(ino, &key, since);
            let lifetime = self.ttl.saturating_add(GRACE);
            let dentry = Dentry {
                key,
                since,
                lifetime,
                fetched,
                is_expired: is_contended || table.locked > Some(fetched),
                is_contended,
            };
            table.insert(ino, dentry);
            table.sweep(since);
        }
        displaced
    }

    /// Whether the kernel may cache the name that was just recorded for an inode.
    pub(crate) fn may_cache(&self, ino: Ino) -> bool {
        let table = self.table();
        let newest = table.names.get(&ino).and_then(|names| names.last());
        newest.is_none_or(|name| !name.is_expired)
    }

    /// The directory of a file that has only contended names, so that a call by path has just looked it up.
    pub(crate) fn contended_in(&self, ino: Ino) -> Option<Ino> {
        let (table, now) = (self.table(), Instant::now());
        let mut live = table
            .names
            .get(&ino)?
            .iter()
            .filter(|name| name.is_live(now));
        let dir = live.clone().next_back()?.key.0;
        live.all(|name| name.is_contended).then_some(dir)
    }

    /// Records the grant of a lock, and returns the names that the kernel has cached, by directory.
    pub(crate) fn locked(&self) -> HashMap<Ino, Vec<CachedName>> {
        let (mut table, now) = (self.table(), Instant::now());
        table.locked = Some(now);
        let (mut cached, mut live) = (HashMap::<_, Vec<_>>::default(), 0);
        for (&ino, names) in &table.names {
            for name in names.iter().filter(|name| name.is_live(now)) {
                live += 1;
                if !name.is_expired && name.is_live(now + GRACE - KERNEL_DELAY) {
                    let (base, path) = (name.key.0, vec![name.key.1.clone()]);
                    cached.entry(base).or_default().push(CachedName {
                        at: At { base, path },
                        ino,
                        since: name.since,
                        fetched: name.fetched,
                    });
                }
            }
        }
        if 2 * live < table.names.len() {
            table.sweep_at = 0;
            table.sweep(now);
        }
        cached
    }

    /// Records that a request which was sent at `fetched` has found a name to be current.
    pub(crate) fn confirmed(&self, name: &CachedName, fetched: Instant) {
        if let Some(dentry) = self.table().unchanged(name) {
            dentry.fetched = fetched;
        }
    }

    /// Records that the kernel will look a name up before it uses it again.
    pub(crate) fn expired(&self, name: &CachedName) {
        if let Some(dentry) = self.table().unchanged(name) {
            (dentry.lifetime, dentry.is_expired) = (dentry.since.elapsed() + GRACE, true);
        }
    }

    /// What the kernel was told last about a name.
    pub(crate) fn target(&self, at: &At) -> Option<Ino> {
        self.table().targets.get(&key(at)).copied()
    }

    /// Records that this mount has removed a name, which the kernel then drops.
    pub(crate) fn removed(&self, at: &At) {
        let mut table = self.table();
        table.log(|| NameChange::Removed(at.clone()));
        table.detach(&key(at));
    }

    /// Records that a name of an inode was current until this mount removed it. A concurrent lookup may have found it
    /// gone already.
    pub(crate) fn unlinked(&self, ino: Ino, at: &At) {
        if let Some(names) = self.table().names.get_mut(&ino) {
            names.retain(|name| name.key != key(at));
        }
    }

    /// Records a rename by this mount. The kernel moves its cached entries, whether or not they were current.
    pub(crate) fn renamed(&self, from: &At, to: &At, exchange: bool) {
        let mut table = self.table();
        table.log(|| NameChange::Renamed {
            from: from.clone(),
            to: to.clone(),
            exchange,
        });
        let moved = table.detach(&key(from));
        let replaced = table.detach(&key(to)).filter(|_| exchange);
        for (entry, at) in [(moved, to), (replaced, from)] {
            if let Some((ino, mut dentry)) = entry {
                dentry.key = key(at);
                table.insert(ino, dentry);
            }
        }
    }

    /// The cached paths that may have led to an inode, the newest last. Each is extended upward through cached names for
    /// as long as `extend(directory, its parent)` holds.
    pub(crate) fn paths(&self, ino: Ino, extend: impl Fn(Ino, Ino) -> bool) -> Vec<At> {
        let now = Instant::now();
        let last: Vec<Key> = self.table().live(ino, now).cloned().collect();
        let (mut paths, mut spare) = (Vec::new(), MAX_NAMES.saturating_sub(last.len()));
        for (mut base, name) in last {
            let mut path = vec![name];
            while path.len() < MAX_DEPTH {
                // `extend` runs without the lock.
                let mut names = self.table().of_directory(base, now);
                let newest = names.pop().filter(|(parent, _)| extend(base, *parent));
                let Some((parent, name)) = newest else {
                    break;
                };
                for (base, name) in names.into_iter().rev().take(spare) {
                    let path = [&[name], path.as_slice()].concat();
                    paths.push(At { base, path });
                    spare -= 1;
                }
                path.insert(0, name);
                base = parent;
            }
            paths.push(At { base, path });
        }
        paths
    }

    /// Whether a cached name may have led to an inode.
    pub(crate) fn has_name(&self, ino: Ino) -> bool {
        self.table().live(ino, Instant::now()).next().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(600);
    const DIR: Ino = Ino(2);
    const OLD: Ino = Ino(3);
    const NEW: Ino = Ino(4);

    fn at(base: Ino, path: &str) -> At {
        let path = path.split('/').map(Into::into).collect();
        At { base, path }
    }

    fn entry(ino: Ino) -> Option<Entry> {
        let (is_file, fetched) = (ino != DIR, Instant::now());
        Some(Entry {
            ino,
            is_file,
            fetched,
        })
    }

    #[test]
    fn the_successor_of_a_replaced_file_is_not_cached() {
        let dentries = Dentries::new(TTL);
        dentries.record_reply(DIR, b"f", entry(OLD));
        assert!(dentries.may_cache(OLD));
        dentries.record_reply(DIR, b"f", None);
        dentries.record_reply(DIR, b"f", entry(NEW));
        assert!(!dentries.may_cache(NEW));
        assert_eq!(
            [OLD, NEW].map(|ino| dentries.contended_in(ino)),
            [None, Some(DIR)]
        );
        dentries.record_reply(DIR, b"link", entry(NEW));
        assert_eq!(dentries.contended_in(NEW), None);
    }

    #[test]
    fn a_lock_covers_cached_names_and_lookups_in_progress() {
        let dentries = Dentries::new(TTL);
        let in_progress = entry(NEW);
        dentries.record_reply(DIR, b"a", entry(OLD));
        let cached = dentries.locked().remove(&DIR).unwrap();
        assert_eq!((cached.len(), cached[0].ino), (1, OLD));
        dentries.record_reply(DIR, b"b", in_progress);
        assert!(!dentries.may_cache(NEW));
        dentries.expired(&cached[0]);
        assert!(dentries.locked().is_empty());
    }

    fn names(dentries: &Dentries, ino: Ino) -> Vec<At> {
        dentries.paths(ino, |_, _| false)
    }

    #[test]
    fn a_path_extends_through_cached_directories() {
        let dentries = Dentries::new(TTL);
        dentries.record_reply(Ino::ROOT, b"d", entry(DIR));
        dentries.record_reply(DIR, b"f", entry(OLD));
        dentries.record_reply(DIR, b".", entry(DIR));
        assert_eq!(names(&dentries, OLD), [at(DIR, "f")]);
        assert_eq!(dentries.paths(OLD, |_, _| true), [at(Ino::ROOT, "d/f")]);
    }

    #[test]
    fn a_directory_that_was_just_found_elsewhere_has_both_paths() {
        let dentries = Dentries::new(TTL);
        dentries.record_reply(Ino::ROOT, b"d", entry(DIR));
        dentries.record_reply(DIR, b"f", entry(OLD));
        dentries.record_reply(Ino::ROOT, b"e", entry(DIR));
        let both = [at(Ino::ROOT, "d/f"), at(Ino::ROOT, "e/f")];
        assert_eq!(dentries.paths(OLD, |_, _| true), both);
        let later = dentries.table().of_directory(DIR, Instant::now() + GRACE);
        assert_eq!(later, [(Ino::ROOT, b"e".to_vec())]);
    }

    #[test]
    fn a_name_that_changed_elsewhere_stays_for_requests_in_flight() {
        let dentries = Dentries::new(TTL);
        assert_eq!(dentries.record_reply(DIR, b"f", entry(OLD)), None);
        assert_eq!(dentries.record_reply(DIR, b"f", entry(OLD)), None);
        assert_eq!(dentries.record_reply(DIR, b"f", entry(NEW)), Some(OLD));
        assert_eq!(names(&dentries, OLD), [at(DIR, "f")]);
        let later = Instant::now() + GRACE;
        let mut table = dentries.table();
        table.sweep_at = 0;
        table.sweep(later);
        assert_eq!(table.names.keys().collect::<Vec<_>>(), [&NEW]);
        table.sweep_at = 0;
        table.sweep(later + TTL);
        assert_eq!((table.names.len(), table.targets.len()), (0, 0));
    }

    #[test]
    fn own_renames_and_removals_leave_no_outdated_name() {
        let dentries = Dentries::new(TTL);
        let (a, b) = (at(DIR, "a"), at(DIR, "b"));
        dentries.record_reply(DIR, b"a", entry(OLD));
        dentries.record_reply(DIR, b"b", entry(NEW));
        dentries.renamed(&a, &b, true);
        assert_eq!(names(&dentries, OLD), [at(DIR, "b")]);
        assert_eq!(names(&dentries, NEW), [at(DIR, "a")]);
        dentries.renamed(&a, &b, false);
        assert!(!dentries.has_name(OLD));
        assert_eq!(names(&dentries, NEW), [at(DIR, "b")]);
        dentries.removed(&b);
        assert!(!dentries.has_name(NEW));
    }
}
