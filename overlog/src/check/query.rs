//! Checks queries against a compiled program.

use super::expand::Expander;
use super::heads::RHead;
use super::patterns::variables;
use super::scope::{Builder, is_list};
use super::{Checker, CompileOptions, RelationInfo};
use crate::ast::{self, ArgValue, ExprKind, Ident, Term};
use crate::diag::{Diagnostics, code, sort};
use crate::functions::Function;
use crate::ir::{self, Action, Head, Program, RelId, RelKind, Source, Span};
use crate::parser::{Query, parse_query};
use crate::prepared::{Prepared, QUERY_RULE};
use std::sync::Arc;

/// A checked query.
#[derive(Clone, Debug)]
pub struct CompiledQuery {
    pub columns: Vec<String>,
    /// Its rule. The head's relation is `RelId(u32::MAX)`.
    pub rule: ir::Rule,
    /// The function table for `rule`: the program's functions, then any others that the query calls.
    pub functions: Vec<Function>,
    /// The program's sources and the query's text.
    pub sources: Vec<Source>,
}

/// The placeholder relation of a query's head.
const ANSWER: RelId = RelId(u32::MAX);

/// Checks a query: `? head(A, B) :- body;`, `? rel(X, 3);` (returns whole rows) or `? body;` (returns its variables).
/// The `?` and the `;` are optional.
///
/// # Errors
/// Returns all diagnostics.
pub fn compile_query(program: &Program, text: &str) -> Result<CompiledQuery, Diagnostics> {
    // The program's function table includes the host's functions.
    let mut checker = Checker::over(program, &program.functions);
    let source = checker.add_source("query", text);
    let (query, diags) = parse_query(source, text);
    checker.diags = diags;
    let compiled = query.and_then(|q| {
        checker.query(
            q,
            &Span {
                source,
                range: 0..text.len(),
            },
        )
    });
    sort(&mut checker.diags);
    match compiled {
        Some((columns, rule)) if !checker.failed() => {
            let Program {
                functions, sources, ..
            } = checker.program;
            Ok(CompiledQuery {
                columns,
                rule,
                functions,
                sources,
            })
        }
        _ => Err(Diagnostics {
            list: checker.diags,
            sources: checker.program.sources,
        }),
    }
}

impl<'a> Checker<'a> {
    /// A checker for a query. It knows the program's declarations but none of its rules.
    pub(super) fn over(program: &Program, functions: &'a [Function]) -> Checker<'a> {
        let mut checker = Checker::new(functions, CompileOptions::default());
        checker.query = true;
        checker.program.functions = program.functions.clone();
        checker.program.sources = program.sources.clone();
        checker.defs = program.definitions.clone();
        for (at, relation) in program.relations.iter().enumerate() {
            let named = program
                .definitions
                .columns
                .get(at)
                .cloned()
                .unwrap_or_default();
            checker.add_relation(
                relation.clone(),
                RelationInfo {
                    named,
                    ..RelationInfo::default()
                },
            );
        }
        checker.program.aliases = program.aliases.clone();
        for ((rel, column), alias) in &program.aliases {
            if column.is_none() {
                checker.names.insert(alias.clone(), *rel);
            }
        }
        checker
    }

    pub(super) fn add_source(&mut self, name: &str, text: &str) -> u32 {
        let id = u32::try_from(self.program.sources.len()).unwrap_or(u32::MAX);
        let (name, text) = (name.to_owned(), text.to_owned());
        self.program.sources.push(Source { name, text });
        id
    }

    pub(super) fn query(&mut self, query: Query, span: &Span) -> Option<(Vec<String>, ir::Rule)> {
        let mut expander = Expander::new(self);
        let rule = match query {
            Query::Rule(rule) => expander.rule(&rule),
            Query::Atom(atom) if !expander.calls(&atom) => {
                let atom = expander.atom(&atom);
                self.all_columns(atom, span)?
            }
            Query::Atom(atom) => named_variables(expander.terms(&[Term::Atom(atom)]), span),
            Query::Body(body) => named_variables(expander.terms(&body), span),
        };
        if rule.head.edge.is_some() {
            self.error(
                code::QUERY,
                &rule.head.span,
                "the head of a query cannot use #insert or #delete",
            );
            return None;
        }
        if !self.within_limits(rule.head.args.len(), &rule.body, span) {
            return None;
        }
        let columns = self.answer_columns(&rule.head.args);
        let mut b = Builder::new(self);
        let mut body = b.open_body(&rule.body);
        let found = b.found(&body);
        let mut args: Vec<_> = rule
            .head
            .args
            .iter()
            .filter_map(|arg| match &arg.value {
                ArgValue::Expr(e) => Some(RHead::Expr(b.expr(e))),
                ArgValue::Agg(agg) => Some(RHead::Agg(b.agg(agg))),
                ArgValue::Add(e) => {
                    b.c.error(
                        code::QUERY,
                        &e.span,
                        "`+=` is not allowed because queries are read-only",
                    );
                    None
                }
            })
            .collect();
        b.types(&mut body);
        for arg in &mut args {
            b.type_of_head(arg);
        }
        let (lowered, vars) = b.finish(&body);
        let args = args.iter().map(RHead::lower).collect();
        if found.hidden_event && found.positive.is_empty() {
            let hint = "also read an event directly, and run the query as a subscription";
            self.hinted(
                code::NO_POSITIVE_EVENT,
                span,
                "nothing triggers this query: all its events are negated or inside aggregates",
                hint,
            );
        }
        let head = Head::new(ANSWER, Action::Derive, args);
        Some((
            columns,
            ir::Rule {
                name: QUERY_RULE.to_owned(),
                head,
                body: lowered,
                vars,
                span: span.clone(),
            },
        ))
    }

    /// Rewrites `rel(X, 3)` as a rule that returns whole rows.
    fn all_columns(&mut self, mut atom: ast::Atom, span: &Span) -> Option<ast::Rule> {
        let rel = self.resolve(&atom)?;
        let relation = self.relation(rel).clone();
        if relation.kind == RelKind::Tick {
            self.error(
                code::QUERY,
                &atom.span,
                "sys_tick cannot be queried: only event rules can read it",
            );
            return None;
        }
        let written = {
            let mut b = Builder::new(self);
            let columns = b.columns(rel, &atom, true)?;
            columns
                .into_iter()
                .map(|arg| arg.cloned())
                .collect::<Vec<_>>()
        };
        let mut head = Vec::new();
        let mut body = Vec::new();
        let mut patterns = Vec::new();
        // A query that an earlier release accepted keeps the column names of its result.
        let alias = self.program.alias(rel, None);
        let is_released = alias.is_none_or(|alias| alias == atom.rel.text);
        for (at, (arg, column)) in written.into_iter().zip(&relation.columns).enumerate() {
            let label = arg
                .as_ref()
                .and_then(|arg| Some(arg.name.as_ref()?.text.clone()));
            let alias = self.program.alias(rel, Some(at)).filter(|_| is_released);
            let text = label.unwrap_or_else(|| alias.unwrap_or(&column.name).to_owned());
            let whole = variable(format!("$_{}", column.name), span);
            let is_wildcard =
                |arg: &ast::Arg| arg.expr().is_some_and(|e| matches!(e.kind, ExprKind::Any));
            let given = match arg.filter(|arg| !is_wildcard(arg)) {
                Some(ast::Arg {
                    value: ArgValue::Expr(e),
                    ..
                }) if is_list(&e) => {
                    patterns.extend(whole.expr().map(|var| Term::Match(e, var.clone())));
                    whole
                }
                Some(arg) => ast::Arg { name: None, ..arg },
                None => whole,
            };
            // The column names of an undeclared helper are guesses, so the query's variables take precedence.
            let own_name =
                self.info(rel).inferred && given.variable().is_some_and(|v| !v.starts_with('$'));
            let name = Ident::new(text, span.clone());
            head.push(ast::Arg {
                name: (!own_name).then_some(name),
                ..given.clone()
            });
            body.push(given);
        }
        atom.args = body;
        patterns.push(Term::Atom(atom.clone()));
        let head = ast::Atom::new(atom.rel, head, span);
        Some(ast::Rule::plain(head, patterns, span))
    }

    pub(super) fn answer_columns(&mut self, args: &[ast::Arg]) -> Vec<String> {
        let mut columns: Vec<String> = Vec::new();
        for (at, arg) in args.iter().enumerate() {
            let name = match (&arg.name, arg.variable()) {
                (Some(name), _) => name.text.clone(),
                (None, Some(name)) if !name.contains('.') => name.to_owned(),
                (None, _) => self.text_of(&arg.value).unwrap_or_else(|| format!("c{at}")),
            };
            columns.push(if columns.contains(&name) {
                format!("{name}_{at}")
            } else {
                name
            });
        }
        columns
    }

    fn text_of(&self, value: &ArgValue) -> Option<String> {
        let span = match value {
            ArgValue::Expr(e) | ArgValue::Add(e) => &e.span,
            ArgValue::Agg(agg) => &agg.span,
        };
        let text = self
            .program
            .sources
            .get(span.source as usize)?
            .text
            .get(span.range.clone())?;
        Some(text.split_whitespace().collect::<Vec<_>>().join(" "))
    }
}

/// Gives a headless query a head: its variables, in order of appearance.
fn named_variables(body: Vec<Term>, span: &Span) -> ast::Rule {
    let mut names: Vec<(String, Span)> = Vec::new();
    let mut add = |name: &str, span: &Span| {
        // Skip the local variables of inlined functions, whose names contain a dot.
        if name != "_" && !name.contains('.') && names.iter().all(|(n, _)| n != name) {
            names.push((name.to_owned(), span.clone()));
        }
    };
    for term in &body {
        match term {
            Term::Atom(atom) => atom.exprs().for_each(|e| variables(e, &mut add)),
            Term::Assign(var, _) | Term::Agg { var, .. } => {
                add(&var.text, &var.span);
            }
            Term::Match(pattern, _) => variables(pattern, &mut add),
            Term::Unnest { pos, item, .. } => {
                pos.iter().for_each(|p| add(&p.text, &p.span));
                variables(item, &mut add);
            }
            Term::Not(_) | Term::Test(_) => {}
        }
    }
    let args = names.into_iter().map(|(name, span)| variable(name, &span));
    let head = ast::Atom::new(Ident::new("answer", span.clone()), args.collect(), span);
    ast::Rule::plain(head, body, span)
}

fn variable(name: String, span: &Span) -> ast::Arg {
    let var = ast::Expr::new(ExprKind::Var(name), span);
    ast::Arg::plain(ArgValue::Expr(var), span)
}

#[doc(hidden)]
impl Prepared {
    /// Prepares a query that has no helper rules.
    pub fn of(program: &Program, query: CompiledQuery) -> Prepared {
        let mut program = program.clone();
        (program.functions, program.sources) = (query.functions, query.sources);
        Prepared {
            program: Arc::new(program),
            rule: query.rule,
            columns: query.columns,
        }
    }
}
