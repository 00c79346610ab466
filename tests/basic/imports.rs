//! The import graph of every crate has no cycle, and follows the crate's layers.

use anyhow::{Context, Result, anyhow, ensure};
use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Top-level modules from bottom to top. All other modules of the crate are below the first.
const LAYERS: &[(&str, &[&str])] = &[
    ("cli", &["commands", "cli"]),
    (
        "client",
        &[
            "journal",
            "session",
            "metadata",
            "blocks",
            "files",
            "partitions",
            "client",
        ],
    ),
];

/// The segments of a path. A module is identified by its path from the crate root.
type Segments = Vec<String>;

/// What one source file mentions, outside `#[cfg(test)]`.
#[derive(Default)]
struct Module {
    children: Vec<String>,
    /// The names that `use` binds. A re-export is not itself an import: it counts for the modules that use it.
    bound: BTreeMap<String, Segments>,
    paths: Vec<Segments>,
}

fn is(token: Option<&TokenTree>, text: &str) -> bool {
    token.is_some_and(|token| !matches!(token, TokenTree::Group(_)) && token.to_string() == text)
}

impl Module {
    fn scan(&mut self, stream: TokenStream) {
        let tokens = Vec::from_iter(stream);
        let (mut at, mut is_public) = (0, false);
        while let Some((token, rest)) = tokens.get(at..).and_then(<[_]>::split_first) {
            let ends_item = |token: &TokenTree| match token {
                TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
                _ => is(Some(token), ";") || is(Some(token), ","),
            };
            let until =
                |end: &dyn Fn(&TokenTree) -> bool| rest.iter().position(end).unwrap_or(rest.len());
            let before = tokens.get(at.wrapping_sub(1));
            at += 1;
            match token {
                TokenTree::Group(group) if group.to_string().replace(' ', "") == "[cfg(test)]" => {
                    at += until(&ends_item) + 1;
                }
                TokenTree::Group(group) => self.scan(group.stream()),
                TokenTree::Ident(word) if word == "pub" => is_public = true,
                TokenTree::Ident(word) if word == "mod" && is(rest.get(1), ";") => {
                    self.children.extend(rest.first().map(TokenTree::to_string));
                    is_public = false;
                }
                TokenTree::Ident(word) if word == "use" && !is(rest.first(), "<") => {
                    let length = until(&|token| is(Some(token), ";"));
                    self.bind(
                        rest.get(..length).unwrap_or_default(),
                        &[],
                        std::mem::take(&mut is_public),
                    );
                    at += length;
                }
                TokenTree::Ident(word) => {
                    let mut path = vec![word.to_string()];
                    while let Some([a, b, TokenTree::Ident(next), ..]) = tokens.get(at..)
                        && is(Some(a), ":")
                        && is(Some(b), ":")
                    {
                        path.push(next.to_string());
                        at += 3;
                    }
                    let is_call = matches!(tokens.get(at), Some(TokenTree::Group(group)) if group.delimiter() == Delimiter::Parenthesis);
                    let is_type = word.to_string().starts_with(char::is_uppercase);
                    if !is(before, ".")
                        && !is(before, "fn")
                        && (path.len() > 1 || is_call || is_type)
                    {
                        self.paths.push(path);
                    }
                    is_public = false;
                }
                _ => {}
            }
        }
    }

    /// Reads the tree of a `use` declaration.
    fn bind(&mut self, tree: &[TokenTree], prefix: &[String], is_public: bool) {
        for branch in tree.split(|token| is(Some(token), ",")) {
            let words = branch
                .iter()
                .filter(|token| matches!(token, TokenTree::Ident(_)));
            let mut words = words
                .map(TokenTree::to_string)
                .filter(|word| word != "self");
            let path: Segments = prefix
                .iter()
                .cloned()
                .chain(words.clone().take_while(|word| word != "as"))
                .collect();
            match branch.last() {
                Some(TokenTree::Group(group)) => {
                    self.bind(&Vec::from_iter(group.stream()), &path, is_public)
                }
                Some(last) => {
                    let name = words.next_back().or(path.last().cloned());
                    if let Some(name) = name.filter(|_| !is(Some(last), "*")) {
                        self.bound.insert(name, path.clone());
                    }
                    self.paths.extend((!is_public).then_some(path));
                }
                None => {}
            }
        }
    }
}

/// The source files of a crate.
struct Crate(BTreeMap<Segments, Module>);

impl Crate {
    fn read(src: &Path) -> Result<Crate> {
        let (mut modules, mut todo) = (BTreeMap::new(), vec![Segments::new()]);
        while let Some(name) = todo.pop() {
            let mut files = [name.join("/"), "lib".to_owned(), "main".to_owned()]
                .map(|file| src.join(file + ".rs"))
                .into_iter();
            let file = files.find(|file| file.exists()).context("no source file")?;
            let mut module = Module::default();
            module.scan(
                std::fs::read_to_string(&file)?
                    .parse()
                    .map_err(|why| anyhow!("{}: {why}", file.display()))?,
            );
            todo.extend(
                module
                    .children
                    .iter()
                    .map(|child| [name.clone(), vec![child.clone()]].concat()),
            );
            modules.insert(name, module);
        }
        Ok(Crate(modules))
    }

    /// The module that defines what a path names, or the last one that the path reaches in this crate.
    fn resolve(&self, mut at: Segments, path: &[String]) -> Segments {
        let (Some((first, rest)), Some(module)) = (path.split_first(), self.0.get(&at)) else {
            return at;
        };
        let is_child = module.children.contains(first);
        match (first.as_str(), module.bound.get(first)) {
            ("crate", _) => at.clear(),
            ("super", _) => drop(at.pop()),
            ("self", _) => {}
            // A function can have the name of a module.
            (_, Some(target))
                if (rest.is_empty() || !is_child)
                    && (is_child || target.first() != Some(first)) =>
            {
                return self.resolve(at, &[target, rest].concat());
            }
            _ if is_child => at.push(first.clone()),
            _ => return at,
        }
        self.resolve(at, rest)
    }

    fn imports(&self) -> BTreeSet<(String, String)> {
        let mut imports = BTreeSet::new();
        for (name, module) in &self.0 {
            let targets = module
                .paths
                .iter()
                .map(|path| self.resolve(name.clone(), path));
            imports.extend(
                targets
                    .filter(|to| to != name)
                    .map(|to| (name.join("::"), to.join("::"))),
            );
        }
        imports
    }
}

/// The imports that lie on or between cycles.
fn cycles(mut imports: BTreeSet<(String, String)>) -> BTreeSet<(String, String)> {
    loop {
        let (sources, targets): (BTreeSet<_>, BTreeSet<_>) = imports.iter().cloned().unzip();
        let before = imports.len();
        imports.retain(|(from, to)| targets.contains(from) && sources.contains(to));
        if imports.len() == before {
            return imports;
        }
    }
}

#[test]
fn imports_follow_the_layers_and_form_no_cycle() -> Result<()> {
    let manifest: toml::Table = std::fs::read_to_string(format!("{ROOT}/Cargo.toml"))?.parse()?;
    let members = manifest
        .get("workspace")
        .and_then(|workspace| workspace.get("members")?.as_array());
    let members = members
        .context("no members")?
        .iter()
        .filter_map(toml::Value::as_str);
    for member in members.chain(["cli"]) {
        let imports = Crate::read(&Path::new(ROOT).join(member).join("src"))?.imports();
        if let Some((_, layers)) = LAYERS.iter().find(|(name, _)| *name == member) {
            let layer = |module: &str| {
                layers
                    .iter()
                    .position(|name| module.split("::").next() == Some(name))
            };
            ensure!(
                imports.iter().any(|(from, _)| layer(from).is_some()),
                "{member} has other layers"
            );
            for (from, to) in imports.iter().filter(|(from, _)| !from.is_empty()) {
                ensure!(
                    layer(to) <= layer(from),
                    "{member}: {from} imports {to} from a higher layer"
                );
            }
        }
        let cycles = cycles(imports);
        ensure!(cycles.is_empty(), "{member} has import cycles: {cycles:#?}");
    }
    Ok(())
}

#[test]
fn cycles_through_parents_and_reexports_are_found() -> Result<()> {
    let dir = tempfile::tempdir()?;
    for (file, text) in [
        (
            "lib",
            "mod a; mod b; mod c; pub use b::B as Public; fn f() { c::run() } struct Error;",
        ),
        ("a", "use crate::{Public, c::{self, C}};"),
        ("b", "fn g() { matches!(x, super::a::A) }"),
        (
            "c",
            "use super::Error; #[cfg(test)] mod tests { use crate::b; }",
        ),
    ] {
        std::fs::write(dir.path().join(format!("{file}.rs")), text)?;
    }
    let found = cycles(Crate::read(dir.path())?.imports());
    let found = Vec::from_iter(found.iter().map(|(from, to)| format!("{from}>{to}")));
    assert_eq!(found, [">c", "a>b", "a>c", "b>a", "c>"]);
    Ok(())
}
