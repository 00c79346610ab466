//! One interface to the engine and the oracle.

use overlog::api::{Options, Output, RunError, Time};
use overlog::ir::{Program, RelId};
use overlog::{Host, Limits, Row, Selection, Status, prepare_query};
use std::sync::Arc;

/// A node that runs programs.
pub trait Subject: Sized {
    const NAME: &str;
    fn new(program: Arc<Program>, options: Options) -> Result<Self, RunError>;
    fn restore(&mut self, rel: RelId, rows: Vec<Row>) -> Result<(), RunError>;
    fn start(&mut self, new: bool, time: Time) -> Result<Output, RunError>;
    fn run(&mut self, inputs: Vec<(RelId, Row)>, time: Time) -> Result<Output, RunError>;
    /// The rows of a table or view, sorted, or why they are not known.
    fn rows(&mut self, rel: RelId) -> Result<Vec<Row>, String>;
    /// The rows of a query, sorted, or why there are none.
    fn query(&mut self, query: &str) -> Result<Vec<Row>, String>;
}

impl Subject for overlog::oracle::Node {
    const NAME: &str = "oracle";

    fn new(program: Arc<Program>, options: Options) -> Result<Self, RunError> {
        overlog::oracle::Node::new(program, options)
    }

    fn restore(&mut self, rel: RelId, rows: Vec<Row>) -> Result<(), RunError> {
        self.restore(rel, rows)
    }

    fn start(&mut self, new: bool, time: Time) -> Result<Output, RunError> {
        self.start(new, time)
    }

    fn run(&mut self, inputs: Vec<(RelId, Row)>, time: Time) -> Result<Output, RunError> {
        self.run(inputs, time)
    }

    fn rows(&mut self, rel: RelId) -> Result<Vec<Row>, String> {
        overlog::oracle::Node::rows(self, rel)
    }

    fn query(&mut self, query: &str) -> Result<Vec<Row>, String> {
        let compiled =
            overlog::check::compile_query(self.program(), query).map_err(|d| d.render())?;
        overlog::oracle::Node::query(self, &compiled)
    }
}

impl Subject for overlog::node::Node {
    const NAME: &str = "engine";

    fn new(program: Arc<Program>, options: Options) -> Result<Self, RunError> {
        overlog::node::Node::new(program, options)
    }

    fn restore(&mut self, rel: RelId, rows: Vec<Row>) -> Result<(), RunError> {
        self.restore(rel, rows)
    }

    fn start(&mut self, new: bool, time: Time) -> Result<Output, RunError> {
        self.start(new, time)
    }

    fn run(&mut self, inputs: Vec<(RelId, Row)>, time: Time) -> Result<Output, RunError> {
        self.run(inputs, time)
    }

    fn rows(&mut self, rel: RelId) -> Result<Vec<Row>, String> {
        self.rows(rel)
    }

    fn query(&mut self, query: &str) -> Result<Vec<Row>, String> {
        let query = prepare_query(self.program(), query, &Host::default());
        let query = query.map_err(|d| d.render())?;
        let limits = Limits {
            steps: 1_000_000_000,
            bytes: 512 << 20,
        };
        let mut stream = self.select(&query, &Selection::default(), limits)?;
        let mut rows = Vec::new();
        loop {
            let page = self.advance(&mut stream, 100)?;
            rows.extend(page.added);
            if page.status == Status::Finished {
                rows.sort();
                return Ok(rows);
            }
        }
    }
}
