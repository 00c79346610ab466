//! Compares create and lookup in the NameNode's rules, generated and interpreted, with the same logic on
//! hash maps, in batches of 1, 16 and 256. An argument such as `create/256` selects one case.
//!
//! `BOOMFS_BENCH_FILES` sets the number of files (default one million), `BOOMFS_BENCH_ROUNDS` the batches per case
//! (default 1,000), and `BOOMFS_BENCH_ENGINES` the rule bodies (default `generated,interpreted`).

use anyhow::Result;
use boomfs_benches::measure::{machine, median, resident, timed, us};
use boomfs_benches::plain::{Baseline, Create, ROOT};
use boomfs_benches::rules::Rules;
use boomfs_benches::settings;
use boomfs_namenode::rules::with_generated_code;
use overlog::node::Planned;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const BATCH: usize = 256;
/// The engines take turns, so that a change in the machine's speed affects all alike. A turn has this many batches,
/// so that most find the processor's caches warm.
const TURN: usize = 50;

/// The rules on one engine, with their files.
struct Candidate {
    name: &'static str,
    rules: Rules,
    dirs: Vec<i64>,
    /// The time of each batch of the current case.
    times: Vec<Duration>,
}

fn main() -> Result<()> {
    let files = settings::count("BOOMFS_BENCH_FILES", 1_000_000)?;
    let rounds = settings::count("BOOMFS_BENCH_ROUNDS", 1_000)?;
    println!(
        "engines against plain hash maps, {files} files, {}",
        machine()
    );
    let planned = Planned::new(Arc::new(boomfs_namenode::rules::program()?))?;
    let engines = settings::engines(vec![
        ("generated", with_generated_code(planned.clone())),
        ("interpreted", planned),
    ])?;
    let loaded = engines
        .iter()
        .map(|(name, planned)| load(name, planned, files));
    let mut candidates = loaded.collect::<Result<Vec<_>>>()?;
    let mut plain = Baseline::new();
    let (session, mut seq, plain_dirs) = load_plain(&mut plain, files);

    let names = Vec::from_iter(candidates.iter().map(|candidate| candidate.name));
    println!("\n| Microseconds | {} | Hash maps |", names.join(" | "));
    println!("|---|---|{}", "---|".repeat(names.len()));
    let only = std::env::args().skip(1).find(|a| !a.starts_with('-'));
    for what in ["create", "lookup"] {
        for batch in [1, 16, BATCH] {
            if only
                .as_ref()
                .is_some_and(|o| *o != format!("{what}/{batch}"))
            {
                continue;
            }
            for first in (0..rounds).step_by(TURN) {
                let turn = first..rounds.min(first + TURN);
                for Candidate {
                    rules, dirs, times, ..
                } in &mut candidates
                {
                    times.extend(match what {
                        "create" => create_rules(rules, dirs, batch, turn.clone())?,
                        _ => lookup_rules(rules, dirs, batch, turn.clone())?,
                    });
                }
            }
            let by_hand = match what {
                "create" => {
                    create_plain(&mut plain, (session, &mut seq), &plain_dirs, batch, rounds)
                }
                _ => lookup_plain(&plain, &plain_dirs, batch, rounds),
            };
            report(what, batch, &mut candidates, by_hand);
        }
    }
    for Candidate { name, rules, .. } in &candidates {
        println!(
            "{name}: rules that generated code left to the interpreter: {:?}",
            rules.given_up()
        );
    }
    Ok(())
}

/// Starts the rules on an engine and creates the files.
fn load(name: &'static str, planned: &Planned, files: usize) -> Result<Candidate> {
    let before = resident("self");
    let mut rules = Rules::on(planned)?;
    let empty = resident("self");
    let dirs = load_rules(&mut rules, files)?;
    for _ in 0..1_000 {
        rules.idle()?;
    }
    // A later engine reuses memory that an earlier one has freed.
    println!(
        "{name}: resident memory grew by {} KiB at the start, and by {} bytes a file",
        empty.saturating_sub(before) >> 10,
        resident("self").saturating_sub(empty) / files as u64
    );
    Ok(Candidate {
        name,
        rules,
        dirs,
        times: Vec::new(),
    })
}

/// Prints a table row with the median time per operation of each engine and of the hash maps.
fn report(what: &str, batch: usize, candidates: &mut [Candidate], plain: Duration) {
    print!("| {what}/{batch:<4} |");
    let engines = candidates
        .iter_mut()
        .map(|engine| median(std::mem::take(&mut engine.times)));
    for time in engines.chain([plain]) {
        print!(" {:8.2} |", us(time) / batch as f64);
    }
    println!();
}

/// A directory for each thousand files.
fn load_rules(rules: &mut Rules, files: usize) -> Result<Vec<i64>> {
    let names: Vec<(i64, String)> = (0..files.div_ceil(1_000))
        .map(|d| (ROOT, format!("dir{d}")))
        .collect();
    let mut dirs = Vec::new();
    for part in names.chunks(BATCH) {
        dirs.extend(rules.make("mkdir", part)?);
    }
    let all: Vec<(i64, String)> = (0..files)
        .filter_map(|f| Some((*dirs.get(f / 1_000)?, format!("file-{:03}.txt", f % 1_000))))
        .collect();
    for part in all.chunks(BATCH) {
        rules.make("create", part)?;
    }
    Ok(dirs)
}

fn load_plain(plain: &mut Baseline, files: usize) -> (i64, i64, Vec<i64>) {
    let session = plain.open();
    let mut seq = 0;
    let mut make = |plain: &mut Baseline, parent: i64, name: String, dir: bool| {
        seq += 1;
        let create = Create {
            session,
            seq,
            ack: seq - 512,
            uid: 0,
            parent,
            name: name.as_bytes(),
            stamp: seq,
            dir,
        };
        plain
            .create(&create)
            .ok()
            .and_then(|a| a.first().copied())
            .unwrap_or_default()
    };
    let dirs: Vec<i64> = (0..files.div_ceil(1_000))
        .map(|d| make(plain, ROOT, format!("dir{d}"), true))
        .collect();
    for f in 0..files {
        let parent = dirs.get(f / 1_000).copied().unwrap_or(ROOT);
        make(plain, parent, format!("file-{:03}.txt", f % 1_000), false);
    }
    (session, seq, dirs)
}

/// Names spread over the directories.
fn names(
    dirs: &[i64],
    round: usize,
    batch: usize,
    prefix: &str,
    width: usize,
) -> Vec<(i64, String)> {
    (0..batch)
        .filter_map(|i| {
            let n = round * batch + i;
            let dir = dirs.get(n.wrapping_mul(7_919) % dirs.len())?;
            Some((*dir, format!("{prefix}-{n:0width$}.txt")))
        })
        .collect()
}

fn existing(dirs: &[i64], round: usize, batch: usize) -> Vec<(i64, String)> {
    (0..batch)
        .filter_map(|i| {
            let n = round * batch + i;
            Some((
                *dirs.get(n.wrapping_mul(7_919) % dirs.len())?,
                format!("file-{:03}.txt", n % 1_000),
            ))
        })
        .collect()
}

fn create_rules(
    rules: &mut Rules,
    dirs: &[i64],
    batch: usize,
    rounds: Range<usize>,
) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    for round in rounds {
        let part = names(dirs, round, batch, &format!("new{batch}"), 1);
        let asked = rules.make_commands("create", &part);
        let (time, outputs) = timed(|| rules.run(asked));
        rules.made("create", batch, &outputs?)?;
        times.push(time);
    }
    Ok(times)
}

fn create_plain(
    plain: &mut Baseline,
    (session, seq): (i64, &mut i64),
    dirs: &[i64],
    batch: usize,
    rounds: usize,
) -> Duration {
    let mut times = Vec::new();
    for round in 0..rounds {
        let part = names(dirs, round, batch, &format!("new{batch}"), 1);
        let (time, good) = timed(|| {
            part.iter()
                .filter(|(parent, name)| {
                    *seq += 1;
                    let create = Create {
                        session,
                        seq: *seq,
                        ack: *seq - 512,
                        uid: 0,
                        parent: *parent,
                        name: name.as_bytes(),
                        stamp: *seq,
                        dir: false,
                    };
                    plain.create(&create).is_ok()
                })
                .count()
        });
        assert_eq!(good, batch, "plain creates succeed");
        times.push(time);
    }
    median(times)
}

fn lookup_rules(
    rules: &mut Rules,
    dirs: &[i64],
    batch: usize,
    rounds: Range<usize>,
) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    for round in rounds {
        let part = existing(dirs, round, batch);
        let asked = rules.lookup_requests(&part);
        let (time, outputs) = timed(|| rules.run(asked));
        rules.found(batch, &outputs?)?;
        times.push(time);
    }
    Ok(times)
}

fn lookup_plain(plain: &Baseline, dirs: &[i64], batch: usize, rounds: usize) -> Duration {
    let mut times = Vec::new();
    for round in 0..rounds {
        let part = existing(dirs, round, batch);
        let (time, good) = timed(|| {
            part.iter()
                .filter(|(p, n)| plain.lookup(0, *p, n.as_bytes()).is_ok())
                .count()
        });
        assert_eq!(good, batch, "plain lookups succeed");
        times.push(time);
    }
    median(times)
}
