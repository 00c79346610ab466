//! The functions that queries can call in addition to Overlog's own. docs/using/QUERIES.md lists them.

use super::{glob, paths};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use overlog::Value;
use overlog::functions::{EvalError, Function};
use overlog::ir::Type::{Any, Bool, Float, Int, Str};

/// All functions, for a query that starts at `now_ns`.
pub(crate) fn all(now_ns: i64) -> Vec<Function> {
    vec![
        Function::new("now", &[], Int, move |_| Ok(Value::Int(now_ns))),
        Function::new("date", &[Str], Int, |args| {
            date(string(args, 0)).map(Value::Int)
        }),
        Function::new("glob", &[Str, Str], Bool, |args| {
            glob::matches(string(args, 0), string(args, 1)).map(Value::Bool)
        }),
        Function::new("change_affects", &[Str, Str, Str, Str], Bool, |args| {
            let [action, path, new_path, top] = [0, 1, 2, 3].map(|at| string(args, at));
            Ok(Value::Bool(boomfs_wire::change_affects(
                action,
                [path, new_path],
                top,
            )))
        }),
        Function::new("log2", &[Any], Float, log2),
        formatter("format_time", |ns| format_time(ns, "%Y-%m-%d %H:%M:%S")),
        formatter("format_date", |ns| format_time(ns, "%Y-%m-%d")),
        formatter("format_size", format_size),
        formatter("format_mode", |mode| format!("{mode:04o}")),
        path_part("basename", basename),
        path_part("dirname", dirname),
        path_part("extension", extension),
        paths::function(),
    ]
}

/// A string argument. The engine checks the types before a call.
fn string(args: &[Value], at: usize) -> &[u8] {
    args.get(at).and_then(Value::as_bytes).unwrap_or_default()
}

fn log2(args: &[Value]) -> Result<Value, EvalError> {
    let number = match args {
        [Value::Int(number)] => *number as f64,
        [Value::Float(number)] => *number,
        _ => 0.0,
    };
    match number > 0.0 {
        true => Ok(Value::float(number.log2())),
        false => Err(EvalError(
            "log2 needs a positive number; for sizes, write log2(max(Size, 1))".to_owned(),
        )),
    }
}

fn formatter(name: &str, format: fn(i64) -> String) -> Function {
    Function::new(name, &[Int], Str, move |args| {
        let number = args.first().and_then(Value::as_int).unwrap_or_default();
        Ok(Value::str(format(number)))
    })
}

fn path_part(name: &str, part: fn(&[u8]) -> &[u8]) -> Function {
    Function::new(name, &[Str], Str, move |args| {
        Ok(Value::str(part(string(args, 0))))
    })
}

/// Nanoseconds since 1970 for an ISO 8601 date or time, which is in UTC unless it has an offset.
fn date(text: &[u8]) -> Result<i64, EvalError> {
    let text = String::from_utf8_lossy(text);
    let time = text
        .parse::<Timestamp>()
        .or_else(|_| Offset::UTC.to_timestamp(text.parse::<DateTime>()?));
    let ns = time
        .ok()
        .and_then(|time| i64::try_from(time.as_nanosecond()).ok());
    ns.ok_or_else(|| {
        EvalError(format!(
            "\"{text:.40}\" is not a date between 1678 and 2261; write \"2026-01-31\" or \"2026-01-31 12:00:00\""
        ))
    })
}

fn format_time(ns: i64, format: &str) -> String {
    // Every 64-bit number of nanoseconds is a valid timestamp.
    let time = Timestamp::from_nanosecond(ns.into()).unwrap_or_default();
    time.strftime(format).to_string()
}

fn format_size(bytes: i64) -> String {
    let (mut number, mut unit) = (bytes as f64, None);
    for larger in ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"] {
        if number.abs() >= 1023.95 {
            (number, unit) = (number / 1024.0, Some(larger));
        }
    }
    unit.map_or_else(
        || format!("{bytes} B"),
        |unit| format!("{number:.1} {unit}"),
    )
}

fn trim_slashes(mut path: &[u8]) -> &[u8] {
    while let Some(rest) = path.strip_suffix(b"/").filter(|rest| !rest.is_empty()) {
        path = rest;
    }
    path
}

/// Splits after the last occurrence of a byte.
fn split_after(text: &[u8], separator: u8) -> (&[u8], &[u8]) {
    let last = text.iter().rposition(|byte| *byte == separator);
    text.split_at(last.map_or(0, |at| at + 1))
}

fn basename(path: &[u8]) -> &[u8] {
    match split_after(trim_slashes(path), b'/') {
        (root, []) => root,
        (_, name) => name,
    }
}

fn dirname(path: &[u8]) -> &[u8] {
    match split_after(trim_slashes(path), b'/') {
        ([], _) => b".",
        (directory, _) => trim_slashes(directory),
    }
}

fn extension(path: &[u8]) -> &[u8] {
    match split_after(basename(path), b'.') {
        ([] | [_], _) => b"",
        (_, extension) => extension,
    }
}
