//! The definitions of a cluster's materialized views, and their plans.

use crate::compile::{Column, Compiled, Source, is_free};
use boomfs_client::{Client, Error};
use boomfs_namenode::queries::{Accounts, library};
use boomfs_query::names::{self, plain_rows};
use overlog::parser::{StatementKind, statements};
use overlog::{Row, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

/// A query whose result changes whenever [`Definitions::read`] would.
pub(crate) const CHANGES: &str = "v(0, N, V) :- materialized_view(N, V); v(1, N, U) :- account(N, U); \
    v(2, N, G) :- account_group(N, G); ? v(Kind, Name, Number);";

const MAX_NAME: usize = 64;

/// A row of `materialized_view`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Definition {
    pub version: u64,
    pub budget: u64,
    pub text: String,
}

/// The stored views of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Definitions {
    views: BTreeMap<String, Definition>,
    /// Empty unless a view needs them.
    accounts: [Vec<Row>; 2],
}

/// A view with its plan, or with the reason why it has none.
pub(crate) struct Entry {
    pub definition: Definition,
    /// Changes with anything that the plan depends on, including the views that it reads.
    pub key: u64,
    pub compiled: Result<Arc<Compiled>, String>,
}

/// The views by name.
#[derive(Default)]
pub(crate) struct Catalog(pub BTreeMap<String, Arc<Entry>>);

/// The rows of `sys_user` and `sys_group`, if one of the texts may use them.
pub(crate) async fn accounts(root: &Client, texts: Vec<&str>) -> Result<[Vec<Row>; 2], Error> {
    if !texts.into_iter().any(Accounts::are_used_by) {
        return Ok(Default::default());
    }
    let Accounts { users, groups } = names::accounts(root).await?;
    Ok([users, groups].map(|rows| rows.iter().map(|row| Row::new(row)).collect()))
}

impl Definitions {
    /// Reads them from the root partition. `next` is the program of a view that will be checked.
    ///
    /// # Errors
    /// The root partition does not answer.
    pub async fn read(root: &Client, next: &str) -> Result<Definitions, Error> {
        let text = |value: &Value| Some(String::from_utf8_lossy(value.as_bytes()?).into_owned());
        let number = |value: &Value| u64::try_from(value.as_int()?).ok();
        let view = |row: Vec<Value>| {
            let [name, version, budget, program] = row.as_slice() else {
                return None;
            };
            Some((
                text(name)?,
                Definition {
                    version: number(version)?,
                    budget: number(budget)?,
                    text: text(program)?,
                },
            ))
        };
        let rows = plain_rows(root, "? materialized_view(Name, Version, Budget, Text);").await?;
        let views = BTreeMap::from_iter(rows.into_iter().filter_map(view));
        let texts = views
            .values()
            .map(|view| view.text.as_str())
            .chain([next])
            .collect();
        Ok(Definitions {
            accounts: accounts(root, texts).await?,
            views,
        })
    }

    /// Checks a new program for a view.
    ///
    /// # Errors
    /// Diagnostics, or why an observer cannot maintain the view.
    pub fn check(&self, name: &str, text: &str) -> Result<(), String> {
        // A view of an earlier release may have such a name, and hides the relation.
        if library::names().any(|own| own == name) && !self.views.contains_key(name) {
            return Err(built_in(name));
        }
        let mut changed = self.clone();
        let definition = Definition {
            version: 0,
            budget: 0,
            text: text.to_owned(),
        };
        changed.views.insert(name.to_owned(), definition);
        let catalog = changed.compile();
        let entry = catalog.0.get(name);
        entry.map(|entry| entry.compiled.clone()).transpose()?;
        if let Some(other) = self.broken_by(&catalog, name).first() {
            return Err(format!(
                "the view {other} reads {name}, and does not work with the new program; drop it first"
            ));
        }
        Ok(())
    }

    /// The program of a view, and the name and type of each column. `None` if there is no such view.
    pub fn describe(&self, name: &str) -> Option<(&str, Result<Vec<Column>, String>)> {
        let text = &self.views.get(name)?.text;
        let compiled = self.compile().0.get(name)?.compiled.clone();
        Some((text, compiled.map(|compiled| compiled.typed_columns())))
    }

    /// The other views that would fail without this one.
    pub fn readers(&self, name: &str) -> Vec<String> {
        let mut changed = self.clone();
        changed.views.remove(name);
        self.broken_by(&changed.compile(), name)
    }

    fn broken_by(&self, changed: &Catalog, name: &str) -> Vec<String> {
        let failing = changed
            .0
            .iter()
            .filter(|(other, entry)| *other != name && entry.compiled.is_err());
        let mut broken = Vec::from_iter(failing.map(|(other, _)| other.clone()));
        if !broken.is_empty() {
            let before = self.compile();
            broken.retain(|other| {
                before
                    .0
                    .get(other)
                    .is_some_and(|entry| entry.compiled.is_ok())
            });
        }
        broken
    }

    /// Plans each view after those that it reads.
    pub(crate) fn compile(&self) -> Catalog {
        let (mut catalog, mut left) = (Catalog::default(), Vec::from_iter(&self.views));
        // A view usually reads older ones.
        left.sort_by_key(|(_, definition)| definition.version);
        loop {
            let before = left.len();
            left.retain(|(name, definition)| {
                let compiled = self.compile_view(&catalog, name, &definition.text);
                let mut hasher = DefaultHasher::new();
                (name, definition.version).hash(&mut hasher);
                let inputs = compiled
                    .as_ref()
                    .map(|compiled| (&compiled.source, catalog.keys(compiled)));
                inputs.hash(&mut hasher);
                let (key, has_failed) = (hasher.finish(), compiled.is_err());
                let entry = Entry {
                    definition: Definition::clone(definition),
                    key,
                    compiled,
                };
                catalog.0.insert(String::clone(name), Arc::new(entry));
                has_failed
            });
            if left.len() == before {
                return catalog;
            }
        }
    }

    fn compile_view(
        &self,
        catalog: &Catalog,
        name: &str,
        text: &str,
    ) -> Result<Arc<Compiled>, String> {
        if !is_identifier(name, char::is_ascii_lowercase) || name.starts_with("sys_") {
            return Err(format!(
                "{name:?} cannot name a view: use at most {MAX_NAME} letters, digits and underscores, and start with a lowercase letter, but not with sys_"
            ));
        }
        if !is_free(name) {
            return Err(built_in(name));
        }
        let compile = |text: String| {
            let mut source = catalog.source(text, &self.accounts);
            source.views.remove(name);
            source.compile_new()
        };
        let is_undefined = |why: &String| why.contains(&format!("unknown relation {name}\n"));
        let compiled = match with_query(name, text).map(compile) {
            Some(compiled) if !compiled.as_ref().is_err_and(is_undefined) => compiled?,
            _ => compile(text.to_owned())?,
        };
        let mut seen = BTreeSet::new();
        let mut columns = compiled.columns.iter();
        if let Some(column) = columns.find(|column| {
            !is_identifier(column, char::is_ascii_uppercase) || !seen.insert(*column)
        }) {
            return Err(format!(
                "each column of a view needs a name of its own; write `Name: {column}` in the head"
            ));
        }
        // The name may be a keyword.
        let views = [(name.to_owned(), compiled.typed_columns())].into();
        let reader = Source {
            text: format!("? {name}(_);"),
            views,
            ..Source::default()
        };
        match !compiled.columns.is_empty() && reader.compile().is_ok() {
            true => Ok(Arc::new(compiled)),
            false => Err(format!(
                "a query could not read {name}: a view needs a column, and a name that is not a keyword"
            )),
        }
    }
}

fn built_in(name: &str) -> String {
    format!("{name} is a built-in relation; choose another name for the view")
}

fn is_identifier(name: &str, is_first: fn(&char) -> bool) -> bool {
    name.len() <= MAX_NAME
        && name.chars().next().as_ref().is_some_and(is_first)
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
}

/// Adds the query for the relation `name` to a program that has none. Otherwise its last rule would count as the query.
fn with_query(name: &str, text: &str) -> Option<String> {
    let all = statements(text);
    let end = if all.last()?.terminated { "" } else { ";" };
    let has_query = all
        .iter()
        .any(|statement| statement.kind != StatementKind::Definition);
    (!has_query && library::mentions(text, name)).then(|| format!("{text}\n{end}? {name}(_);"))
}

impl Catalog {
    /// The source of a text that may read these views.
    pub(crate) fn source(&self, text: String, accounts: &[Vec<Row>; 2]) -> Source {
        let mentioned = self.0.iter().filter(|(name, _)| text.contains(*name));
        let views = mentioned.filter_map(|(name, entry)| {
            Some((name.clone(), entry.compiled.as_ref().ok()?.typed_columns()))
        });
        Source {
            views: views.collect(),
            accounts: if Accounts::are_used_by(&text) {
                accounts.clone()
            } else {
                Default::default()
            },
            now_ns: None,
            text,
        }
    }

    /// Replaces the diagnostic for a view that has no plan, and is therefore unknown, by the cause.
    pub(crate) fn explain(&self, diagnostics: String) -> String {
        let named = self
            .0
            .iter()
            .filter(|(name, _)| diagnostics.contains(&format!("unknown relation {name}\n")));
        let mut causes = named.filter_map(|(name, entry)| {
            Some(format!(
                "the view {name} has failed: {}",
                entry.compiled.as_ref().err()?
            ))
        });
        causes.next().unwrap_or_else(|| diagnostics.clone())
    }

    /// The names and keys of the views that a plan reads.
    pub(crate) fn keys(&self, compiled: &Compiled) -> BTreeMap<String, u64> {
        let names = compiled.source.views.keys();
        names
            .filter_map(|name| Some((name.clone(), self.0.get(name)?.key)))
            .collect()
    }
}
