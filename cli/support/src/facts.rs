//! Renders the rows of Overlog programs as JSON or CSV, and reads their values from JSON.

use crate::text::spreadsheet_text;
use overlog::Value;
use overlog::ir::Type;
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

pub fn to_json(value: &Value) -> serde_json::Value {
    match value {
        Value::Bool(value) => json!(value),
        Value::Int(value) => json!(value),
        Value::Float(value) if value.is_finite() => json!(value),
        Value::Str(text) | Value::Addr(text) => json!(String::from_utf8_lossy(text)),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Float(_) | Value::Bytes(_) => json!(value.to_string()),
    }
}

/// Reads a value for a column. Bytes are a literal in a string, which a list with addresses or bytes can also be.
pub fn from_json(json: &serde_json::Value, ty: Type) -> Option<Value> {
    use serde_json::Value as Json;
    let value = match (json, ty) {
        (Json::Bool(value), _) => Value::Bool(*value),
        (Json::Number(number), Type::Float) => Value::float(number.as_f64()?),
        (Json::Number(number), _) if number.is_f64() => Value::float(number.as_f64()?),
        (Json::Number(number), _) => Value::Int(number.as_i64()?),
        (Json::String(text), Type::Addr) => Value::addr(text),
        (Json::String(text), Type::Bytes | Type::List) => overlog::parser::literal(text)?,
        (Json::String(text), _) => Value::str(text),
        (Json::Array(items), _) => {
            let items = items.iter().map(|item| from_json(item, Type::Any));
            Value::list(items.collect::<Option<Vec<_>>>()?)
        }
        (Json::Null | Json::Object(_), _) => return None,
    };
    ty.admits(&value).then_some(value)
}
