//! `boomfs check`: checks rule files.

use crate::errors::{Tally, from_analysis, warn};
use crate::log::note;
use crate::output;
use anyhow::{Context, anyhow};
use overlog::engine::graph::{Dataflow, Edge, Graph, Operator};
use overlog::ir::{Program, Source};
use overlog::node::Planned;
use overlog::{CompileOptions, Dialect, Sources, compile};
use overlog_analysis::order::{Assumptions, analyze};
use overlog_analysis::{files, script};
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Overlog programs to check; include paths are relative to the including file
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Use the dialect of JOL (Java Overlog), in which `define` without keys declares an event
    #[arg(long)]
    jol: bool,
    /// Print the operators of the program's dataflows
    #[arg(long, value_name = "FORMAT", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "text", conflicts_with = "order")]
    dataflow: Option<DataflowFormat>,
    /// Print the operators of kept views even if they do not fit on a page
    #[arg(long, requires = "dataflow")]
    all: bool,
    /// Report the points of order: rules whose results depend on the order of messages
    #[arg(long)]
    order: bool,
    /// Assume that every node receives this event once and in the same order; may be repeated
    #[arg(long, value_name = "EVENT", requires = "order")]
    ordered: Vec<String>,
    /// Assume that all rows of an event with the same value in a column are processed together; may be repeated
    #[arg(long, value_name = "EVENT.COLUMN", requires = "order", value_parser = seal)]
    seal: Vec<(String, String)>,
    /// Treat the nodes as replicas that should agree, which gives the labels Inst and Diverge
    #[arg(long, requires = "order")]
    replicated: bool,
    /// Print the points of order as one line of JSON for each file
    #[arg(long, requires = "order")]
    json: bool,
    /// Print the dataflow and its points of order as a Graphviz graph
    #[arg(long, requires = "order", conflicts_with = "json")]
    graph: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum DataflowFormat {
    /// A line for each operator (the default)
    Text,
    /// A Graphviz graph
    Dot,
}

fn seal(text: &str) -> Result<(String, String), String> {
    let (event, column) = text
        .split_once('.')
        .ok_or("expected EVENT.COLUMN, such as vote.Round")?;
    Ok((event.to_owned(), column.to_owned()))
}

/// Checks each file as a separate program, and prints all errors and warnings on stderr.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let mut tally = Tally::default();
    for file in &args.files {
        tally.take(check(file, args));
    }
    tally.end()
}

fn check(file: &Path, args: &Args) -> anyhow::Result<()> {
    let name = file.to_str().ok_or_else(|| {
        anyhow!(
            "cannot check {}: the path must be valid UTF-8",
            file.display()
        )
    })?;
    let text = files::text(file).map_err(|why| anyhow!("cannot check {name}: {why}"))?;
    let source = Source {
        name: name.to_owned(),
        text,
    };
    let (program, warnings) = match files::is_dedalus(&source) {
        true => (files::compile_dedalus(&[source]).map_err(from_analysis)?, 0),
        false => compiled(&source, args.jol)?,
    };
    if let Some(format) = args.dataflow {
        let graph = Planned::new(Arc::new(program)).and_then(|planned| planned.graph());
        let mut graph = graph.with_context(|| format!("cannot check {name}"))?;
        let views = if args.all {
            None
        } else {
            take_views(&mut graph)
        };
        if let DataflowFormat::Dot = format {
            views
                .into_iter()
                .for_each(|label| add_box(&mut graph, label));
            return output::line(&graph.dot());
        }
        let heading = (args.files.len() > 1).then(|| format!("{name}:"));
        let parts = [heading, Some(graph.text()), views];
        return output::line(&Vec::from_iter(parts.into_iter().flatten()).join("\n"));
    }
    if !args.order {
        return output::line(&format!("{name}: {}", summary(&program, warnings)));
    }
    let mut assumptions = Assumptions::default();
    (assumptions.ordered, assumptions.seals) = (args.ordered.clone(), args.seal.clone());
    assumptions.replicated = args.replicated;
    let analysis =
        analyze(&program, &assumptions).with_context(|| format!("cannot check {name}"))?;
    if args.json {
        return output::json(&analysis.json());
    }
    if args.files.len() > 1 && !args.graph {
        output::line(&format!("{name}:"))?;
    }
    output::line(&if args.graph {
        analysis.graph()
    } else {
        analysis.text()
    })
}

/// Removes the dataflows of views if they have too many operators, and returns a line that stands for them.
fn take_views(graph: &mut Graph) -> Option<String> {
    const PAGE: usize = 50;
    let views = graph.dataflows.iter().skip(1);
    let operators: usize = views.map(Dataflow::operator_count).sum();
    (operators > PAGE).then(|| {
        graph.dataflows.truncate(1);
        format!("Kept views have {operators} more operators; --all shows them")
    })
}

/// Adds a box after the tables.
fn add_box(graph: &mut Graph, name: String) {
    if let Some(events) = graph.dataflows.first_mut() {
        let tables = events.operators.len();
        events.operators.push(Operator {
            address: vec![tables + 1],
            name,
            children: Vec::new(),
        });
        events.edges.push(Edge {
            source: vec![tables],
            target: vec![tables + 1],
        });
    }
}

/// Compiles a file and its includes, and prints the diagnostics. Returns the program and the number of warnings.
fn compiled(source: &Source, jol: bool) -> anyhow::Result<(Program, usize)> {
    let name = &source.name;
    let mut sources = Sources::new();
    sources.add(name, script::definitions(&source.text));
    files::include(name, &mut sources, &mut |why| warn(&anyhow!(why)))?;
    let dialect = if jol { Dialect::Jol } else { Dialect::Overlog };
    match compile(name, &sources, &[], CompileOptions { dialect }) {
        Ok((program, warnings)) => {
            for warning in &warnings {
                note!("{}", warning.render(&program.sources));
            }
            Ok((program, warnings.len()))
        }
        Err(diagnostics) => {
            let errors = diagnostics.errors().count();
            note!("{}", diagnostics.render());
            Err(anyhow!(
                "{name}: {errors} error{}",
                if errors == 1 { "" } else { "s" }
            ))
        }
    }
}

fn summary(program: &Program, warnings: usize) -> String {
    let own = program
        .relations
        .iter()
        .filter(|relation| !relation.name.starts_with("sys_"))
        .count();
    let count = |n: usize, what: &str| format!("{n} {what}{}", if n == 1 { "" } else { "s" });
    format!(
        "ok: {}, {}, {}",
        count(own, "relation"),
        count(program.rules.len(), "rule"),
        count(warnings, "warning")
    )
}
