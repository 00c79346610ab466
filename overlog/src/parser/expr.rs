//! Expressions, by precedence: `?:`, `||`, `&&`, equality, order, `+ -`, `* / %`, unary, indexing.

use super::{Parse, Parser, list};
use crate::ast::{Expr, ExprKind, Ident};
use crate::diag::{Diagnostic, code};
use crate::ir::{BinaryOp, UnaryOp};
use crate::lexer::Tok;
use crate::value::Value;

/// The precedence of `+`, the lowest allowed in an aggregate's angle brackets.
const SUM: u8 = 5;

/// The magnitude of `i64::MIN`.
const MIN_MAGNITUDE: u64 = 1 << 63;

impl Parser {
    pub(super) fn expr(&mut self) -> Parse<Expr> {
        self.nested(|p| {
            let start = p.here();
            let cond = p.binary(1)?;
            if !p.eat(&Tok::Question) {
                return Ok(cond);
            }
            let yes = p.expr()?;
            // `c ? a :-1`
            let negative = *p.peek() == Tok::If;
            if !p.eat(&Tok::If) {
                p.expect(&Tok::Colon)?;
            }
            let from = p.here();
            let mut no = p.expr()?;
            if negative {
                no = p.negate(no, from)?;
            }
            let kind = ExprKind::Cond(Box::new(cond), Box::new(yes), Box::new(no));
            p.made(kind, start)
        })
    }

    /// Parses an additive expression, such as an aggregate's argument.
    pub(super) fn sum(&mut self) -> Parse<Expr> {
        self.nested(|p| p.binary(SUM))
    }

    fn binary(&mut self, least: u8) -> Parse<Expr> {
        let start = self.here();
        let mut left = self.unary()?;
        while let Some((op, precedence)) = operator(self.peek()).filter(|(_, p)| *p >= least) {
            self.advance();
            let right = self.nested(|p| p.binary(precedence + 1))?;
            let kind = ExprKind::Binary(op, Box::new(left), Box::new(right));
            left = self.made(kind, start)?;
        }
        Ok(left)
    }

    pub(super) fn unary(&mut self) -> Parse<Expr> {
        let start = self.here();
        if let (Tok::Minus, Tok::Int(magnitude) | Tok::Duration(magnitude)) =
            (self.peek(), self.peek_at(1).clone())
        {
            self.advance();
            self.advance();
            let value = 0_i64.checked_sub_unsigned(magnitude).unwrap_or(i64::MIN);
            let literal = self.constant(Value::Int(value), start);
            return self.postfix(literal, start);
        }
        let op = match self.peek() {
            Tok::Minus => UnaryOp::Neg,
            Tok::Not => UnaryOp::Not,
            _ => {
                let inner = self.primary()?;
                return self.postfix(inner, start);
            }
        };
        self.advance();
        let inner = self.nested(Parser::unary)?;
        self.made(ExprKind::Unary(op, Box::new(inner)), start)
    }

    /// `e[i]`, `e.Field`, `e with { Field: a }`
    fn postfix(&mut self, mut expr: Expr, start: usize) -> Parse<Expr> {
        loop {
            let kind = if self.eat(&Tok::LBracket) {
                let index = self.expr()?;
                self.expect(&Tok::RBracket)?;
                ExprKind::Index(Box::new(expr), Box::new(index))
            } else if *self.peek() == Tok::Dot {
                if !self.is_ident(1) || self.java_ahead() {
                    return self.java_call(start);
                }
                self.advance();
                ExprKind::Field(Box::new(expr), self.ident("a field")?)
            } else if self.is_word(0, "with") && *self.peek_at(1) == Tok::LBrace {
                self.advance();
                self.advance();
                let fields = list(self, &Tok::RBrace, |p| match p.field_name()? {
                    (Some(name), value) => Ok((name, value)),
                    (None, _) => p.expected("a field and its value, `Field: e`"),
                })?;
                ExprKind::With(Box::new(expr), fields)
            } else {
                return Ok(expr);
            };
            expr = self.made(kind, start)?;
        }
    }

    /// Whether a Java-style method call follows.
    fn java_ahead(&self) -> bool {
        let mut at = 0;
        while *self.peek_at(at) == Tok::Dot && self.is_ident(at + 1) {
            at += 2;
        }
        *self.peek_at(at) == Tok::LParen
    }

    /// `e`, `Field: e`
    fn field_name(&mut self) -> Parse<(Option<Ident>, Expr)> {
        // `Field:-1`
        let negative = *self.peek_at(1) == Tok::If;
        if !self.is_ident(0) || !negative && *self.peek_at(1) != Tok::Colon {
            return Ok((None, self.expr()?));
        }
        let name = self.ident("a field")?;
        self.advance();
        let start = self.here();
        if !negative {
            return Ok((Some(name), self.expr()?));
        }
        let inner = self.unary()?;
        Ok((Some(name), self.negate(inner, start)?))
    }

    /// Builds an expression that ends at the last consumed token, and checks its depth.
    pub(super) fn made(&mut self, kind: ExprKind, start: usize) -> Parse<Expr> {
        let expr = Expr::new(kind, &self.span_from(start));
        if expr.depth > super::MAX_DEPTH {
            return self.too_deep(expr.span);
        }
        Ok(expr)
    }

    fn constant(&mut self, value: Value, start: usize) -> Expr {
        Expr::new(ExprKind::Const(value), &self.span_from(start))
    }

    pub(super) fn primary(&mut self) -> Parse<Expr> {
        let start = self.here();
        let span = self.token_span();
        if let Some(op) = self.aggregate_ahead() {
            return self.aggregate_value(op);
        }
        let value = match self.peek().clone() {
            Tok::Ident(name) => return self.name(&name),
            Tok::Int(magnitude) | Tok::Duration(magnitude) if magnitude >= MIN_MAGNITUDE => {
                self.report(Diagnostic::error(
                    code::BAD_NUMBER,
                    &span,
                    format!("`{magnitude}` does not fit in a 64-bit int"),
                ));
                Value::Int(0)
            }
            Tok::Int(magnitude) | Tok::Duration(magnitude) => {
                Value::Int(i64::try_from(magnitude).unwrap_or(i64::MAX))
            }
            Tok::Float(x) => Value::float(x),
            Tok::Str(s) => Value::str(s),
            Tok::Bytes(b) => Value::bytes(b),
            Tok::At if matches!(self.peek_at(1), Tok::Str(_)) => {
                self.advance();
                let Tok::Str(s) = self.peek().clone() else {
                    return self.expected("an address");
                };
                Value::addr(s)
            }
            Tok::At => {
                let diag = Diagnostic::error(
                    code::BAD_LOCATION,
                    &span,
                    "`@` must precede a location argument or a quoted address",
                );
                return self.fail(diag.hint("write an address as @\"host:port\""));
            }
            Tok::LParen => {
                self.advance();
                let mut inner = self.expr()?;
                self.expect(&Tok::RParen)?;
                inner.span = self.span_from(start);
                return Ok(inner);
            }
            Tok::LBracket => {
                self.advance();
                return self.list_or_pattern(start);
            }
            _ => return self.expected("a value"),
        };
        self.advance();
        Ok(self.constant(value, start))
    }

    /// `a, b]` or `a, b, ..]`
    fn list_or_pattern(&mut self, start: usize) -> Parse<Expr> {
        let mut open = false;
        let items = list(self, &Tok::RBracket, |p| {
            open = p.eat(&Tok::Rest);
            match p.peek() {
                _ if !open => p.expr().map(Some),
                Tok::RBracket => Ok(None),
                _ => p.expected("`]` after `..`"),
            }
        })?;
        let items = items.into_iter().flatten().collect();
        let kind = if open {
            ExprKind::Open(items)
        } else {
            ExprKind::List(items)
        };
        self.made(kind, start)
    }

    fn name(&mut self, name: &str) -> Parse<Expr> {
        let start = self.here();
        let ident = self.ident("a value")?;
        let span = ident.span.clone();
        if self.eat(&Tok::LParen) {
            let args = list(self, &Tok::RParen, Parser::field_name)?;
            return self.made(ExprKind::Call(ident, args), start);
        }
        if *self.peek() == Tok::Dot && !is_variable(name) {
            return self.java_call(start);
        }
        let kind = match name {
            "_" => ExprKind::Any,
            "true" => ExprKind::Const(Value::Bool(true)),
            "false" => ExprKind::Const(Value::Bool(false)),
            "nan" => ExprKind::Const(Value::float(f64::NAN)),
            "inf" | "infinity" => ExprKind::Const(Value::float(f64::INFINITY)),
            "null" => {
                let diag = Diagnostic::error(code::BARE_NAME, &span, "null is not supported");
                return self.fail(diag.hint(
                    "use a value of the column's type, or test for a missing row with notin",
                ));
            }
            _ if is_variable(name) => ExprKind::Var(name.to_owned()),
            _ => ExprKind::Word(name.to_owned()),
        };
        Ok(Expr::new(kind, &span))
    }
}

/// Whether a name is spelled like a variable.
pub(crate) fn is_variable(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_uppercase() || c == '_')
}

/// Whether a name is valid for a constant: two or more uppercase letters, digits or `_`.
pub fn is_constant(name: &str) -> bool {
    let capitals = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    name.len() > 1
        && name.starts_with(|c: char| c.is_ascii_uppercase())
        && name.chars().all(capitals)
}

pub(super) fn operator(tok: &Tok) -> Option<(BinaryOp, u8)> {
    Some(match tok {
        Tok::Or => (BinaryOp::Or, 1),
        Tok::And => (BinaryOp::And, 2),
        Tok::EqEq => (BinaryOp::Eq, 3),
        Tok::Ne => (BinaryOp::Ne, 3),
        Tok::Lt => (BinaryOp::Lt, 4),
        Tok::Le => (BinaryOp::Le, 4),
        Tok::Gt => (BinaryOp::Gt, 4),
        Tok::Ge => (BinaryOp::Ge, 4),
        Tok::Plus => (BinaryOp::Add, SUM),
        Tok::Minus => (BinaryOp::Sub, SUM),
        Tok::Star => (BinaryOp::Mul, 6),
        Tok::Slash => (BinaryOp::Div, 6),
        Tok::Percent => (BinaryOp::Rem, 6),
        _ => return None,
    })
}
