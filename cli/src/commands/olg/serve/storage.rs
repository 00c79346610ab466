//! Keeps the durable tables of a node in the NameNode's log and local checkpoints.
//!
//! An entry has the whole rows that one run has inserted and deleted. The cluster ID is a digest of the node's name.

use anyhow::{Context, anyhow, bail, ensure};
use boomfs_io::Io;
use boomfs_io::trust::digest_number;
use boomfs_namenode::store::checkpoint::Part;
use boomfs_namenode::store::record::{self, Entry};
use boomfs_namenode::store::{DataDir, FormatPurpose, Options, Store, StoreError};
use boomfs_wire::{Blob, ClusterId};
use overlog::Row;
use overlog::api::Change;
use overlog::ir::{Program, RelId, RelKind, TableClass};
use overlog::node::Node;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// A checkpoint is due when the log has grown by this much, and by the size of the last one.
const CHECKPOINT_BYTES: usize = 16 << 20;
/// Larger changes may not fit a log record, and are stored by a checkpoint.
const MAX_ENTRY_BYTES: usize = 4 << 20;
/// The bytes of a change besides its table's name and its row.
const CHANGE_OVERHEAD: usize = 17;
/// Their rows always come from the list of nodes.
const HOST_TABLES: [&str; 2] = ["sim_node", "sim_self"];

pub(crate) struct Storage {
    store: Store,
    /// The bytes that can be logged before the next checkpoint.
    budget: usize,
}

fn durable_tables(program: &Program) -> Vec<RelId> {
    let all = (0..).map(RelId).zip(&program.relations);
    let durable = all.filter(|(_, relation)| matches!(relation.kind, RelKind::Table(class) if class != TableClass::Volatile));
    durable.map(|(rel, _)| rel).collect()
}

/// The store's own messages have remedies for a NameNode.
fn explain(error: &StoreError) -> anyhow::Error {
    const COPY: &str =
        "nothing was changed; restore a copy of the directory, or start with an empty one";
    match error {
        StoreError::InUse { folder } => {
            anyhow!("{folder} is in use by another process; give each node its own --data")
        }
        StoreError::Foreign { folder, why } => {
            anyhow!("cannot store tables in {folder}: {why}; use an empty directory")
        }
        StoreError::Corrupt {
            file, offset, why, ..
        } => anyhow!("{file} is corrupt at byte {offset}: {why}; {COPY}"),
        StoreError::Missing { folder, why } => {
            anyhow!("the log in {folder} is incomplete: {why}; {COPY}")
        }
        StoreError::Sync { file, source } => {
            anyhow!("cannot sync {file}: {source}; check the disk, then restart")
        }
        other => anyhow!("{other}"),
    }
}

/// The stored rows by table name. A table that no checkpoint has starts with its facts.
async fn read_tables(
    directory: &mut DataDir,
    program: &Program,
) -> anyhow::Result<BTreeMap<String, BTreeSet<Vec<u8>>>> {
    let mut tables = BTreeMap::<String, BTreeSet<Vec<u8>>>::new();
    let durable = durable_tables(program);
    for fact in program
        .facts
        .iter()
        .filter(|fact| durable.contains(&fact.rel))
    {
        let rows = tables
            .entry(program.relation(fact.rel).name.clone())
            .or_default();
        rows.insert(Row::new(&fact.row).as_bytes().to_vec());
    }
    if let Some(mut reader) = directory
        .read_checkpoint(Part::Local)
        .await
        .map_err(|e| explain(&e))?
    {
        let names = Vec::from_iter(reader.header().tables.iter().map(|(name, _)| name.clone()));
        tables.retain(|name, _| !names.contains(name));
        while let Some((table, rows)) = reader.next().await.map_err(|e| explain(&e))? {
            let name = names
                .get(table as usize)
                .context("a checkpoint has rows without a table")?;
            let rows = rows.iter().map(|row| row.as_bytes().to_vec());
            tables.entry(name.clone()).or_default().extend(rows);
        }
    }
    for change in std::mem::take(&mut directory.entries).into_iter().flatten() {
        let rows = tables.entry(change.table).or_default();
        match change.insert {
            true => rows.insert(change.row.0),
            false => rows.remove(&change.row.0),
        };
    }
    Ok(tables)
}

impl Storage {
    /// Loads the stored rows into a node that has not started. Also returns whether nothing was stored.
    pub(crate) async fn open(
        io: &Io,
        path: &Path,
        name: &str,
        node: &mut Node,
    ) -> anyhow::Result<(Storage, bool)> {
        let (id, options) = (
            ClusterId(digest_number(format!("overlog {name}").as_bytes())),
            Options::default(),
        );
        if !DataDir::is_made(io, path).await {
            let made = DataDir::make(io, path, FormatPurpose::Join(id), &options).await;
            made.map_err(|e| explain(&e))?;
        }
        let mut directory = DataDir::open(io, path, options, &[])
            .await
            .map_err(|e| explain(&e))?;
        let shown = path.display();
        ensure!(
            directory.identity.cluster == id,
            "{shown} does not belong to node {name}; correct --node or --data"
        );
        let is_new = directory.local.is_none() && directory.entries.is_empty();
        if !is_new {
            let program = Arc::clone(node.program());
            let mut tables = read_tables(&mut directory, &program).await?;
            for rel in durable_tables(&program) {
                let relation = program.relation(rel);
                let rows = tables
                    .remove(&relation.name)
                    .unwrap_or_default()
                    .into_iter();
                let rows: Option<Vec<Row>> = rows
                    .map(|row| Row::check(row, relation.columns.len()))
                    .collect();
                if rows.is_none_or(|rows| node.restore(rel, rows).is_err()) {
                    bail!(
                        "the rows of {} in {shown} do not fit its columns or key; restore its declaration, or use a new --data",
                        relation.name
                    );
                }
            }
            if let Some((table, _)) = tables.iter().find(|(_, rows)| !rows.is_empty()) {
                bail!(
                    "{shown} has rows of {table}, which is not a durable table of this program; declare it, or use a new --data"
                );
            }
        }
        let store = directory
            .start(Arc::default(), Arc::new(drop))
            .await
            .map_err(|e| explain(&e))?;
        Ok((Storage { store, budget: 0 }, is_new))
    }

    /// Returns the entry that must be on disk before a run with these changes has an effect. A checkpoint that is due
    /// must be written before that, and before the next run.
    pub(crate) fn append(&mut self, program: &Program, changes: Vec<Change>) -> u64 {
        let entry = Entry::from_iter(changes.into_iter().map(|change| record::Change {
            table: program.relation(change.rel).name.clone(),
            insert: change.insert,
            row: Blob(change.row.as_bytes().to_vec()),
        }));
        let bytes: usize = entry
            .iter()
            .map(|change| CHANGE_OVERHEAD + change.table.len() + change.row.0.len())
            .sum();
        let is_large = bytes > MAX_ENTRY_BYTES;
        self.budget = if is_large {
            0
        } else {
            self.budget.saturating_sub(bytes)
        };
        match entry.is_empty() || is_large {
            true => self.store.log.appended(),
            false => self.store.log.append(entry),
        }
    }

    pub(crate) fn durable(&self) -> u64 {
        self.store.log.durable()
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.store.log.is_behind()
    }

    pub(crate) async fn wait_durable(&self, entry: u64) -> anyhow::Result<()> {
        self.store
            .log
            .wait_durable(entry)
            .await
            .map_err(|e| explain(&e))
    }

    pub(crate) async fn checkpoint_if_due(&mut self, node: &mut Node) -> anyhow::Result<()> {
        match self.budget {
            0 => self.checkpoint(node).await,
            _ => Ok(()),
        }
    }

    /// Saves all durable tables, and removes the log that they replace. The node waits meanwhile.
    pub(crate) async fn checkpoint(&mut self, node: &mut Node) -> anyhow::Result<()> {
        let (program, entry) = (Arc::clone(node.program()), self.store.log.appended());
        self.wait_durable(entry).await?;
        let mut tables = durable_tables(&program);
        tables.retain(|rel| !HOST_TABLES.contains(&&*program.relation(*rel).name));
        let relations = tables.iter().map(|rel| program.relation(*rel));
        let header =
            relations.map(|relation| (relation.name.clone(), relation.columns.len() as u32));
        let (mut writer, mut bytes) = (
            self.store.checkpoint(Part::Local, entry, header.collect()),
            0,
        );
        for (index, rel) in (0..).zip(tables) {
            let rows = node.rows(rel).map_err(anyhow::Error::msg)?;
            bytes += rows.iter().map(|row| row.as_bytes().len()).sum::<usize>();
            writer.rows(index, &rows).await.map_err(|e| explain(&e))?;
        }
        writer.finish().await.map_err(|e| explain(&e))?;
        self.budget = bytes.max(CHECKPOINT_BYTES);
        self.store.prune().await.map_err(|e| explain(&e))
    }

    pub(crate) async fn close(&self) -> anyhow::Result<()> {
        self.store.log.close().await.map_err(|e| explain(&e))
    }
}
