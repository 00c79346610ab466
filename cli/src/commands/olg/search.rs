//! `boomfs olg ldfi` and `boomfs olg test`: two sets of defaults for one search.

use super::program::Program;
use crate::errors::{Reported, from_analysis, usage};
use crate::log::note;
use crate::options::parse;
use crate::output;
use anyhow::Context;
use overlog_analysis::{Bounds, Model, Search, Strategy, Verdict, search};
use std::path::PathBuf;
use std::time::Duration;

/// Arguments of `boomfs olg ldfi` and `boomfs olg test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// A program, its scripts and its specification: Overlog files, or Dedalus (.ded) files
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    #[command(flatten)]
    program: Program,
    /// How to choose faults [default: mixed for ldfi, exhaustive for test]
    #[arg(long, value_enum)]
    search: Option<Method>,
    /// Check that the outputs are the same as without faults, instead of a specification
    #[arg(long)]
    confluent: bool,
    /// Relations to compare [default: the events that no rule reads, or else all tables and views]
    #[arg(
        long,
        value_name = "RELATION,..",
        value_delimiter = ',',
        requires = "confluent"
    )]
    output: Vec<String>,
    /// End of time: the number of rounds
    #[arg(long, value_name = "N", default_value_t = 10, help_heading = BOUNDS)]
    eot: u32,
    /// End of finite failures: faults other than crashes occur only before round N [default: half of --eot]
    #[arg(long, value_name = "N", help_heading = BOUNDS)]
    eff: Option<u32>,
    /// Maximum number of nodes that crash
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = BOUNDS)]
    crashes: usize,
    /// Maximum number of message losses [default: any for ldfi, 0 for test]
    #[arg(long, value_name = "N", help_heading = BOUNDS)]
    losses: Option<usize>,
    /// Maximum number of message delays [default: 0 for ldfi, 2 for test]
    #[arg(long, value_name = "N", help_heading = BOUNDS)]
    delays: Option<usize>,
    /// Maximum number of message duplications
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = BOUNDS)]
    duplicates: usize,
    /// Maximum lateness of a delayed or duplicated message
    #[arg(long, value_name = "ROUNDS", default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..), help_heading = BOUNDS)]
    max_delay: u32,
    /// Maximum number of restarts, which lose volatile tables and unsynced changes
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = BOUNDS)]
    restarts: usize,
    /// Maximum number of partitions, which cut a node off for some rounds
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = BOUNDS)]
    partitions: usize,
    /// Maximum number of faults of all kinds [default: any]
    #[arg(long, value_name = "N", help_heading = BOUNDS)]
    faults: Option<usize>,
    /// Maximum number of inputs to generate from the specification
    #[arg(long, value_name = "N", default_value_t = 3, help_heading = BOUNDS)]
    inputs: usize,
    /// Stop after this time
    #[arg(long, value_name = "SECONDS", default_value = "300", value_parser = parse::seconds, help_heading = BUDGETS)]
    max_time: Duration,
    /// Stop when the process uses this much memory
    #[arg(long, value_name = "SIZE", default_value = "2G", value_parser = parse::bytes, help_heading = BUDGETS)]
    max_memory: u64,
    /// Stop after this many executions [default: 10000 for random search, otherwise any]
    #[arg(long, value_name = "N", help_heading = BUDGETS)]
    max_executions: Option<u64>,
    /// Seed of random and mixed search
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Write the report, with a message diagram and the lineage, as a web page
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

const BOUNDS: &str = "Bounds";
const BUDGETS: &str = "Budgets";

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Method {
    /// Ask a SAT solver for faults that cut the lineage of a good outcome
    Lineage,
    /// Try every schedule; only this can certify a program
    Exhaustive,
    /// Draw schedules at random
    Random,
    /// Lineage search, taking turns with random search if the lineage is too large to be exact
    Mixed,
}

impl Args {
    fn settings(&self, is_test: bool) -> anyhow::Result<Search> {
        let mut bounds = Bounds::new(self.eot, self.eff.unwrap_or(self.eot / 2), self.crashes);
        if self.eot == 0 || bounds.eff > self.eot {
            return Err(usage(format!(
                "--eot ({}) must be at least 1 and at least --eff ({})",
                self.eot, bounds.eff
            )));
        }
        bounds.losses = self.losses.or(is_test.then_some(0));
        bounds.delays = self.delays.unwrap_or(if is_test { 2 } else { 0 });
        (bounds.duplicates, bounds.max_delay) = (self.duplicates, self.max_delay);
        (bounds.restarts, bounds.partitions) = (self.restarts, self.partitions);
        (bounds.inputs, bounds.faults) = (self.inputs, self.faults);
        let strategy = match (self.search, is_test) {
            (Some(Method::Mixed), _) | (None, false) => Strategy::Mixed,
            (Some(Method::Lineage), _) => Strategy::Lineage,
            (Some(Method::Exhaustive), _) | (None, true) => Strategy::Exhaustive,
            (Some(Method::Random), _) => Strategy::Random,
        };
        let mut settings = Search::new(strategy, bounds);
        (settings.seed, settings.time, settings.memory_bytes) =
            (self.seed, self.max_time, self.max_memory);
        settings.executions = self.max_executions.or(settings.executions);
        Ok(settings)
    }
}

/// Fails on a counterexample or a vacuous specification. A test also fails if a budget cuts a systematic search short.
pub(crate) fn run(args: &Args, is_test: bool) -> anyhow::Result<()> {
    let settings = args.settings(is_test)?;
    let setup = args.program.setup(&args.files)?;
    let model = match args.confluent {
        true => Model::confluence(&setup, &args.output, args.eot),
        false => Model::load(&setup),
    };
    let searched = model.and_then(|model| search(&model, &settings, &mut |line| note!("{line}")));
    let report = searched.map_err(from_analysis)?;
    for warning in &report.warnings {
        note!("boomfs: warning: {}", output::plain(warning));
    }
    match args.json {
        true => output::json(&report.json())?,
        false => report
            .text()
            .lines()
            .try_for_each(|line| output::line(&output::plain(line)))?,
    }
    if let Some(path) = &args.html {
        std::fs::write(path, report.html())
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    let is_unfinished =
        is_test && report.stopped.is_some() && settings.strategy != Strategy::Random;
    match report.verdict {
        Verdict::Exhausted | Verdict::NoneFound if !is_unfinished => Ok(()),
        _ => Err(Reported.into()),
    }
}
