//! Turns a request into a stream of the engine.

use crate::server::node::Rules;
use boomfs_wire::{QueryMode, QueryRequest};
use overlog::node::Node;
use overlog::query::{Limits, Selection, Stream};
use overlog::{Prepared, Row, Value, provenance};

/// Checks the text of a query.
pub fn prepare(rules: &mut Rules, text: &str, wall_ns: i64) -> Result<Prepared, String> {
    crate::queries::prepare(&mut rules.node, text, wall_ns, &|name| match name {
        "sys_engine" => Some(vec![vec![Value::str(rules.engine.name())]]),
        "sys_counter" => {
            let row = |(name, value): (&str, u64)| {
                vec![Value::str(name), Value::Int(value.cast_signed())]
            };
            Some(rules.metrics.all().into_iter().map(row).collect())
        }
        _ => rules.trace.as_ref()?.rows(name),
    })
}

/// Starts a query on the present state. Returns the stream and the names of its columns.
pub fn start(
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
    let columns = &query.columns;
    let mut order = Vec::new();
    // A result without columns has at most one row.
    for (key, descending) in request.order.iter().filter(|_| !columns.is_empty()) {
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
    Ok(Selection {
        order,
        limit: request.limit,
    })
}
