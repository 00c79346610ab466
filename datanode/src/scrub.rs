//! Background scrubbing, which finds corruption in rarely read replicas while good copies still exist.
//!
//! Each pass takes two weeks by default and visits blocks in ID order. A single saved position is therefore enough to
//! resume after a restart.

use crate::metrics::Metrics;
use crate::mutex::lock;
use crate::store::{Replica, Store, detached};
use boomfs_io::{Io, watch};
use boomfs_wire::frame::{decode_record, encode_record};
use boomfs_wire::{BlockId, DiskState};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Notify;

/// Record type and version of the progress file.
const KIND: u16 = 0x202;
const VERSION: u16 = 1;
/// The cost of seeking to a replica, expressed in bytes.
const SEEK: u64 = 64 << 10;
/// The maximum polling interval, and the minimum interval between progress saves.
const LOOK: Duration = Duration::from_secs(60);
/// Idle time after a read, as a multiple of the read's duration.
const OTHERS: u32 = 4;

/// Scrub settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scrub {
    /// Maximum bytes per second; 0 disables scrubbing.
    pub rate: u64,
    /// The target duration of a pass, subject to `rate`.
    pub round: Duration,
}

impl Default for Scrub {
    fn default() -> Scrub {
        Scrub {
            rate: 16 << 20,
            round: Duration::from_secs(14 * 86_400),
        }
    }
}

/// Saved progress. Times are ns since the epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Progress {
    /// The next block to verify.
    next: BlockId,
    /// The start of this pass.
    began_ns: i64,
    /// Bytes read in this pass.
    read: u64,
    /// The start of the last completed pass, or 0.
    before_ns: i64,
    /// This pass was requested and runs at the full rate.
    now: bool,
    /// Bad replicas found before this process started, by scrubs or client reads.
    bad: u64,
}

pub(crate) struct Scrubber {
    io: Io,
    path: PathBuf,
    how: Scrub,
    metrics: Arc<Metrics>,
    /// Bad replicas counted during startup, which `Progress::bad` may already include.
    at_start: u64,
    progress: Mutex<Progress>,
    /// Signals a requested pass.
    wake: Notify,
}

async fn load(io: &Io, path: &Path) -> io::Result<Option<Progress>> {
    if !io.exists(path).await {
        return Ok(None);
    }
    Ok(Some(decode_record(
        KIND,
        VERSION,
        &io.read_file(path).await?,
    )?))
}

impl Scrubber {
    /// Loads the progress saved in the data directory.
    pub(crate) async fn open(io: &Io, data: &Path, how: Scrub, metrics: &Arc<Metrics>) -> Scrubber {
        let path = data.join("scrub");
        let known = load(io, &path).await.unwrap_or_else(|e| {
            tracing::warn!(
                "{}: cannot load the scrub progress: {e}; starting a new pass",
                path.display()
            );
            None
        });
        let progress = known.unwrap_or_else(|| Progress {
            began_ns: io.now_ns(),
            ..Progress::default()
        });
        Scrubber {
            io: io.clone(),
            path,
            how,
            metrics: metrics.clone(),
            at_start: metrics.bad_replicas.load(Ordering::Relaxed),
            progress: Mutex::new(progress),
            wake: Notify::new(),
        }
    }

    /// Starts a pass at the full rate. Returns false if scrubbing is disabled.
    pub(crate) fn start_now(&self) -> bool {
        {
            let mut progress = lock(&self.progress);
            *progress = Progress {
                next: BlockId(0),
                began_ns: self.io.now_ns(),
                read: 0,
                now: true,
                ..*progress
            };
        }
        self.wake.notify_one();
        self.how.rate > 0
    }

    fn bad(&self, progress: &Progress) -> u64 {
        progress.bad + self.metrics.bad_replicas.load(Ordering::Relaxed) - self.at_start
    }

    /// Fills in the scrub status. `all` is the size of a pass in bytes.
    pub(crate) fn fill_disk_state(&self, all: u64, disk: &mut DiskState) {
        let progress = lock(&self.progress);
        let percent = u128::from(progress.read) * 100 / u128::from(all.max(1));
        disk.scrubbed_ns = progress.before_ns;
        disk.scrub_percent = u32::try_from(percent).unwrap_or(u32::MAX).min(99);
        disk.bad = self.bad(&progress);
    }

    /// The time since this pass started, allowing for a clock that was set back.
    fn passed(&self, progress: &mut Progress) -> Duration {
        let now_ns = self.io.now_ns();
        progress.began_ns = progress.began_ns.min(now_ns);
        Duration::from_nanos((now_ns - progress.began_ns).unsigned_abs())
    }

    /// Whether pacing allows another `bytes` of a pass of `all` bytes.
    fn is_due(&self, bytes: u64, all: u64) -> bool {
        let mut progress = lock(&self.progress);
        let passed = self.passed(&mut progress);
        let wanted = u128::from(progress.read) + u128::from(bytes);
        progress.now || wanted * self.how.round.as_nanos() <= u128::from(all) * passed.as_nanos()
    }

    /// Starts the next pass if it is due. Called after the last block.
    fn end_round(&self) -> bool {
        let mut progress = lock(&self.progress);
        let passed = self.passed(&mut progress);
        if !progress.now && passed < self.how.round {
            return false;
        }
        *progress = Progress {
            next: BlockId(0),
            began_ns: self.io.now_ns(),
            read: 0,
            before_ns: progress.began_ns,
            now: false,
            bad: progress.bad,
        };
        true
    }

    fn to_save(&self) -> Progress {
        let progress = lock(&self.progress);
        Progress {
            bad: self.bad(&progress),
            ..*progress
        }
    }

    async fn save(&self, progress: Progress) {
        let saved = async {
            let bytes = encode_record(KIND, VERSION, &progress)?;
            self.io.write_atomic(&self.path, &bytes).await
        };
        if let Err(e) = saved.await {
            tracing::warn!(
                "{}: cannot save the scrub progress: {e}",
                self.path.display()
            );
        }
    }

    /// Verifies a replica in rate-limited steps.
    async fn read(&self, replica: Arc<Replica>) {
        let mut next = Some(0);
        let mut bytes = SEEK;
        while let Some(first) = next {
            let started = self.io.mono_ns();
            let reading = replica.clone();
            // Marking a replica bad must not be cancelled halfway.
            let step = detached(async move { reading.verify_from(first).await });
            next = match step.await {
                Ok(done) => {
                    bytes += done.bytes;
                    done.next
                }
                Err(e) => {
                    tracing::debug!("cannot scrub a replica: {e}");
                    None
                }
            };
            let took = Duration::from_nanos(self.io.mono_ns().saturating_sub(started));
            let least = Duration::from_micros(bytes * 1_000_000 / self.how.rate.max(1));
            self.io.sleep(least.max(took * OTHERS)).await;
            bytes = 0;
        }
    }
}

/// A replica's share of a pass, in bytes.
fn cost(replica: &Replica) -> u64 {
    replica.footprint() + SEEK
}

/// The size of a pass in bytes.
pub(crate) fn size(store: &Store) -> u64 {
    let (replicas, bytes) = store.size();
    bytes + replicas * SEEK
}

/// Runs the scrubber until shutdown.
pub(crate) async fn scrub(scrubber: &Scrubber, store: &Store, mut stop: watch::Receiver<bool>) {
    if scrubber.how.rate == 0 {
        return;
    }
    tokio::select! {
        biased;
        _ = stop.wait_for(|s| *s) => {}
        () = resume(scrubber, store) => {}
    }
}

async fn resume(scrubber: &Scrubber, store: &Store) {
    let mut saved = (scrubber.to_save(), scrubber.io.mono_ns());
    loop {
        let now = scrubber.to_save();
        let since = Duration::from_nanos(scrubber.io.mono_ns().saturating_sub(saved.1));
        if now != saved.0 && since >= LOOK {
            scrubber.save(now).await;
            saved = (now, scrubber.io.mono_ns());
        }
        let goes_on = match store.next_from(now.next) {
            Some(replica) if scrubber.is_due(cost(&replica), size(store)) => {
                let (block, cost) = (replica.block, cost(&replica));
                scrubber.read(replica).await;
                let mut progress = lock(&scrubber.progress);
                // A new pass may have been requested during the read.
                if progress.next == now.next && progress.began_ns == now.began_ns {
                    progress.next = BlockId(block.0 + 1);
                    progress.read += cost;
                }
                true
            }
            Some(_) => false,
            None => scrubber.end_round(),
        };
        if !goes_on {
            tokio::select! {
                biased;
                () = scrubber.wake.notified() => {}
                () = scrubber.io.sleep(LOOK.min(scrubber.how.round / 16)) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::Context;
    use crate::reporter::Reporter;
    use crate::store::Options;
    use boomfs_io::sim::World;
    use boomfs_wire::Generation;
    use bytes::Bytes;

    const HOW: Scrub = Scrub {
        rate: 1 << 20,
        round: Duration::from_secs(1600),
    };

    async fn open(io: &Io) -> Arc<Context> {
        let metrics = Arc::new(Metrics::default());
        let reporter = Arc::new(Reporter::default());
        let data = Path::new("/data");
        let options = Options {
            data: data.into(),
            capacity: 0,
            reserve: 0,
        };
        let (failure, _) = watch::channel(None);
        let store = Store::open(io, options, &metrics, &reporter, failure).await;
        let scrubber = Scrubber::open(io, data, HOW, &metrics).await;
        let store = store.unwrap();
        let context = Context::new(
            io.clone(),
            store,
            metrics,
            reporter,
            scrubber,
            false,
            String::new(),
        );
        Arc::new(context)
    }

    async fn write(context: &Context, block: u64) {
        let data = Bytes::from(vec![block as u8; 4096]);
        let store = &context.store;
        let opened = store.open_block(BlockId(block), Generation(1), None, 1 << 20);
        let writer = opened.await.unwrap();
        let crcs = [crc32c::crc32c(&data)];
        let written = writer.replica.write(writer.token, 0, data, &crcs);
        written.await.unwrap();
    }

    async fn run_for(context: &Context, seconds: u64) -> Progress {
        let span = Duration::from_secs(seconds);
        let _ = context
            .io
            .timeout(span, resume(&context.scrubber, &context.store))
            .await;
        context.scrubber.to_save()
    }

    #[test]
    fn scrub_is_paced_resumes_after_restart_and_finds_corruption() {
        let world = World::new(3);
        let began_ns = world.run(async {
            let context = open(&world.node("dn")).await;
            for block in 1..=10 {
                write(&context, block).await;
            }
            let began_ns = lock(&context.scrubber.progress).began_ns;
            let third = run_for(&context, 530).await;
            assert!((3..=4).contains(&third.next.0), "{third:?}");
            context.store.close().await;
            began_ns
        });
        world.run(async {
            let io = world.node("dn");
            let context = open(&io).await;
            let known = *lock(&context.scrubber.progress);
            assert!((3..=4).contains(&known.next.0), "{known:?}");
            let bad_replica_info = Path::new("/data/blocks/0/000/0000000000000009");
            world.corrupt("dn", bad_replica_info, 5000, 1).unwrap();
            let most = run_for(&context, 900).await;
            assert!((8..=10).contains(&most.next.0), "{most:?}");
            assert_eq!(most.before_ns, 0);
            let next = run_for(&context, 300).await;
            assert_eq!((next.before_ns, next.bad), (began_ns, 1), "{next:?}");
            let told = context.store.report();
            assert_eq!(told.iter().filter(|r| r.generation.0 > 0).count(), 9);
            // A requested pass runs at the full rate.
            let asked_ns = io.now_ns();
            assert!(context.scrubber.start_now());
            let soon = run_for(&context, 5).await;
            assert_eq!((soon.before_ns, soon.now), (asked_ns, false), "{soon:?}");
        });
    }
}
