//! Explains why a query returns a row, or why it returns none.
//!
//! Nothing is recorded while rules run. An explanation is reconstructed by binding a rule's head and running its body
//! as a query, always on the same snapshot. It is a tree, returned as rows in preorder.

mod aggregate;
mod body;
mod invert;
mod missing;
mod proof;
mod search;
mod text;

use crate::ir::{Program, Rule};
use crate::node::Node;
use crate::plan::{Strata, graph};
use crate::query::{Database, Limits, Stream};
use crate::{Prepared, Row, Value};
use body::{Body, Goal};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;

pub use text::rule_parts;

/// The columns of an explanation. `Depth` is an int, and the others are strings.
pub const COLUMNS: [&str; 7] = ["Depth", "Kind", "Text", "Rule", "Source", "Detail", "Query"];

/// Views are not expanded below this depth.
const MAX_DEPTH: i64 = 64;

/// Views are not expanded once the explanation of one result has this many lines.
const MAX_LINES: usize = 500;

/// Proves up to `limit` results of a query. If it has none, explains that like [`why_not`].
///
/// # Errors
/// The query cannot be started.
pub fn why(
    node: &mut Node,
    query: &Prepared,
    limit: u64,
    limits: Limits,
) -> Result<Stream, String> {
    start(node, query, limit, limits, true)
}

/// Finds the first failing term of a query without results, and of each rule that could have derived the missing
/// row. If the query has results, says so and proves up to `limit` of them.
///
/// # Errors
/// The query cannot be started.
pub fn why_not(
    node: &mut Node,
    query: &Prepared,
    limit: u64,
    limits: Limits,
) -> Result<Stream, String> {
    start(node, query, limit, limits, false)
}

fn start(
    node: &mut Node,
    query: &Prepared,
    limit: u64,
    limits: Limits,
    expects_rows: bool,
) -> Result<Stream, String> {
    let (owned, bytes) = (query.clone(), limits.bytes);
    node.task(query, limits, move |database| async move {
        explain(&database, &owned, (limit, bytes), expects_rows).await
    })
}

/// The result of a step of an explanation.
pub type Step<'a, T> = Pin<Box<dyn Future<Output = Result<T, String>> + 'a>>;

/// Runs the queries of an explanation.
pub trait Evaluator {
    /// Up to `limit` distinct rows of a rule, sorted.
    fn rows<'a>(&'a self, rule: &'a Rule, limit: u64) -> Step<'a, Vec<Row>>;

    /// Charges the explanation's own work.
    fn spend(&self, steps: u64) -> Step<'_, ()>;
}

impl Evaluator for Database {
    fn rows<'a>(&'a self, rule: &'a Rule, limit: u64) -> Step<'a, Vec<Row>> {
        Box::pin(Database::rows(self, rule, Some(limit)))
    }

    fn spend(&self, steps: u64) -> Step<'_, ()> {
        Box::pin(Database::spend(self, steps))
    }
}

/// The rows of [`why`] if `expects_rows`, or else of [`why_not`], for up to `limit` results and within `bytes` of memory.
///
/// # Errors
/// A query of the evaluator failed, or the memory is used up.
pub async fn explain(
    database: &dyn Evaluator,
    query: &Prepared,
    (limit, bytes): (u64, usize),
    expects_rows: bool,
) -> Result<Vec<Row>, String> {
    let mut explainer = Explainer {
        database,
        query,
        program: &query.program,
        strata: graph::view_strata(&query.program),
        derivations: BTreeMap::new(),
        shown: BTreeSet::new(),
        missing: BTreeSet::new(),
        lines: Vec::new(),
        result_start: 0,
        bytes_left: Cell::new(bytes),
    };
    explainer.explain(limit, expects_rows).await?;
    Ok(explainer.lines)
}

#[derive(Default)]
struct Line {
    kind: &'static str,
    text: String,
    rule: String,
    source: String,
    detail: String,
    query: String,
}

impl Line {
    fn new(kind: &'static str, text: impl Into<String>) -> Line {
        Line {
            kind,
            text: text.into(),
            ..Line::default()
        }
    }

    fn detail(self, detail: String) -> Line {
        Line { detail, ..self }
    }

    fn rule(self, program: &Program, rule: &Rule) -> Line {
        let (source, detail) = text::source(program, &rule.span).unwrap_or_default();
        Line {
            rule: rule.name.clone(),
            source,
            detail,
            ..self
        }
    }
}

struct Explainer<'a> {
    database: &'a dyn Evaluator,
    query: &'a Prepared,
    program: &'a Program,
    strata: Strata,
    /// One derivation per row. None depends on its own row, directly or through others.
    derivations: BTreeMap<Goal, body::Derivation<'a>>,
    /// Rows whose proof is in the output.
    shown: BTreeSet<Goal>,
    /// Goals whose absence is explained in the output.
    missing: BTreeSet<Goal>,
    lines: Vec<Row>,
    /// The first line of the current result.
    result_start: usize,
    bytes_left: Cell<usize>,
}

impl<'a> Explainer<'a> {
    async fn explain(&mut self, limit: u64, expects_rows: bool) -> Result<(), String> {
        let Prepared { rule, columns, .. } = self.query;
        let rows = self.rows(rule, limit.saturating_add(1)).await?;
        if rows.is_empty() {
            self.push(0, Line::new("missing", "the query has no results"));
            let columns = vec![None; rule.head.args.len()];
            let rel = rule.head.rel;
            return self.explain_failure(1, rule, &Goal { rel, columns }).await;
        }
        if !expects_rows {
            self.push(0, Line::new("note", "the query has results"));
        }
        for (number, row) in (0..).zip(&rows) {
            if number == limit {
                let text =
                    format!("results after the first {limit}; narrow the query or raise the limit");
                self.push(0, Line::new("omitted", text));
                break;
            }
            self.result_start = self.lines.len();
            let values = columns.iter().zip(row.values());
            let values = values.map(|(name, value)| format!("{name} = {value}"));
            self.push(0, Line::new("result", text::join(values)));
            let goal = Goal::of(rule.head.rel, row);
            for body in self.instances(rule, &goal, 1, true).await? {
                self.prove_instance(1, &body, &goal).await?;
            }
        }
        Ok(())
    }

    /// Runs a rule. Its rows count against the memory limit, since the search may keep them.
    async fn rows(&self, rule: &Rule, limit: u64) -> Result<Vec<Row>, String> {
        /// The cost of building and planning a rule.
        const PLANNING_STEPS: u64 = 200;
        self.database.spend(PLANNING_STEPS).await?;
        let rows = self.database.rows(rule, limit).await?;
        let bindings = size_of::<Body<'_>>() + rule.vars.len() * size_of::<Value>();
        self.charge(rows.iter().map(|row| row.as_bytes().len() + bindings).sum());
        if self.bytes_left.get() == 0 {
            return Err(
                "the explanation exceeds the query memory limit; explain fewer results".to_owned(),
            );
        }
        Ok(rows)
    }

    fn charge(&self, bytes: usize) {
        self.bytes_left
            .set(self.bytes_left.get().saturating_sub(bytes));
    }

    fn is_full(&self, depth: i64) -> bool {
        depth >= MAX_DEPTH || self.lines.len() - self.result_start >= MAX_LINES
    }

    /// A line about a goal, with the query that asks for it.
    fn line(&self, kind: &'static str, goal: &Goal) -> Line {
        let text = text::goal(self.program, goal);
        Line {
            query: text::query(self.query, goal.rel, &text),
            ..Line::new(kind, text)
        }
    }

    fn push(&mut self, depth: i64, line: Line) {
        let mut values = vec![Value::Int(depth), Value::str(line.kind)];
        values.extend([line.text, line.rule, line.source, line.detail, line.query].map(Value::str));
        let row = Row::new(&values);
        self.charge(row.as_bytes().len());
        self.lines.push(row);
    }
}
