//! Answers a request for records of the change log.

use super::chunk::{Chunk, rows};
use super::store::{ChangeStore, Place, Settings};
use crate::codec::decode::from_fields;
use crate::codec::errno::{self, failure};
use boomfs_wire::{
    ChangeFilter, ChangePage, ChangePosition, ChangeRecord, Failure, Ino, Kind, change_affects,
};
use overlog::packed;

/// Bytes of rows in one page, or a single larger row.
const PAGE_BYTES: usize = 512 << 10;

fn retry(why: &str) -> Failure {
    failure(errno::EAGAIN, why)
}

/// Resolves the defaults of a position, and checks that the log still has all records after it.
fn resolve(
    settings: Option<Settings>,
    from: ChangePosition,
    needs_all: bool,
) -> Result<ChangePosition, Failure> {
    let stale = |why| Err(failure(errno::ESTALE, why));
    let log = settings.ok_or_else(|| retry("the NameNode has not opened the change log"))?;
    if !log.is_enabled {
        return stale("the change log was disabled");
    } else if from.log != 0 && from.log != log.id {
        return stale(
            "the change log was restarted by `changes disable`, a restore or a move of the partition, or the cursor \
             is of another cluster",
        );
    }
    let slot = match from.slot {
        0 if needs_all => log.start + 1,
        0 => log.expired + 1,
        slot => slot,
    };
    match slot > log.expired {
        true => Ok(ChangePosition {
            log: log.id,
            slot,
            ..from
        }),
        false => stale("the next changes have expired"),
    }
}

fn is_selected(row: &[u8], filter: &ChangeFilter) -> bool {
    let int = |at| packed::unpack_int(packed::column(row, at)).unwrap_or_default();
    let text = |at| packed::unpack_bytes(packed::column(row, at)).unwrap_or_default();
    let has_prefix = || {
        let (path, new_path, prefix) = (text(3), text(4), &filter.prefix);
        path.starts_with(prefix)
            || new_path.starts_with(prefix)
            || change_affects(&text(2), [&path, &new_path], prefix)
    };
    int(1) >= filter.from_ns
        && filter.ino.is_none_or(|ino| int(6).cast_unsigned() == ino)
        && (filter.prefix.is_empty() || has_prefix())
}

fn decode(
    row: &[u8],
    position: ChangePosition,
    next: ChangePosition,
) -> Result<ChangeRecord, Failure> {
    type Fields = (
        u64,
        i64,
        String,
        Vec<u8>,
        Vec<u8>,
        Kind,
        Ino,
        u32,
        String,
        u64,
    );
    let malformed = |why| failure(errno::EIO, format!("a record is malformed: {why}"));
    let (_, time_ns, action, path, new_path, kind, ino, uid, client, certificate): Fields =
        from_fields(row, None).map_err(malformed)?;
    Ok(ChangeRecord {
        time_ns,
        action,
        path,
        new_path,
        kind,
        ino,
        uid,
        client,
        certificate,
        position,
        next,
    })
}

/// The selected records of a chunk from a position on, and the position after them.
fn select(
    chunk: &Chunk,
    from: ChangePosition,
    filter: &ChangeFilter,
) -> Result<(Vec<ChangeRecord>, ChangePosition), Failure> {
    let position = |slot, index| ChangePosition {
        slot,
        index,
        ..from
    };
    let (mut records, mut bytes, mut index) = (Vec::new(), 0, 0);
    let later = rows(&chunk.rows).skip_while(|(slot, _)| *slot < from.slot);
    let mut later = later.peekable();
    while let Some((slot, row)) = later.next() {
        // The position after a slot's last record stays valid when that slot expires.
        let next = match later.peek().is_some_and(|(next, _)| *next == slot) {
            true => position(slot, index + 1),
            false => position(slot + 1, 0),
        };
        if position(slot, index) >= from && is_selected(row, filter) {
            records.push(decode(row, position(slot, index), next)?);
            bytes += row.len();
            if bytes >= PAGE_BYTES {
                return Ok((records, next));
            }
        }
        index = next.index;
    }
    Ok((records, position(chunk.span.last + 1, 0)))
}

/// Reads at most one file.
pub(crate) async fn read_page(
    store: &ChangeStore,
    from: ChangePosition,
    needs_all: bool,
    filter: &ChangeFilter,
) -> Result<ChangePage, Failure> {
    let mut next = resolve(store.settings(), from, needs_all)?;
    let mut records = Vec::new();
    let mut has_read = false;
    loop {
        let slot = next.slot;
        let span = match store.locate(slot) {
            Place::Chunk(span) if !has_read => span,
            place if has_read || matches!(place, Place::Ahead) => {
                let is_end = matches!(place, Place::Ahead);
                return Ok(ChangePage {
                    records,
                    next,
                    is_end,
                });
            }
            Place::Missing { is_lost: true } => {
                let why = format!("no NameNode has the changes of log slot {slot}");
                return Err(failure(errno::ENODATA, why));
            }
            _ => {
                return Err(retry(
                    "the leader is fetching changes from another NameNode",
                ));
            }
        };
        if span.last_change < slot || span.time_ns < filter.from_ns {
            (next.slot, next.index) = (span.last + 1, 0);
            continue;
        }
        let chunk = store.read(slot, slot).await;
        let chunk = chunk.map_err(|e| retry(&e.to_string()))?;
        let chunk = chunk.ok_or_else(|| retry("a file of the change log is being replaced"))?;
        (records, next) = select(&chunk, next, filter)?;
        has_read = true;
    }
}
