//! Reads a snapshot of the replicated tables for a backup. The engine thread copies slices of it between runs, as fast
//! as the connection takes them (`reader/backup.rs`).

use super::checkpointer::durable_tables;
use super::node::Rules;
use overlog::ir::RelId;
use overlog::node::Snapshot;
use overlog::{Digest, Row};
use tokio::sync::{mpsc, oneshot};

/// Rows per slice.
const SLICE: usize = 1_000;
/// Maximum number of queued slices.
const MAX_QUEUED: usize = 4;

/// The replicated tables at one moment.
pub(crate) struct Tables {
    /// Their names and numbers of columns.
    pub about: Vec<(String, u32)>,
    pub digest: Digest,
    rels: Vec<RelId>,
    snapshot: Snapshot,
}

impl Tables {
    pub(crate) fn of(rules: &Rules) -> Tables {
        let (rels, _) = durable_tables(&rules.program);
        let about = |rel: &RelId| {
            let relation = rules.program.relation(*rel);
            let columns = u32::try_from(relation.columns.len()).unwrap_or(u32::MAX);
            (rules.program.stored_name(*rel).to_owned(), columns)
        };
        Tables {
            about: rels.iter().map(about).collect(),
            digest: rules.node.digest(),
            snapshot: rules.node.snapshot(&rels),
            rels,
        }
    }

    /// The next slice: an index into `about`, and rows of that table, possibly none.
    pub(crate) fn slice(&mut self) -> Option<(u32, Vec<Row>)> {
        let (rel, rows) = self.snapshot.step(SLICE)?;
        let (table, _) = (0..).zip(&self.rels).find(|(_, known)| **known == rel)?;
        Some((table, rows))
    }
}

/// A snapshot as the connection receives it.
#[derive(Debug)]
pub(crate) struct Source {
    pub slot: u64,
    pub tables: Vec<(String, u32)>,
    pub digest: Digest,
    pub slices: mpsc::Receiver<(u32, Vec<Row>)>,
}

/// A request for a snapshot. The engine drops it if this NameNode is not the leader.
#[derive(Debug)]
pub(crate) struct Request(pub oneshot::Sender<Source>);

impl Request {
    /// Takes the snapshot, and reads it in a task on the engine's thread that ends when the receiver is dropped.
    pub(crate) fn serve(self, rules: &Rules, slot: u64) {
        let mut tables = Tables::of(rules);
        let (sender, slices) = mpsc::channel(MAX_QUEUED);
        let _ = self.0.send(Source {
            slot,
            tables: tables.about.clone(),
            digest: tables.digest,
            slices,
        });
        tokio::task::spawn_local(async move {
            while let Ok(place) = sender.reserve().await
                && let Some(slice) = tables.slice()
            {
                place.send(slice);
                tokio::task::yield_now().await;
            }
        });
    }
}
