//! Ad-hoc queries and subscriptions on a running node.
//!
//! A query reads snapshots of the node's arrangements and runs as a coroutine, one slice for each call of
//! `Node::advance`, so the node can keep running in between. Its rules are rewritten (`rewrite`), ordered by cost
//! (`planner`, `access`) and executed as nested loops (`runner`). A subscription then follows the changes of the same
//! arrangements with delta joins (`delta`, `maintain`).

mod access;
mod adapters;
mod api;
mod catalog;
mod clause;
mod collections;
mod context;
mod delta;
mod evaluate;
mod executor;
mod explain;
mod feed;
mod groups;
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
mod sources;
mod statistics;
mod stream;
mod subscription;
mod table;
mod warnings;

pub(crate) use adapters::Subscriptions;
pub use adapters::{Budget, Progress, Query, Subscription};
pub use api::{Limits, Page, Selection, Status};
pub(crate) use executor::Executor;
pub(crate) use feed::Feeds;
pub(crate) use meter::Garbage;
pub use paths::Tree;
pub use stream::{Database, Stream};
