//! Queries and the helper statements before them. The Datalog spellings `?-` and a final `.` are accepted here.

use super::{DEFINITIONS, Parse, Parser, STATEMENTS, is_constant, is_variable};
use crate::ast::{Arg, ArgValue, Atom, Expr, Ident, Item, Rule, Term};
use crate::diag::{Diagnostic, code};
use crate::ir::Span;
use crate::lexer::{Tok, Token};
use std::ops::Range;

/// Identifiers in a query and its helpers. Parts of the checker are quadratic in this number.
const MAX_NAMES: usize = 4096;

pub enum Query {
    /// `head(A, B) :- body`
    Rule(Box<Rule>),
    /// `rel(X, 3)`: all matching rows.
    Atom(Atom),
    /// Terms without a head.
    Body(Vec<Term>),
}

/// A query with its helper statements.
pub struct Script {
    /// The statements before the query.
    pub helpers: Vec<Item>,
    /// The last statement.
    pub query: Query,
    /// Whether the query starts with `?`.
    pub(crate) marked: bool,
    /// The query without its helpers.
    pub(crate) span: Span,
}

/// A statement of a query text, found without parsing it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Statement {
    /// Its bytes, including the terminator.
    pub range: Range<usize>,
    /// What it looks like.
    pub kind: StatementKind,
    /// Whether it ends with `;` or `.`.
    pub terminated: bool,
}

/// The form of a [`Statement`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatementKind {
    /// Starts with `?`.
    Query,
    /// A rule, a declaration or a fact.
    Definition,
    /// Anything else, such as terms with variables.
    Terms,
}

/// Splits a query text into statements, for prompts and scripts.
pub fn statements(text: &str) -> Vec<Statement> {
    let mut parser = Parser::for_query(0, text);
    parser.tokens.pop();
    let statement = |tokens: &[Token]| {
        let (first, last) = (tokens.first()?, tokens.last()?);
        (first.tok != Tok::Semi).then(|| Statement {
            range: first.range.start..last.range.end,
            kind: kind_of(tokens),
            terminated: last.tok == Tok::Semi,
        })
    };
    let all = parser
        .tokens
        .split_inclusive(|token| token.tok == Tok::Semi);
    all.filter_map(statement).collect()
}

fn kind_of(tokens: &[Token]) -> StatementKind {
    let toks: Vec<&Tok> = tokens.iter().map(|token| &token.tok).collect();
    let variable =
        |tok: &&Tok| matches!(tok, Tok::Ident(name) if is_variable(name) && !is_constant(name));
    match toks.as_slice() {
        [Tok::Question, ..] => StatementKind::Query,
        [Tok::Ident(word), Tok::Ident(_), ..] if starts_declaration(word) => {
            StatementKind::Definition
        }
        [Tok::Ident(_), Tok::LParen, args @ ..] if !args.iter().any(variable) => {
            StatementKind::Definition
        }
        all if all.contains(&&Tok::If) => StatementKind::Definition,
        _ => StatementKind::Terms,
    }
}

/// The rule for `? count<*> { .. };`.
fn only_value(value: &Expr, aggregate: &Term) -> Rule {
    let span = &value.span;
    let arg = Arg::plain(ArgValue::Expr(value.clone()), span);
    let head = Atom::new(Ident::new("answer", span.clone()), vec![arg], span);
    Rule::plain(head, vec![aggregate.clone()], span)
}

fn starts_declaration(word: &str) -> bool {
    DEFINITIONS.contains(&word) || STATEMENTS.contains(&word)
}

/// Parses a query: the leading `?` and the trailing `;` are optional.
pub fn parse_query(source: u32, text: &str) -> (Option<Query>, Vec<Diagnostic>) {
    let mut parser = Parser::for_query(source, text);
    let query = parser.query().ok();
    (query.filter(|_| parser.diags.is_empty()), parser.diags)
}

/// Parses helper statements followed by one query.
///
/// # Errors
/// The syntax errors.
pub fn parse_script(source: u32, text: &str) -> Result<Script, Vec<Diagnostic>> {
    let mut parser = Parser::for_query(source, text);
    let script = parser.script().ok();
    script
        .filter(|_| parser.diags.is_empty())
        .ok_or(parser.diags)
}

impl Parser {
    /// A parser in which a period that selects no field is a `;`.
    fn for_query(source: u32, text: &str) -> Parser {
        let mut parser = Parser::new(source, text);
        let mut tokens = parser.tokens.iter_mut().peekable();
        while let (Some(token), Some(next)) = (tokens.next(), tokens.peek()) {
            let adjacent = token.range.end == next.range.start;
            let field = matches!(&next.tok, Tok::Ident(name) if adjacent || is_variable(name));
            if token.tok == Tok::Dot && !field {
                token.tok = Tok::Semi;
            }
        }
        parser
    }

    fn script(&mut self) -> Parse<Script> {
        let mut names = self
            .tokens
            .iter()
            .filter(|t| matches!(t.tok, Tok::Ident(_)));
        if let Some(span) = names.nth(MAX_NAMES).map(|t| self.span_of(t.range.clone())) {
            let message = format!("the query has more than {MAX_NAMES} names");
            let diag = Diagnostic::error(code::TOO_DEEP, &span, message);
            return self.fail(diag.hint("replace facts with a list: X in [1, 2, 3]"));
        }
        let mut backwards = self
            .tokens
            .iter()
            .enumerate()
            .rev()
            .skip_while(|(_, t)| matches!(t.tok, Tok::Semi | Tok::Eof));
        let last = backwards
            .find(|(_, t)| t.tok == Tok::Semi)
            .map_or(0, |(at, _)| at + 1);
        let mut helpers = Vec::new();
        while self.at < last && *self.peek() != Tok::Question {
            self.refuse_sql()?;
            helpers.extend(self.statement()?);
        }
        let (start, marked) = (self.here(), *self.peek() == Tok::Question);
        if matches!(self.peek(), Tok::Ident(word) if starts_declaration(word)) && self.is_ident(1) {
            let message = "the last statement must be a query, not a declaration";
            let diag = Diagnostic::error(code::QUERY, &self.token_span(), message);
            return self.fail(diag.hint("add one, such as: ? relation(A, B);"));
        }
        let query = self.query()?;
        let span = self.span_from(start);
        Ok(Script {
            helpers,
            query,
            marked,
            span,
        })
    }

    fn refuse_sql(&mut self) -> Parse<()> {
        let keyword = |word: &str| {
            ["select", "show", "describe", "with"]
                .iter()
                .any(|k| word.eq_ignore_ascii_case(k))
        };
        let operand = matches!(self.peek_at(1), Tok::Ident(_) | Tok::Star | Tok::Int(_));
        if matches!(self.peek(), Tok::Ident(word) if keyword(word))
            && operand
            && !self.is_word(1, "in")
        {
            let message = "queries are written in Overlog, not SQL";
            let hint = "SELECT A FROM t WHERE B > 1 is written: ? result(A) :- t(A: A, B: B), B > 1;\n\
                        to list the relations: ? sys_relation(Name);";
            return self
                .fail(Diagnostic::error(code::QUERY, &self.token_span(), message).hint(hint));
        }
        Ok(())
    }

    /// Skips `?` or `?-`. In `?-1 < X` the minus belongs to the number.
    fn query_mark(&mut self) {
        let start = self.here();
        if self.eat(&Tok::Question) && self.here() == start + 1 {
            let number = |t: &Token| t.range.start == start + 2 && !matches!(t.tok, Tok::Ident(_));
            if !self.token(1).is_some_and(number) {
                self.eat(&Tok::Minus);
            }
        }
    }

    fn query(&mut self) -> Parse<Query> {
        self.query_mark();
        self.refuse_sql()?;
        let (first, start) = (self.at, self.here());
        let body = self.body()?;
        let query = if *self.peek() == Tok::If {
            // What looked like a body was a head.
            self.at = first;
            let head = self.atom()?;
            self.expect(&Tok::If)?;
            let rule = Rule::plain(head, self.body()?, &self.span_from(start));
            Query::Rule(Box::new(rule))
        } else if let [Term::Atom(atom)] = body.as_slice() {
            Query::Atom(atom.clone())
        } else if let [Term::Test(value), aggregate @ Term::Agg { var, .. }] = body.as_slice()
            && value.span == var.span
        {
            Query::Rule(Box::new(only_value(value, aggregate)))
        } else {
            Query::Body(body)
        };
        while self.eat(&Tok::Semi) {}
        if *self.peek() == Tok::Eof {
            Ok(query)
        } else {
            self.expected("the end of the query")
        }
    }
}
