//! `boomfs mount --stats`: live statistics of a mount.

use crate::host::Signals;
use crate::output;
use boomfs_client::Traffic;
use boomfs_fuse_mount::{Call, RequestStats, Stats};
use serde_json::json;
use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::path::Path;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);

/// Prints statistics every second until a signal arrives or stdout is closed.
pub(crate) async fn run(path: &Path, as_json: bool) -> anyhow::Result<()> {
    let mut signals = Signals::install()?;
    let mut before = sample(path).await?;
    let mut text = match as_json {
        true => format!("{}\n", json!(before)),
        false => shown(&before, "since the mount was started or restarted"),
    };
    while output::to_reader(text.as_bytes())? {
        tokio::select! {
            biased;
            _ = signals.next() => return Ok(()),
            () = tokio::time::sleep(INTERVAL) => {}
        }
        let now = sample(path).await?;
        let since = since(&now, &before);
        text = match as_json {
            true => format!("{}\n", json!(since)),
            false => shown(&since, "in the last second"),
        };
        if !as_json && std::io::stdout().is_terminal() {
            // Clear the screen.
            text.insert_str(0, "\x1b[2J\x1b[H");
        }
        before = now;
    }
    Ok(())
}

async fn sample(path: &Path) -> anyhow::Result<Stats> {
    let path = path.to_path_buf();
    // The call can block on an overloaded mount.
    Ok(tokio::task::spawn_blocking(move || boomfs_fuse_mount::stats(&path)).await??)
}

/// The difference between two samples. Gauges keep their current values.
fn since(now: &Stats, before: &Stats) -> Stats {
    if now.worker_pid != before.worker_pid {
        // A new worker counts from zero.
        return now.clone();
    }
    let nothing = RequestStats::default();
    let calls = now.calls.iter().map(|(call, served)| {
        let mut new = served.since(before.calls.get(call).unwrap_or(&nothing));
        new.begun = new.answered() + served.waiting();
        (*call, new)
    });
    let calls: BTreeMap<Call, RequestStats> =
        calls.filter(|(_, served)| served.begun > 0).collect();
    let (new, old) = (now.traffic, before.traffic);
    let traffic = Traffic {
        questions: new.questions - old.questions,
        commands: new.commands - old.commands,
        undecided: new.undecided,
        requests: new.requests - old.requests,
        written_bytes: new.written_bytes - old.written_bytes,
        read_bytes: new.read_bytes - old.read_bytes,
    };
    Stats {
        calls,
        traffic,
        worker_pid: now.worker_pid,
        journal: now.journal,
    }
}

fn shown(stats: &Stats, when: &str) -> String {
    let mut table = output::table(&[
        "operation",
        "completed",
        "p50 latency",
        "p99 latency",
        "in flight",
    ]);
    for (call, served) in &stats.calls {
        let within = |share| {
            served
                .within_us(share)
                .map_or_else(String::new, format_latency)
        };
        table.add_row([
            json!(call).as_str().unwrap_or_default().to_owned(),
            served.answered().to_string(),
            within(0.5),
            within(0.99),
            served.waiting().to_string(),
        ]);
    }
    let Traffic {
        questions,
        commands,
        undecided,
        requests,
        written_bytes,
        read_bytes,
    } = stats.traffic;
    let (written, read) = (output::size(written_bytes), output::size(read_bytes));
    let journal = stats.journal;
    let state = match journal.has_failed {
        true => "cannot be written".to_owned(),
        false => output::size(journal.bytes),
    };
    let journal = format!(
        "{state}, {} operations and {} writes not yet stored, {} conflicts",
        journal.operations, journal.writes, journal.conflicts
    );
    format!(
        "{when}:\n{table}\n\
         Journal: {journal}\n\
         NameNode: {questions} read requests, {commands} write requests, {undecided} not yet committed\n\
         DataNodes: {requests} requests, {written} written, {read} read\n"
    )
}

fn format_latency(us: u64) -> String {
    match us {
        0..1024 => format!("{us} \u{b5}s"),
        1024..1_048_576 => format!("{} ms", us >> 10),
        _ => format!("{} s", us >> 20),
    }
}
