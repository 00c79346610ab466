//! Checks a query with helper statements, and builds the program that it runs against.

use super::{Additions, Checker};
use crate::Prepared;
use crate::ast::{Ident, Term};
use crate::diag::{Diagnostic, Diagnostics, code, sort};
use crate::functions::Function;
use crate::ir::{Program, RelId, Rule, Span};
use crate::parser::{parse, parse_script};
use std::sync::Arc;

/// Bytes of query text.
const MAX_TEXT: usize = 256 << 10;
/// Terms of a rule, columns of a relation, and helper rules of a query.
pub(super) const MAX_PARTS: usize = 256;
/// Errors that are reported for one query.
const MAX_ERRORS: usize = 10;

/// What a host offers to queries in addition to the running program.
#[derive(Clone, Copy, Debug, Default)]
pub struct Host<'a> {
    /// Names and texts of sources with views and their rules. A view's name may start with `sys_`. The host can fill a
    /// view by adding facts to the prepared program.
    pub sources: &'a [(&'a str, &'a str)],
    /// Functions. Calls with constant arguments are evaluated once, when the query is checked.
    pub functions: &'a [Function],
}

/// Checks helper statements (rules, facts, `view`, `const`, `fn`) followed by one query.
///
/// The resulting program keeps the ids of relations, functions and sources. Of `program`'s rules it has only those of
/// views. The host's sources follow the program's, and the last source is `text`.
///
/// # Errors
/// The first errors in the text.
pub fn prepare_query(
    program: &Program,
    text: &str,
    host: &Host<'_>,
) -> Result<Prepared, Diagnostics> {
    // Leading line breaks only place the query on its line of a file.
    if text.trim_start_matches('\n').len() > MAX_TEXT {
        let message = format!(
            "the query has {} bytes; the limit is {MAX_TEXT}",
            text.len()
        );
        return Err(Diagnostics {
            list: vec![Diagnostic::error(code::TOO_DEEP, &Span::default(), message)],
            sources: Vec::new(),
        });
    }
    let functions = [&program.functions, host.functions].concat();
    let mut checker = Checker::over(program, &functions);
    checker.declare_host(host);
    let Some((columns, rule)) = checker.script(text).filter(|_| !checker.failed()) else {
        sort(&mut checker.diags);
        checker.diags.truncate(MAX_ERRORS);
        return Err(Diagnostics {
            list: checker.diags,
            sources: checker.program.sources,
        });
    };
    let mut extended = checker.program;
    extended.rules.splice(..0, program.view_rules().cloned());
    extended.facts.splice(..0, program.facts.iter().cloned());
    extended.definitions = checker.defs;
    Ok(Prepared {
        program: Arc::new(extended),
        rule,
        columns,
    })
}

impl Checker<'_> {
    fn declare_host(&mut self, host: &Host<'_>) {
        let first = self.program.sources.len();
        self.additions = Some(Additions {
            host_sources: first..first + host.sources.len(),
            functions: host.functions.iter().map(|f| f.name.clone()).collect(),
            ..Additions::default()
        });
        let mut items = Vec::new();
        for (name, text) in host.sources {
            let parsed = parse(self.add_source(name, text), text);
            items.extend(parsed.items);
            self.diags.extend(parsed.diags);
        }
        self.add_views(&items);
    }

    fn script(&mut self, text: &str) -> Option<(Vec<String>, Rule)> {
        let source = self.add_source("query", text);
        let mut script = parse_script(source, text)
            .map_err(|diags| self.diags.extend(diags))
            .ok()?;
        self.helpers(&mut script);
        if self.failed() {
            return None;
        }
        self.query(script.query, &script.span)
    }

    pub(super) fn is_host(&self, span: &Span) -> bool {
        self.additions
            .as_ref()
            .is_some_and(|a| a.host_sources.contains(&(span.source as usize)))
    }

    /// The relation that a name in one of the program's functions meant before a helper took the name.
    pub(super) fn shadowed(&self, name: &Ident) -> Option<&RelId> {
        let additions = self.additions.as_ref()?;
        let in_program = (name.span.source as usize) < additions.host_sources.end;
        additions.shadowed.get(&name.text).filter(|_| in_program)
    }

    pub(super) fn has_enough_errors(&self) -> bool {
        self.additions.is_some() && self.diags.len() >= MAX_ERRORS
    }

    /// Reports a statement that is too large to check and plan quickly.
    pub(super) fn within_limits(&mut self, columns: usize, body: &[Term], span: &Span) -> bool {
        let within = self.additions.is_none() || columns.max(count_terms(body)) <= MAX_PARTS;
        if !within {
            let message = format!(
                "a statement of a query can have at most {MAX_PARTS} terms and {MAX_PARTS} columns"
            );
            self.hinted(code::TOO_DEEP, span, message, "split it into helper rules");
        }
        within
    }
}

fn count_terms(body: &[Term]) -> usize {
    let count = |term: &Term| match term {
        Term::Agg { body, .. } => 1 + count_terms(body),
        _ => 1,
    };
    body.iter().map(count).sum()
}
