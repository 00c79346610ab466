//! One interface to the engine and the oracle.

use overlog::api::{Options, Output, RunError, Time};
use overlog::ir::{Program, RelId};
use overlog::node::{Node, Planned};
use overlog::{Host, Limits, Row, Selection, Status, prepare_query};
use std::marker::PhantomData;
use std::sync::Arc;

/// A node that runs programs.
pub(crate) trait Subject: Sized {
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

impl Subject for overlog_oracle::Node {
    const NAME: &str = "oracle";

    fn new(program: Arc<Program>, options: Options) -> Result<Self, RunError> {
        overlog_oracle::Node::new(program, options)
    }

    forward_runs!();

    fn rows(&mut self, rel: RelId) -> Result<Vec<Row>, String> {
        overlog_oracle::Node::rows(self, rel)
    }

    fn query(&mut self, query: &str) -> Result<Vec<Row>, String> {
        let compiled =
            overlog::check::compile_query(self.program(), query).map_err(|d| d.render())?;
        overlog_oracle::Node::query(self, &compiled)
    }
}

impl Subject for overlog::node::Node {
    const NAME: &str = "engine";

    fn new(program: Arc<Program>, options: Options) -> Result<Self, RunError> {
        overlog::node::Node::new(program, options)
    }

    forward_runs!();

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

/// A way to configure the engine.
pub(crate) trait Setup {
    const NAME: &str;
    fn apply(planned: Planned, options: &mut Options) -> Planned;
}

/// No generated code is attached.
pub(crate) struct Interpreted;

impl Setup for Interpreted {
    const NAME: &str = "interpreted";

    fn apply(planned: Planned, _: &mut Options) -> Planned {
        planned
    }
}

/// Adds a row limit that ordinary ticks of generated programs reach. It varies with the program.
pub(crate) struct LowRowLimit<S>(PhantomData<S>);

impl<S: Setup> Setup for LowRowLimit<S> {
    const NAME: &str = S::NAME;

    fn apply(planned: Planned, options: &mut Options) -> Planned {
        options.max_rows = 2 + overlog::plan::fingerprint(planned.program()) % 60;
        S::apply(planned, options)
    }
}

/// The engine with a setup.
pub(crate) struct Variant<S>(pub Node, PhantomData<S>);

impl<S: Setup> Subject for Variant<S> {
    const NAME: &str = S::NAME;

    fn new(program: Arc<Program>, mut options: Options) -> Result<Self, RunError> {
        let planned = S::apply(Planned::new(program)?, &mut options);
        Ok(Variant(Node::of(&planned, options)?, PhantomData))
    }

    forward_runs!(0);

    fn rows(&mut self, rel: RelId) -> Result<Vec<Row>, String> {
        self.0.rows(rel)
    }

    fn query(&mut self, query: &str) -> Result<Vec<Row>, String> {
        Subject::query(&mut self.0, query)
    }
}
