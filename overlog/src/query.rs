//! Ad-hoc queries and subscriptions on a running node.
//!
//! A query reads snapshots of the node's arrangements and runs as a coroutine, one slice for each call of
//! `Node::advance`, so the node can keep running in between. Its rules are rewritten (`rewrite`), ordered by cost
//! (`planner`, `access`) and executed as nested loops (`runner`). A subscription then follows the changes of the same
//! arrangements with delta joins (`delta`, `maintain`).
//!
//! The planner inlines single-rule views, propagates constants, and orders joins by cost, using counts and samples of
//! the arrangements. Other views are evaluated for the values that a join requests, semi-naively if they are recursive.
//! Bad estimates are corrected at run time: repeated scans build a temporary index, and a view that is requested for
//! many values is evaluated in full. A host can have a view with several rules inlined too (`cases`).
//!
//! Subscriptions use delta joins because a new dataflow would load all its input in one step and store every path. A
//! run only appends its changes to a log. An update joins them with the previous and current snapshots. Aggregates keep
//! totals, recursive views delete and rederive, and other views count derivations.

mod access;
mod api;
mod cases;
mod catalog;
mod clause;
mod collect;
mod collections;
mod context;
mod delta;
mod evaluate;
mod executor;
mod explain;
mod feed;
mod groups;
mod hints;
mod maintain;
mod meter;
mod paths;
mod plan;
mod planner;
mod ranking;
mod rewrite;
mod runner;
mod scan;
mod select;
mod short_keys;
mod sources;
mod statistics;
mod stream;
mod subscription;
mod table;
mod warnings;

pub use api::{Limits, Page, Selection, Status};
pub use collect::Budget;
pub(crate) use executor::Executor;
pub(crate) use feed::Feeds;
pub use hints::ViewHint;
pub(crate) use meter::Garbage;
pub use paths::Tree;
pub use stream::{Database, Stream};
