//! `boomfs olg run`: runs a program and its script.

use super::printer::{Format, Printer};
use super::program::Program;
use super::resources::Resources;
use crate::errors::from_analysis;
use anyhow::ensure;
use overlog_analysis::Session;
use overlog_analysis::script::MAX_ROUND;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Overlog files and scripts that form one program, or Dedalus (.ded) files
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    #[command(flatten)]
    program: Program,
    /// Run exactly N rounds [default: until no messages are in flight]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=i64::from(MAX_ROUND)))]
    eot: Option<u32>,
    /// Give events to a node in a round, such as '2 @a deposit("ada", 5)'; may be repeated
    #[arg(long, value_name = "ROUND [@NODE] EVENTS")]
    input: Vec<String>,
    /// Inject a fault, such as 'lose a b 1' or 'crash a 2'; may be repeated
    #[arg(long, value_name = "FAULT")]
    fault: Vec<String>,
    /// Print these tables or views at the end [default: all, unless the script prints something]
    #[arg(long, value_name = "RELATION,..", value_delimiter = ',')]
    dump: Vec<String>,
    /// Print every message between nodes
    #[arg(long)]
    trace: bool,
    #[command(flatten)]
    resources: Resources,
    /// Output format
    #[arg(long, value_enum, default_value = "facts")]
    format: Format,
    /// Print each row as a line of JSON; the same as --format json
    #[arg(long, conflicts_with = "format")]
    json: bool,
}

/// Fails if the program is invalid or violates an invariant.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let mut setup = args.program.setup(&args.files)?;
    setup.generated_code = Some(boomfs_namenode::rules::with_generated_code);
    let (limits, _progress) = args.resources.start();
    setup.limits = Some(limits);
    let format = if args.json { Format::Json } else { args.format };
    let mut session = Session::new(&setup);
    session.headers = format == Format::Csv;
    (session.eot, session.trace) = (args.eot, args.trace);
    args.input
        .iter()
        .for_each(|input| session.schedule(&format!("at {input}")));
    args.fault.iter().for_each(|fault| session.schedule(fault));
    let mut printer = Printer::new(format);
    let out = &mut |line| printer.print(line);
    let outcome = if setup.is_dedalus()? {
        session.dedalus(&setup, &args.dump, out)
    } else {
        let mut files = setup.files.iter();
        let loaded = files.try_for_each(|file| session.file(file, out));
        loaded.and_then(|()| session.finish(&args.dump, out))
    };
    printer.flush()?;
    outcome.map_err(from_analysis)?;
    ensure!(printer.violations == 0, "the run violated an invariant");
    Ok(())
}
