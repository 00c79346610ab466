//! Sources and includes.

use super::prefix;
use crate::ast::{Ident, Item};
use crate::diag::{Diagnostic, code};
use crate::ir::{Source, Span};
use crate::parser::{includes, parse};
use std::collections::{BTreeMap, BTreeSet};

/// Source texts by name.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    texts: BTreeMap<String, String>,
}

impl Sources {
    /// Creates an empty set.
    pub fn new() -> Sources {
        Sources::default()
    }

    /// Registers a text. A later one of the same name replaces it.
    pub fn add(&mut self, name: impl Into<String>, text: impl Into<String>) {
        self.texts.insert(normalize_path(&name.into()), text.into());
    }
}

#[doc(hidden)]
impl Sources {
    /// The sources that `main` includes, directly or indirectly, and that the host has yet to register.
    pub fn missing(&self, main: &str) -> Vec<String> {
        let names = self.reachable(main).into_iter();
        names
            .filter(|name| wildcard(name).is_none() && !self.texts.contains_key(name))
            .collect()
    }

    /// The wildcard includes that `main` reaches, as pairs of directory and suffix: `("ops/", ".olg")` for `ops/*.olg`.
    /// A host that reads files must list these directories and register the matches.
    pub fn wildcards(&self, main: &str) -> Vec<(String, String)> {
        let names = self.reachable(main);
        let parts = names.iter().filter_map(|name| wildcard(name));
        parts
            .map(|(directory, suffix)| (directory.to_owned(), suffix.to_owned()))
            .collect()
    }

    /// `main` and the names and wildcards that it includes, directly or indirectly.
    fn reachable(&self, main: &str) -> BTreeSet<String> {
        let mut seen = BTreeSet::new();
        let mut todo = vec![normalize_path(main)];
        while let Some(name) = todo.pop() {
            if !seen.insert(name.clone()) {
                continue;
            }
            todo.extend(self.matching(&name));
            for path in self
                .texts
                .get(&name)
                .into_iter()
                .flat_map(|text| includes(text))
            {
                todo.push(
                    self.find(&name, &path)
                        .unwrap_or_else(|| resolve_path(&name, &path)),
                );
            }
        }
        seen
    }

    /// The sorted names that match a wildcard. As in a shell, `*` matches neither `/` nor a leading dot.
    fn matching(&self, pattern: &str) -> Vec<String> {
        let Some((directory, suffix)) = wildcard(pattern) else {
            return Vec::new();
        };
        let matches =
            |file: &str| file.ends_with(suffix) && !file.starts_with('.') && !file.contains('/');
        self.texts
            .keys()
            .filter(|name| name.strip_prefix(directory).is_some_and(matches))
            .cloned()
            .collect()
    }

    /// Resolves an include path: first relative to the including source, then as a registered name.
    fn find(&self, includer: &str, path: &str) -> Option<String> {
        [resolve_path(includer, path), normalize_path(path)]
            .into_iter()
            .find(|name| self.texts.contains_key(name))
    }
}

/// Splits a path whose last component starts with `*` into the text before and after the `*`.
fn wildcard(path: &str) -> Option<(&str, &str)> {
    let (directory, file) = path.split_at(path.rfind('/').map_or(0, |at| at + 1));
    Some((directory, file.strip_prefix('*')?))
}

/// Resolves a path against the directory of a source.
fn resolve_path(includer: &str, path: &str) -> String {
    match includer.rfind('/') {
        Some(at) if !path.starts_with('/') => normalize_path(&format!(
            "{}/{path}",
            includer.get(..at).unwrap_or_default()
        )),
        _ => normalize_path(path),
    }
}

/// Removes `.` and `..` components.
fn normalize_path(path: &str) -> String {
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "." => {}
            "" if !parts.is_empty() => {}
            ".." if parts.last().is_some_and(|p| !p.is_empty() && *p != "..") => {
                parts.pop();
            }
            part => parts.push(part),
        }
    }
    parts.join("/")
}

/// All sources of a program, parsed.
pub(super) struct Loaded {
    pub(super) sources: Vec<Source>,
    pub(super) items: Vec<Item>,
    pub(super) diags: Vec<Diagnostic>,
    pub(super) broken: BTreeSet<String>,
}

pub(super) fn load(main: &str, sources: &Sources) -> Loaded {
    let mut loaded = Loaded {
        sources: Vec::new(),
        items: Vec::new(),
        diags: Vec::new(),
        broken: BTreeSet::new(),
    };
    let main = normalize_path(main);
    if !sources.texts.contains_key(&main) {
        // An empty source gives the diagnostic a location.
        loaded.sources.push(Source {
            name: main.clone(),
            text: String::new(),
        });
        let message = format!("source {main} is not registered");
        loaded.diags.push(Diagnostic::error(
            code::NO_SOURCE,
            &Span::default(),
            message,
        ));
        return loaded;
    }
    // Includes are expanded in place, with an explicit stack.
    let mut seen = BTreeSet::from([main.clone()]);
    let mut stack = vec![loaded.open(&main, sources)];
    while let Some(mut file) = stack.pop() {
        while let Some(item) = file.items.next() {
            let Item::Include { path, prefix, span } = &item else {
                if file.first || !prefix::is_shared(&item) {
                    loaded.items.push(item);
                }
                continue;
            };
            let path = String::from_utf8_lossy(path);
            let Some(found) = sources.find(&file.name, &path) else {
                let matches = sources.matching(&resolve_path(&file.name, &path));
                if !matches.is_empty() {
                    stack.push(file);
                    file = File::including(matches, prefix.as_ref(), span);
                    continue;
                }
                let message = format!("included file {path} was not found");
                let hint = format!("the path resolves to {}", resolve_path(&file.name, &path));
                loaded
                    .diags
                    .push(Diagnostic::error(code::NO_SOURCE, span, message).hint(hint));
                continue;
            };
            let name = match prefix {
                Some(prefix) => format!("{found} as {}", prefix.text),
                None => found.clone(),
            };
            if seen.insert(name) {
                let mut inner = loaded.open(&found, sources);
                if let Some(prefix) = prefix {
                    prefix::add_prefix(&prefix.text, inner.items.as_mut_slice());
                }
                stack.push(file);
                file = inner;
            }
        }
    }
    loaded
}

struct File {
    name: String,
    /// This is the file's first inclusion, so its shared definitions are new.
    first: bool,
    items: std::vec::IntoIter<Item>,
}

impl File {
    /// The expansion of a wildcard: an unnamed file that includes each match.
    fn including(names: Vec<String>, prefix: Option<&Ident>, span: &Span) -> File {
        let include = |name: String| Item::Include {
            path: name.into_bytes(),
            prefix: prefix.cloned(),
            span: span.clone(),
        };
        let items: Vec<Item> = names.into_iter().map(include).collect();
        File {
            name: String::new(),
            first: true,
            items: items.into_iter(),
        }
    }
}

impl Loaded {
    fn open(&mut self, name: &str, sources: &Sources) -> File {
        let text = sources.texts.get(name).cloned().unwrap_or_default();
        let before = self.sources.iter().position(|s| s.name == name);
        let id = u32::try_from(before.unwrap_or(self.sources.len())).unwrap_or(u32::MAX);
        let parsed = parse(id, &text);
        if before.is_none() {
            self.sources.push(Source {
                name: name.to_owned(),
                text,
            });
            self.diags.extend(parsed.diags);
            self.broken.extend(parsed.broken);
        }
        File {
            name: name.to_owned(),
            first: before.is_none(),
            items: parsed.items.into_iter(),
        }
    }
}
