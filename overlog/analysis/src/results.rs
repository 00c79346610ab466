//! Reads the relations of a node, and answers queries about it. On-demand views run as dataflows.

use crate::error::{Error, Result};
use overlog::ir::{Fact, RelId, Source};
use overlog::node::{DataflowStatistics, Node, OperatorStatistics};
use overlog::oneshot::{self, Evaluation, Settings};
use overlog::plan::graph::reads_through;
use overlog::{Host, Limits, Prepared, Selection, Status};
use std::sync::Arc;

/// The rows of tables and views.
pub(crate) fn relations(
    node: &mut Node,
    wanted: &[RelId],
    settings: &Settings,
) -> Result<Evaluation> {
    let program = Arc::clone(node.program());
    oneshot::evaluate(&program, wanted, &mut |rel| node.rows(rel), settings).map_err(Error::Invalid)
}

/// Checks a query against the program of a node.
pub(crate) fn prepare(node: &Node, source: &Source) -> Result<Prepared> {
    let host = Host {
        sources: &[
            ("dataflows", DataflowStatistics::DECLARATION),
            ("operators", OperatorStatistics::DECLARATION),
        ],
        functions: &[],
    };
    let program = oneshot::on_demand_part(node.program());
    let mut query =
        overlog::prepare_query(&program, &source.text, &host).map_err(|mut errors| {
            let own = errors.sources.last_mut();
            own.into_iter()
                .for_each(|own| own.name.clone_from(&source.name));
            errors
        })?;
    for rel in reads_through(&query.program, &query.rule.body) {
        let rows: Vec<_> = match query.program.relation(rel).name.as_str() {
            DataflowStatistics::RELATION => {
                node.dataflow_statistics().iter().map(|d| d.row()).collect()
            }
            OperatorStatistics::RELATION => {
                node.operator_statistics().iter().map(|o| o.row()).collect()
            }
            _ => continue,
        };
        let facts = &mut Arc::make_mut(&mut query.program).facts;
        facts.extend(rows.into_iter().map(|row| Fact { rel, row }));
    }
    Ok(query)
}

/// The result of a query.
pub(crate) fn select(node: &mut Node, query: &Prepared, settings: &Settings) -> Result<Evaluation> {
    let read = reads_through(&query.program, &query.rule.body);
    let relations = Vec::from_iter(read.iter().map(|rel| query.program.relation(*rel)));
    let has_views = relations.iter().any(|r| r.is_view() && !r.is_kept());
    let is_stored = relations.iter().all(|r| r.is_view() || r.is_table());
    let evaluation = match has_views && is_stored {
        true => oneshot::select(query, &mut |rel| node.rows(rel), settings),
        false => lookup(node, query, settings),
    };
    let evaluation = evaluation.map_err(Error::Invalid)?;
    let mut rows = evaluation.rows.iter().flatten();
    rows.try_for_each(overlog::Row::check_depth)
        .map_err(Error::Invalid)?;
    Ok(evaluation)
}

/// Runs a query on the node's own indexes.
fn lookup(
    node: &mut Node,
    query: &Prepared,
    settings: &Settings,
) -> std::result::Result<Evaluation, String> {
    let limits = Limits {
        steps: u64::MAX,
        bytes: usize::MAX,
    };
    let mut stream = node.select(query, &Selection::default(), limits)?;
    let (mut rows, mut status) = (Vec::new(), Status::Working);
    while status != Status::Finished {
        let page = node.advance(&mut stream, 1 << 16)?;
        rows.extend(page.added);
        if rows.len() as u64 > settings.max_rows {
            return Err(format!(
                "the query has more than {} rows",
                settings.max_rows
            ));
        }
        status = page.status;
    }
    rows.sort_unstable();
    let warning = stream.take_warnings().pop();
    Ok(Evaluation {
        rows: vec![rows],
        errors: warning
            .map(|text| (query.rule.name.clone(), text))
            .into_iter()
            .collect(),
    })
}
