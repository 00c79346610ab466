//! Reads `descriptions.txt`. It is separate from the rules, so that rewording a description does not change the program.

use overlog::catalog::Description;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The descriptions by relation name.
pub(crate) fn all() -> &'static BTreeMap<&'static str, Description> {
    static ALL: LazyLock<BTreeMap<&str, Description>> =
        LazyLock::new(|| parse(include_str!("descriptions.txt")));
    &ALL
}

fn parse(file: &'static str) -> BTreeMap<&'static str, Description> {
    let mut all: Vec<(&str, Description)> = Vec::new();
    let lines = file.lines().filter(|line| !line.starts_with('#'));
    for (name, text) in lines.filter_map(|line| line.split_once(": ")) {
        match all.last_mut() {
            Some((_, relation)) if name.starts_with(' ') => {
                relation.columns.insert(name.trim(), text);
            }
            _ => {
                let stable = name.strip_suffix(" (stable)");
                let description = Description {
                    text,
                    stable: stable.is_some(),
                    columns: BTreeMap::new(),
                };
                all.push((stable.unwrap_or(name), description));
            }
        }
    }
    all.into_iter().collect()
}
