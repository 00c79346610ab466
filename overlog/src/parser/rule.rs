//! Rules, facts and the terms of bodies.

use super::expr::operator;
use super::{Parse, Parser, list};
use crate::ast::{Agg, Arg, ArgValue, Atom, Expr, ExprKind, Ident, Item, Modifier, Rule, Term};
use crate::diag::{Diagnostic, code, plural};
use crate::ir::{AggOp, UnaryOp};
use crate::lexer::{Tok, Token};
use crate::value::Value;

impl Parser {
    /// `[public] [name:] [delete|update|next] head [:- body];`
    pub(super) fn rule_or_fact(&mut self) -> Parse<Item> {
        let start = self.here();
        let mut name = None;
        let mut bare_name = false;
        let mut modifier = Modifier::None;
        let mut is_rule = false;
        if self.is_ident(0) && *self.peek_at(1) == Tok::Colon {
            name = Some(self.ident("a name")?);
            self.advance();
            is_rule = true;
        }
        // A word that is followed by another word is a modifier or a rule name.
        while self.is_ident(0) && self.is_ident(1) {
            let word = self.ident("a name")?;
            is_rule = true;
            match word.text.as_str() {
                "public" => {}
                "delete" | "update" | "next" if modifier == Modifier::None => {
                    modifier = match word.text.as_str() {
                        "delete" => Modifier::Delete,
                        "update" => Modifier::Update,
                        _ => Modifier::Next,
                    }
                }
                _ if name.is_none() && modifier == Modifier::None => {
                    name = Some(word);
                    bare_name = true;
                }
                _ => {
                    let message = format!("unexpected `{}` before the head of a rule", word.text);
                    let diag = Diagnostic::error(code::SYNTAX, &word.span, message);
                    return self.fail(
                        diag.hint("the syntax is: [name:] [delete | update | next] head :- body;"),
                    );
                }
            }
        }
        let head = self.atom()?;
        let is_fact = *self.peek() == Tok::Semi;
        if is_fact && !is_rule {
            self.advance();
            return Ok(Item::Fact(head));
        }
        if !self.eat(&Tok::If) {
            return self.expected(if is_rule { "`:-`" } else { "`:-` or `;`" });
        }
        let body = self.body()?;
        self.expect(&Tok::Semi)?;
        let span = self.span_from(start);
        Ok(Item::Rule(Rule {
            name,
            bare_name,
            modifier,
            head,
            body,
            span,
        }))
    }

    /// `rel(args)`, `rel#insert(args)`.
    pub(super) fn atom(&mut self) -> Parse<Atom> {
        let start = self.here();
        let rel = self.relation_name()?;
        let mut edge = None;
        if self.eat(&Tok::Hash) {
            edge = Some(if self.eat_word("insert") {
                true
            } else if self.eat_word("delete") {
                false
            } else {
                return self.expected("`insert` or `delete`");
            });
        }
        if *self.peek() == Tok::Dot {
            return self.java_call(start);
        }
        self.expect(&Tok::LParen)?;
        let args = list(self, &Tok::RParen, Parser::arg)?;
        Ok(Atom {
            rel,
            edge,
            args,
            span: self.span_from(start),
        })
    }

    pub(super) fn java_call<T>(&mut self, start: usize) -> Parse<T> {
        while (*self.peek() == Tok::Dot || self.is_ident(0)) && *self.peek() != Tok::Eof {
            self.advance();
        }
        let span = self.span_from(start);
        let diag = Diagnostic::error(code::FOREIGN_CODE, &span, "Java calls are not supported");
        self.fail(diag.hint("use a built-in function, or define one with `fn`"))
    }

    /// An argument: `X`, `@X`, `Col: X`, `Col += X`, `count<X>`.
    pub(super) fn arg(&mut self) -> Parse<Arg> {
        let start = self.here();
        let mut at = self.eat_location();
        let mut name = None;
        let mut add = false;
        let mut negative = false;
        if self.is_ident(0) {
            match self.peek_at(1) {
                Tok::Colon => {}
                Tok::PlusEq => add = true,
                // `Col:-1`
                Tok::If => negative = true,
                _ => {}
            }
            if add || negative || *self.peek_at(1) == Tok::Colon {
                name = Some(self.ident("a column")?);
                self.advance();
                at = self.eat_location() || at;
            }
        }
        let value = if add {
            ArgValue::Add(self.expr()?)
        } else if negative {
            let from = self.here();
            let inner = self.unary()?;
            ArgValue::Expr(self.negate(inner, from)?)
        } else {
            match self.expr()? {
                Expr {
                    kind: ExprKind::Aggregate(op, args),
                    span,
                    ..
                } => ArgValue::Agg(Agg { op, args, span }),
                e => ArgValue::Expr(e),
            }
        };
        Ok(Arg {
            name,
            at,
            value,
            span: self.span_from(start),
        })
    }

    /// Consumes an `@` that marks a location. `@"host:1"` is a literal instead.
    fn eat_location(&mut self) -> bool {
        *self.peek() == Tok::At && !matches!(self.peek_at(1), Tok::Str(_)) && self.eat(&Tok::At)
    }

    /// `count<` and the like.
    pub(super) fn aggregate_ahead(&self) -> Option<AggOp> {
        let Tok::Ident(name) = self.peek() else {
            return None;
        };
        let op = aggregate_named(name)?;
        (*self.peek_at(1) == Tok::Lt).then_some(op)
    }

    /// An aggregate in an expression. One with terms in braces becomes a variable and a term of the enclosing body.
    pub(super) fn aggregate_value(&mut self, op: AggOp) -> Parse<Expr> {
        let start = self.here();
        let earlier = std::mem::take(&mut self.subqueries);
        let agg = self.aggregate(op)?;
        if !self.eat(&Tok::LBrace) {
            self.subqueries.splice(..0, earlier);
            return self.made(ExprKind::Aggregate(agg.op, agg.args), start);
        }
        let body = self.nested(Parser::body)?;
        self.expect(&Tok::RBrace)?;
        // No source can spell a name with a dot.
        let name = format!("_subquery.{start}");
        let var = Ident::new(name.clone(), self.span_from(start));
        self.subqueries = earlier;
        self.subqueries.push(Term::Agg { var, agg, body });
        self.made(ExprKind::Var(name), start)
    }

    /// `count<X>`, from its name on.
    fn aggregate(&mut self, op: AggOp) -> Parse<Agg> {
        let (start, is_median) = (self.here(), self.is_word(0, "median"));
        self.advance();
        self.expect(&Tok::Lt)?;
        if op == AggOp::Count && *self.peek() == Tok::Star {
            self.advance();
            self.expect(&Tok::Gt)?;
            return Ok(Agg {
                op: AggOp::CountAll,
                args: Vec::new(),
                span: self.span_from(start),
            });
        }
        // A comparison needs parentheses here, because `>` closes the aggregate.
        let mut args = list(self, &Tok::Gt, Parser::sum)?;
        let span = self.span_from(start);
        let wanted = match op {
            AggOp::ArgMin | AggOp::ArgMax | AggOp::Top | AggOp::Least => 2,
            AggOp::Percentile if !is_median => 2,
            _ => 1,
        };
        if args.len() != wanted {
            let wanted = plural(wanted, "argument");
            let message = format!("this aggregate takes {wanted}, not {}", args.len());
            return self.fail(Diagnostic::error(code::FUNCTION_ARITY, &span, message));
        }
        if is_median {
            args.insert(0, Expr::new(ExprKind::Const(Value::Int(50)), &span));
        }
        if let (AggOp::Percentile, Some(percent)) = (op, args.first())
            && !matches!(&percent.kind, ExprKind::Const(p) if p.percentile_rank(1).is_some())
        {
            let message = "the first argument of percentile must be a literal from 0 to 100";
            let diag = Diagnostic::error(code::TYPE_OF_OPERANDS, &percent.span, message);
            return self.fail(diag.hint("write percentile<95, X> or percentile<99.9, X>"));
        }
        Ok(Agg { op, args, span })
    }

    /// Parses comma-separated terms.
    pub(super) fn body(&mut self) -> Parse<Vec<Term>> {
        let mut terms = vec![self.term()?];
        while self.eat(&Tok::Comma) {
            terms.push(self.term()?);
        }
        terms.append(&mut self.subqueries);
        terms.shrink_to_fit();
        match self.peek() {
            Tok::Semi | Tok::RBrace | Tok::Eof | Tok::If => Ok(terms),
            Tok::Eq => {
                let diag = Diagnostic::error(
                    code::SINGLE_EQUALS,
                    &self.token_span(),
                    "`=` is not an operator",
                );
                self.fail(diag.hint("use == to compare, or := to assign"))
            }
            Tok::Dot if self.is_ident(1) => self.java_call(self.here()),
            Tok::Ident(word) if ["and", "or"].contains(&word.to_ascii_lowercase().as_str()) => {
                let message = format!("`{word}` is not an operator");
                let diag = Diagnostic::error(code::SYNTAX, &self.token_span(), message);
                self.fail(diag.hint(
                    "a comma means \"and\"; for \"or\", use || or two rules with the same head",
                ))
            }
            _ => self.expected("`,` or the end of the body"),
        }
    }

    fn term(&mut self) -> Parse<Term> {
        if (self.is_word(0, "notin") || self.is_word(0, "not")) && self.is_ident(1) {
            self.advance();
            return self.atom().map(Term::Not);
        }
        if self.is_ident(0) && *self.peek_at(1) == Tok::Assign {
            return self.assignment();
        }
        if self.is_ident(0) && *self.peek_at(1) == Tok::Comma && self.element_ahead() {
            let pos = self.ident("a variable")?;
            self.advance();
            let item = self.primary()?;
            self.advance();
            return Ok(Term::Unnest {
                pos: Some(pos),
                item,
                list: self.expr()?,
            });
        }
        if self.atom_ahead() {
            return self.atom().map(Term::Atom);
        }
        let expr = self.expr()?;
        if self.eat_word("in") {
            return Ok(Term::Unnest {
                pos: None,
                item: expr,
                list: self.expr()?,
            });
        }
        if *self.peek() == Tok::Assign {
            return self.matching(expr);
        }
        Ok(Term::Test(expr))
    }

    /// Parses the rest of `[A, B] := e` after the pattern.
    fn matching(&mut self, pattern: Expr) -> Parse<Term> {
        if !matches!(
            pattern.kind,
            ExprKind::List(_) | ExprKind::Open(_) | ExprKind::Call(..)
        ) {
            return self.expected("`,` or the end of the body");
        }
        self.advance();
        Ok(Term::Match(pattern, self.expr()?))
    }

    /// Whether `I,` starts the term `I, X in L`.
    fn element_ahead(&self) -> bool {
        let open = match self.peek_at(2) {
            Tok::LBracket => 2,
            Tok::Ident(_) if *self.peek_at(3) == Tok::LParen => 3,
            Tok::Ident(_) => return self.is_word(3, "in"),
            _ => return false,
        };
        self.after_brackets(self.at + open)
            .is_some_and(|t| matches!(&t.tok, Tok::Ident(word) if word == "in"))
    }

    /// The token after the matching closing bracket, within the statement.
    fn after_brackets(&self, open: usize) -> Option<&Token> {
        let mut depth = 0_usize;
        for (at, token) in self.tokens.iter().enumerate().skip(open) {
            match &token.tok {
                Tok::Semi | Tok::Eof => return None,
                _ if depth == 0 && at > open => return Some(token),
                Tok::LParen | Tok::LBracket | Tok::LBrace => depth += 1,
                Tok::RParen | Tok::RBracket | Tok::RBrace => depth = depth.saturating_sub(1),
                _ => {}
            }
        }
        None
    }

    fn assignment(&mut self) -> Parse<Term> {
        let var = self.ident("a variable")?;
        self.advance();
        let value = self.expr()?;
        let is_value = |term: &mut Term| matches!((term, &value.kind), (Term::Agg { var, .. }, ExprKind::Var(name)) if var.text == *name);
        if let Some(Term::Agg { agg, body, .. }) = self.subqueries.pop_if(is_value) {
            return Ok(Term::Agg { var, agg, body });
        }
        if matches!(value.kind, ExprKind::Aggregate(..)) {
            let diag = Diagnostic::error(
                code::MISPLACED_AGGREGATE,
                &value.span,
                "an aggregate in a body must be followed by terms in braces",
            );
            return self.fail(diag.hint("write N := count<X> { terms }"));
        }
        Ok(Term::Assign(var, value))
    }

    /// Whether an atom follows, as opposed to an expression such as `size(L) > 3`.
    fn atom_ahead(&self) -> bool {
        if !self.is_ident(0) {
            return false;
        }
        let open = match self.peek_at(1) {
            Tok::LParen => self.at + 1,
            Tok::Path | Tok::Hash => return true,
            _ => return false,
        };
        self.after_brackets(open)
            .is_none_or(|token| !continues_expression(&token.tok))
    }

    pub(super) fn negate(&mut self, inner: Expr, start: usize) -> Parse<Expr> {
        self.made(ExprKind::Unary(UnaryOp::Neg, Box::new(inner)), start)
    }
}

fn continues_expression(tok: &Tok) -> bool {
    match tok {
        Tok::Ident(word) => word == "in" || word == "with",
        Tok::LBracket | Tok::Assign | Tok::Question | Tok::Eq => true,
        _ => operator(tok).is_some(),
    }
}

pub(crate) fn aggregate_named(name: &str) -> Option<AggOp> {
    Some(match name {
        "count" => AggOp::Count,
        "sum" => AggOp::Sum,
        "avg" => AggOp::Avg,
        "min" => AggOp::Min,
        "max" => AggOp::Max,
        "list" => AggOp::List,
        "set" => AggOp::Set,
        "any" => AggOp::Any,
        "argmin" => AggOp::ArgMin,
        "argmax" => AggOp::ArgMax,
        "top" => AggOp::Top,
        "least" => AggOp::Least,
        "median" | "percentile" => AggOp::Percentile,
        _ => return None,
    })
}
