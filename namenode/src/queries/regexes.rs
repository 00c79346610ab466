//! The query functions for regular expressions. Matching takes time linear in the text.

use overlog::Value;
use overlog::functions::{EvalError, Function};
use overlog::ir::Type::{Bool, Str};
use regex::bytes::{Regex, RegexBuilder};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Bytes of a compiled pattern.
const MAX_SIZE: usize = 512 << 10;
/// Different patterns in one query. Compiling them is not charged to its budget.
const MAX_PATTERNS: usize = 256;

/// The patterns that one query has used.
#[derive(Default)]
struct Patterns(Mutex<BTreeMap<Vec<u8>, Result<Regex, String>>>);

impl Patterns {
    /// Applies the pattern in the second argument to the text in the first.
    fn apply(&self, args: &[Value], f: fn(&Regex, &[u8]) -> Value) -> Result<Value, EvalError> {
        let [text, pattern] =
            [0, 1].map(|at| args.get(at).and_then(Value::as_bytes).unwrap_or_default());
        let mut compiled = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if compiled.len() < MAX_PATTERNS && !compiled.contains_key(pattern) {
            compiled.insert(pattern.to_vec(), compile(pattern));
        }
        match compiled.get(pattern) {
            Some(Ok(regex)) => Ok(f(regex, text)),
            Some(Err(error)) => Err(EvalError(error.clone())),
            None => Err(EvalError(format!(
                "a query can use at most {MAX_PATTERNS} different regular expressions; use glob or starts_with"
            ))),
        }
    }
}

fn compile(pattern: &[u8]) -> Result<Regex, String> {
    let invalid = |cause: &str| {
        let pattern = String::from_utf8_lossy(pattern);
        format!("\"{pattern:.60}\" is not a valid regular expression: {cause}")
    };
    let text = str::from_utf8(pattern).map_err(|_| invalid("it is not UTF-8"))?;
    let mut builder = RegexBuilder::new(text);
    // A file name may contain a line break.
    builder
        .dot_matches_new_line(true)
        .size_limit(MAX_SIZE)
        .dfa_size_limit(MAX_SIZE);
    builder.build().map_err(|error| {
        let error = error.to_string();
        invalid(
            error
                .lines()
                .last()
                .unwrap_or_default()
                .trim_start_matches("error: "),
        )
    })
}

/// The functions for one query.
pub(crate) fn all() -> Vec<Function> {
    let patterns = Arc::<Patterns>::default();
    let function = |name: &str, result, f: fn(&Regex, &[u8]) -> Value| {
        let patterns = Arc::clone(&patterns);
        Function::new(name, &[Str, Str], result, move |args| {
            patterns.apply(args, f)
        })
    };
    vec![
        function("regex_match", Bool, |regex, text| {
            Value::Bool(regex.is_match(text))
        }),
        function("regex_extract", Str, |regex, text| {
            let group = usize::from(regex.captures_len() > 1);
            let found = regex.captures(text).and_then(|groups| groups.get(group));
            Value::str(found.map_or(&[][..], |found| found.as_bytes()))
        }),
    ]
}
