//! Prints the executions and the time that each search needs to find each mutant of the Paxos rules, as a Markdown table.
//!
//! Usage: `paxos_mutants SECONDS [PART_OF_A_NAME [STRATEGY...]]`. Each search of each mutant gets that much time.
#![allow(clippy::disallowed_methods)] // It reads the rules from disk.

#[path = "../../../namenode/tests/suite/paxos_mutants.rs"]
mod mutants;

use mutants::Mutant;
use overlog_analysis::{Bounds, Model, Search, Setup, Strategy, Verdict, files, search};
use std::error::Error;
use std::path::Path;
use std::time::Duration;

const FOLDERS: [&str; 4] = [
    "examples/paxos",
    "namenode/rules/common",
    "namenode/rules/paxos",
    "namenode/tests/suite",
];
const INVARIANTS: &str = "namenode/tests/suite/paxos_invariants.olg";

/// Mutants that had no part in the design of the searches.
const UNSEEN: [Mutant; 5] = [
    Mutant {
        name: "unseen: a new leader replaces recovered votes with no-ops",
        from: "proposal(Ballot, Slot, Vote[1]) :- to_recover",
        to: "proposal(Ballot, Slot, [0 * size(Vote), []]) :- to_recover",
    },
    Mutant {
        name: "unseen: a prepare does not raise the promise",
        from: "promised(Before), Ballot > Before;",
        to: "promised(Before), Ballot > Before, notin valid_prepare(_);",
    },
    Mutant {
        name: "unseen: a promise omits the first open slot",
        from: "From := max(Low - 1, Commit)",
        to: "From := max(Low - 1, Commit) + 1",
    },
    Mutant {
        name: "unseen: a promise reports no commits",
        from: "promise(@Leader, Me, Ballot, Commit, Votes)",
        to: "promise(@Leader, Me, Ballot, 0, Votes)",
    },
    Mutant {
        name: "unseen: an acceptor keeps its first vote",
        from: "highest_ballot(Ballot), me(_), commit_index(Commit), Slot > Commit,",
        to: "highest_ballot(Ballot), me(_), notin accepted(Slot), commit_index(Commit), Slot > Commit,",
    },
];

/// Copies the rules with a mutation. Returns whether it affects leases, which `core.olg` omits.
fn copy(to: &Path, mutant: &Mutant) -> std::io::Result<bool> {
    let mut affects_leases = mutant.from.contains("Mono");
    for folder in FOLDERS {
        std::fs::create_dir_all(to.join(folder))?;
        for entry in std::fs::read_dir(
            Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("../..")
                .join(folder),
        )? {
            let entry = entry?;
            if entry
                .path()
                .extension()
                .is_some_and(|extension| extension == "olg")
            {
                let text = std::fs::read_to_string(entry.path())?;
                affects_leases |= entry.file_name() == "lease.olg" && text.contains(mutant.from);
                std::fs::write(
                    to.join(folder).join(entry.file_name()),
                    text.replace(mutant.from, mutant.to),
                )?;
            }
        }
    }
    Ok(affects_leases)
}

/// The files and bounds that docs/internals/PAXOS.md gives.
fn scenario(affects_leases: bool) -> ([&'static str; 3], Bounds) {
    let (files, mut bounds) = match affects_leases {
        false => (
            [
                "examples/paxos/core.olg",
                INVARIANTS,
                "examples/paxos/safety.olg",
            ],
            Bounds::new(16, 10, 0),
        ),
        true => (
            [
                "examples/paxos/full.olg",
                INVARIANTS,
                "examples/paxos/leases.olg",
            ],
            Bounds::new(18, 18, 0),
        ),
    };
    (bounds.inputs, bounds.faults) = (1, Some(2));
    (bounds.delays, bounds.restarts, bounds.partitions) = (2, 2, 2);
    bounds.max_delay = if affects_leases { 4 } else { 2 };
    (files, bounds)
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut args = std::env::args().skip(1);
    let time = Duration::from_secs_f64(
        args.next()
            .ok_or("usage: paxos_mutants SECONDS [NAME [STRATEGY...]]")?
            .parse()?,
    );
    let only = args.next().unwrap_or_default();
    let folder = std::env::temp_dir().join(format!("paxos-mutants-{}", std::process::id()));
    let named = Vec::from_iter(args);
    let mut strategies = vec![
        Strategy::Exhaustive,
        Strategy::Lineage,
        Strategy::Random,
        Strategy::Mixed,
    ];
    strategies.retain(|strategy| named.is_empty() || named.iter().any(|n| n == strategy.name()));
    let titles = Vec::from_iter(strategies.iter().map(|strategy| strategy.name()));
    println!("| Mutant | Faults | {} |", titles.join(" | "));
    println!("|---|---|{}", "---|".repeat(titles.len()));
    let all = mutants::MUTANTS.iter().map(|(_, mutant)| mutant);
    for mutant in all
        .chain(&UNSEEN)
        .filter(|mutant| mutant.name.contains(&only))
    {
        let (names, bounds) = scenario(copy(&folder, mutant)?);
        let mut setup = Setup::default();
        setup.nodes = ["a", "b", "c"].map(str::to_owned).to_vec();
        for name in names {
            setup.files.push(files::read(&folder.join(name))?);
        }
        let (mut cells, mut faults) = (Vec::new(), None);
        for strategy in &strategies {
            let mut settings = Search::new(*strategy, bounds.clone());
            (settings.time, settings.executions) = (time, None);
            let report = search(&Model::load(&setup)?, &settings, &mut |_| {})?;
            cells.push(match &report.counterexample {
                Some(_) => format!(
                    "{}, {:.1} s",
                    report.executions,
                    report.elapsed.as_secs_f64()
                ),
                None if report.verdict == Verdict::Exhausted => "no violation".to_owned(),
                None => "missed".to_owned(),
            });
            faults = faults.or(report.counterexample.map(|found| found.faults.join(", ")));
        }
        println!(
            "| {} | {} | {} |",
            mutant.name,
            faults.unwrap_or_default(),
            cells.join(" | ")
        );
    }
    Ok(std::fs::remove_dir_all(folder)?)
}
