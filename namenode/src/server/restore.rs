//! Loads tables from checkpoints and the log, converting rows that an earlier release wrote.

use super::error::ServerError;
use super::node::{Rules, key_of};
use crate::store::DataDir;
use crate::store::checkpoint::{Part, Reader};
use crate::store::record::{Checkpoint, Entry};
use overlog::api::RunError;
use overlog::engine::load::Loader;
use overlog::ir::{Program, RelId, Type};
use overlog::{Row, Value, packed};
use std::collections::{BTreeMap, HashMap};

fn apply_error(table: &str, why: String) -> ServerError {
    ServerError::Apply {
        what: format!("stored table {table}"),
        why,
    }
}

/// Finds a stored table in the rules.
fn known_table(program: &Program, name: &str) -> Result<RelId, ServerError> {
    program
        .find(name)
        .filter(|rel| program.relation(*rel).is_table())
        .ok_or_else(|| apply_error(name, "this release has no such table".to_owned()))
}

struct Listed {
    rel: RelId,
    /// Packed defaults (0 or empty) for the trailing columns that format 3 added to rows of format 2.
    lacks: Vec<u8>,
}

impl Listed {
    fn new(program: &Program, name: &str, columns: usize) -> Result<Listed, ServerError> {
        let rel = known_table(program, name)?;
        let known = &program.relation(rel).columns;
        let differs = || {
            let why = format!(
                "it has {columns} columns, but this release expects {}",
                known.len()
            );
            apply_error(name, why)
        };
        let mut lacks = Vec::new();
        for column in known.get(columns..).ok_or_else(differs)? {
            let nothing = match column.ty {
                Type::Int => Value::Int(0),
                Type::Str => Value::str(""),
                Type::List => Value::list(Vec::new()),
                _ => return Err(differs()),
            };
            packed::pack(&nothing, &mut lacks);
        }
        Ok(Listed { rel, lacks })
    }

    /// Converts stored rows to the current schema.
    fn rows(&self, program: &Program, rows: Vec<Row>) -> Result<Vec<Row>, ServerError> {
        let relation = program.relation(self.rel);
        let rows = match relation.name.as_str() {
            "reply_cache" => rows.into_iter().map(without_message).collect(),
            _ => rows,
        };
        if self.lacks.is_empty() {
            return Ok(rows);
        }
        let whole = |row: Row| {
            let bytes = [row.as_bytes(), &self.lacks].concat();
            Row::check(bytes, relation.columns.len())
                .ok_or_else(|| apply_error(&relation.name, "a row is malformed".to_owned()))
        };
        rows.into_iter().map(whole).collect()
    }
}

/// Formats 2 and 3 stored error messages in `answer`. Without them a row equals the one that a replay produces.
fn without_message(answer: Row) -> Row {
    let mut values = answer.values();
    match values.as_mut_slice() {
        [_, _, Value::Str(errno), payload] if !errno.is_empty() => {
            *payload = Value::list([]);
            Row::new(&values)
        }
        _ => answer,
    }
}

/// The table at an index of a checkpoint's list. Only tables with rows are looked up: a later release also lists its
/// new tables, which stay empty while it can be rolled back.
fn listed_table(program: &Program, header: &Checkpoint, at: u32) -> Result<Listed, ServerError> {
    match header.tables.get(at as usize) {
        Some((name, columns)) => Listed::new(program, name, *columns as usize),
        None => Err(apply_error(&at.to_string(), "it is not listed".to_owned())),
    }
}

pub(crate) fn restore_rows(
    rules: &mut Rules,
    rel: RelId,
    mut rows: Vec<&Row>,
) -> Result<(), ServerError> {
    let failed = |e: RunError| apply_error(&rules.program.relation(rel).name, e.to_string());
    let mut loader = rules.node.loader(rel).map_err(failed)?;
    // The loader would otherwise copy them once more.
    rows.sort_unstable();
    for row in rows {
        loader.add(row).map_err(failed)?;
    }
    rules.node.load(loader);
    Ok(())
}

/// Loads the replicated tables from the checkpoint.
pub(crate) async fn restore(rules: &mut Rules, data_dir: &DataDir) -> Result<(), ServerError> {
    match data_dir.read_checkpoint(Part::State).await? {
        Some(reader) => restore_from(rules, reader).await,
        None => Ok(()),
    }
}

/// Loads the tables of an open checkpoint.
pub(crate) async fn restore_from(rules: &mut Rules, mut reader: Reader) -> Result<(), ServerError> {
    let program = rules.program.clone();
    let mut pending = None;
    while let Some((at, rows)) = reader.next().await? {
        let table = listed_table(&program, reader.header(), at)?;
        let failed = |e: RunError| apply_error(&program.relation(table.rel).name, e.to_string());
        let is_done = |(of, loader): &mut (u32, Loader)| *of != at || loader.is_full();
        if let Some((_, loader)) = pending.take_if(is_done) {
            rules.node.load(loader);
        }
        let (_, loader) = match &mut pending {
            Some(pending) => pending,
            None => pending.insert((at, rules.node.loader(table.rel).map_err(failed)?)),
        };
        for row in table.rows(&program, rows)? {
            loader.add(&row).map_err(failed)?;
        }
    }
    if let Some((_, loader)) = pending {
        rules.node.load(loader);
    }
    Ok(())
}

/// Rows of the local tables by key, recovered from the local checkpoint and the log.
pub(crate) type Local = BTreeMap<RelId, HashMap<Vec<u8>, Row>>;

pub(crate) async fn local_rows(
    program: &Program,
    data_dir: &mut DataDir,
) -> Result<Local, ServerError> {
    let mut all = match data_dir.read_checkpoint(Part::Local).await? {
        Some(reader) => local_checkpoint(program, reader).await?,
        None => Local::new(),
    };
    for entry in std::mem::take(&mut data_dir.entries) {
        change(program, &mut all, entry)?;
    }
    Ok(all)
}

pub(super) async fn local_checkpoint(
    program: &Program,
    mut reader: Reader,
) -> Result<Local, ServerError> {
    let mut all = Local::new();
    while let Some((table, rows)) = reader.next().await? {
        let table = listed_table(program, reader.header(), table)?;
        let relation = program.relation(table.rel);
        let rows = table.rows(program, rows)?.into_iter();
        let keyed = rows.map(|row| (key_of(relation, &row), row));
        all.entry(table.rel).or_default().extend(keyed);
    }
    Ok(all)
}

pub(super) fn change(program: &Program, all: &mut Local, entry: Entry) -> Result<(), ServerError> {
    for change in entry {
        let rel = known_table(program, &change.table)?;
        let relation = program.relation(rel);
        let rows = all.entry(rel).or_default();
        if !change.insert {
            rows.remove(&change.row.0);
            continue;
        }
        let columns = relation.columns.len();
        let row = Row::check(change.row.0, columns).ok_or_else(|| ServerError::Apply {
            what: format!("a logged change to table {}", change.table),
            why: format!("malformed row: expected {columns} values"),
        })?;
        rows.insert(key_of(relation, &row), row);
    }
    Ok(())
}
