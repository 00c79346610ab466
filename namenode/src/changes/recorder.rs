//! Turns the events of `rules/changes` into the rows of the change log.

use super::store::{ChangeStore, Settings};
use crate::codec::event;
use overlog::ir::{Program, RelId};
use overlog::{Row, Value, packed};
use std::collections::HashMap;
use std::sync::Arc;

const ROOT: i64 = 1;
/// A longer path loses its first components, and starts with `...`.
const MAX_PATH_BYTES: usize = 16 << 10;

#[derive(Clone, Copy)]
struct Events {
    slot: RelId,
    change: RelId,
    ancestor: RelId,
    state: RelId,
    stored: RelId,
}

impl Events {
    fn find(program: &Program) -> Option<Events> {
        Some(Events {
            slot: event(program, "logged_slot", 2).ok()?,
            change: event(program, "logged_change", 15).ok()?,
            ancestor: event(program, "change_ancestor", 5).ok()?,
            state: event(program, "change_log_state", 6).ok()?,
            stored: event(program, "stored_changes", 1).ok()?,
        })
    }
}

/// The packed values of a row.
fn columns<const N: usize>(row: &Row) -> [&[u8]; N] {
    let mut rest = row.as_bytes();
    std::array::from_fn(|_| {
        let value;
        (value, rest) = packed::split_first(rest);
        value
    })
}

fn int(value: &[u8]) -> i64 {
    packed::unpack_int(value).unwrap_or_default()
}

/// The parent and the name of each directory, by tick and inode.
struct Directories(HashMap<(i64, i64), (i64, Vec<u8>)>);

impl Directories {
    /// `None` if the directory is not in the tree.
    fn path(&self, tick: i64, mut dir: i64, name: &[u8]) -> Option<Value> {
        let name = packed::unpack_bytes(name)?;
        let (mut names, mut bytes) = (vec![name.as_slice()], name.len());
        while dir > ROOT {
            let (parent, name) = self.0.get(&(tick, dir))?;
            bytes += name.len() + 1;
            names.extend((bytes <= MAX_PATH_BYTES).then_some(name.as_slice()));
            dir = *parent;
        }
        let is_whole = dir == ROOT && bytes <= MAX_PATH_BYTES;
        names.push(if is_whole { b"" } else { b"..." });
        names.reverse();
        Some(Value::str(names.join(&b'/')))
    }
}

/// The action and the paths of a move, as far as it is within the tree.
fn visible(
    action: &[u8],
    is_directory: bool,
    from: Option<Value>,
    to: Option<Value>,
) -> Option<(&'static str, Value, Value)> {
    let none = || Value::str("");
    match (action, from, to) {
        (b"rename", Some(from), Some(to)) => Some(("rename", from, to)),
        (b"exchange", Some(from), Some(to)) => Some(("exchange", from, to)),
        (b"rename", Some(from), None) => Some(("delete", from, none())),
        (_, None, Some(to)) => Some((if is_directory { "attach" } else { "link" }, to, none())),
        _ => None,
    }
}

fn encode(events: Events, slot: i64, observed: &[(RelId, Row)], out: &mut Vec<u8>) {
    let of = |wanted: RelId| observed.iter().filter(move |(rel, _)| *rel == wanted);
    let mut directories = Directories(HashMap::new());
    // Sorted, so that a parent replaces the 0 of a walk that ended at the same directory.
    for (_, row) in of(events.ancestor) {
        let [tick, dir, parent, name] = columns(row);
        let name = packed::unpack_bytes(name).unwrap_or_default();
        (directories.0).insert((int(tick), int(dir)), (int(parent), name));
    }
    for (_, row) in of(events.change) {
        #[rustfmt::skip]
        let [tick, _, _, _, time, action, kind, ino, dir, name, new_dir, new_name, uid, client, certificate] = columns(row);
        let path = |dir, name| directories.path(int(tick), int(dir), name);
        let bytes = |value| packed::unpack_bytes(value).unwrap_or_default();
        let (moved, path, new_path) = match (path(dir, name), int(new_dir)) {
            (Some(path), 0) => (None, path, Value::str("")),
            (None, 0) => continue,
            (from, _) => {
                let to = path(new_dir, new_name);
                match visible(&bytes(action), bytes(kind) == b"dir", from, to) {
                    Some((action, from, to)) => (Some(Value::str(action)), from, to),
                    None => continue,
                }
            }
        };
        packed::pack_int(slot, out);
        out.extend_from_slice(time);
        match moved {
            Some(action) => packed::pack(&action, out),
            None => out.extend_from_slice(action),
        }
        packed::pack(&path, out);
        packed::pack(&new_path, out);
        for value in [kind, ino, uid, client, certificate] {
            out.extend_from_slice(value);
        }
    }
}

/// The values of the records in the observed events of a slot's run, for tests of the rules.
pub fn records_of(program: &Program, observed: &[(RelId, Row)]) -> Vec<Vec<Value>> {
    let mut rows = Vec::new();
    if let Some(events) = Events::find(program) {
        encode(events, 0, observed, &mut rows);
    }
    let rows = super::chunk::rows(&rows);
    rows.map(|(_, row)| packed::unpack_all(row)).collect()
}

/// Connects the rules with the store.
pub struct Recorder {
    events: Events,
    store: Arc<ChangeStore>,
    /// The rules have reported their settings, and get a report in return.
    owes_report: bool,
    rows: Vec<u8>,
}

impl Recorder {
    /// The events that the node must report.
    pub fn observed(program: &Program) -> Vec<RelId> {
        let events = Events::find(program);
        events.map_or_else(Vec::new, |e| vec![e.slot, e.change, e.ancestor, e.state])
    }

    /// `None` if the program has no change log.
    pub(crate) fn new(program: &Program, store: Arc<ChangeStore>) -> Option<Recorder> {
        Some(Recorder {
            events: Events::find(program)?,
            store,
            owes_report: false,
            rows: Vec::new(),
        })
    }

    /// Takes its events out of those of a run, which has applied `slot` if any.
    pub(crate) fn record(&mut self, slot: Option<u64>, observed: &mut Vec<(RelId, Row)>) {
        let events = self.events;
        let find = |wanted: RelId| observed.iter().rfind(|(rel, _)| *rel == wanted);
        if let Some(slot) = slot {
            self.rows.clear();
            let time_ns = find(events.slot).map(|(_, row)| int(columns::<2>(row)[1]));
            if time_ns.is_some() {
                encode(events, slot.cast_signed(), observed, &mut self.rows);
            }
            (self.store).apply(slot, time_ns.map(|ns| (ns, self.rows.as_slice())));
        }
        if let Some((_, row)) = find(events.state) {
            let [_, max_bytes, keep_ns, id, start, expired] =
                columns(row).map(|value| int(value).cast_unsigned());
            let is_enabled = row.values().first() == Some(&Value::Bool(true));
            self.store.configure(Settings {
                is_enabled,
                max_bytes,
                keep_ns,
                id,
                start,
                expired,
            });
            self.owes_report |= is_enabled && slot.is_none();
        }
        let own = [events.slot, events.change, events.ancestor, events.state];
        observed.retain(|(rel, _)| !own.contains(rel));
    }

    /// The input that lets the rules decide on expiry, when it is due.
    pub(crate) fn report(&mut self) -> Option<(RelId, Row)> {
        std::mem::take(&mut self.owes_report).then(|| {
            let files = self.store.oldest().into_iter();
            let files = Vec::from_iter(files.map(|file| Value::list(file.map(Value::Int))));
            (self.events.stored, Row::new(&[Value::list(files)]))
        })
    }
}
