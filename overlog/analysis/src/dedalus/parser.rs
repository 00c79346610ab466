//! The syntax of Dedalus files.

use crate::error::{Error, Result, located};
use overlog::Value;
use overlog::diag::code;
use overlog::ir::{AggOp, BinaryOp, Source, Span};
use overlog::parser::MAX_DEPTH;
use std::ops::Range;

pub(super) enum Statement {
    Include(String, Span),
    Clause(Clause),
}

/// A rule, or without a body a fact.
pub(super) struct Clause {
    pub(super) head: Predicate,
    pub(super) predicates: Vec<Predicate>,
    pub(super) conditions: Vec<Term>,
}

pub(super) struct Predicate {
    pub(super) name: String,
    pub(super) args: Vec<Term>,
    pub(super) negated: bool,
    pub(super) time: Time,
    pub(super) span: Span,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Time {
    Now,
    Next,
    Async,
    At(u32),
}

pub(super) enum Term {
    Const(Value),
    /// A variable or `_`.
    Name(String, Span),
    Binary(BinaryOp, Box<Term>, Box<Term>),
    Aggregate(AggOp, Box<Term>, Span),
}

/// The binary operators, from the lowest precedence to the highest.
const OPERATORS: [&[(&str, BinaryOp)]; 3] = [
    &[
        ("==", BinaryOp::Eq),
        ("!=", BinaryOp::Ne),
        ("<=", BinaryOp::Le),
        (">=", BinaryOp::Ge),
        ("<", BinaryOp::Lt),
        (">", BinaryOp::Gt),
    ],
    &[("+", BinaryOp::Add), ("-", BinaryOp::Sub)],
    &[
        ("*", BinaryOp::Mul),
        ("/", BinaryOp::Div),
        ("%", BinaryOp::Rem),
    ],
];

struct Parser<'a> {
    sources: &'a [Source],
    source: u32,
    text: &'a str,
    /// The start of the next token.
    at: usize,
    /// The end of the previous token.
    end: usize,
    /// The number of operands in the current argument or condition, which bounds its depth.
    operands: u32,
}

pub(super) fn parse(sources: &[Source], source: u32) -> Result<Vec<Statement>> {
    let text = sources
        .get(source as usize)
        .map_or("", |source| &source.text);
    let mut parser = Parser {
        sources,
        source,
        text,
        at: 0,
        end: 0,
        operands: 0,
    };
    parser.advance(0);
    let mut statements = Vec::new();
    while !parser.rest().is_empty() {
        statements.push(parser.statement()?);
    }
    Ok(statements)
}

impl<'a> Parser<'a> {
    fn rest(&self) -> &'a str {
        self.text.get(self.at..).unwrap_or_default()
    }

    fn span(&self, range: Range<usize>) -> Span {
        let source = self.source;
        Span { source, range }
    }

    /// Skips a token of this length, and the white space and comments after it.
    fn advance(&mut self, length: usize) {
        self.at += length;
        self.end = self.at;
        loop {
            let rest = self.rest().trim_start();
            let rest = match (rest.strip_prefix("//"), rest.strip_prefix("/*")) {
                (Some(comment), _) => comment.split_once('\n').map_or("", |(_, rest)| rest),
                (_, Some(comment)) => comment.split_once("*/").map_or(rest, |(_, rest)| rest),
                _ => rest,
            };
            if rest.len() == self.rest().len() {
                return;
            }
            self.at = self.text.len() - rest.len();
        }
    }

    fn eat(&mut self, token: &str) -> bool {
        let found = self.rest().starts_with(token);
        if found {
            self.advance(token.len());
        }
        found
    }

    fn expected(&self, what: &str) -> Error {
        let found = match (self.word(), self.rest().chars().next()) {
            (_, None) => "the end of the file".to_owned(),
            ("", Some(c)) => format!("`{c}`"),
            (word, _) => format!("`{word}`"),
        };
        let span = self.span(self.at..self.at + self.word().len().max(1));
        let hint = "a rule has the form head(Node, ..)@next :- body(Node, ..); and a fact the form name(\"a\", ..)@1;";
        located(
            self.sources,
            (code::SYNTAX, &span),
            format!("expected {what}, found {found}"),
            hint,
        )
    }

    fn expect(&mut self, token: &str, what: &str) -> Result<()> {
        self.eat(token)
            .then_some(())
            .ok_or_else(|| self.expected(what))
    }

    /// The name or number at the current position.
    fn word(&self) -> &'a str {
        let mut words = self
            .rest()
            .split(|c: char| !c.is_ascii_alphanumeric() && !"_.?".contains(c));
        words.next().unwrap_or_default()
    }

    /// Whether the text after the current word starts with `token`.
    fn word_precedes(&self, token: char) -> bool {
        let after = self.rest().get(self.word().len()..).unwrap_or_default();
        !self.word().is_empty() && after.trim_start().starts_with(token)
    }

    fn string(&mut self) -> Result<&'a str> {
        let inside = self
            .rest()
            .strip_prefix('"')
            .and_then(|rest| rest.split_once('"'));
        let (inside, _) = inside.ok_or_else(|| self.expected("a string with both its quotes"))?;
        self.advance(inside.len() + 2);
        Ok(inside)
    }

    fn statement(&mut self) -> Result<Statement> {
        let start = self.at;
        if self.word() == "include" && !self.word_precedes('(') {
            self.eat("include");
            let path = self.string()?.to_owned();
            self.expect(";", "`;`")?;
            return Ok(Statement::Include(path, self.span(start..self.end)));
        }
        let mut clause = Clause {
            head: self.predicate(false)?,
            predicates: Vec::new(),
            conditions: Vec::new(),
        };
        let mut more = self.eat(":-");
        let end = if more { "`,` or `;`" } else { "`:-` or `;`" };
        while more {
            let negated = self.word() == "notin" && self.eat("notin");
            match negated || self.word_precedes('(') {
                true => clause.predicates.push(self.predicate(negated)?),
                false => clause.conditions.push(self.argument()?),
            }
            more = self.eat(",");
        }
        self.expect(";", end)?;
        Ok(Statement::Clause(clause))
    }

    fn predicate(&mut self, negated: bool) -> Result<Predicate> {
        let (start, name) = (self.at, self.word());
        if name.is_empty() {
            return Err(self.expected("the name of a relation"));
        }
        self.eat(name);
        self.expect("(", "`(`")?;
        let mut args = Vec::new();
        while !self.eat(")") {
            if !args.is_empty() {
                self.expect(",", "`,` or `)`")?;
            }
            args.push(self.argument()?);
        }
        let mut time = Time::Now;
        if self.eat("@") {
            time = match (self.word(), self.word().parse()) {
                ("next", _) => Time::Next,
                ("async", _) => Time::Async,
                (_, Ok(round)) => Time::At(round),
                _ => return Err(self.expected("`next`, `async` or a round")),
            };
            self.eat(self.word());
        }
        Ok(Predicate {
            name: name.to_owned(),
            args,
            negated,
            time,
            span: self.span(start..self.end),
        })
    }

    fn argument(&mut self) -> Result<Term> {
        self.operands = 0;
        let op = match self.word() {
            _ if !self.word_precedes('<') => return self.expression(&OPERATORS),
            "count" => AggOp::CountAll,
            "min" => AggOp::Min,
            "max" => AggOp::Max,
            "sum" => AggOp::Sum,
            "avg" => AggOp::Avg,
            _ => return self.expression(&OPERATORS),
        };
        let start = self.at;
        self.eat(self.word());
        self.eat("<");
        let of = self.operand()?;
        self.expect(">", "`>`")?;
        Ok(Term::Aggregate(
            op,
            Box::new(of),
            self.span(start..self.end),
        ))
    }

    fn expression(&mut self, levels: &[&[(&str, BinaryOp)]]) -> Result<Term> {
        let Some((operators, tighter)) = levels.split_first() else {
            return self.operand();
        };
        let mut left = self.expression(tighter)?;
        while let Some((_, op)) = operators.iter().find(|(token, _)| self.eat(token)) {
            left = Term::Binary(*op, Box::new(left), Box::new(self.expression(tighter)?));
        }
        Ok(left)
    }

    fn operand(&mut self) -> Result<Term> {
        self.operands += 1;
        if self.operands > MAX_DEPTH {
            return Err(self.expected(&format!("an expression of at most {MAX_DEPTH} operands")));
        }
        if self.rest().starts_with('"') {
            return Ok(Term::Const(Value::str(self.string()?)));
        }
        if self.eat("(") {
            let inner = self.expression(&OPERATORS)?;
            self.expect(")", "`)`")?;
            return Ok(inner);
        }
        let negative = self.eat("-");
        let word = self.word();
        let term = match word.parse::<i64>() {
            Ok(number) => Term::Const(Value::Int(if negative { -number } else { number })),
            Err(_) if negative || word.starts_with(|c: char| c.is_ascii_digit()) => {
                return Err(self.expected("a 64-bit integer"));
            }
            Err(_) if word.is_empty() => {
                return Err(self.expected("a variable, a string or a number"));
            }
            Err(_) => Term::Name(word.to_owned(), self.span(self.at..self.at + word.len())),
        };
        self.eat(word);
        Ok(term)
    }
}
