//! Drives queries and subscriptions in tests, and presents them as a subject for comparison with the oracle.

use super::harness::{all_lazy, prepare};
use super::subject::Subject;
use overlog::api::{Options, Output, RunError, Time};
use overlog::ir::{Arg, Expr, Program, RelId, Term};
use overlog::node::Node;
use overlog::query::{Limits, Selection, Status, Stream};
use overlog::{Host, Prepared, Row, prepare_query};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) const LIMITS: Limits = Limits {
    steps: 20_000_000,
    bytes: 256 << 20,
};

/// The rows that a stream adds until it has nothing to do.
pub(crate) fn drain(node: &mut Node, stream: &mut Stream) -> Result<Vec<Row>, String> {
    let mut rows = Vec::new();
    loop {
        let page = node.advance(stream, 50)?;
        assert_eq!(page.removed, []);
        rows.extend(page.added);
        if page.status != Status::Working {
            return Ok(rows);
        }
    }
}

pub(crate) fn select(
    node: &mut Node,
    query: &Prepared,
    selection: &Selection,
) -> Result<Vec<Row>, String> {
    let mut stream = node.select(query, selection, LIMITS)?;
    let mut rows = drain(node, &mut stream)?;
    if selection.order.is_empty() {
        rows.sort();
    }
    Ok(rows)
}

/// A subscription and the result that its pages add up to.
pub(crate) struct Mirror {
    pub stream: Stream,
    rows: BTreeSet<Row>,
}

impl Mirror {
    pub(crate) fn new(node: &mut Node, query: &Prepared) -> Mirror {
        Mirror {
            stream: node.follow(query, true, LIMITS).unwrap(),
            rows: BTreeSet::new(),
        }
    }

    pub(crate) fn slice(&mut self, node: &mut Node, steps: u64) {
        let page = node.advance(&mut self.stream, steps).unwrap();
        for row in page.removed {
            assert!(self.rows.remove(&row), "{row:?} was removed but not added");
        }
        for row in page.added {
            assert!(self.rows.insert(row.clone()), "{row:?} was added twice");
        }
    }

    pub(crate) fn rows(&mut self, node: &mut Node) -> Vec<Row> {
        while node.has_work(&self.stream) {
            self.slice(node, 50);
        }
        self.rows.iter().cloned().collect()
    }
}

/// A node whose relations are read through the query planner, in several ways that must agree.
pub(crate) struct Queried {
    node: Node,
    /// The program with all views on demand, so that queries evaluate the rules of kept views too.
    lazy: Program,
    mirrors: BTreeMap<RelId, Vec<Mirror>>,
}

fn whole(program: &Program, rel: RelId) -> Prepared {
    prepare(program, &format!("? {}();", program.relation(rel).name))
}

impl Subject for Queried {
    const NAME: &str = "planner";

    fn new(program: Arc<Program>, options: Options) -> Result<Self, RunError> {
        let lazy = all_lazy(&program);
        Ok(Queried {
            node: Node::new(program, options)?,
            lazy,
            mirrors: BTreeMap::new(),
        })
    }

    forward_runs!(node);

    fn rows(&mut self, rel: RelId) -> Result<Vec<Row>, String> {
        let node = &mut self.node;
        let stored = node.rows(rel)?;
        if self.lazy.relation(rel).is_table() {
            return Ok(stored);
        }
        let query = whole(&self.lazy, rel);
        let rows = select(node, &query, &Selection::default())?;
        let mirrors = self.mirrors.entry(rel).or_insert_with(|| {
            let kept = whole(node.program(), rel);
            vec![Mirror::new(node, &query), Mirror::new(node, &kept)]
        });
        for mirror in mirrors {
            assert_eq!(mirror.rows(node), rows, "subscription");
        }
        for (column, value) in rows
            .last()
            .map(Row::values)
            .into_iter()
            .flatten()
            .enumerate()
        {
            let mut narrowed = query.clone();
            let Term::Atom(atom) = &query.rule.body[0] else {
                unreachable!()
            };
            let Arg::Var(var) = atom.args[column] else {
                unreachable!()
            };
            narrowed
                .rule
                .body
                .push(Term::Assign(var, Expr::Const(value.clone().into())));
            let mut expected = rows.clone();
            expected.retain(|row| row.values()[column] == value);
            assert_eq!(
                select(node, &narrowed, &Selection::default())?,
                expected,
                "column {column} given"
            );

            let mut expected = rows.clone();
            expected.sort_by_key(|row| std::cmp::Reverse(row.values()[column].clone()));
            expected.truncate(2);
            let first = Selection {
                order: vec![(column, true)],
                limit: Some(2),
            };
            assert_eq!(
                select(node, &query, &first)?,
                expected,
                "ordered by column {column}"
            );
        }
        Ok(rows)
    }

    fn query(&mut self, query: &str) -> Result<Vec<Row>, String> {
        let query = prepare_query(&self.lazy, query, &Host::default()).map_err(|d| d.render())?;
        select(&mut self.node, &query, &Selection::default())
    }
}
