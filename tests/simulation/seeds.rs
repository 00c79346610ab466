//! Chooses the seeds of a test and runs them in parallel.
//!
//! `BOOMFS_TEST_SCALE` (default 1) multiplies the number of seeds. `.ci/long` sets it to 2.

use anyhow::{Context, Result, ensure};
use std::ops::RangeInclusive;
use std::panic::resume_unwind;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Reads a number from an environment variable.
pub(crate) fn number(name: &str, default: u64) -> Result<u64> {
    std::env::var(name).map_or(Ok(default), |text| {
        text.parse()
            .with_context(|| format!("{name} must be a number, not {text:?}"))
    })
}

/// The count for this run, given the count at scale 10. Rounds up, so that no test is skipped.
pub(crate) fn scaled(at_ten: u64) -> Result<u64> {
    let scale = number("BOOMFS_TEST_SCALE", 1)?;
    ensure!(scale > 0, "BOOMFS_TEST_SCALE must be at least 1");
    Ok(at_ten.saturating_mul(scale).div_ceil(10))
}

/// Runs seeds on all cores until one returns a value. A panic in any seed fails the caller.
pub(crate) fn first<T: Send>(
    seeds: RangeInclusive<u64>,
    run: impl Fn(u64) -> Option<T> + Sync,
) -> Option<T> {
    let next = AtomicU64::new(*seeds.start());
    let over = AtomicBool::new(false);
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    let work = || {
        while !over.load(Ordering::Relaxed) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if !seeds.contains(&seed) {
                break;
            }
            let found = run(seed);
            if found.is_some() {
                over.store(true, Ordering::Relaxed);
                return found;
            }
        }
        None
    };
    std::thread::scope(|scope| {
        let all: Vec<_> = (0..workers).map(|_| scope.spawn(work)).collect();
        all.into_iter()
            .find_map(|worker| worker.join().unwrap_or_else(|panic| resume_unwind(panic)))
    })
}

#[test]
#[should_panic(expected = "seed 3 fails")]
fn a_panicking_seed_fails_the_test() {
    first(1..=4, |seed| {
        assert_ne!(seed, 3, "seed 3 fails");
        None::<()>
    });
}
