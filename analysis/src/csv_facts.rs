//! Facts from CSV files.

use crate::error::{Error, Result, count, invalid};
use overlog::Value;
use overlog::ir::{Column, Fact, Program, Source, Type};

/// Reads one fact from each record. A first record that consists of the column names is a header, and gives their
/// order.
pub(crate) fn parse(program: &Program, name: &str, file: &Source) -> Result<Vec<Fact>> {
    let Some(rel) = program.find(name).filter(|_| !name.starts_with("sys_")) else {
        return invalid(format!(
            "cannot load {}: the program has no relation {name}; declare it, or correct the name in --facts",
            file.name
        ));
    };
    let columns = &program.relation(rel).columns;
    let names: Vec<&str> = columns.iter().map(|column| &*column.name).collect();
    let text = file.text.trim_start_matches('\u{feff}');
    let reader = |delimiter: u8| {
        let mut builder = csv::ReaderBuilder::new();
        builder
            .has_headers(false)
            .flexible(true)
            .delimiter(delimiter);
        builder.from_reader(text.as_bytes()).into_records()
    };
    let fits = |delimiter: &u8| matches!(reader(*delimiter).next(), Some(Ok(first)) if first.len() == columns.len());
    let delimiter = b",;\t".iter().copied().find(fits).unwrap_or(b',');
    let mut order: Vec<usize> = (0..columns.len()).collect();
    let mut facts = Vec::new();
    for (number, record) in (1..).zip(reader(delimiter)) {
        let fail = |why: String| Error::Invalid(format!("{}, row {number}: {why}", file.name));
        let record = record.map_err(|why| fail(why.to_string()))?;
        if record.iter().all(|field| field.trim().is_empty()) {
            continue;
        }
        if record.len() != columns.len() {
            let (found, names) = (count(record.len(), "field"), names.join(", "));
            return Err(fail(format!(
                "found {found}, but {name} has the columns {names}"
            )));
        }
        let position = |name: &&str| {
            record
                .iter()
                .position(|field| field.trim().eq_ignore_ascii_case(name))
        };
        if number == 1
            && let Some(header) = names.iter().map(position).collect()
        {
            order = header;
            continue;
        }
        let row = columns.iter().zip(&order).map(|(column, at)| {
            let field = record.get(*at).unwrap_or_default();
            value(column, field).ok_or_else(|| {
                let (name, ty) = (&column.name, column.ty.name());
                let header = format!("; a header must name the columns {}", names.join(", "));
                let hint = if number == 1 { &*header } else { "" };
                fail(format!(
                    "column {name} must be of type {ty}, but is {field:?}{hint}"
                ))
            })
        });
        facts.push(Fact {
            rel,
            row: row.collect::<Result<_>>()?,
        });
    }
    Ok(facts)
}

fn value(column: &Column, field: &str) -> Option<Value> {
    let word = field.trim();
    let int = || word.parse().ok().map(Value::Int);
    match column.ty {
        Type::Str => Some(Value::str(field)),
        Type::Addr => Some(Value::addr(word)),
        Type::Int => int(),
        Type::Float => word.parse().ok().map(Value::float),
        Type::Bool => word.to_ascii_lowercase().parse().ok().map(Value::Bool),
        Type::Any => int().or_else(|| Some(Value::str(field))),
        Type::Bytes | Type::List => literal(word).filter(|value| column.ty.admits(value)),
    }
}

/// The value of an Overlog literal.
fn literal(text: &str) -> Option<Value> {
    let mut sources = overlog::Sources::new();
    sources.add("field", format!("table t(A: any); t({text});"));
    let (program, _) = overlog::compile("field", &sources, &[], Default::default()).ok()?;
    match program.facts.as_slice() {
        [fact] => fact.row.first().cloned(),
        _ => None,
    }
}
