//! Checks the crate's structure: imports point to the same or a lower layer, and form no cycle.
#![allow(clippy::disallowed_methods, reason = "reads the crate's own sources")]

use std::collections::BTreeMap;

/// From bottom to top. All other modules are below the first.
const LAYERS: [&str; 6] = [
    "session",
    "metadata",
    "blocks",
    "files",
    "partitions",
    "client",
];

/// Reads a module and its descendants, without comments and tests.
fn read_sources(module: &str, sources: &mut BTreeMap<String, String>) {
    let file = module
        .strip_prefix("crate::")
        .unwrap_or("lib")
        .replace("::", "/");
    let path = format!("{}/src/{file}.rs", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).unwrap();
    let mut code = String::new();
    for line in text.lines().take_while(|line| *line != "#[cfg(test)]") {
        if let Some(child) = line.trim_start_matches("pub ").strip_prefix("mod ") {
            let child = format!("{module}::{}", child.trim_end_matches(';'));
            read_sources(&child, sources);
            // A parent depends on its children, so a child that imports from it forms a cycle.
            code += &child;
        } else if !line.trim_start().starts_with("//") {
            code += line;
        }
        code.push('\n');
    }
    assert!(!code.contains("super::"), "{module} must use crate:: paths");
    sources.insert(module.to_owned(), code);
}

#[test]
fn imports_follow_the_layers_and_form_no_cycle() {
    let mut sources = BTreeMap::new();
    read_sources("crate", &mut sources);
    let layer = |module: &str| {
        let top = module.split("::").nth(1);
        LAYERS.iter().position(|name| Some(*name) == top)
    };
    let mut imports = Vec::new();
    for (from, code) in &sources {
        let words = code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
        for mut to in words.filter(|word| word.starts_with("crate::")) {
            while !sources.contains_key(to) {
                to = to.rsplit_once("::").unwrap().0;
            }
            let is_allowed = from == "crate" || layer(to) <= layer(from);
            assert!(is_allowed, "{from} imports {to} from a higher layer");
            imports.push((from.as_str(), to));
        }
    }
    assert!(imports.contains(&("crate::files::layer", "crate::blocks::layer")));
    // Repeatedly drop the imports of modules that import nothing. Only a cycle can stop this.
    while !imports.is_empty() {
        let before = imports.clone();
        imports.retain(|(_, to)| before.iter().any(|(from, _)| from == to));
        assert!(imports != before, "import cycle among {imports:?}");
    }
}
