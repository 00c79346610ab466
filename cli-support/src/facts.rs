//! Renders the rows of Overlog programs as JSON or CSV.

use crate::text::spreadsheet_text;
use overlog::Value;
use serde_json::json;

pub fn json_object(round: u32, node: Option<&str>, relation: &str, values: &[Value]) -> String {
    let values: Vec<_> = values.iter().map(to_json).collect();
    json!({ "round": round, "node": node, "relation": relation, "values": values }).to_string()
}

/// A record that `--facts` reads back: empty strings, other delimiters and spaces at the ends need quotes too.
pub fn csv_record(values: &[Value], node: Option<&str>) -> String {
    let field = |value: &Value| {
        let text = match value {
            Value::Str(text) | Value::Addr(text) => {
                spreadsheet_text(String::from_utf8_lossy(text)).into_owned()
            }
            other => other.to_string(),
        };
        match text.is_empty()
            || text.trim() != text
            || text.contains([',', ';', '\t', '|', '"', '\n', '\r'])
        {
            true => format!("\"{}\"", text.replace('"', "\"\"")),
            false => text,
        }
    };
    let node = node.map(Value::str);
    Vec::from_iter(values.iter().chain(&node).map(field)).join(",")
}

fn to_json(value: &Value) -> serde_json::Value {
    match value {
        Value::Bool(value) => json!(value),
        Value::Int(value) => json!(value),
        Value::Float(value) if value.is_finite() => json!(value),
        Value::Str(text) | Value::Addr(text) => json!(String::from_utf8_lossy(text)),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Float(_) | Value::Bytes(_) => json!(value.to_string()),
    }
}
