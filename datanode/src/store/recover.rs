//! Crash recovery. The data directory is read and validated before anything is modified.
//!
//! A replica keeps its synced length, plus as much of its unsynced tail as matches the checksums. A mismatch within the
//! synced length marks the replica bad.
//!
//! Startup verifies and syncs only replicas that have an unexpected length or need repair. The others get their
//! journaled chunks without a sync, and the journals are kept until the first checkpoint.
//!
//! - A journal file that is all zeros or has an incomplete header: its creation was interrupted; it counts as empty.
//! - An unreadable record that no later record confirms as durable: end of the journal.
//! - An unreadable record that a later record confirms as durable: corruption; startup fails and reports the file and
//!   offset.
//! - A journal file that ends before the last record named in the next file's header: corruption, as above.
//! - The file of a deleted block: moved to the trash, or to the quarantine if corrupt.
//! - A packed replica whose block has a file, or images of its whole synced length: the record is outdated and dies.
//! - Two packed replicas of a block: a compaction was interrupted. The higher generation and length wins, and otherwise
//!   the earlier record.
//! - A block with no file, whose images do not cover its synced length: its packed replica is current. Without one, the
//!   file was removed externally and the replica is dropped.
//! - A small block with no file, whose images cover it: in format 2, it is served from memory until the next
//!   checkpoint.
//! - A segment without a usable index: it is scanned. If a header is unreadable, that record is not served, and the
//!   segment is quarantined when it is compacted.
//! - A segment that is shorter than its index says: the replicas beyond its end are marked corrupt. The others are
//!   copied, and the segment is quarantined.
//! - A replica that ends at its synced length: accepted. The journal's images are written in place, and the journal
//!   files stay until the next checkpoint.
//! - A replica longer than its synced length: the extra data is kept and synced as far as its checksums match; the rest
//!   is truncated.
//! - A chunk that extends past the synced length: it may have grown in place after the sync, so it ends where its
//!   checksum matches.
//! - A replica shorter than its synced length, or a longer one whose checksum fails at that length: marked corrupt.
//! - A replica file that is empty or has an all-zero header, and appears in no journal: it was never synced and is
//!   moved to the trash.
//! - A replica file with any other unreadable header: left in place and not served, unless the file index covers it.
//!   The scrub then rewrites the header.
//!
//! If the disk is too full for a new journal file, the DataNode zeroes the torn tail of the newest one and appends to
//! it without skipping record numbers. Chunks that cannot be written in place are served from memory until a checkpoint
//! succeeds. `identity` and `ballot` each fit in one sector and are overwritten in place on a full disk.

mod deferred;
mod packed;
mod plan;
mod scan;
pub(super) mod tail;

use super::checkpoint::OldJournals;
use super::file_index::FileIndex;
use super::identity::{self, BASE_FORMAT, Identity};
use super::journal::{Contents, Journal, ParsedJournal, Record, Tail, parse};
use super::layout::{Header, Layout, Parsed, Paths};
use super::replica::{Place, Replica};
use super::segments::Segments;
use super::shared::Shared;
use super::space::DiskSpace;
use super::sparse::write_chunks;
use super::{Options, Store};
use crate::error::Error;
use crate::metrics::{Metrics, count};
use crate::reporter::Reporter;
use boomfs_io::{Io, Open, is_full, watch};
use boomfs_wire::{BlockId, ClusterId, NodeId};
use bytes::Bytes;
use plan::Plan;
use scan::{ReplicaFile, concurrently, layout_of, scan};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tail::{Repair, check_tail, open_replica, rewrite, shorten};

struct Journals {
    numbers: Vec<u64>,
    next_lsn: u64,
    plans: BTreeMap<BlockId, Plan>,
    tail: Option<Tail>,
}

impl Journals {
    /// Starts a new journal file or, on a full disk, continues the newest. Leaves the older files in `numbers`.
    async fn start(
        &mut self,
        io: &Io,
        names: &Paths,
        metrics: &Arc<Metrics>,
    ) -> Result<Journal, Error> {
        let number = self.numbers.last().map_or(1, |n| n + 1);
        let created = Journal::create(io, names, metrics, number, self.next_lsn).await;
        let (Err(full), Some(tail)) = (&created, self.tail.take()) else {
            return created;
        };
        if !full.is_full() {
            return created;
        }
        tracing::warn!("{full}; appending to the previous journal instead");
        let resumed = async {
            let blocks = self.plans.keys().copied().collect();
            let journal = Journal::resume(io, names, metrics, &tail, self.next_lsn, blocks).await?;
            // Later files never got a header.
            for number in self.numbers.iter().filter(|n| **n > tail.number) {
                journal.remove(*number).await?;
            }
            Ok(journal)
        };
        let resumed = resumed.await;
        self.numbers.retain(|number| *number < tail.number);
        resumed.map_err(Error::io(
            "cannot reopen the journal for appending",
            &names.journal(tail.number),
        ))
    }
}

impl Store {
    /// Locks and recovers a data directory. A rejected directory is left unchanged.
    pub(crate) async fn open(
        io: &Io,
        options: Options,
        metrics: &Arc<Metrics>,
        reporter: &Arc<Reporter>,
        failure: watch::Sender<Option<Arc<Error>>>,
    ) -> Result<Arc<Store>, Error> {
        let names = Paths::new(&options.data);
        let made = io.create_dir_all(names.root()).await;
        made.map_err(Error::io("cannot create the data directory", names.root()))?;
        let guard = io.lock(&names.lock()).await.map_err(|e| match e.kind() {
            io::ErrorKind::WouldBlock => Error::InUse {
                path: options.data.clone(),
            },
            _ => Error::io("cannot lock the data directory", names.root())(e),
        })?;
        let known = identity::load(io, &names).await?;
        let ballot = identity::load_ballot(io, &names, 0).await?;
        let mut journals = read_journals(io, &names).await?;
        let file_index = match known.is_some_and(|identity| identity.has_segments()) {
            true => FileIndex::load(io, &names).await,
            false => FileIndex::default(),
        };
        let indexed = |block, length| {
            let header = file_index.header(block, length);
            header.filter(|_| !journals.plans.contains_key(&block))
        };
        let (found, links) = scan(io, &names, indexed).await?;
        // A checkpoint starts a new journal file, and removes the older ones last.
        let (segments, unindexed) = Segments::load(io, &names, journals.numbers.len() > 1).await?;
        // Modifications start here. The records must be durable before anything depends on them.
        if let Some(tail) = &journals.tail {
            let secured = tail.secure(io, &names).await;
            secured.map_err(Error::io(
                "cannot sync the journal",
                &names.journal(tail.number),
            ))?;
        }
        let (capacity, reserve) = (options.capacity, options.reserve);
        let disk_space = DiskSpace::open(io, &names, capacity, reserve, segments.waste()).await?;
        // Empty the trash if needed, so that a full disk does not prevent startup.
        disk_space.tidy().await;
        let identity = start_identity(io, &names, known).await?;
        let journal = journals.start(io, &names, metrics).await?;
        let (metrics, reporter) = (metrics.clone(), reporter.clone());
        let shared = Shared::new(
            io.clone(),
            names,
            journal,
            metrics,
            reporter,
            disk_space,
            segments,
            failure,
            guard,
        );
        shared
            .packs
            .store(identity.has_segments(), Ordering::Relaxed);
        let shared = Arc::new(shared);
        make_dirs(&shared).await?;
        let blocks: BTreeSet<BlockId> = journals.plans.keys().copied().collect();
        let is_readable = |file: &ReplicaFile| matches!(file.parsed, Parsed::Good(_));
        let files = found
            .iter()
            .map(|(block, file)| (*block, is_readable(file)));
        packed::reconcile(&shared, &mut journals.plans, &files.collect());
        let recovered = recover(&shared, found, journals.plans).await?;
        shared.segments.rebuild_indexes(&unindexed).await;
        let (mut old, mut replayed) = (None, journals.numbers);
        if recovered.carried || shared.segments.has_unsaved() {
            let numbers = std::mem::take(&mut replayed);
            old = Some(OldJournals { numbers, blocks });
        }
        let replicas = recovered.replicas;
        let in_files: u64 = replicas.iter().map(Replica::footprint).sum();
        let used = in_files + shared.segments.live_bytes();
        shared.disk_space.count(used);
        let unreadable = recovered.unreadable;
        let store = Store::assemble(
            shared,
            replicas,
            identity,
            ballot,
            old,
            unreadable,
            journals.next_lsn,
        );
        let loaded = store.load_links(links).await;
        loaded.map_err(Error::io(
            "cannot read the files that replicas share",
            &store.shared.names.blocks(),
        ))?;
        *store.file_index.lock().await = file_index;
        store.index_all_files().await?;
        for number in replayed {
            let path = store.shared.names.journal(number);
            let removed = store.shared.journal.remove(number).await;
            removed.map_err(Error::io("cannot remove an old journal", &path))?;
        }
        store.start_packing(&identity);
        Ok(store)
    }
}

async fn start_identity(
    io: &Io,
    names: &Paths,
    known: Option<Identity>,
) -> Result<Identity, Error> {
    let mut identity = known.unwrap_or_else(|| Identity {
        format: BASE_FORMAT,
        cluster: ClusterId(0),
        node: NodeId(0),
        incarnation: 0,
        // The nonce ties the directory to the node's certificate.
        nonce: io.number().unwrap_or_else(|| io.random_u64() >> 1),
    });
    identity.incarnation += 1;
    match identity::save(io, names, &identity).await {
        // Nothing depends on the count of starts.
        Err(e) if e.is_full() && known.is_some() => Ok(identity),
        saved => saved.map(|()| identity),
    }
}

async fn make_dirs(shared: &Shared) -> Result<(), Error> {
    let names = &shared.names;
    for directory in [
        names.blocks(),
        names.trash(),
        names.copies(),
        names.quarantine(),
    ] {
        let made = shared.io.create_dir_all(&directory).await;
        made.map_err(Error::io("cannot create the directory", &directory))?;
    }
    let copies = names.copies();
    let items = shared.io.read_dir(&copies).await;
    for item in items.map_err(Error::io("cannot list unfinished copies", &copies))? {
        let path = copies.join(item.name);
        let removed = shared.io.remove_file(&path).await;
        removed.map_err(Error::io("cannot remove an unfinished copy", &path))?;
    }
    let synced = shared.io.sync_dir(names.root()).await;
    synced.map_err(Error::io("cannot sync the data directory", names.root()))
}

fn corrupt(path: &Path, offset: u64, reason: impl Into<String>) -> Error {
    Error::Corrupt {
        path: path.to_path_buf(),
        offset,
        reason: reason.into(),
    }
}

/// Reads all journals and combines their records by block.
async fn read_journals(io: &Io, names: &Paths) -> Result<Journals, Error> {
    let items = io.read_dir(names.root()).await;
    let items = items.map_err(Error::io("cannot list the data directory", names.root()))?;
    let mut numbers: Vec<u64> = items
        .iter()
        .filter_map(|i| i.name.strip_prefix("journal."))
        .filter_map(|n| u64::from_str_radix(n, 16).ok())
        .collect();
    numbers.sort_unstable();
    let mut out = Journals {
        numbers: numbers.clone(),
        next_lsn: 1,
        plans: BTreeMap::new(),
        tail: None,
    };
    let mut previous: Option<u64> = None;
    for number in &numbers {
        let path = names.journal(*number);
        let bytes = io.read_file(&path).await;
        let bytes = Bytes::from(bytes.map_err(Error::io("cannot read the journal", &path))?);
        let Contents {
            before,
            next,
            records,
            unproven: (from, to),
        } = match parse(&bytes) {
            ParsedJournal::Good(contents) => contents,
            ParsedJournal::Uninitialized => continue,
            ParsedJournal::Newer(found) => {
                return Err(Error::NewerFormat {
                    path,
                    found: u64::from(found),
                    known: u64::from(super::journal::JOURNAL_VERSION),
                });
            }
            ParsedJournal::Bad(at, why) => return Err(corrupt(&path, at, why)),
        };
        if let Some(end) = previous
            && end <= before
        {
            let why = format!(
                "the previous journal ends before record {end}, although records up to {before} were synced"
            );
            return Err(corrupt(&path, 0, why));
        }
        previous = Some(next);
        out.next_lsn = next;
        out.tail = Some(Tail {
            number: *number,
            bytes: bytes.clone(),
            unproven: from..to,
        });
        for record in records {
            check(&path, &record)?;
            out.plans.entry(record.block).or_default().add(record);
        }
    }
    Ok(out)
}

/// Rejects a record with a valid checksum but impossible values, which only a bug can produce.
fn check(path: &Path, record: &Record) -> Result<(), Error> {
    let fits = Layout::new(record.block_size).is_some_and(|layout| {
        record.synced <= layout.block_size
            && record.cut.is_none_or(|c| c <= layout.block_size)
            && record.images.iter().all(|i| i.chunk < layout.chunks())
    });
    if fits {
        return Ok(());
    }
    Err(corrupt(
        path,
        0,
        format!(
            "a journal record for block {} has an invalid size or offset",
            record.block
        ),
    ))
}

enum Replayed {
    /// The replica does not exist.
    Gone,
    /// The file was moved to the trash or to quarantine.
    MovedAside(BlockId),
    /// The replica is current, but its durability depends on the journals.
    Carried(Box<Replica>),
    /// The replica must be synced before use.
    Repair(Repair),
}

struct Recovered {
    replicas: Vec<Replica>,
    /// Whether any replica still depends on the old journals.
    carried: bool,
    /// Files whose headers are corrupt.
    unreadable: Vec<BlockId>,
}

/// Recovers every replica.
async fn recover(
    shared: &Arc<Shared>,
    mut found: BTreeMap<BlockId, ReplicaFile>,
    mut plans: BTreeMap<BlockId, Plan>,
) -> Result<Recovered, Error> {
    let mut out = Vec::new();
    let mut repairs = Vec::new();
    // A checkpoint packs these, so they need no files.
    let stays_in_journal = |block: &BlockId, plan: &mut Plan| {
        shared.packs() && plan.is_small_and_whole() && !found.contains_key(block)
    };
    for (_, plan) in plans.extract_if(.., stays_in_journal) {
        out.extend(deferred::from_journal(shared, &plan));
    }
    let planned: Vec<_> = plans
        .iter()
        .map(|(block, plan)| (*block, found.remove(block), plan.clone()))
        .collect();
    let store = shared.clone();
    let replayed = concurrently(planned, move |(block, here, plan)| {
        let shared = store.clone();
        async move {
            let path = shared.names.replica(block);
            let replayed = match replay(&shared, &path, here, &plan).await {
                Err(e) if is_full(&e) && !plan.state.deleted => {
                    deferred::load(&shared, plan).await.map(carried)
                }
                replayed => replayed,
            };
            replayed.map_err(Error::io(
                "cannot replay the journal into the replica",
                &path,
            ))
        }
    });
    let mut left = BTreeSet::new();
    for one in replayed.await? {
        match one {
            Replayed::Gone => {}
            Replayed::MovedAside(block) => {
                left.insert(shared.names.block_dir(block));
            }
            Replayed::Carried(replica) => out.push(*replica),
            Replayed::Repair(repair) => repairs.push(repair),
        }
    }
    let mut carried = !out.is_empty();
    if !left.is_empty() {
        // Persist the moves, so that a crash cannot restore an old file after its block is recreated.
        left.extend([shared.names.trash(), shared.names.quarantine()]);
        sync_dirs(shared, left).await?;
    }
    let (mut tails, mut unreadable) = (Vec::new(), Vec::new());
    for (block, here) in found {
        match here.parsed {
            Parsed::Good(header) => {
                let length = layout_of(&header).map(|l| here.len.saturating_sub(l.data_at()));
                if length == Some(header.synced) || header.bad {
                    let replica = Replica::new(shared, Place::Home, header, header.synced, false);
                    out.extend(replica.map(|r| r.with_holes(here.holes).assumed(here.is_assumed)));
                } else {
                    tails.push((here.path, header));
                }
            }
            Parsed::Blank => {
                let record = Record {
                    block,
                    ..Record::default()
                };
                let moved = shared.disk_space.throw(&here.path, &record, 0).await;
                moved.map_err(Error::io("cannot move the file to the trash", &here.path))?;
            }
            Parsed::Bad(why) => {
                count(&shared.metrics.bad_replicas);
                unreadable.push(block);
                tracing::error!(
                    "{}: corrupt replica: {why}; the file is kept but not served",
                    here.path.display()
                );
            }
            Parsed::Newer(_) => {}
        }
    }
    let store = shared.clone();
    let checked = concurrently(tails, move |(path, header)| {
        let shared = store.clone();
        async move {
            let checked = async {
                let file = open_replica(&shared, header.block).await?;
                check_tail(&shared, file, header, &BTreeMap::new()).await
            };
            let checked = checked
                .await
                .map_err(Error::io("cannot verify the replica", &path));
            checked.map(|(repair, _)| repair)
        }
    });
    repairs.extend(checked.await?);
    match sync_repairs(shared, &repairs).await {
        Err(e) if e.is_full() => {
            carried = true;
            for repair in repairs.drain(..) {
                let Header { block, synced, .. } = repair.header;
                let plan = Plan {
                    state: repair.state(synced),
                    ..plans.remove(&block).unwrap_or_default()
                };
                let loaded = deferred::load(shared, plan).await;
                out.extend(loaded.map_err(Error::io(
                    "cannot verify the replica",
                    &shared.names.replica(block),
                ))?);
            }
        }
        repaired => repaired?,
    }
    out.extend(repairs.into_iter().filter_map(|r| {
        let length = r.verified.length;
        let header = Header {
            synced: length,
            ..r.header
        };
        Some(Replica::new(shared, Place::Home, header, length, false)?.with_holes(r.holes))
    }));
    Ok(Recovered {
        replicas: out,
        carried,
        unreadable,
    })
}

fn carried(replica: Option<Replica>) -> Replayed {
    replica.map_or(Replayed::Gone, |replica| {
        Replayed::Carried(Box::new(replica))
    })
}

/// Applies one block's journal records.
async fn replay(
    shared: &Arc<Shared>,
    path: &Path,
    here: Option<ReplicaFile>,
    plan: &Plan,
) -> io::Result<Replayed> {
    let header = plan.header();
    let Some(layout) = layout_of(&header) else {
        return Ok(Replayed::Gone);
    };
    if plan.state.deleted {
        let Some(here) = here else {
            return Ok(Replayed::Gone);
        };
        move_aside(shared, &here, &plan.state).await?;
        return Ok(Replayed::MovedAside(header.block));
    }
    if here.is_none() {
        if !plan.is_whole() && plan.state.synced > 0 {
            // The file was removed externally: synced data always has a durable file or is in the journal.
            return Ok(Replayed::Gone);
        }
        shared.disk_space.take_inode().await?;
        if let Some(directory) = path.parent() {
            shared.io.create_dir_all(directory).await?;
        }
    }
    let file = shared.io.open(path, Open::write_create()).await?;
    if let Some(cut) = plan.cut {
        shorten(&file, layout, cut).await?;
    }
    let pieces = plan.pieces();
    write_chunks(&file, layout, &pieces).await?;
    let (repair, as_it_was) = check_tail(shared, file, header, &plan.images).await?;
    if as_it_was && plan.cut.is_none() {
        let written = pieces.iter().map(|p| (p.chunk, p.crc)).collect();
        let replica = Replica::new(shared, Place::Home, header, header.synced, true);
        return Ok(carried(
            replica.map(|r| r.with_holes(repair.holes).with_writeback(written)),
        ));
    }
    Ok(Replayed::Repair(repair))
}

async fn move_aside(shared: &Shared, found: &ReplicaFile, state: &Record) -> io::Result<()> {
    let path = &found.path;
    if !state.bad {
        let bytes = found.holes.footprint(state.synced);
        return shared.disk_space.throw(path, state, bytes).await;
    }
    let name = format!(
        "{:016x}.{}.{}",
        state.block.0,
        state.generation.0,
        shared.io.now_ns()
    );
    let to = shared.names.quarantine().join(name);
    shared.io.rename(path, &to).await
}

/// Writes the headers of repaired replicas and syncs them.
async fn sync_repairs(shared: &Arc<Shared>, repairs: &[Repair]) -> Result<(), Error> {
    if repairs.is_empty() {
        return Ok(());
    }
    let root = shared.names.root().to_path_buf();
    // These records can rebuild a header that another crash tears.
    let before: Vec<Record> = repairs.iter().map(|r| r.state(r.header.synced)).collect();
    log(shared, &before)
        .await
        .map_err(Error::io("cannot write to the journal", &root))?;
    let headers = repairs.iter().map(|r| {
        let header = Header {
            synced: r.verified.length,
            ..r.header
        };
        (r.header.synced, header)
    });
    let store = shared.clone();
    let synced = concurrently(headers.collect(), move |(before, header)| {
        let shared = store.clone();
        async move {
            let path = shared.names.replica(header.block);
            count(&shared.metrics.replica_syncs);
            let repaired = async {
                // Opened again: there may be more replicas to repair than the process has descriptors.
                let file = open_replica(&shared, header.block).await?;
                let layout = Layout {
                    block_size: header.block_size,
                };
                rewrite(&file, layout, before..header.synced).await?;
                file.write_at(0, header.encode()).await?;
                file.sync_data().await
            };
            let repaired = repaired.await;
            repaired.map_err(Error::io("cannot repair the replica", &path))
        }
    });
    synced.await?;
    let block_dirs = repairs
        .iter()
        .map(|r| shared.names.block_dir(r.header.block));
    let mut block_dirs: BTreeSet<_> = block_dirs.collect();
    block_dirs.extend([shared.names.blocks(), shared.names.trash(), root.clone()]);
    sync_dirs(shared, block_dirs).await?;
    // The old journals may be kept for other replicas. Stop the next startup from replaying them over these.
    let after: Vec<Record> = repairs
        .iter()
        .map(|r| Record {
            applied: true,
            ..r.state(r.verified.length)
        })
        .collect();
    log(shared, &after)
        .await
        .map_err(Error::io("cannot write to the journal", &root))
}

async fn sync_dirs(shared: &Shared, block_dirs: BTreeSet<PathBuf>) -> Result<(), Error> {
    for directory in block_dirs {
        let synced = shared.io.sync_dir(&directory).await;
        synced.map_err(Error::io("cannot sync the directory", &directory))?;
    }
    Ok(())
}

async fn log(shared: &Shared, records: &[Record]) -> io::Result<()> {
    let mut lsn = 0;
    for some in records.chunks(1024) {
        lsn = shared.journal.append(some).await?;
    }
    shared.journal.sync(lsn).await
}
