//! The values of a result. They stay JSON text, so that printing a row allocates little.

use crate::text;
use anyhow::Context;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::cmp::Ordering;

/// One value, as JSON.
#[derive(Clone, Copy)]
pub struct Cell<'a>(pub &'a str);

/// Splits a row that the NameNode sent.
pub fn cells(row: &str) -> anyhow::Result<Vec<Cell<'_>>> {
    let values: Vec<&RawValue> = serde_json::from_str(row)
        .with_context(|| format!("the NameNode sent a row that is not a JSON array: {row:?}"))?;
    Ok(values.into_iter().map(|value| Cell(value.get())).collect())
}

impl<'a> Cell<'a> {
    pub fn is_string(self) -> bool {
        self.0.starts_with('"')
    }

    /// The contents of a string, or the JSON of any other value.
    pub fn text(self) -> Cow<'a, str> {
        match self
            .0
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'))
        {
            Some(inner) if inner.contains('\\') => {
                serde_json::from_str(self.0).map_or(inner.into(), Cow::Owned)
            }
            inner => inner.unwrap_or(self.0).into(),
        }
    }

    /// The text for a terminal.
    pub fn shown(self, unit: Option<Unit>) -> Cow<'a, str> {
        let converted = unit.and_then(|unit| match unit {
            Unit::Bytes => self.0.parse().ok().map(text::size),
            Unit::Time => self.0.parse().ok().map(text::time),
            Unit::Mode => self.0.parse().ok().map(|mode: u32| format!("{mode:04o}")),
        });
        let text = converted.map_or_else(|| self.text(), Cow::Owned);
        match text.contains(char::is_control) {
            true => text::plain(&text).into(),
            false => text,
        }
    }
}

/// What the integers of a column measure, for `--human`.
#[derive(Clone, Copy)]
pub enum Unit {
    Bytes,
    Time,
    Mode,
}

impl Unit {
    /// Guesses from the end of a column's name. `sum<Size>` is a size, but `count<Size>` is not.
    pub fn of(column: &str) -> Option<Unit> {
        let aggregated = ["sum<", "min<", "max<"]
            .iter()
            .find_map(|name| column.strip_prefix(name)?.strip_suffix('>'));
        let name = aggregated.unwrap_or(column);
        let ends = |words: &[&str]| words.iter().any(|word| name.ends_with(word));
        if !name.chars().all(|c| c.is_alphanumeric() || c == '_') {
            None
        } else if ends(&["Size", "Bytes", "Allocated", "Length", "Capacity", "Free"]) {
            Some(Unit::Bytes)
        } else if ends(&["Atime", "Mtime", "Ctime", "Crtime", "Time"]) {
            Some(Unit::Time)
        } else {
            ends(&["Mode"]).then_some(Unit::Mode)
        }
    }
}

#[derive(PartialEq, PartialOrd)]
enum Key<'a> {
    /// The integer separates large numbers that round to the same float.
    Number(f64, Option<i64>),
    Text(Cow<'a, str>),
}

/// The default order: numbers by value, then everything else by its text.
pub fn sorted(rows: &[String]) -> anyhow::Result<Vec<&str>> {
    fn key(cell: Cell<'_>) -> Key<'_> {
        match cell.0.parse() {
            Ok(number) => Key::Number(number, cell.0.parse().ok()),
            Err(_) => Key::Text(cell.shown(None)),
        }
    }
    let mut keyed: Vec<(Vec<Key>, &str)> = Vec::with_capacity(rows.len());
    for row in rows {
        keyed.push((cells(row)?.into_iter().map(key).collect(), row));
    }
    // JSON has no NaN, so the order is total.
    keyed.sort_by(|a, b| a.partial_cmp(b).unwrap_or(Ordering::Equal));
    Ok(keyed.into_iter().map(|(_, row)| row).collect())
}
