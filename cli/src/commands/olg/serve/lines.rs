//! The lines of JSON on stdin and stdout.

use anyhow::Context;
use boomfs_cli_support::facts::{from_json, to_json};
use overlog::ir::{Program, RelId, RelKind};
use overlog::{Row, Value};
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::io::{BufRead, Read};
use tokio::sync::mpsc;

const BUFFERED_LINES: usize = 256;
const MAX_LINE_BYTES: usize = 64 << 20;
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

pub(crate) enum Request {
    Events(Vec<(RelId, Row)>),
    Dump(RelId),
}

#[derive(Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = r#"a line must have "relation" and "values", or "events", or "dump", and may have "id""#
)]
enum Line {
    Event(Event),
    Events { events: Vec<Event> },
    Dump { dump: String },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Event {
    relation: String,
    values: Vec<Json>,
}

/// The next line, of which at most one byte beyond the limit is kept.
fn read_line(input: &mut impl BufRead) -> Option<Vec<u8>> {
    let mut line = Vec::new();
    let length = input
        .take(MAX_LINE_BYTES as u64 + 1)
        .read_until(b'\n', &mut line)
        .ok()?;
    if line.pop_if(|last| *last == b'\n').is_none() && length > MAX_LINE_BYTES {
        input.skip_until(b'\n').ok()?;
    }
    (length > 0).then_some(line)
}

/// The lines that are not blank, with their numbers.
pub(crate) fn read_stdin() -> anyhow::Result<mpsc::Receiver<(u64, Vec<u8>)>> {
    let (sender, receiver) = mpsc::channel(BUFFERED_LINES);
    let read = move || {
        let mut stdin = std::io::stdin().lock();
        let lines = (1..).zip(std::iter::from_fn(|| read_line(&mut stdin)));
        let mut lines = lines.filter(|(_, line)| !line.trim_ascii().is_empty());
        // A failure means that the node has stopped.
        let _ = lines.try_for_each(|line| sender.blocking_send(line));
    };
    std::thread::Builder::new()
        .spawn(read)
        .context("cannot start a thread")?;
    Ok(receiver)
}

fn find(program: &Program, name: &str) -> Result<RelId, String> {
    let found = program.find(name).filter(|_| !name.contains(['$', '#']));
    found.ok_or_else(|| format!("the program has no relation {name}"))
}

fn event(program: &Program, me: &Value, event: &Event) -> Result<(RelId, Row), String> {
    let (name, rel) = (&event.relation, find(program, &event.relation)?);
    let relation = program.relation(rel);
    if relation.kind != (RelKind::Event { timer_ns: None }) || name.starts_with("sys_") {
        return Err(format!("{name} is not an event that the host can give"));
    }
    if event.values.len() != relation.columns.len() {
        let columns = Vec::from_iter(relation.columns.iter().map(|column| &*column.name));
        return Err(format!(
            "{name} needs one value for each of its columns: {}",
            columns.join(", ")
        ));
    }
    let mut values = Vec::new();
    for (json, column) in event.values.iter().zip(&relation.columns) {
        let wrong = || {
            format!(
                "{name}.{} must be of type {}, but is {json}",
                column.name,
                column.ty.name()
            )
        };
        values.push(from_json(json, column.ty).ok_or_else(wrong)?);
    }
    match relation.location.and_then(|at| values.get(at)) {
        Some(node) if node != me => Err(format!(
            "this {name} is located at {node}; give it to that node instead of {me}"
        )),
        _ => {
            let row = Row::new(&values);
            row.check_depth().map(|()| (rel, row))
        }
    }
}

/// The ID of a line, if it has one, and its request.
pub(crate) fn parse(
    program: &Program,
    me: &Value,
    line: &[u8],
) -> (Option<Json>, Result<Request, String>) {
    if line.len() > MAX_LINE_BYTES {
        let why = format!("the line exceeds the limit of {} MiB", MAX_LINE_BYTES >> 20);
        return (None, Err(why));
    }
    let mut json: Json =
        match serde_json::from_slice(line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line)) {
            Ok(json) => json,
            Err(why) => {
                return (
                    None,
                    Err(format!("invalid JSON at column {}", why.column())),
                );
            }
        };
    let id = json.as_object_mut().and_then(|object| object.remove("id"));
    let events = |all: &[Event]| {
        all.iter()
            .map(|one| event(program, me, one))
            .collect::<Result<_, _>>()
    };
    let request = match serde_json::from_value(json) {
        Ok(Line::Event(one)) => events(&[one]).map(Request::Events),
        Ok(Line::Events { events: all }) => events(&all).map(Request::Events),
        Ok(Line::Dump { dump }) => find(program, &dump).and_then(|rel| {
            let relation = program.relation(rel);
            match relation.is_table() || relation.is_view() {
                true => Ok(Request::Dump(rel)),
                false => Err(format!("{dump} has no rows to dump; name a table or view")),
            }
        }),
        Err(why) => Err(why.to_string()),
    };
    (id, request)
}

/// A line for a row of the relation or invariant `name`.
pub(crate) fn row(key: &str, name: &str, row: &Row) -> String {
    let values = Vec::from_iter(row.values().iter().map(to_json));
    format!("{}\n", json!({ key: name, "values": values }))
}
