//! The store on real and simulated disks.

mod basic;
mod crash;
mod file_index;
mod holes;
mod new_blocks;
mod overlays;
mod packing;
mod shortage;

use super::replica::bad_replica_info;
use super::segments::Pressure;
use super::*;
use crate::metrics::Metrics;
use crate::reporter::Reporter;
use boomfs_io::sim::World;
use boomfs_io::{Io, watch};
use boomfs_wire::{CHUNK, NewBlock, ReplicaInfo};
use bytes::Bytes;
use std::path::Path;
use std::sync::atomic::Ordering;

const DATA: &str = "/data";

struct Opened {
    store: Arc<Store>,
    failure: watch::Receiver<Option<Arc<Error>>>,
    queue: Arc<crate::reporter::Queue>,
    metrics: Arc<Metrics>,
}

async fn try_open_with(io: &Io, data: &Path, capacity: u64) -> Result<Opened, Error> {
    let metrics = Arc::new(Metrics::default());
    let reporter = Arc::new(Reporter::default());
    let queue = reporter.add(0);
    let (sender, failure) = watch::channel(None);
    let options = Options {
        data: data.to_path_buf(),
        capacity,
        reserve: 0,
    };
    let store = Store::open(io, options, &metrics, &reporter, sender).await?;
    Ok(Opened {
        store,
        failure,
        queue,
        metrics,
    })
}

async fn try_open(io: &Io) -> Result<Opened, Error> {
    try_open_with(io, Path::new(DATA), 0).await
}

async fn open(io: &Io) -> Arc<Store> {
    try_open(io).await.unwrap().store
}

fn crcs(offset: u64, data: &[u8]) -> Vec<u32> {
    let mut rest = data;
    replica::piece_lengths(offset, data.len())
        .into_iter()
        .map(|len| {
            let (piece, behind) = rest.split_at(len);
            rest = behind;
            crc32c::crc32c(piece)
        })
        .collect()
}

async fn write(w: &Writer, offset: u64, data: &[u8]) -> Res<()> {
    let sums = crcs(offset, data);
    w.replica
        .write(w.token, offset, Bytes::copy_from_slice(data), &sums)
        .await
}

async fn new_block(store: &Arc<Store>, block: u64, generation: u64, size: u64) -> Res<Writer> {
    store
        .open_block(BlockId(block), Generation(generation), None, size)
        .await
}

fn filled(block: u64, generation: u64, block_size: u64, data: &[u8]) -> BlockWithData {
    let new = NewBlock {
        block: BlockId(block),
        generation: Generation(generation),
        block_size,
        length: data.len() as u64,
        checksums: crcs(0, data),
        grant: None,
    };
    (new, Bytes::copy_from_slice(data))
}

/// Makes a block with all its bytes.
async fn put_new(
    store: &Arc<Store>,
    block: u64,
    generation: u64,
    size: u64,
    data: &[u8],
    sync: bool,
) -> Res<()> {
    let new = vec![filled(block, generation, size, data)];
    match store.put_new(new, sync).await.pop() {
        Some((_, failure)) => Err(failure),
        None => Ok(()),
    }
}

/// All bytes of a replica, as a reader gets them.
async fn read_all(store: &Arc<Store>, block: u64) -> Res<Vec<u8>> {
    let replica = store.get(BlockId(block))?;
    let chunks = replica.read(Generation(0), 0, u64::MAX).await?;
    assert!(
        chunks
            .data
            .chunks(CHUNK)
            .zip(&chunks.crcs)
            .all(|(d, c)| crc32c::crc32c(d) == *c)
    );
    assert_eq!(chunks.data.len() as u64, chunks.length);
    Ok(chunks.data)
}

/// Checks the running totals against the replicas themselves.
fn assert_accounts_agree(store: &Store) {
    let blocks = store.blocks_of(0, usize::MAX);
    let (before, in_bases) = (store.size(), lock(&store.shared.bases).charged());
    let bytes = blocks.iter().map(|b| store.get(*b).unwrap().footprint());
    let expected = (blocks.len() as u64, bytes.sum::<u64>() + in_bases);
    assert_eq!((before, store.size()), (expected, expected));
}

fn pattern(len: usize, seed: u8) -> Vec<u8> {
    (0..len)
        .map(|i| seed.wrapping_add((i % 251) as u8))
        .collect()
}
