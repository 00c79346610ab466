//! The rows in the pages of [`QueryMode::Feed`](boomfs_wire::QueryMode::Feed). They stay packed, because JSON would cost
//! the NameNode several times as much.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use overlog::{Row, packed};

/// One string for all rows, each of which starts with the position of its relation.
pub fn encode(rows: &[Row]) -> Vec<String> {
    let bytes = Vec::from_iter(rows.iter().map(Row::as_bytes)).concat();
    Vec::from_iter((!bytes.is_empty()).then(|| STANDARD_NO_PAD.encode(bytes)))
}

/// The rows of a string, each with the position of its relation. `columns` has the width of each relation.
pub fn decode(text: &str, columns: &[usize]) -> Option<Vec<(usize, Row)>> {
    let bytes = STANDARD_NO_PAD.decode(text).ok()?;
    let (mut rest, mut rows) = (bytes.as_slice(), Vec::new());
    while !rest.is_empty() {
        let (position, after) = packed::split_first(rest);
        let at = usize::try_from(packed::unpack_int(position)?).ok()?;
        let row;
        (row, rest) = Row::check_first(after, *columns.get(at)?)?;
        rows.push((at, row));
    }
    Some(rows)
}
