//! The front end for queries: checks a text against the running program, the catalog and the query functions.

mod accounts;
mod checks;
mod descriptions;
mod directories;
mod functions;
mod glob;
mod inline;
pub mod library;
mod lint;
mod past;
mod past_shortcuts;
mod paths;
mod regexes;
mod snapshot_names;
mod trashed_files;

use overlog::ast::Item;
use overlog::catalog::{self, Catalog};
use overlog::ir::{Fact, Program, RelId, RelKind, Relation};
use overlog::node::{DataflowStatistics, Node, OperatorStatistics};
use overlog::parser::parse_script;
use overlog::plan::graph::reads_through;
use overlog::{Function, Host, Prepared, Row, Selection, Value, prepare_query};
use std::sync::Arc;

pub(crate) use trashed_files::refuse_totals_with_trash;
pub use {
    accounts::Accounts,
    checks::{Check, LOCAL_MOUNT},
    directories::read_current_attributes,
    lint::{refuse_fixed_time, refuse_mistakes},
};

/// The rows of a relation.
pub type Rows = Vec<Vec<Value>>;

/// Checks a query and its helper rules against a program, without reading any state. `more` are further sources of views.
///
/// # Errors
/// The rendered diagnostics, which have several lines; or the query selects a snapshot or reads the change log.
pub fn check(
    running: &Program,
    text: &str,
    functions: &[Function],
    more: &[(&str, &str)],
) -> Result<Prepared, String> {
    check_for_client(running, text, functions, more).and_then(without_changes)
}

fn without_changes(query: Prepared) -> Result<Prepared, String> {
    match library::reads_changes(&query) {
        true => Err(library::CHANGES_NEED_CLIENT.to_owned()),
        false => Ok(query),
    }
}

/// Like [`check`], but allows the change log.
pub fn check_for_client(
    running: &Program,
    text: &str,
    functions: &[Function],
    more: &[(&str, &str)],
) -> Result<Prepared, String> {
    let is_view = |name: &str| {
        let declaration = format!("view {name}(");
        more.iter().any(|(_, text)| text.contains(&declaration))
    };
    let prepared = compile(running, text, functions, more, &is_view)?;
    past::refuse_selection(&prepared.program)?;
    Ok(prepared)
}

/// `is_view` tells whether a materialized view has a name. It then hides a relation of the library, which may be newer.
fn compile(
    running: &Program,
    text: &str,
    functions: &[Function],
    more: &[(&str, &str)],
    is_view: &dyn Fn(&str) -> bool,
) -> Result<Prepared, String> {
    // A query that is posted from a file may start with a byte order mark.
    let text = text.trim_start_matches('\u{feff}');
    let mut sources = vec![
        ("catalog", catalog::DECLARATIONS),
        ("dataflows", DataflowStatistics::DECLARATION),
        ("operators", OperatorStatistics::DECLARATION),
        ("queries/host.olg", include_str!("queries/host.olg")),
    ];
    // A server can run other rules than the filesystem's.
    if running.find("tree_totals").is_some() {
        sources.push(("queries/usage.olg", include_str!("queries/usage.olg")));
    }
    if running.find("trashed").is_some() {
        sources.push(("queries/trash.olg", include_str!("queries/trash.olg")));
    }
    if past::may_be_used_by(text) && running.find("past_inode").is_some() {
        sources.extend(past::SOURCES);
    }
    // A query's own function hides one of the host's, which may be newer than the query.
    let helpers = parse_script(0, text)
        .map(|script| script.helpers)
        .unwrap_or_default();
    let (offered, mut functions) = (functions.len(), functions.to_vec());
    functions.retain(|function| {
        !helpers
            .iter()
            .any(|item| matches!(item, Item::Function(own) if own.name.text == function.name))
    });
    if running.find("fqpath").is_some() {
        let lists_all = text.contains("sys_") && functions.len() == offered;
        sources.extend(library::sources(|name| {
            let is_own = helpers.iter().any(|item| defines(item, name));
            (lists_all || library::mentions(text, name)) && !is_own && !is_view(name)
        }));
    }
    sources.extend(more);
    let host = Host {
        sources: &sources,
        functions: &functions,
    };
    let mut prepared = prepare_query(running, text, &host).map_err(|errors| errors.render())?;
    paths::normalize_constants(&mut prepared);
    inline::expand_entries(&mut prepared);
    Ok(prepared)
}

fn defines(item: &Item, name: &str) -> bool {
    match item {
        Item::Rule(rule) => rule.head.rel.text == name,
        Item::Fact(atom) => atom.rel.text == name,
        Item::Relation(declaration) => declaration.name.text == name,
        Item::Function(function) => function.name.text == name,
        _ => false,
    }
}

/// The functions of a query that starts at `now_ns`.
pub fn functions(now_ns: i64, accounts: &Accounts) -> Vec<Function> {
    [functions::all(now_ns), regexes::all(), accounts.functions()].concat()
}

/// Resolves sort keys, which are names or positions from 1.
///
/// # Errors
/// A key is not a column.
pub fn selection(
    columns: &[String],
    keys: &[(String, bool)],
    limit: Option<u64>,
) -> Result<Selection, String> {
    let mut order = Vec::new();
    // A result without columns has at most one row.
    for (key, descending) in keys.iter().filter(|_| !columns.is_empty()) {
        let named = columns.iter().position(|name| name == key);
        let found = named.or_else(|| key.parse::<usize>().ok()?.checked_sub(1));
        let Some(column) = found.filter(|column| *column < columns.len()) else {
            return Err(format!(
                "cannot sort by {key:?}: the result's columns are {}",
                columns.join(", ")
            ));
        };
        if order.iter().all(|(earlier, _)| *earlier != column) {
            order.push((column, *descending));
        }
    }
    Ok(Selection { order, limit })
}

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
    let running = Arc::clone(node.program());
    let accounts = match Accounts::are_used_by(text) {
        true => Accounts::read(node, extra)?,
        false => Accounts::default(),
    };
    let functions = functions(now_ns, &accounts);
    let views = running.find("materialized_view");
    let views = views
        .filter(|_| library::is_used_by(text))
        .map(|rel| node.rows(rel));
    let views = views.transpose()?.unwrap_or_default();
    let is_view = |name: &str| {
        let key = Row::new(&[Value::str(name)]);
        (views.iter()).any(|view| view.as_bytes().starts_with(key.as_bytes()))
    };
    let mut prepared = without_changes(compile(&running, text, &functions, &[], &is_view)?)?;
    refuse_mistakes(&prepared, &functions)?;
    let program = &prepared.program;
    let catalog = Catalog {
        program: &running,
        prepared: program,
        host_functions: &functions,
        descriptions: descriptions::all(),
    };
    let mut facts = Vec::new();
    for rel in reads_through(program, &prepared.rule.body) {
        let Relation { name, span, .. } = program.relation(rel);
        if catalog.is_host(span) && program.rules.iter().all(|rule| rule.head.rel != rel) {
            let rows = match name.as_str() {
                "requested_comparison" | "requested_snapshot" => Some(Vec::new()),
                "sys_memory" => Some(memory(node)),
                DataflowStatistics::RELATION => {
                    Some(node.dataflow_statistics().iter().map(|d| d.row()).collect())
                }
                OperatorStatistics::RELATION => {
                    Some(node.operator_statistics().iter().map(|o| o.row()).collect())
                }
                _ => accounts
                    .rows(name)
                    .or_else(|| catalog.rows(name))
                    .or_else(|| extra(name)),
            };
            let rows = rows.ok_or_else(|| unavailable(name))?;
            facts.extend(rows.into_iter().map(|row| Fact { rel, row }));
        }
    }
    Arc::make_mut(&mut prepared.program).facts.extend(facts);
    past::select_snapshots(node, &mut prepared)?;
    read_current_attributes(&mut prepared);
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
