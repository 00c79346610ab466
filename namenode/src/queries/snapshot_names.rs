//! Finds the snapshots that a query names by ID, by name, or as `DIR/.snapshot/NAME`.

use overlog::{Host, Limits, Node, Selection, Status, Value, prepare_query};
use std::sync::Arc;

/// The value of `present()`.
const PRESENT: Value = Value::Int(i64::MAX);

/// Far more than the lookup of the longest path needs.
const LIMITS: Limits = Limits {
    steps: 10_000_000,
    bytes: 64 << 20,
};

/// The IDs of snapshots of one directory. After the first, one may stand for the present.
pub(crate) fn resolve(node: &mut Node, given: &[Value]) -> Result<Vec<Value>, String> {
    let mut candidates = Vec::new();
    for (position, one) in given.iter().enumerate() {
        let is_present = position > 0 && *one == PRESENT;
        candidates.push((!is_present).then(|| find(node, one)).transpose()?);
    }
    let id_in = |dir: &Value, found: &Option<Vec<[Value; 2]>>| match found {
        None => Some(PRESENT),
        Some(found) => (found.iter().find(|[_, own]| own == dir)).map(|[id, _]| id.clone()),
    };
    let dirs = candidates.first().into_iter().flatten().flatten();
    let mut complete =
        dirs.filter_map(|[_, dir]| candidates.iter().map(|found| id_in(dir, found)).collect());
    match (complete.next(), complete.next()) {
        (Some(ids), None) => Ok(ids),
        (None, _) => {
            Err("the snapshots belong to different directories; see snapshot_info".to_owned())
        }
        _ => {
            Err("several directories have such a snapshot; write \"DIR/.snapshot/NAME\"".to_owned())
        }
    }
}

/// The ID and the directory of each snapshot that a value may mean.
fn find(node: &mut Node, given: &Value) -> Result<Vec<[Value; 2]>, String> {
    let (kind, body) = match given {
        Value::Str(text) => {
            let names = text.split(|byte| *byte == b'/');
            let names = Vec::from_iter(names.filter(|name| !name.is_empty()));
            let body = match names.as_slice() {
                [dir @ .., b".snapshot", name] => {
                    let dir = Value::str([b"/".to_vec(), dir.join(&b'/')].concat());
                    format!(
                        "fqpath({dir}, Dir), snapshot(Id, Dir, {})",
                        Value::str(name)
                    )
                }
                _ => format!("snapshot(Id, Dir, {given})"),
            };
            ("name", body)
        }
        Value::Int(id) => ("ID", format!("snapshot(Id, Dir), Id == {id}")),
        _ => {
            return Err(format!(
                "{given} is neither the name nor the ID of a snapshot"
            ));
        }
    };
    let (program, text) = (
        Arc::clone(node.program()),
        format!("? r(Id, Dir) :- {body};"),
    );
    let query = prepare_query(&program, &text, &Host::default()).map_err(|why| why.render())?;
    let (mut stream, mut found) = (
        node.select(&query, &Selection::default(), LIMITS)?,
        Vec::new(),
    );
    loop {
        let page = node.advance(&mut stream, LIMITS.steps)?;
        found.extend(
            page.added
                .iter()
                .filter_map(|row| row.values().try_into().ok()),
        );
        match page.status {
            Status::Finished if found.is_empty() => {
                return Err(format!(
                    "this partition has no snapshot with the {kind} {given}; see snapshot_info"
                ));
            }
            Status::Finished => return Ok(found),
            _ => {}
        }
    }
}
