//! `boomfs olg run`: runs a program and its script.

use super::program::Program;
use crate::errors::from_analysis;
use crate::log::note;
use crate::options::{EngineFlag, default_engine};
use crate::output;
use anyhow::ensure;
use boomfs_namenode::Engine;
use overlog::Value;
use overlog_analysis::script::MAX_ROUND;
use overlog_analysis::{Line, Session};
use serde_json::json;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct Args {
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
    /// How to evaluate event rules. Compiled code exists only for the built-in NameNode rules, so any other program
    /// runs as dataflows. Dedalus files have their own evaluator
    #[arg(long, value_enum, default_value = default_engine())]
    engine: EngineFlag,
    /// Print every message between nodes
    #[arg(long)]
    trace: bool,
    /// Print each row as a line of JSON
    #[arg(long)]
    json: bool,
}

/// Prints the lines of a session.
#[derive(Default)]
pub struct Printer {
    json: bool,
    violations: usize,
    failure: Option<anyhow::Error>,
}

impl Printer {
    pub fn print(&mut self, line: Line) {
        let printed = match &line {
            Line::Row {
                round,
                node,
                relation,
                values,
            } if self.json => {
                let values: Vec<_> = values.iter().map(to_json).collect();
                output::json(
                    &json!({ "round": round, "node": node, "relation": relation, "values": values }),
                )
            }
            Line::Trace(text) if self.json => output::json(&json!({ "trace": text })),
            Line::Row { .. } | Line::Trace(_) => output::line(&output::plain(&line.to_string())),
            _ => {
                self.violations += usize::from(matches!(line, Line::Violation(_)));
                note!("boomfs: {}", output::plain(&line.to_string()));
                Ok(())
            }
        };
        self.failure = self.failure.take().or(printed.err());
    }

    /// Fails if a line could not be printed.
    pub fn flush(&mut self) -> anyhow::Result<()> {
        self.failure.take().map_or(Ok(()), Err)
    }
}

fn to_json(value: &Value) -> serde_json::Value {
    match value {
        Value::Bool(value) => json!(value),
        Value::Int(value) => json!(value),
        Value::Float(value) if value.is_finite() => json!(value),
        Value::Str(text) | Value::Addr(text) => json!(String::from_utf8_lossy(text)),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Float(_) | Value::Bytes(_) => json!(value.to_string()),
    }
}

/// Fails if the program is invalid or violates an invariant.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let mut setup = args.program.setup(&args.files)?;
    setup.engine = Some(match args.engine {
        EngineFlag::Compiled => |planned| Engine::Compiled.attach(planned),
        EngineFlag::Dataflow => |planned| Engine::Dataflow.attach(planned),
    });
    let mut session = Session::new(&setup);
    (session.eot, session.trace) = (args.eot, args.trace);
    args.input
        .iter()
        .for_each(|input| session.schedule(&format!("at {input}")));
    args.fault.iter().for_each(|fault| session.schedule(fault));
    let mut printer = Printer {
        json: args.json,
        ..Printer::default()
    };
    let out = &mut |line| printer.print(line);
    if setup.is_dedalus()? {
        session
            .dedalus(&setup, &args.dump, out)
            .map_err(from_analysis)?;
    } else {
        setup
            .files
            .iter()
            .try_for_each(|file| session.file(file, out))
            .map_err(from_analysis)?;
        session.finish(&args.dump, out).map_err(from_analysis)?;
    }
    printer.flush()?;
    ensure!(printer.violations == 0, "the run violated an invariant");
    Ok(())
}
