//! Power failures at any point, checked against a model: synced data survives, and reads return only written data.

use super::*;
use boomfs_io::sim::Unsynced;
use proptest::prelude::*;
use std::time::Duration;

const SIZE: u64 = 256 << 10;
const BLOCKS: u64 = 3;

#[derive(Clone, Debug)]
enum Op {
    Write {
        at: u64,
        len: usize,
        fill: u8,
        sync: bool,
    },
    /// A new block with all its bytes, where there is none.
    Put {
        len: usize,
        fill: u8,
        sync: bool,
    },
    /// A copy from another DataNode, under a new generation.
    Copy {
        len: usize,
        fill: u8,
    },
    Sync,
    /// A new generation; `Some` brings the replica to a length.
    Adopt(Option<u64>),
    Checkpoint,
    /// Closes the pipeline and checkpoints, which lets a small replica be packed.
    Close,
    /// Converts small files and compacts a segment.
    Tidy,
    Delete,
    Sleep(u64),
}

#[derive(Clone, Debug)]
struct Round {
    ops: Vec<Vec<Op>>,
    yields: usize,
    sleep_ms: u64,
    unsynced: u8,
}

fn op() -> impl Strategy<Value = Op> {
    let len = prop_oneof![3 => 1..300usize, 3 => 1..20_000usize, 1 => 60_000..150_000usize];
    let at = prop_oneof![2 => 0..SIZE - 1, 2 => 0..16_384u64, 1 => (0..60u64).prop_map(|c| c * 4096), 2 => Just(u64::MAX)];
    prop_oneof![
        8 => (at, len, any::<u8>(), any::<bool>()).prop_map(|(at, len, fill, sync)| Op::Write { at, len, fill, sync }),
        4 => (prop_oneof![3 => 1..20_000usize, 1 => 60_000..100_000usize], any::<u8>(), any::<bool>())
            .prop_map(|(len, fill, sync)| Op::Put { len, fill, sync }),
        2 => (1..60_000usize, any::<u8>()).prop_map(|(len, fill)| Op::Copy { len, fill }),
        2 => Just(Op::Sync),
        2 => proptest::option::of(prop_oneof![0..SIZE, 0..10_000u64]).prop_map(Op::Adopt),
        1 => Just(Op::Checkpoint),
        4 => Just(Op::Close),
        3 => Just(Op::Tidy),
        1 => Just(Op::Delete),
        2 => (1..4000u64).prop_map(Op::Sleep),
    ]
}

fn round() -> impl Strategy<Value = Round> {
    let ops = proptest::collection::vec(proptest::collection::vec(op(), 1..12), BLOCKS as usize);
    (ops, 0..200usize, prop_oneof![0..20u64, 0..8000u64], 0..5u8).prop_map(
        |(ops, yields, sleep_ms, unsynced)| Round {
            ops,
            yields,
            sleep_ms,
            unsynced,
        },
    )
}

/// What a replica may hold.
#[derive(Clone, Debug, Default)]
struct Model {
    /// It must be there.
    there: bool,
    /// Its bytes as a reader sees them now.
    now: Vec<u8>,
    /// The last synced contents, which also give the minimum length.
    synced: Vec<u8>,
    /// Other permitted values of each byte, written since the last sync.
    maybe: Vec<Vec<u8>>,
    least_generation: u64,
    generation: u64,
    /// A deletion has begun, or a copy is about to take its place.
    going: bool,
    /// The contents of an incoming copy with this `generation`.
    copied: Option<Vec<u8>>,
}

impl Model {
    fn may(&mut self, at: usize, data: &[u8]) {
        if self.maybe.len() < at + data.len() {
            self.maybe.resize(at + data.len(), Vec::new());
        }
        for (place, byte) in self.maybe[at..].iter_mut().zip(data) {
            if !place.contains(byte) {
                place.push(*byte);
            }
        }
    }

    fn writing(&mut self, at: usize, data: &[u8]) {
        let from = self.now.len();
        if at > from {
            self.may(from, &vec![0; at - from]);
        }
        self.may(at, data);
    }

    fn wrote(&mut self, at: usize, data: &[u8]) {
        if self.now.len() < at + data.len() {
            self.now.resize(at + data.len(), 0);
        }
        self.now[at..at + data.len()].copy_from_slice(data);
    }

    fn resizing(&mut self, len: usize, generation: u64) {
        self.generation = generation;
        if len < self.now.len() {
            let tail = self.synced.split_off(len.min(self.synced.len()));
            self.may(len, &tail);
        }
    }

    fn all_synced(&mut self, bytes: Vec<u8>) {
        self.synced = bytes;
        self.maybe.clear();
    }

    /// Checks the state after a crash and adopts it in the model.
    fn check(&mut self, block: u64, found: Option<(u64, Vec<u8>)>) {
        let Some((generation, bytes)) = found else {
            assert!(
                !self.there || self.going || (self.synced.is_empty() && self.least_generation <= 1),
                "block {block} is lost"
            );
            *self = Model::default();
            return;
        };
        assert!(
            generation >= self.least_generation && generation <= self.generation,
            "block {block}: generation {generation}"
        );
        if let Some(copied) = self.copied.take()
            && generation == self.generation
        {
            self.all_synced(copied);
        }
        assert!(
            bytes.len() >= self.synced.len(),
            "block {block}: {} bytes of {}",
            bytes.len(),
            self.synced.len()
        );
        for (i, byte) in bytes.iter().enumerate() {
            let synced = self.synced.get(i) == Some(byte);
            let written = self.maybe.get(i).is_some_and(|m| m.contains(byte));
            assert!(
                synced || written,
                "block {block}: byte {i} of {} is {byte}, never written; {} synced there: {:?}, maybe of {}: {:?}",
                bytes.len(),
                self.synced.len(),
                self.synced.get(i),
                self.maybe.len(),
                self.maybe.get(i)
            );
        }
        self.there = true;
        self.now = bytes.clone();
        self.all_synced(bytes);
        self.least_generation = generation;
        self.generation = generation;
        self.going = false;
    }
}

type Models = Arc<Mutex<Vec<Model>>>;

fn with<T>(models: &Models, block: u64, act: impl FnOnce(&mut Model) -> T) -> T {
    act(&mut models.lock().unwrap()[block as usize - 1])
}

async fn put(store: &Arc<Store>, models: &Models, block: u64, data: &[u8], sync: bool) {
    let generation = with(models, block, |m| m.generation + 1);
    with(models, block, |m| {
        m.resizing(0, generation);
        m.writing(0, data);
    });
    put_new(store, block, generation, SIZE, data, sync)
        .await
        .unwrap();
    with(models, block, |m| {
        (m.there, m.least_generation) = (true, 0);
        m.wrote(0, data);
        if sync {
            m.all_synced(data.to_vec());
        }
    });
    assert!(read_all(store, block).await.unwrap() == data);
}

async fn copy(store: &Arc<Store>, models: &Models, block: u64, data: &[u8]) {
    let generation = with(models, block, |m| {
        m.generation += 1;
        (m.going, m.copied) = (true, Some(data.to_vec()));
        m.generation
    });
    let opening = store.open_copy(BlockId(block), Generation(generation), SIZE);
    let copy = opening.await.unwrap();
    write(&copy, 0, data).await.unwrap();
    store.finish_copy(&copy.replica).await.unwrap();
    with(models, block, |m| {
        *m = Model {
            there: true,
            now: data.to_vec(),
            synced: data.to_vec(),
            least_generation: generation,
            generation,
            ..Model::default()
        }
    });
    assert!(read_all(store, block).await.unwrap() == data);
}

async fn run_ops(io: Io, store: Arc<Store>, models: Models, block: u64, ops: Vec<Op>) {
    let mut writer: Option<Writer> = None;
    for op in ops {
        if let Op::Put { len, fill, sync } = op {
            if !with(&models, block, |m| m.there) {
                put(&store, &models, block, &pattern(len, fill), sync).await;
            }
            continue;
        }
        if let Op::Copy { len, fill } = op {
            copy(&store, &models, block, &pattern(len, fill)).await;
            writer = None;
            continue;
        }
        if let Op::Close | Op::Tidy = op {
            writer = None;
            if let Op::Close = op {
                store.checkpoint().await.unwrap();
            } else {
                store.tidy_segments().await;
                store.shared.segments.compact(Pressure::Full).await;
            }
            if with(&models, block, |m| m.there) {
                let read = read_all(&store, block).await.unwrap();
                assert!(with(&models, block, |m| read == m.now), "block {block}");
            }
            continue;
        }
        if writer.is_none() {
            let (there, generation, len) =
                with(&models, block, |m| (m.there, m.generation + 1, m.now.len()));
            with(&models, block, |m| m.resizing(len, generation));
            let existing = there.then_some((Generation(0), len as u64));
            let opened = store
                .open_block(BlockId(block), Generation(generation), existing, SIZE)
                .await
                .unwrap();
            with(&models, block, |m| {
                m.there = true;
                m.least_generation = if there { generation } else { 0 };
            });
            writer = Some(opened);
        }
        let Some(w) = writer.clone() else { return };
        match op {
            Op::Write {
                at,
                len,
                fill,
                sync,
            } => {
                let at = if at == u64::MAX {
                    with(&models, block, |m| m.now.len() as u64)
                } else {
                    at
                };
                let len = len.min((SIZE - at) as usize);
                // A quarter of the writes make holes.
                let data = if fill % 4 == 0 {
                    vec![0; len]
                } else {
                    pattern(len, fill)
                };
                with(&models, block, |m| m.writing(at as usize, &data));
                write(&w, at, &data).await.unwrap();
                with(&models, block, |m| {
                    if !data.is_empty() {
                        m.wrote(at as usize, &data)
                    }
                });
                if sync {
                    w.replica.sync().await.unwrap();
                    with(&models, block, |m| m.all_synced(m.now.clone()));
                }
            }
            Op::Sync => {
                w.replica.sync().await.unwrap();
                with(&models, block, |m| m.all_synced(m.now.clone()));
            }
            Op::Adopt(len) => {
                let (len, generation) = with(&models, block, |m| {
                    (len.unwrap_or(m.now.len() as u64), m.generation + 1)
                });
                let existing = Some((Generation(1), len));
                let opening =
                    store.open_block(BlockId(block), Generation(generation), existing, SIZE);
                if len > with(&models, block, |m| m.now.len() as u64) {
                    // Nothing has changed, so the previous writer continues.
                    let refused = opening.await.err().expect("it cannot become longer");
                    assert_eq!(refused.errno, crate::errno::ESTALE, "{refused}");
                    continue;
                }
                with(&models, block, |m| m.resizing(len as usize, generation));
                let opened = opening.await.unwrap();
                let stale = write(&w, 0, b"x").await.unwrap_err();
                assert_eq!(stale.errno, crate::errno::ESTALE);
                with(&models, block, |m| {
                    let changed = m.now.len() != len as usize;
                    m.now.truncate(len as usize);
                    m.maybe.truncate(len as usize);
                    if changed {
                        m.all_synced(m.now.clone());
                    }
                    m.least_generation = generation;
                });
                writer = Some(opened);
            }
            Op::Put { .. } | Op::Copy { .. } | Op::Close | Op::Tidy => {}
            Op::Checkpoint => store.checkpoint().await.unwrap(),
            Op::Delete => {
                with(&models, block, |m| m.going = true);
                store
                    .delete(&[(BlockId(block), Generation(u64::MAX))])
                    .await
                    .unwrap();
                // Whether the deletion is on disk shows after the crash only.
                return;
            }
            Op::Sleep(ms) => io.sleep(Duration::from_millis(ms)).await,
        }
        if let Some(w) = &writer {
            let read = w.replica.read(Generation(0), 0, SIZE).await.unwrap();
            with(&models, block, |m| {
                assert!(
                    read.data == m.now,
                    "block {block}: a reader sees something else"
                )
            });
        }
    }
}

async fn tick(io: Io, store: Arc<Store>) {
    loop {
        io.sleep(Duration::from_secs(1)).await;
        store.tick().await;
    }
}

/// The directory gets format 2 at the start of round `packs_from`.
fn simulate(seed: u64, rounds: Vec<Round>, packs_from: usize) {
    let world = World::new(seed);
    let models: Models = Arc::new(Mutex::new(vec![Model::default(); BLOCKS as usize]));
    for (number, round) in rounds.into_iter().enumerate() {
        let (world_in, models_in) = (world.clone(), models.clone());
        world.run(async move {
            let io = world_in.node("dn");
            let store = open(&io).await;
            for block in 1..=BLOCKS {
                let found = match read_all(&store, block).await {
                    Ok(bytes) => Some((store.get(BlockId(block)).unwrap().generation().0, bytes)),
                    Err(e) => {
                        assert_eq!(e.errno, crate::errno::ENOENT, "{e}");
                        None
                    }
                };
                with(&models_in, block, |m| m.check(block, found));
            }
            assert_accounts_agree(&store);
            if number == packs_from {
                store.upgrade_format(FORMAT).await.unwrap();
            }
            tokio::spawn(tick(io.clone(), store.clone()));
            let mut tasks = tokio::task::JoinSet::new();
            for (block, ops) in (1..).zip(round.ops) {
                tasks.spawn(run_ops(
                    io.clone(),
                    store.clone(),
                    models_in.clone(),
                    block,
                    ops,
                ));
            }
            for _ in 0..round.yields {
                tokio::task::yield_now().await;
            }
            io.sleep(Duration::from_millis(round.sleep_ms)).await;
            let how = match round.unsynced {
                0 => Unsynced::Kept,
                1 => Unsynced::Lost,
                _ => Unsynced::Random,
            };
            world_in.crash_with("dn", how);
            while let Some(done) = tasks.try_join_next() {
                done.unwrap();
            }
        });
    }
}

/// Data that a killed process left in the page cache must be synced before recovery reports it.
#[test]
fn recovery_syncs_the_journal_records_that_it_read() {
    for failed in [false, true] {
        let world = World::new(1);
        let world_in = world.clone();
        world.run(async move {
            let world = world_in;
            let io = world.node("dn");
            let store = open(&io).await;
            let w = new_block(&store, 1, 1, SIZE).await.unwrap();
            let written = pattern(5_000, 3);
            write(&w, 0, &written[..2_000]).await.unwrap();
            w.replica.sync().await.unwrap();
            write(&w, 2_000, &written[2_000..]).await.unwrap();
            if failed {
                world.fail_next_sync("dn");
            } else {
                world.set_sync_delay_ms("dn", 100_000);
            }
            let synced = io.timeout(Duration::from_millis(50), w.replica.sync());
            assert!(!synced.await.is_ok_and(|synced| synced.is_ok()));
            world.crash_with("dn", Unsynced::Kept);
            world.mend_disk("dn");
            let found = read_all(&open(&world.node("dn")).await, 1).await.unwrap();
            assert_eq!(found, written);
            world.crash_with("dn", Unsynced::Lost);
            let found = read_all(&open(&world.node("dn")).await, 1).await.unwrap();
            assert_eq!(found, written);
        });
    }
}

/// A checkpoint applies unsynced bytes. A crash then loses the next append to that chunk, but keeps later chunks.
#[test]
fn a_chunk_that_grew_in_place_before_a_sync_is_recognised() {
    for seed in 0..40 {
        let world = World::new(seed);
        let written = pattern(11_500, 7);
        let (world_in, data) = (world.clone(), written.clone());
        world.run(async move {
            let store = open(&world_in.node("dn")).await;
            let w = new_block(&store, 1, 1, SIZE).await.unwrap();
            write(&w, 0, &data[..1000]).await.unwrap();
            w.replica.sync().await.unwrap();
            write(&w, 1000, &data[1000..1500]).await.unwrap();
            store.checkpoint().await.unwrap();
            write(&w, 1500, &data[1500..]).await.unwrap();
            world_in.crash_with("dn", Unsynced::Random);
        });
        let world_in = world.clone();
        world.run(async move {
            let store = open(&world_in.node("dn")).await;
            let found = read_all(&store, 1).await.unwrap();
            assert!(found.len() >= 1000, "seed {seed}: {} bytes", found.len());
            assert!(found == written[..found.len()], "seed {seed}");
        });
    }
}

/// After a power cut the file of a stale replica may have its name again.
#[test]
fn stale_replica_is_never_mistaken_for_its_replacement() {
    let (old, new) = (pattern(9_000, 1), pattern(9_000, 2));
    for cut_ms in 0..60 {
        let world = World::new(16);
        world.run(async {
            let io = world.node("dn");
            let store = open(&io).await;
            put_new(&store, 1, 1, SIZE, &old, true).await.unwrap();
            store.checkpoint().await.unwrap();
            let copy = store.open_copy(BlockId(1), Generation(2), SIZE).await;
            let copy = copy.unwrap();
            write(&copy, 0, &new).await.unwrap();
            world.set_sync_delay_ms("dn", 10);
            let finishing = store.finish_copy(&copy.replica);
            let finished = io.timeout(Duration::from_millis(cut_ms), finishing).await;
            world.crash_with("dn", Unsynced::Lost);
            let store = open(&world.node("dn")).await;
            let Ok(replica) = store.get(BlockId(1)) else {
                assert!(finished.is_err(), "lost after {cut_ms} ms");
                return;
            };
            let is_old = replica.generation() == Generation(1);
            assert!(!is_old || finished.is_err(), "lost after {cut_ms} ms");
            let expected = if is_old { &old } else { &new };
            let found = read_all(&store, 1).await.unwrap();
            assert!(found == *expected, "cut after {cut_ms} ms");
        });
    }
}

fn cases() -> u32 {
    let scale: u32 = std::env::var("BOOMFS_TEST_SCALE").map_or(1, |n| n.parse().unwrap());
    std::env::var("PROPTEST_CASES")
        .ok()
        .and_then(|n| n.parse().ok())
        .unwrap_or((64 * scale).div_ceil(10))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn synced_data_survives_crashes_and_no_data_is_invented(
        seed in any::<u64>(),
        rounds in proptest::collection::vec(round(), 1..6),
        packs_from in prop_oneof![2 => Just(0), 1 => 1..6usize],
    ) {
        simulate(seed, rounds, packs_from);
    }
}

#[test]
fn a_close_waits_for_the_background_sync_of_its_overwrite() {
    let world = World::new(3);
    world.run(async {
        let store = open(&world.node("dn")).await;
        let w = new_block(&store, 1, 1, 1 << 20).await.unwrap();
        write(&w, 0, &pattern(70_000, 1)).await.unwrap();
        w.replica.sync().await.unwrap();
        write(&w, 0, &pattern(70_000, 2)).await.unwrap();
        world.set_sync_delay_ms("dn", 1000);
        let mut background = std::pin::pin!(w.replica.sync());
        let is_done = tokio::select! {
            biased;
            _ = &mut background => true,
            () = std::future::ready(()) => false,
        };
        assert!(!is_done, "the sync must be in progress");
        let first = tokio::select! {
            biased;
            synced = background => synced.map(|()| "sync"),
            closed = w.replica.sync_overwritten() => closed.map(|()| "close"),
        };
        assert_eq!(first.unwrap(), "sync");
    });
    world.crash_with("dn", Unsynced::Lost);
    world.run(async {
        let store = open(&world.node("dn")).await;
        assert!(read_all(&store, 1).await.unwrap() == pattern(70_000, 2));
    });
}
