//! `boomfs drill`: injects faults into a cluster under load and checks for data loss.

mod init;

use crate::errors::usage;
use crate::host::Signals;
use crate::log::note;
use crate::options::{Reads, TimingFlags, parse};
use crate::output;
use anyhow::{Context, bail};
use boomfs_drill::cluster::Plan;
use boomfs_drill::drill::{
    self, ABOUT_KILL_PARTITION, ABOUT_LINEAGE, ABOUT_UPGRADE, KILL_PARTITION, LINEAGE, Script,
    Settings, UPGRADE, Upgrade,
};
use boomfs_drill::everything::{self, Length};
use boomfs_drill::existing::ExistingCluster;
use boomfs_drill::hosts::Links;
use boomfs_drill::junit::{self, Check};
use boomfs_drill::scenario::Scenario;
use boomfs_drill::schedule::FaultPlan;
use boomfs_io::{Io, keyring};
use clap::builder::NonEmptyStringValueParser;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Fault to inject; see --list
    #[arg(value_name = "SCENARIO", default_value = "kill-leader", value_parser = scenario)]
    scenario: Choice,
    /// List the scenarios
    #[arg(long)]
    list: bool,
    /// Number of times to inject the fault
    #[arg(long, value_name = "N", default_value_t = 20)]
    rounds: u32,
    /// For the `everything` scenario: start no further round after this time, such as 15m
    #[arg(long, value_name = "DURATION", value_parser = parse::duration, conflicts_with_all = ["rounds", "schedule"])]
    duration: Option<Duration>,
    /// For the `everything` scenario: inject only these comma-separated faults
    #[arg(long, value_name = "FAULT", value_delimiter = ',', value_parser = clap::builder::PossibleValuesParser::new(everything::fault_names()), conflicts_with = "schedule")]
    faults: Vec<String>,
    /// Inject faults at fixed times, without waiting for recovery. Each line of FILE has a time in seconds and a
    /// scenario
    #[arg(long, value_name = "FILE", conflicts_with_all = ["scenario", "rounds", "interval"])]
    schedule: Option<PathBuf>,
    /// Inject faults into an existing cluster. FILE lists its NameNodes and the commands that kill, start and partition
    /// them (see docs/operating/DRILLS.md)
    #[arg(long, value_name = "FILE", conflicts_with_all = ["namenodes", "datanodes", "namespaces", "disks", "testbed", "mbit", "rtt", "loss"])]
    cluster: Option<PathBuf>,
    /// For the `upgrade` scenario: the boomfs binary to upgrade to
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// The boomfs binary of the cluster, or for `upgrade` the one to start with [default: this one]
    #[arg(long, value_name = "FILE", conflicts_with = "cluster")]
    from: Option<PathBuf>,
    /// For the `upgrade` scenario: a shell command whose output must change when the upgrade is finished, and not
    /// before. It can run "$BOOMFS" on the test cluster
    #[arg(long, value_name = "COMMAND", requires = "to")]
    probe: Option<String>,
    /// Number of NameNodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    namenodes: u16,
    /// Number of DataNodes; with 0, clients perform only metadata operations
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(0..=16))]
    datanodes: u16,
    /// Give each node and mount its own host: a network namespace with an MTU of 1500, and a disk (requires root)
    #[arg(long)]
    testbed: bool,
    /// Limit each host's link to this many Mbit/s; implies --testbed
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=100_000))]
    mbit: Option<u64>,
    /// Add this time to a round trip between two hosts, such as 10ms; implies --testbed
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    rtt: Option<Duration>,
    /// Lose this percentage of the packets between hosts; implies --testbed
    #[arg(long, value_name = "PERCENT", value_parser = parse::probability)]
    loss: Option<f64>,
    /// Run each node in its own network namespace, so that the `random` scenario includes partitions (requires
    /// root)
    #[arg(long)]
    namespaces: bool,
    /// Give each NameNode a small tmpfs, so that the `random` scenario includes full disks (requires root)
    #[arg(long)]
    disks: bool,
    /// How the leader verifies its leadership before serving a read
    #[arg(long, value_enum, default_value_t = Reads::Lease, conflicts_with = "cluster")]
    reads: Reads,
    #[command(flatten)]
    timing: TimingFlags,
    /// Number of concurrent clients, in addition to one read-only client
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=256))]
    clients: u64,
    /// Add a client that uses a FUSE mount
    #[arg(long)]
    mount: bool,
    /// Repeat this shell command in a mounted directory until the last fault has ended. If it fails, so does the drill
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    run: Option<String>,
    /// Afterward, run this shell command in the same directory on a new mount
    #[arg(long, value_name = "COMMAND", requires = "run", value_parser = NonEmptyStringValueParser::new())]
    verify: Option<String>,
    /// Time that --run may take after the last fault, and that --verify may take
    #[arg(long, value_name = "DURATION", default_value = "5m", requires = "run", value_parser = parse::duration)]
    command_timeout: Duration,
    /// Comma-separated mount options for --run and --verify, such as delegate=all
    #[arg(long, value_name = "OPTIONS", requires = "run")]
    mount_options: Option<String>,
    /// Number of empty files to create before the first fault and verify after the last
    #[arg(long, value_name = "N", default_value_t = 0)]
    files: u64,
    /// Pause between two operations of a client
    #[arg(long, value_name = "SECONDS", default_value = "0.005", value_parser = parse::seconds)]
    pause: Duration,
    /// Maximum time between two faults
    #[arg(long, value_name = "SECONDS", default_value = "1", value_parser = parse::seconds)]
    interval: Duration,
    /// Repeat the sequence of faults of an earlier drill with the same options [default: random]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Fail if a failover takes longer than this, such as 800ms
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    max_failover: Option<Duration>,
    /// Empty or new directory for the test cluster's data [default: a temporary directory, removed on success]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Write the report as a web page
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the report as JSON; `-` prints it instead of the text
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Write the outcome as JUnit XML, also if the drill ends early
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Write the file for --cluster from a running cluster, with ssh and systemd commands to review
    Init(init::Args),
}

/// A fixed fault, faults that follow from the lineage of a write, the restarts of an upgrade, outages of a partition,
/// or a mix of all features and faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choice {
    Fixed(Scenario),
    Lineage,
    Upgrade,
    KillPartition,
    Everything,
}

impl Choice {
    /// The name of the drill, whose fixed faults are `plan`.
    fn name(self, plan: &FaultPlan) -> &'static str {
        match self {
            Choice::Fixed(_) => plan.name(),
            Choice::Lineage => LINEAGE,
            Choice::Upgrade => UPGRADE,
            Choice::KillPartition => KILL_PARTITION,
            Choice::Everything => everything::NAME,
        }
    }
}

fn scenario(name: &str) -> Result<Choice, String> {
    match Scenario::of(name) {
        Some(scenario) => Ok(Choice::Fixed(scenario)),
        None if name == LINEAGE => Ok(Choice::Lineage),
        None if name == UPGRADE => Ok(Choice::Upgrade),
        None if name == KILL_PARTITION => Ok(Choice::KillPartition),
        None if name == everything::NAME => Ok(Choice::Everything),
        None => Err(format!(
            "{}, {KILL_PARTITION}, {LINEAGE}, {UPGRADE}, {}",
            Scenario::names(),
            everything::NAME
        )),
    }
}

/// Runs the drill. Fails if the cluster does not recover or a check finds a violation.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    if let Some(Command::Init(args)) = args.command {
        return init::run(args).await;
    }
    if args.list {
        let widest = Scenario::ALL.iter().map(|s| s.name().len()).max();
        let widest = widest.unwrap_or(0);
        let all = Scenario::ALL.iter().map(|s| (s.name(), s.about()));
        return all
            .chain([
                (KILL_PARTITION, ABOUT_KILL_PARTITION),
                (LINEAGE, ABOUT_LINEAGE),
                (UPGRADE, ABOUT_UPGRADE),
                (everything::NAME, everything::ABOUT),
            ])
            .try_for_each(|(name, about)| output::line(&format!("{name:widest$}  {about}")));
    }
    if (args.scenario == Choice::Upgrade) != args.to.is_some() {
        return Err(usage(
            "the upgrade scenario and --to FILE must be given together",
        ));
    }
    check_everything(&args)?;
    let course = match &args.schedule {
        Some(path) => FaultPlan::read(path)?,
        None => FaultPlan::Rounds {
            scenario: match args.scenario {
                Choice::Fixed(scenario) => scenario,
                Choice::Lineage | Choice::Upgrade | Choice::KillPartition | Choice::Everything => {
                    Scenario::Calm
                }
            },
            rounds: args.rounds,
            interval: args.interval,
        },
    };
    check_max_failover(&args, &course)?;
    let (dir, temporary) = match &args.data {
        Some(dir) => (dir.clone(), false),
        None => {
            let name = format!("boomfs-drill-{}", std::process::id());
            (std::env::temp_dir().join(name), true)
        }
    };
    std::fs::create_dir_all(&dir)
        .with_context(|| format!("cannot create directory {}", dir.display()))?;
    let mut there =
        std::fs::read_dir(&dir).with_context(|| format!("cannot read {}", dir.display()))?;
    if there.next().is_some() {
        bail!(
            "{} is not empty; a drill creates its own cluster, so --data must be an empty or new directory",
            dir.display()
        );
    }
    let mut signals = Signals::install()?;
    let stopped = Cell::new(false);
    let stop = async {
        let signal = signals.next().await;
        stopped.set(true);
        signal
    };
    let outcome = drill_and_judge(&args, dir.clone(), course, stop).await;
    // The data of a failed drill is kept for diagnosis.
    if temporary && (outcome.is_ok() || stopped.get()) {
        std::fs::remove_dir_all(&dir)
            .with_context(|| format!("cannot remove {}", dir.display()))?;
    } else if std::fs::remove_dir(&dir).is_err() {
        // The directory is empty after a drill with --cluster, and has just been removed in that case.
        note!(
            "boomfs: the drill's data directories were kept in {}",
            dir.display()
        );
    }
    outcome
}

/// Runs the drill, writes its JUnit file, and fails if a check has failed.
async fn drill_and_judge(
    args: &Args,
    dir: PathBuf,
    course: FaultPlan,
    stop: impl Future<Output = &'static str>,
) -> anyhow::Result<()> {
    let (name, io) = (args.scenario.name(&course), Io::real());
    let started_ns = io.mono_ns();
    let write_junit = |error: Option<String>, checks: &[Check]| {
        let checks = [&[Check::new("completion", error)], checks].concat();
        let time = Duration::from_nanos(io.mono_ns() - started_ns);
        args.junit
            .iter()
            .try_for_each(|path| write(path, &junit::document(name, time, &checks)))
    };
    let reports = args.html.iter().chain(&args.json);
    (reports.filter(|path| path.as_os_str() != "-")).try_for_each(|path| check_writable(path))?;
    // A drill that is killed must not leave the result of an earlier one.
    write_junit(Some("the drill did not finish".to_owned()), &[])?;
    let outcome = drill(args, dir, course, stop).await;
    let error = outcome.as_ref().err().map(|why| format!("{why:#}"));
    let written = write_junit(error, outcome.as_deref().unwrap_or_default());
    if outcome?.iter().any(Check::has_failed) {
        bail!("the drill failed its checks; see the report");
    }
    written
}

/// Leaves the file as it is.
fn check_writable(path: &Path) -> anyhow::Result<()> {
    let is_new = path.symlink_metadata().is_err();
    let opened = std::fs::File::options()
        .append(true)
        .create(true)
        .open(path);
    opened.with_context(|| format!("cannot write {}", path.display()))?;
    if is_new {
        std::fs::remove_file(path).with_context(|| path.display().to_string())?;
    }
    Ok(())
}

fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

async fn drill(
    args: &Args,
    dir: PathBuf,
    course: FaultPlan,
    stop: impl Future<Output = &'static str>,
) -> anyhow::Result<Vec<Check>> {
    let has_own_namenodes = args.cluster.is_none() && args.scenario != Choice::Everything;
    if !has_own_namenodes && !args.timing.arguments().is_empty() {
        return Err(crate::errors::usage(
            "--election-timeout and --read-lease cannot be used with --cluster or `everything`; set them on the NameNodes",
        ));
    }
    let scenarios = course.scenarios();
    let settings = Settings {
        plan: Plan {
            binary: args
                .from
                .clone()
                .map_or_else(std::env::current_exe, Ok)
                .context("cannot locate the boomfs executable")?,
            // An existing cluster is accessed with the user's own certificates.
            config: match &args.cluster {
                Some(_) => keyring::default_dir().parent().unwrap_or(&dir).to_owned(),
                None => dir.join("config"),
            },
            folder: dir,
            namenodes: usize::from(args.namenodes),
            datanodes: usize::from(args.datanodes),
            namespaces: args.namespaces || scenarios.iter().any(|s| s.needs_namespaces()),
            reads: args.reads.name(),
            disks: (args.disks || scenarios.iter().any(|s| s.needs_disks())).then_some(args.files),
        },
        given: args
            .cluster
            .as_deref()
            .map(ExistingCluster::read)
            .transpose()?,
        course,
        clients: args.clients,
        pause: args.pause,
        mount: args.mount || args.run.is_none() && scenarios.contains(&Scenario::KillMount),
        files: args.files,
    };
    if args.scenario == Choice::Everything {
        drill_everything(args, &settings.plan, stop).await?;
        return Ok(Vec::new());
    }
    let tell = |line: &str| note!("{line}");
    let upgrade = args.to.clone().map(|binary| Upgrade {
        binary,
        probe: args.probe.clone(),
    });
    let script = match (args.scenario, &upgrade) {
        (Choice::Lineage, _) => Script::Lineage(args.rounds),
        (Choice::KillPartition, _) => Script::KillPartition(args.rounds),
        (_, Some(upgrade)) => Script::Upgrade(upgrade),
        (_, None) => Script::FaultPlan,
    };
    let needs_testbed = scenarios.iter().any(|s| s.needs_testbed());
    let mut options = drill::Options::default();
    options.testbed = links(args).or(needs_testbed.then(Links::default));
    options.application = args.run.clone().map(|run| {
        let mut application = drill::Application::new(run, args.command_timeout);
        application.verify.clone_from(&args.verify);
        application.mount_options.clone_from(&args.mount_options);
        application
    });
    options.seed = args.seed;
    options.namenode_args = args.timing.arguments();
    options.max_failover = args.max_failover;
    let report = drill::run(&settings, script, options, Box::new(tell), Box::pin(stop)).await?;
    if let Some(path) = &args.html {
        write(path, &report.html())?;
    }
    print(args, serde_json::to_string_pretty(&report)?, &report.text())?;
    Ok(report.checks())
}

/// The links of the testbed, if an option asks for it.
fn links(args: &Args) -> Option<Links> {
    let is_wanted =
        args.testbed || args.mbit.is_some() || args.rtt.is_some() || args.loss.is_some();
    is_wanted.then(|| Links {
        rate: args.mbit.map(|mbit| mbit * 1_000_000),
        round_trip: args.rtt.unwrap_or_default(),
        loss: args.loss.unwrap_or_default(),
    })
}

/// Prints a report, and writes its JSON if that was requested.
fn print(args: &Args, json: String, text: &str) -> anyhow::Result<()> {
    match &args.json {
        Some(path) if path.as_os_str() == "-" => output::line(&json),
        Some(path) => {
            write(path, &(json + "\n"))?;
            output::line(text)
        }
        None => output::line(text),
    }
}

/// Refuses a limit that could never apply.
fn check_max_failover(args: &Args, course: &FaultPlan) -> anyhow::Result<()> {
    let is_measured = |s: &Scenario| s.hits_leader() || *s == Scenario::Random;
    if args.max_failover.is_none() || course.scenarios().iter().any(is_measured) {
        return Ok(());
    }
    let names = Scenario::ALL
        .iter()
        .filter(|s| is_measured(s))
        .map(|s| s.name());
    Err(usage(format!(
        "--max-failover requires one of these scenarios: {}",
        Vec::from_iter(names).join(", ")
    )))
}

/// Refuses options that only the `everything` scenario has, or that it lacks.
fn check_everything(args: &Args) -> anyhow::Result<()> {
    let why = if args.scenario != Choice::Everything {
        (args.duration.is_some() || !args.faults.is_empty())
            .then_some("--duration and --faults require the everything scenario")
    } else if args.cluster.is_some() || args.namespaces || args.disks || args.html.is_some() {
        Some(
            "the everything scenario starts its own cluster and writes no web page; omit --cluster, --namespaces, --disks and --html",
        )
    } else if args.seed.is_some() || args.run.is_some() {
        Some(
            "the everything scenario has its own workload, on which its faults depend; omit --run and --seed",
        )
    } else {
        (usize::from(args.namenodes) > everything::testbed::NAMENODES)
            .then_some("--namenodes must be at most 3 in the everything scenario")
    };
    why.map_or(Ok(()), |why| Err(usage(why)))
}

async fn drill_everything(
    args: &Args,
    plan: &Plan,
    stop: impl Future<Output = &'static str>,
) -> anyhow::Result<()> {
    let length = args
        .duration
        .map_or(Length::Rounds(args.rounds), Length::Time);
    let mut settings = everything::Settings::new(Io::real().random_u64(), length);
    settings.faults.clone_from(&args.faults);
    settings.namenodes = plan.namenodes;
    settings.testbed = links(args);
    let tell = |line: &str| note!("{line}");
    let summary = everything::run_processes(plan, &settings, tell, stop).await?;
    print(
        args,
        serde_json::to_string_pretty(&summary)?,
        &summary.text(),
    )
}
