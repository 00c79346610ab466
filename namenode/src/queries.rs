//! The front end for queries: checks a text against the running program, the catalog and the query functions.

mod descriptions;
mod functions;
mod glob;

use overlog::catalog::{self, Catalog};
use overlog::ir::{Fact, RelId, RelKind, Relation};
use overlog::node::{DataflowStatistics, Node};
use overlog::plan::graph::reads_through;
use overlog::{Host, Prepared, Value, prepare_query};
use std::sync::Arc;

/// The rows of a relation.
pub type Rows = Vec<Vec<Value>>;

/// Checks a query and its helper rules, and fills the catalog relations that it reads.
///
/// `now_ns` is the value of `now()`. `extra` returns the rows of a relation in `queries/host.olg` that the server owns.
///
/// # Errors
/// The rendered diagnostics, which have several lines.
pub fn prepare(
    node: &mut Node,
    text: &str,
    now_ns: i64,
    extra: &dyn Fn(&str) -> Option<Rows>,
) -> Result<Prepared, String> {
    // A query that is posted from a file may start with a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    let running = Arc::clone(node.program());
    let mut sources = vec![
        ("catalog", catalog::DECLARATIONS),
        ("dataflows", DataflowStatistics::DECLARATION),
        ("queries/host.olg", include_str!("queries/host.olg")),
    ];
    // A server can run other rules than the filesystem's.
    if running.find("tree_totals").is_some() {
        sources.push(("queries/usage.olg", include_str!("queries/usage.olg")));
    }
    if running.find("trashed").is_some() {
        sources.push(("queries/trash.olg", include_str!("queries/trash.olg")));
    }
    let host = Host {
        sources: &sources,
        functions: &functions::all(now_ns),
    };
    let mut prepared = prepare_query(&running, text, &host).map_err(|errors| errors.render())?;
    let program = &prepared.program;
    let catalog = Catalog {
        program: &running,
        prepared: program,
        host_functions: host.functions,
        descriptions: descriptions::all(),
    };
    let mut facts = Vec::new();
    for rel in reads_through(program, &prepared.rule.body) {
        let Relation { name, span, .. } = program.relation(rel);
        if catalog.is_host(span) && program.rules.iter().all(|rule| rule.head.rel != rel) {
            let rows = match name.as_str() {
                "sys_memory" => Some(memory(node)),
                DataflowStatistics::RELATION => {
                    Some(node.dataflow_statistics().iter().map(|d| d.row()).collect())
                }
                _ => catalog.rows(name).or_else(|| extra(name)),
            };
            let rows = rows.ok_or_else(|| unavailable(name))?;
            facts.extend(rows.into_iter().map(|row| Fact { rel, row }));
        }
    }
    Arc::make_mut(&mut prepared.program).facts.extend(facts);
    Ok(prepared)
}

fn memory(node: &mut Node) -> Rows {
    let program = Arc::clone(node.program());
    let int = |n: u64| Value::Int(i64::try_from(n).unwrap_or(i64::MAX));
    let mut rows = Vec::new();
    for (rel, relation) in (0..).map(RelId).zip(&program.relations) {
        if matches!(
            relation.kind,
            RelKind::Table(_) | RelKind::View { kept: true, .. }
        ) {
            let (count, bytes) = (node.estimated_rows(rel), node.stored_bytes(rel));
            rows.push(vec![Value::str(&relation.name), int(count), int(bytes)]);
        }
    }
    rows
}

fn unavailable(name: &str) -> String {
    match name.starts_with("trace_") {
        true => format!(
            "{name} is not available: tracing is off on this NameNode; start it with --trace"
        ),
        false => format!("{name} is not available on this NameNode"),
    }
}
