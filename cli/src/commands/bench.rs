//! `boomfs bench`: compares the speed of file operations in two directories.

mod workloads;

use crate::host::Signals;
use crate::options::parse;
use crate::output;
use anyhow::Context;
use serde_json::json;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::Duration;
use workloads::{LARGE_FILE, SMALL_FILES, STOPS, Scratch};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Directory to benchmark, usually in a boomfs mount
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Directory to compare with, usually on a local disk
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    baseline: PathBuf,
    /// Maximum total time of the measurements, without preparation
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = parse::seconds)]
    time: Duration,
    /// Number of threads in the parallel tests
    #[arg(long, value_name = "NUMBER", default_value = "8", value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: u16,
    /// Maximum number of files in each test of small files
    #[arg(long, value_name = "NUMBER", default_value = "2000", value_parser = clap::value_parser!(u32).range(1..))]
    files: u32,
    /// Shell command that remounts both filesystems before the tests in existing directories [default: only make a
    /// boomfs mount return its delegations]
    #[arg(long, value_name = "COMMAND")]
    remount: Option<String>,
    /// Print one JSON object per test
    #[arg(long)]
    json: bool,
}

/// Longer than the usual timeout of cached attributes, and than a mount's pause after it returns its delegations.
const EXPIRY: Duration = Duration::from_millis(1100);

/// Runs the benchmark and prints the results.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let mut signals = Signals::install()?;
    let mut measuring = tokio::task::spawn_blocking(move || measure(&args));
    tokio::select! {
        biased;
        signal = signals.next() => {
            STOPS.store(true, Ordering::Relaxed);
            let _ = measuring.await;
            anyhow::bail!("stopped by {signal}");
        }
        measured = &mut measuring => measured?,
    }
}

fn measure(args: &Args) -> anyhow::Result<()> {
    let lines = 4 * SMALL_FILES.len() + LARGE_FILE.len();
    let span = args.time / u32::try_from(2 * lines).unwrap_or(u32::MAX);
    let mut table = output::table(&[
        "operations per second",
        "directories",
        "threads",
        &args.dir.display().to_string(),
        &args.baseline.display().to_string(),
        "ratio",
    ]);
    let mut counts = vec![1, usize::from(args.threads)];
    counts.dedup();
    let with_threads = |threads| SMALL_FILES.map(|(work, name)| (work, name, threads));
    let mut tests: Vec<_> = counts.into_iter().flat_map(with_threads).collect();
    let mut used = Vec::new();
    for directories in ["existing", "new"] {
        let scratch =
            |dir, side| Scratch::create(dir, &format!("{directories}-{side}"), args.files.into());
        let sides = [scratch(&args.dir, 0)?, scratch(&args.baseline, 1)?];
        for side in &sides {
            for (work, _, threads) in &tests {
                side.prepare(*work, *threads)?;
            }
        }
        if directories == "existing" {
            age(args, &sides)?;
        } else {
            tests.extend(LARGE_FILE.map(|(work, name)| (work, name, 1)));
        }
        std::thread::sleep(EXPIRY);
        for &(work, name, threads) in &tests {
            let rate = |side: &Scratch| {
                let measured = side.measure(work, threads, span);
                measured.with_context(|| format!("{name}, in {}", side.path.display()))
            };
            let [here, there] = [rate(&sides[0])?, rate(&sides[1])?];
            if args.json {
                output::json(&json!({
                    "work": name, "directories": directories, "threads": threads,
                    "rate": here, "rate_beside": there, "ratio": here / there,
                }))?;
            }
            table.add_row([
                name.replace("anywhere", "at a random offset"),
                directories.to_owned(),
                threads.to_string(),
                format!("{here:.0}"),
                format!("{there:.0}"),
                format!("{:.2}", here / there),
            ]);
        }
        // Removing the files now would slow the next tests down.
        used.push(sides);
    }
    if args.json {
        return Ok(());
    }
    output::line(&table.to_string())
}

/// Turns the prepared directories into existing ones, which the mounts no longer cache.
fn age(args: &Args, sides: &[Scratch]) -> anyhow::Result<()> {
    let Some(command) = &args.remount else {
        return sides.iter().try_for_each(Scratch::uncache);
    };
    // Its output must not mix with the results.
    let status = Command::new("sh")
        .args(["-c", command])
        .stdout(std::io::stderr())
        .status();
    let status = status.context("cannot start a shell for --remount")?;
    anyhow::ensure!(
        status.success(),
        "the command of --remount failed ({status}): {command}"
    );
    Ok(())
}
