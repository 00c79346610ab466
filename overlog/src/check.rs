//! Semantic analysis: turns syntax into a checked [`Program`] or a list of diagnostics.
//!
//! 1. Collect constants, functions, enumerations and records (`definitions`), and inline them (`expand`).
//! 2. Declare relations (`declare`).
//! 3. Check each rule (`rules`, using `scope`, `patterns`, `types`, `named_types` and `heads`).
//! 4. Analyze the whole program (`kept`, `strata`, `replicated`, `warn`).

mod aliases;
mod constants;
mod declare;
mod definitions;
mod expand;
mod head_totals;
mod heads;
mod helpers;
mod kept;
mod load;
mod named_types;
mod patterns;
mod prefix;
mod prepare;
mod program;
mod query;
mod replicated;
mod rules;
mod scope;
mod strata;
#[cfg(test)]
mod tests;
mod types;
mod warn;

use crate::ast;
use crate::definitions::Named;
use crate::diag::{Diagnostic, Severity, code, plural};
use crate::functions::{Function, builtins};
use crate::ir::{FnId, Program, RelId, RelKind, Relation, Span, Type};
use crate::parser::translation;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

pub use crate::definitions::Definitions;
pub use load::Sources;
pub use prepare::{Host, prepare_query};
pub use program::compile;
pub use query::{CompiledQuery, compile_query};

/// The checker's state for what a query adds to the program.
#[derive(Default)]
struct Additions {
    /// The host's sources. The program's precede them.
    host_sources: Range<usize>,
    functions: Vec<String>,
    /// Relations whose names were taken by helpers.
    shadowed: BTreeMap<String, RelId>,
    /// The common type of the values that rules and facts have put in each column so far.
    types: BTreeMap<(RelId, usize), (Type, Option<Named>)>,
    /// The weight of the constants computed so far.
    computed: usize,
}

/// The meaning of a legacy `define` without keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// A table keyed by all columns, as in C4.
    #[default]
    Overlog,
    /// An event, as in JOL.
    Jol,
}

/// Compiler options.
#[derive(Clone, Copy, Debug, Default)]
pub struct CompileOptions {
    /// The dialect.
    pub dialect: Dialect,
}

/// Attributes of a relation that only the checker needs.
#[derive(Clone, Debug, Default)]
struct RelationInfo {
    /// Declared in legacy syntax.
    original: bool,
    kept: bool,
    lazy: bool,
    keyed: bool,
    /// Ordinary rules and facts cannot write to it.
    read_only: bool,
    /// A helper relation of a query that has no declaration.
    inferred: bool,
    /// The enumeration or record type of each column. May be empty if no column has one.
    named: Vec<Option<Named>>,
}

impl RelationInfo {
    fn read_only() -> RelationInfo {
        RelationInfo {
            read_only: true,
            ..RelationInfo::default()
        }
    }

    fn kept(self) -> RelationInfo {
        RelationInfo { kept: true, ..self }
    }
}

struct Checker<'a> {
    program: Program,
    names: BTreeMap<String, RelId>,
    defs: Arc<Definitions>,
    /// One for each relation.
    infos: Vec<RelationInfo>,
    host: &'a [Function],
    options: CompileOptions,
    diags: Vec<Diagnostic>,
    broken: BTreeSet<String>,
    /// Explicit and generated rule names in use.
    rule_names: BTreeSet<String>,
    /// A query is being checked, not a program.
    query: bool,
    /// Present if the query may add relations to the program.
    additions: Option<Additions>,
}

impl<'a> Checker<'a> {
    fn new(host: &'a [Function], options: CompileOptions) -> Checker<'a> {
        Checker {
            program: Program::default(),
            names: BTreeMap::new(),
            defs: Arc::default(),
            infos: Vec::new(),
            host,
            options,
            diags: Vec::new(),
            broken: BTreeSet::new(),
            rule_names: BTreeSet::new(),
            query: false,
            additions: None,
        }
    }

    fn failed(&self) -> bool {
        self.diags.iter().any(|d| d.severity == Severity::Error)
    }

    fn report(&mut self, diag: Diagnostic) {
        self.diags.push(diag);
    }

    fn error(&mut self, code: &'static str, span: &Span, message: impl Into<String>) {
        self.report(Diagnostic::error(code, span, message));
    }

    fn hinted(
        &mut self,
        code: &'static str,
        span: &Span,
        message: impl Into<String>,
        hint: impl Into<String>,
    ) {
        self.report(Diagnostic::error(code, span, message).hint(hint));
    }

    fn relation(&self, id: RelId) -> &Relation {
        self.program.relation(id)
    }

    fn info(&self, id: RelId) -> RelationInfo {
        self.infos.get(id.0 as usize).cloned().unwrap_or_default()
    }

    fn add_relation(&mut self, relation: Relation, info: RelationInfo) -> RelId {
        let name = relation.name.clone();
        let id = self.program.add_relation(relation);
        self.names.insert(name, id);
        self.infos.push(info);
        id
    }

    fn relation_mut(&mut self, id: RelId) -> Option<&mut Relation> {
        self.program.relations.get_mut(id.0 as usize)
    }

    /// Resolves an atom's relation, or reports it as unknown.
    fn resolve(&mut self, atom: &ast::Atom) -> Option<RelId> {
        let base = self.resolve_name(&atom.rel)?;
        match atom.edge {
            None => Some(base),
            Some(insert) => self.edge(base, insert, &atom.span),
        }
    }

    fn resolve_name(&mut self, name: &ast::Ident) -> Option<RelId> {
        if let Some(id) = self.shadowed(name).or(self.names.get(&name.text)) {
            return Some(*id);
        }
        if !self.broken.contains(&name.text) && !self.has_enough_errors() {
            let mut diag = Diagnostic::error(
                code::UNKNOWN_RELATION,
                &name.span,
                format!("unknown relation {}", name.text),
            );
            let known = self
                .names
                .keys()
                .filter(|k| !k.starts_with('$') && !k.contains('#'));
            if name.text == "not" {
                diag = diag.hint("write negation without parentheses: not relation(X)");
            } else if let Some(hint) = translation(&name.text).filter(|_| self.query) {
                diag = diag.hint(hint);
            } else if let Some(near) = nearest(&name.text, known.map(String::as_str)) {
                diag = diag.hint(format!("did you mean {near}?"));
            }
            self.report(diag);
        }
        None
    }

    /// The change event `t#insert` or `t#delete`, created on first use.
    fn edge(&mut self, of: RelId, insert: bool, span: &Span) -> Option<RelId> {
        let base = self.relation(of).clone();
        let name = format!("{}#{}", base.name, if insert { "insert" } else { "delete" });
        if let Some(id) = self.names.get(&name) {
            return Some(*id);
        }
        if !base.is_table() && !base.is_view() {
            let message = format!(
                "#insert and #delete require a table or view, but {} is an event",
                base.name
            );
            self.hinted(
                code::NO_EDGE,
                span,
                message,
                format!("read the event directly: {}(..)", base.name),
            );
            return None;
        }
        let is_helper = self
            .additions
            .as_ref()
            .is_some_and(|additions| base.span.source as usize >= additions.host_sources.start);
        if is_helper {
            let message = format!(
                "{} is a helper of this query, so {name} does not exist",
                base.name
            );
            let hint = format!("subscribe to the changes of ? {}(..); instead", base.name);
            self.hinted(code::NO_EDGE, span, message, hint);
            return None;
        }
        if self.query && self.additions.is_none() {
            self.error(
                code::NO_EDGE,
                span,
                format!(
                    "{name} is not available to this query because no rule of the program reads it"
                ),
            );
            return None;
        }
        let columns = base
            .columns
            .iter()
            .cloned()
            .map(|c| crate::ir::Column { lattice: None, ..c })
            .collect::<Vec<_>>();
        let kind = RelKind::Edge { of, insert };
        let relation = Relation {
            location: base.location,
            eager: base.eager,
            ..Relation::local(name, kind, columns, base.span)
        };
        let RelationInfo {
            original, named, ..
        } = self.info(of);
        let info = RelationInfo {
            original,
            named,
            ..RelationInfo::read_only()
        };
        Some(self.add_relation(relation, info))
    }

    /// Resolves a function by name and arity. Host functions take precedence over built-in ones.
    fn function(&mut self, name: &ast::Ident, arity: usize, span: &Span) -> Option<FnId> {
        let known = |f: &&Function| f.name == name.text;
        let all: Vec<&Function> = self.host.iter().chain(builtins()).filter(known).collect();
        let Some(found) = all.iter().find(|f| f.args.len() == arity) else {
            match all.first() {
                Some(f) => {
                    let types: Vec<&str> = f.args.iter().map(|t| t.name()).collect();
                    let message = format!(
                        "function {} takes {}, not {arity}",
                        name.text,
                        plural(f.args.len(), "argument")
                    );
                    let hint = translation(&name.text).filter(|_| arity == 1);
                    let hint =
                        hint.unwrap_or_else(|| format!("{}({})", name.text, types.join(", ")));
                    self.hinted(code::FUNCTION_ARITY, span, message, hint);
                }
                None => {
                    let mut diag = Diagnostic::error(
                        code::UNKNOWN_FUNCTION,
                        &name.span,
                        format!("unknown function {}", name.text),
                    );
                    let names = self.host.iter().chain(builtins()).map(|f| f.name.as_str());
                    if self.query && self.names.contains_key(&name.text) {
                        diag = diag.hint(format!("a relation cannot be part of an expression; to negate it, write: not {}(..)", name.text));
                    } else if let Some(hint) = translation(&name.text) {
                        diag = diag.hint(hint);
                    } else if let Some(near) = nearest(&name.text, names) {
                        diag = diag.hint(format!("did you mean {near}?"));
                    }
                    self.report(diag);
                }
            }
            return None;
        };
        let used = &self.program.functions;
        let at = used
            .iter()
            .position(|f| f.name == found.name && f.args.len() == arity);
        let at = match at {
            Some(at) => at,
            None => {
                self.program.functions.push((*found).clone());
                self.program.functions.len() - 1
            }
        };
        u32::try_from(at).ok().map(FnId)
    }

    fn is_function(&self, name: &str) -> bool {
        self.host.iter().chain(builtins()).any(|f| f.name == name)
    }
}

/// The closest known name within two edits (one for short names), ignoring case.
fn nearest<'n>(name: &str, known: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let most = if name.len() < 4 { 1 } else { 2 };
    known
        .filter(|k| k.len().abs_diff(name.len()) <= most)
        .map(|k| (edits(name, k), k))
        .filter(|(d, _)| *d <= most)
        .min()
        .map(|(_, k)| k)
}

/// The Levenshtein distance of two names, without regard to case.
fn edits(a: &str, b: &str) -> usize {
    let (a, b) = (a.to_ascii_lowercase(), b.to_ascii_lowercase());
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.bytes().enumerate() {
        let mut diagonal = i;
        let mut left = i + 1;
        for (j, y) in b.bytes().enumerate() {
            let above = row.get(j + 1).copied().unwrap_or(usize::MAX - 1);
            let best = (diagonal + usize::from(x != y))
                .min(left + 1)
                .min(above + 1);
            if let Some(cell) = row.get_mut(j) {
                *cell = left;
            }
            diagonal = above;
            left = best;
        }
        if let Some(cell) = row.get_mut(b.len()) {
            *cell = left;
        }
    }
    row.last().copied().unwrap_or(0)
}

/// Unifies two types. Returns `None` if they conflict.
fn join(a: Type, b: Type) -> Option<Type> {
    match (a, b) {
        (Type::Any, t) | (t, Type::Any) => Some(t),
        (a, b) if a == b => Some(a),
        _ => None,
    }
}
