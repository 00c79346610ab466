//! Tab completion of commands, relations, columns and functions.

use super::commands::HELP;
use super::execute::fetch;
use boomfs_client::Client;
use overlog::lexer::{Tok, lex};
use std::collections::BTreeMap;

/// The names in the NameNode's catalog.
#[derive(Default)]
pub(crate) struct Schema {
    columns: BTreeMap<String, Vec<String>>,
    events: Vec<String>,
    functions: Vec<String>,
}

impl Schema {
    pub(crate) async fn load(client: &Client) -> anyhow::Result<Schema> {
        let mut schema = Schema::default();
        for row in fetch(client, "? r(R, P, C) :- sys_column(R, P, C);").await? {
            if let Ok([relation, _, column]) = <[String; 3]>::try_from(row) {
                schema.columns.entry(relation).or_default().push(column);
            }
        }
        let events = "? r(R) :- sys_relation(R, 'event');";
        schema.events = fetch(client, events).await?.concat();
        schema.functions = fetch(client, "? r(F) :- sys_function(F);").await?.concat();
        Ok(schema)
    }

    pub(crate) fn has_relation(&self, name: &str) -> bool {
        self.columns.contains_key(name)
    }

    /// Where the word at the end of `line` starts, and its completions.
    pub(crate) fn complete(&self, line: &str) -> (usize, Vec<String>) {
        let before = line.trim_end_matches(|c: char| c.is_ascii_alphanumeric() || c == '_');
        let word = line.strip_prefix(before).unwrap_or_default();
        let relations = self.columns.keys().map(String::as_str);
        let functions = self.functions.iter().map(String::as_str);
        let columns = enclosing(before).and_then(|name| self.columns.get(&name));
        let (mut names, suffix): (Vec<&str>, &str) = match (before.trim(), columns) {
            ("\\", _) => (
                HELP.lines()
                    .filter_map(|line| line.strip_prefix('\\')?.split(' ').next())
                    .collect(),
                "",
            ),
            ("\\d" | "\\dt" | "\\dv" | "\\de", _) => (relations.collect(), ""),
            ("\\df", _) => (functions.collect(), ""),
            ("\\format", _) => (vec!["table", "json", "csv"], ""),
            (_, Some(_)) if word.starts_with(char::is_lowercase) => (functions.collect(), "("),
            (before, Some(columns)) => {
                let suffix = if before.ends_with(['(', ',']) {
                    ": "
                } else {
                    ""
                };
                (columns.iter().map(String::as_str).collect(), suffix)
            }
            (_, None) => (relations.chain(functions).collect(), "("),
        };
        names.retain(|name| name.starts_with(word));
        // Events are many and rarely queried, so they complete only what nothing else does.
        let is_stored = |name: &&str| !self.events.iter().any(|event| event == name);
        if before.trim() != "\\de" && names.iter().any(is_stored) {
            names.retain(is_stored);
        }
        names.dedup();
        (
            before.len(),
            names.iter().map(|name| format!("{name}{suffix}")).collect(),
        )
    }
}

/// The name before the innermost parenthesis that is still open at the end of the text.
fn enclosing(text: &str) -> Option<String> {
    let (mut open, mut name) = (Vec::new(), None);
    let mut tokens = lex(0, text).0.into_iter();
    while let Some(token) = tokens.next() {
        match token.tok {
            Tok::Ident(word) => name = Some(word),
            Tok::Hash => drop(tokens.next()),
            Tok::LParen => open.push(name.take()),
            Tok::RParen => drop(open.pop()),
            _ => name = None,
        }
    }
    open.pop().flatten()
}
