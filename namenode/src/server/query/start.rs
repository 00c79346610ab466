//! Turns a request into a stream of the engine.

use crate::server::node::Rules;
use boomfs_wire::{QueryMode, QueryRequest};
use overlog::node::Node;
use overlog::query::{Limits, Selection, Stream};
use overlog::{Prepared, Row, Value, provenance};

/// Checks the text of a query.
pub(crate) fn prepare(rules: &mut Rules, text: &str, wall_ns: i64) -> Result<Prepared, String> {
    crate::queries::prepare(&mut rules.node, text, wall_ns, &|name| match name {
        "sys_counter" => {
            let row = |(name, value): (&str, u64)| {
                vec![Value::str(name), Value::Int(value.cast_signed())]
            };
            Some(rules.metrics.all().into_iter().map(row).collect())
        }
        "sys_user" => Some(local_accounts(rules.account_file, "/etc/passwd")),
        "sys_group" => Some(local_accounts(rules.account_file, "/etc/group")),
        _ => rules.trace.as_ref()?.rows(name),
    })
}

/// The names and IDs in a file with the layout of passwd(5).
fn local_accounts(read: Option<fn(&str) -> String>, path: &str) -> Vec<Vec<Value>> {
    let row = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next().filter(|name| !name.starts_with('#'))?;
        Some(vec![
            Value::str(name),
            Value::Int(fields.nth(1)?.parse().ok()?),
        ])
    };
    let text = read.map(|read| read(path)).unwrap_or_default();
    text.lines().filter_map(row).collect()
}

/// Starts a query on the present state. Returns the stream and the names of its columns.
pub(crate) fn start(
    node: &mut Node,
    query: &Prepared,
    request: &QueryRequest,
    limits: Limits,
) -> Result<(Stream, Vec<String>), String> {
    let proofs = request.limit.unwrap_or(u64::MAX);
    let stream = match request.mode {
        QueryMode::Rows => node.select(query, &selection(query, request)?, limits),
        QueryMode::Watch => node.follow(query, true, limits),
        QueryMode::Changes => node.follow(query, false, limits),
        QueryMode::Feed => node.follow_relations(query, limits),
        QueryMode::Why => provenance::why(node, query, proofs, limits),
        QueryMode::WhyNot => provenance::why_not(node, query, proofs, limits),
        QueryMode::Explain => {
            let plan = node.explain(query, &selection(query, request)?)?;
            let rows = plan
                .iter()
                .map(|line| Row::new(&[Value::str(line.as_bytes())]))
                .collect();
            // The plan is ready, so its stream reads nothing; the query itself may read events.
            let mut constant = query.clone();
            constant.rule.body.clear();
            node.task(&constant, limits, |_| async { Ok(rows) })
        }
    };
    let columns = match request.mode {
        QueryMode::Explain => vec!["Plan".to_owned()],
        QueryMode::Why | QueryMode::WhyNot => provenance::COLUMNS.map(String::from).into(),
        _ => query.columns.clone(),
    };
    Ok((stream?, columns))
}

fn selection(query: &Prepared, request: &QueryRequest) -> Result<Selection, String> {
    crate::queries::selection(&query.columns, &request.order, request.limit)
}
