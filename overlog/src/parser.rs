//! A recursive-descent parser. After a syntax error, it resumes at the next statement.
//!
//! Nesting is limited, so that neither the parser nor later passes can overflow the stack.

mod decl;
mod expr;
mod query;
mod rule;
mod sql;

pub use decl::is_type;
pub use expr::is_constant;
pub(crate) use expr::is_variable;
pub use query::{Query, Script, Statement, StatementKind, parse_query, parse_script, statements};
pub(crate) use rule::aggregate_named;
pub(crate) use sql::translation;

use crate::ast::{Expr, ExprKind, Ident, Item, Term, UnaryOp};
use crate::diag::{Diagnostic, code};
use crate::ir::Span;
use crate::lexer::{Tok, Token, lex};
use crate::value::Value;
use std::collections::BTreeSet;
use std::ops::Range;

/// The nesting limit for expressions and bodies.
pub const MAX_DEPTH: u32 = 100;

/// Words that begin a statement. A relation cannot have such a name.
pub(crate) const STATEMENTS: &[&str] = &[
    "program",
    "include",
    "import",
    "table",
    "view",
    "event",
    "timer",
    "watch",
    "invariant",
    "define",
];

/// Words that begin a statement if a name follows; a relation may have such a name.
const DEFINITIONS: &[&str] = &["const", "fn", "words", "record"];

/// Other words that cannot name a relation.
pub(crate) const WORDS: &[&str] = &[
    "delete", "update", "next", "public", "notin", "in", "keys", "true", "false",
];

pub struct Parsed {
    /// The valid statements.
    pub items: Vec<Item>,
    pub diags: Vec<Diagnostic>,
    /// Names in invalid statements. These may have been declarations, so the checker does not report them as unknown.
    pub broken: BTreeSet<String>,
}

pub fn parse(source: u32, text: &str) -> Parsed {
    let mut parser = Parser::new(source, text);
    let mut items = Vec::new();
    while *parser.peek() != Tok::Eof {
        let from = parser.at;
        match parser.statement() {
            Ok(item) => items.extend(item),
            Err(Failed) => parser.recover(from),
        }
    }
    Parsed {
        items,
        diags: parser.diags,
        broken: parser.broken,
    }
}

/// The paths that a source includes, in order.
pub(crate) fn includes(text: &str) -> Vec<String> {
    let items = parse(0, text).items;
    let path = |item| match item {
        Item::Include { path, .. } => Some(String::from_utf8_lossy(&path).into_owned()),
        _ => None,
    };
    items.into_iter().filter_map(path).collect()
}

/// The value of a literal, such as [`Value`] displays.
pub fn literal(text: &str) -> Option<Value> {
    fn value(e: &Expr) -> Option<Value> {
        match &e.kind {
            ExprKind::Const(value) => Some(value.clone()),
            ExprKind::Unary(UnaryOp::Neg, e) => crate::expr::unary(UnaryOp::Neg, &value(e)?).ok(),
            ExprKind::List(items) => items
                .iter()
                .map(value)
                .collect::<Option<Vec<_>>>()
                .map(Value::list),
            _ => None,
        }
    }
    let mut parser = Parser::new(0, text);
    let e = parser.expr().ok()?;
    value(&e).filter(|_| parser.diags.is_empty() && *parser.peek() == Tok::Eof)
}

/// A syntax error that is already in the diagnostics.
struct Failed;

type Parse<T> = Result<T, Failed>;

struct Parser {
    source: u32,
    tokens: Vec<Token>,
    at: usize,
    depth: u32,
    diags: Vec<Diagnostic>,
    broken: BTreeSet<String>,
    /// The aggregates that expressions have mentioned, until they are added to their body.
    subqueries: Vec<Term>,
}

impl Parser {
    fn new(source: u32, text: &str) -> Parser {
        let (tokens, diags) = lex(source, text);
        Parser {
            source,
            tokens,
            at: 0,
            depth: 0,
            diags,
            broken: BTreeSet::new(),
            subqueries: Vec::new(),
        }
    }

    fn statement(&mut self) -> Parse<Option<Item>> {
        self.subqueries.clear();
        let item = self.item()?;
        if let Some(Term::Agg { var, .. }) = self.subqueries.pop() {
            let message = "an aggregate is allowed only in a rule or a predicate";
            self.report(Diagnostic::error(
                code::MISPLACED_AGGREGATE,
                &var.span,
                message,
            ));
            return Ok(None);
        }
        Ok(item)
    }

    fn token(&self, ahead: usize) -> Option<&Token> {
        self.tokens.get(self.at + ahead).or(self.tokens.last())
    }

    fn peek(&self) -> &Tok {
        self.peek_at(0)
    }

    fn peek_at(&self, ahead: usize) -> &Tok {
        self.token(ahead).map_or(&Tok::Eof, |t| &t.tok)
    }

    fn advance(&mut self) {
        if self.at + 1 < self.tokens.len() {
            self.at += 1;
        }
    }

    /// Where the next token starts.
    fn here(&self) -> usize {
        self.token(0).map_or(0, |t| t.range.start)
    }

    fn token_span(&self) -> Span {
        self.span_of(self.token(0).map_or(0..0, |t| t.range.clone()))
    }

    fn span_of(&self, range: Range<usize>) -> Span {
        Span {
            source: self.source,
            range,
        }
    }

    /// The span from `start` to the end of the last consumed token.
    fn span_from(&self, start: usize) -> Span {
        let end = self
            .at
            .checked_sub(1)
            .and_then(|at| self.tokens.get(at))
            .map_or(start, |t| t.range.end);
        self.span_of(start..end.max(start))
    }

    fn report(&mut self, diag: Diagnostic) {
        self.diags.push(diag);
    }

    fn fail<T>(&mut self, diag: Diagnostic) -> Parse<T> {
        self.diags.push(diag);
        Err(Failed)
    }

    fn expected<T>(&mut self, what: &str) -> Parse<T> {
        let message = format!("expected {what}, found {}", self.peek().describe());
        let mut diag = Diagnostic::error(code::SYNTAX, &self.token_span(), message);
        diag.hint = self.sql_hint();
        self.fail(diag)
    }

    /// The translation of an SQL word at a syntax error. It was consumed if it could be a value.
    fn sql_hint(&self) -> Option<String> {
        let back = |count| self.tokens.get(self.at.checked_sub(count)?);
        let call = back(2).filter(|_| *self.peek() == Tok::Star);
        let word = |token: &Token| match &token.tok {
            Tok::Ident(word) => Some(word.clone()),
            _ => None,
        };
        let near = [self.token(0), back(1), self.token(1)]
            .into_iter()
            .flatten();
        let keywords = near
            .filter_map(word)
            .filter(|word| !sql::is_aggregate(word));
        let mut words = keywords.chain(call.and_then(word));
        words.find_map(|word| translation(&word))
    }

    fn eat(&mut self, tok: &Tok) -> bool {
        let found = self.peek() == tok;
        if found {
            self.advance();
        }
        found
    }

    fn expect(&mut self, tok: &Tok) -> Parse<()> {
        if self.eat(tok) {
            Ok(())
        } else {
            self.expected(&tok.describe())
        }
    }

    fn is_word(&self, ahead: usize, word: &str) -> bool {
        matches!(self.peek_at(ahead), Tok::Ident(name) if name == word)
    }

    fn eat_word(&mut self, word: &str) -> bool {
        let found = self.is_word(0, word);
        if found {
            self.advance();
        }
        found
    }

    fn is_ident(&self, ahead: usize) -> bool {
        matches!(self.peek_at(ahead), Tok::Ident(_))
    }

    fn ident(&mut self, what: &str) -> Parse<Ident> {
        let Tok::Ident(text) = self.peek() else {
            return self.expected(what);
        };
        let ident = Ident::new(text.clone(), self.token_span());
        self.advance();
        Ok(ident)
    }

    /// Parses a relation name. A `prog::` qualifier is ignored.
    fn relation_name(&mut self) -> Parse<Ident> {
        let mut name = self.ident("the name of a relation")?;
        while self.eat(&Tok::Path) {
            name = self.ident("the name of a relation")?;
        }
        Ok(name)
    }

    /// Parses a nested construct within the depth limit.
    fn nested<T>(&mut self, inner: impl FnOnce(&mut Parser) -> Parse<T>) -> Parse<T> {
        if self.depth >= MAX_DEPTH {
            return self.too_deep(self.token_span());
        }
        self.depth += 1;
        let result = inner(self);
        self.depth -= 1;
        result
    }

    fn too_deep<T>(&mut self, span: Span) -> Parse<T> {
        let message = format!("nesting exceeds the limit of {MAX_DEPTH} levels");
        self.fail(
            Diagnostic::error(code::TOO_DEEP, &span, message)
                .hint("assign subexpressions to variables with :="),
        )
    }

    /// Skips to the next statement: past a `;`, or before a line that begins like a statement.
    fn recover(&mut self, from: usize) {
        self.depth = 0;
        let failed_at = self.at;
        self.at = from;
        loop {
            match self.peek().clone() {
                Tok::Eof => return,
                Tok::Semi if self.at >= failed_at => return self.advance(),
                Tok::Ident(name) => {
                    let new_line = self.token(0).is_some_and(|t| t.starts_line);
                    let statement = match self.peek_at(1) {
                        Tok::Ident(_) if DEFINITIONS.contains(&name.as_str()) => true,
                        Tok::Ident(_) | Tok::LParen => STATEMENTS.contains(&name.as_str()),
                        _ => false,
                    };
                    if self.at > from && self.at >= failed_at && new_line && statement {
                        return;
                    }
                    self.broken.insert(name);
                }
                _ => {}
            }
            self.advance();
        }
    }
}

/// Parses comma-separated elements and the closing token.
fn list<T>(
    parser: &mut Parser,
    close: &Tok,
    mut element: impl FnMut(&mut Parser) -> Parse<T>,
) -> Parse<Vec<T>> {
    let mut out = Vec::new();
    if parser.eat(close) {
        return Ok(out);
    }
    loop {
        out.push(element(parser)?);
        if parser.eat(close) {
            out.shrink_to_fit();
            return Ok(out);
        }
        if !parser.eat(&Tok::Comma) {
            return parser.expected(&format!("`,` or {}", close.describe()));
        }
    }
}
