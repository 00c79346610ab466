//! Facts from CSV files, as spreadsheets and people write them. A doubtful file is an error.

use crate::csv_records::{Field, Record, Records};
use crate::error::{Error, Result, count, invalid};
use overlog::Value;
use overlog::ir::{Column, Fact, Program, Relation, Source, Type};
use std::collections::HashMap;

const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];
/// A header is among the first records. Those before it are titles.
const MAX_TITLES: usize = 20;
/// The records from which the delimiter is chosen.
const SAMPLE: usize = 200;

/// Reads one fact from each record.
pub(crate) fn parse(program: &Program, name: &str, file: &Source) -> Result<Vec<Fact>> {
    let Some(rel) = program.find(name).filter(|_| !name.starts_with("sys_")) else {
        return invalid(format!(
            "cannot load {}: the program has no relation {name}; declare it, or correct the name in --facts",
            file.name
        ));
    };
    let relation = program.relation(rel);
    let at = |line: usize, why: &str| format!("{}, row {line}: {why}", file.name);
    let layout = Layout::detect(relation, &file.text).map_err(|why| Error::Invalid(at(1, &why)))?;
    if let Some((line, why)) = layout.doubt() {
        return invalid(at(
            line,
            &format!(
                "{why}; if the file is right as it is, add the header {}",
                layout.names()
            ),
        ));
    }
    let (mut facts, mut lines) = (Vec::new(), Vec::new());
    for record in layout.data() {
        let record = record.map_err(|(line, why)| Error::Invalid(at(line, why)))?;
        let row = layout.row(&record).map_err(|why| {
            let hint = layout.header.is_none() && facts.is_empty();
            let hint = hint.then(|| {
                format!(
                    "; delete a title, or let a header name the columns {}",
                    layout.names()
                )
            });
            Error::Invalid(at(record.line, &(why + &hint.unwrap_or_default())))
        })?;
        facts.push(Fact { rel, row });
        lines.push(record.line);
    }
    if let Some((line, why)) = repeated_key(relation, &facts, &lines) {
        return invalid(at(line, &why));
    }
    if let Some((fact, line)) = facts.last().zip(lines.last())
        && facts.len() > 1
        && fact
            .row
            .iter()
            .find(|value| value.as_bytes() != Some(&[]))
            .is_some_and(is_label_of_total)
    {
        let why = "it looks like a total; delete it, or move it up if it is a fact";
        return invalid(at(*line, why));
    }
    Ok(facts)
}

/// How the records of a file map to the columns of a relation.
struct Layout<'a> {
    relation: &'a Relation,
    /// The records after the header, or all.
    records: Records<'a>,
    /// The field of each column, and the number of fields.
    header: Option<(Vec<usize>, usize)>,
}

impl<'a> Layout<'a> {
    fn detect(relation: &'a Relation, text: &'a str) -> std::result::Result<Layout<'a>, String> {
        let text = text
            .trim_start_matches('\u{feff}')
            .trim_end_matches('\u{1a}');
        let (first, after) = text.split_once(['\n', '\r']).unwrap_or((text, ""));
        let stated = first.trim_matches(['"', ' ']).split_at_checked(4);
        if let Some((_, rest)) = stated.filter(|(word, _)| word.eq_ignore_ascii_case("sep="))
            && let Some(delimiter) = rest.chars().next()
        {
            let after = after.strip_prefix('\n').unwrap_or(after);
            return Ok(Layout::new(relation, after, delimiter, 2));
        }
        let mut all =
            Vec::from(DELIMITERS.map(|delimiter| Layout::new(relation, text, delimiter, 1)));
        let best = all.iter().map(Layout::score).max();
        all.retain(|layout| Some(layout.score()) == best);
        // Tabs are rare in values, whereas commas and semicolons are not.
        all.sort_by_key(|layout| layout.records.delimiter != '\t' || !first.contains('\t'));
        match all.as_slice() {
            [a, b, ..]
                if a.records.delimiter != '\t'
                    && relation.columns.len() > 1
                    && a.fits()
                    && a.data().next().is_some() =>
            {
                let (a, b) = (a.records.delimiter, b.records.delimiter);
                Err(format!(
                    "both {a:?} and {b:?} could separate the fields; add a first line sep={a} or sep={b}"
                ))
            }
            _ => all.into_iter().next().ok_or_else(String::new),
        }
    }

    fn new(relation: &'a Relation, rest: &'a str, delimiter: char, line: usize) -> Layout<'a> {
        let records = Records {
            rest,
            delimiter,
            line,
        };
        let mut layout = Layout {
            relation,
            records: records.clone(),
            header: None,
        };
        let mut after = records;
        for _ in 0..=MAX_TITLES {
            let Some(Ok(record)) = after.next() else {
                break;
            };
            if let Some(order) = layout.order(&record) {
                (layout.header, layout.records) = (Some((order, record.width())), after);
                break;
            }
            // A title is shorter than a row.
            if record.width() >= relation.columns.len()
                && (record.width() > 1 || layout.row(&record).is_ok())
            {
                break;
            }
        }
        layout
    }

    fn names(&self) -> String {
        Vec::from_iter(self.relation.columns.iter().map(|column| &*column.name)).join(", ")
    }

    /// The field of each column, if the record names all columns.
    fn order(&self, record: &Record<'_>) -> Option<Vec<usize>> {
        let position =
            |column: &Column| record.fields.iter().position(|field| names(field, column));
        self.relation.columns.iter().map(position).collect()
    }

    /// The records with facts. Concatenated files repeat their header.
    fn data(&self) -> impl Iterator<Item = <Records<'a> as Iterator>::Item> {
        let order = self.header.as_ref().map(|(order, _)| order);
        self.records.clone().filter(move |record| {
            !matches!(record, Ok(record) if order.is_some() && self.order(record).as_ref() == order)
        })
    }

    fn has_shape(&self, record: &Record<'_>) -> bool {
        let wanted = self
            .header
            .as_ref()
            .map_or(self.relation.columns.len(), |(_, width)| *width);
        (record.width()..=record.fields.len()).contains(&wanted)
    }

    /// Whether there is a header, how many of the first records have the right number of fields, and how many are valid.
    fn score(&self) -> (bool, usize, usize) {
        let sample = || self.data().take(SAMPLE).flatten();
        let shaped = sample().filter(|record| self.has_shape(record)).count();
        let valid = sample().filter(|record| self.row(record).is_ok()).count();
        (self.header.is_some(), shaped, valid)
    }

    fn fits(&self) -> bool {
        self.data()
            .take(SAMPLE)
            .all(|record| record.is_ok_and(|record| self.row(&record).is_ok()))
    }

    fn row(&self, record: &Record<'_>) -> std::result::Result<Vec<Value>, String> {
        if !self.has_shape(record) {
            let found = count(record.fields.len(), "field");
            return Err(match &self.header {
                Some((_, width)) => format!("found {found}, but the header has {width}"),
                None => format!(
                    "found {found}, but {} has the columns {}",
                    self.relation.name,
                    self.names()
                ),
            });
        }
        let values = self
            .relation
            .columns
            .iter()
            .enumerate()
            .map(|(at, column)| {
                let at = self
                    .header
                    .as_ref()
                    .and_then(|(order, _)| order.get(at))
                    .unwrap_or(&at);
                let field = record.fields.get(*at).map_or("", |field| &field.text);
                value(column, field).ok_or_else(|| {
                    let (name, ty) = (&column.name, column.ty.name());
                    format!("column {name} must be of type {ty}, but is {field:?}")
                })
            });
        values.collect()
    }

    /// Why the first record, although it is valid, may not be what it seems.
    fn doubt(&self) -> Option<(usize, String)> {
        let sample = Vec::from_iter(self.data().take(SAMPLE).flatten());
        let (first, others) = sample.split_first().filter(|_| self.header.is_none())?;
        let columns = &self.relation.columns;
        let is_name =
            |field: &Field<'_>| columns.iter().any(|c| c.name.len() > 1 && names(field, c));
        let is_full = |record: &Record<'_>| record.width() == columns.len();
        let has_comma = |record: &Record<'_>| {
            record
                .fields
                .iter()
                .any(|f| !f.is_quoted && f.text.contains(','))
        };
        let why = if first.fields.iter().any(is_name) {
            "it looks like a header, but does not name all columns".to_owned()
        } else if first.width() == 1
            && !is_full(first)
            && others.len() > 1
            && others.iter().all(is_full)
        {
            "it looks like a title; delete it".to_owned()
        } else if columns.len() == 1 && sample.iter().all(has_comma) {
            format!(
                "the lines seem to have several fields, but {} has one column",
                self.relation.name
            )
        } else {
            return None;
        };
        Some((first.line, why))
    }
}

fn is_label_of_total(value: &Value) -> bool {
    let text = value
        .as_bytes()
        .unwrap_or_default()
        .trim_ascii()
        .to_ascii_lowercase();
    matches!(
        text.strip_suffix(b":").unwrap_or(&text),
        b"total" | b"totals" | b"grand total" | b"subtotal" | b"sum"
    )
}

/// Whether a field is the name of a column, apart from case, spaces and underscores.
fn names(field: &Field<'_>, column: &Column) -> bool {
    fn letters(text: &str) -> impl Iterator<Item = char> {
        let kept = text.chars().filter(|c| !matches!(c, ' ' | '_'));
        kept.map(|c| c.to_ascii_lowercase())
    }
    letters(&field.text).eq(letters(&column.name))
}

/// The first fact that has the key of an earlier, different one. A table keeps only one of them.
fn repeated_key(relation: &Relation, facts: &[Fact], lines: &[usize]) -> Option<(usize, String)> {
    if !relation.is_table()
        || relation.has_lattice()
        || relation.keys.len() == relation.columns.len()
    {
        return None;
    }
    let mut seen = HashMap::new();
    facts.iter().zip(lines).find_map(|(fact, line)| {
        let key = Vec::from_iter(relation.keys.iter().map(|column| fact.row.get(*column)));
        let (row, earlier) = *seen.entry(key).or_insert((&fact.row, line));
        let name = &relation.name;
        (*row != fact.row).then(|| {
            (
                *line,
                format!("row {earlier} has the same key, and {name} can hold only one of them; delete the other"),
            )
        })
    })
}

/// An int that a spreadsheet wrote as `520000.0` or `5.2E+05`. The digits are shifted, because a float would round.
fn whole_number(word: &str) -> Option<i64> {
    let (mantissa, exponent) = word.split_once(['e', 'E']).unwrap_or((word, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    // In `520.000`, the point may separate thousands.
    let is_grouped = fraction.len() == 3 && mantissa == word;
    let is_digits = fraction.bytes().all(|byte| byte.is_ascii_digit());
    let digits: i128 = format!("{whole}{fraction}")
        .parse()
        .ok()
        .filter(|_| is_digits && !is_grouped)?;
    let shift = exponent
        .parse::<i32>()
        .ok()?
        .checked_sub(fraction.len().try_into().ok()?)?;
    let scale = 10_i128.checked_pow(shift.unsigned_abs())?;
    let number = match shift < 0 {
        true => (digits % scale == 0).then_some(digits / scale),
        false => digits.checked_mul(scale),
    };
    number?.try_into().ok()
}

fn value(column: &Column, field: &str) -> Option<Value> {
    let word = field.trim();
    let int = || word.parse().ok().map(Value::Int);
    match column.ty {
        Type::Str => Some(Value::str(field)),
        Type::Addr => Some(Value::addr(word)),
        Type::Int => int().or_else(|| whole_number(word).map(Value::Int)),
        Type::Float => word.parse().ok().map(Value::float),
        Type::Bool => word.to_ascii_lowercase().parse().ok().map(Value::Bool),
        Type::Any => int().or_else(|| Some(Value::str(field))),
        Type::Bytes | Type::List => {
            overlog::parser::literal(word).filter(|value| column.ty.admits(value))
        }
    }
}
