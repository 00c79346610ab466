//! Parses declarations, including the legacy syntax of JOL and C4.

use super::{Parse, Parser, list};
use crate::ast::{
    ColumnDecl, Decl, DeclKind, EXISTING_WORDS, Function, FunctionBody, Ident, Item, Key,
};
use crate::diag::{Diagnostic, code};
use crate::ir::{Lattice, Span, Type};
use crate::lexer::Tok;

const MS: u64 = 1_000_000;

struct ColumnType {
    ty: Type,
    named: Option<Ident>,
    lattice: Option<Lattice>,
}

impl ColumnType {
    fn plain(ty: Type) -> ColumnType {
        ColumnType {
            ty,
            named: None,
            lattice: None,
        }
    }

    fn merging(ty: Type, lattice: Lattice) -> ColumnType {
        ColumnType {
            lattice: Some(lattice),
            ..ColumnType::plain(ty)
        }
    }

    fn column(self, name: Ident, location: bool) -> ColumnDecl {
        let ColumnType { ty, named, lattice } = self;
        ColumnDecl {
            name,
            ty,
            named,
            lattice,
            location,
        }
    }
}

impl Parser {
    /// Parses a statement. Returns `None` if it has no effect (`program p;` or a lone `;`).
    pub(super) fn item(&mut self) -> Parse<Option<Item>> {
        if self.eat(&Tok::Semi) {
            return Ok(None);
        }
        let start = self.here();
        let Tok::Ident(word) = self.peek().clone() else {
            return self.expected("a statement");
        };
        let parens = *self.peek_at(1) == Tok::LParen;
        let named = self.is_ident(1);
        let item = match word.as_str() {
            "program" if named => {
                self.advance();
                self.relation_name()?;
                None
            }
            "include" if matches!(self.peek_at(1), Tok::Str(_)) => Some(self.include(start)?),
            "import" if named => return self.import(),
            "table" | "view" | "event" if named => Some(Item::Relation(self.declaration(start)?)),
            "timer" if named => Some(Item::Relation(self.timer(start)?)),
            "event" | "define" if parens => Some(Item::Relation(self.original_declaration(start)?)),
            "timer" if parens => Some(Item::Relation(self.original_timer(start)?)),
            "watch" if parens => Some(self.watch()?),
            "invariant" if named => Some(self.invariant(start)?),
            "const" if named => Some(self.constant_item()?),
            "fn" if named => Some(self.function(start)?),
            "words" if named => Some(self.words()?),
            "alias" if named && *self.peek_at(2) == Tok::Eq => Some(self.alias()?),
            "record" if named => Some(self.record()?),
            "table" | "view" | "event" | "timer" | "define" | "watch" | "invariant" | "program"
            | "include"
                if !matches!(self.peek_at(1), Tok::Colon | Tok::Path) =>
            {
                self.advance();
                return self.expected(if word == "include" {
                    "a path in quotes"
                } else {
                    "a name"
                });
            }
            _ => return self.rule_or_fact().map(Some),
        };
        self.expect(&Tok::Semi)?;
        Ok(item)
    }

    fn include(&mut self, start: usize) -> Parse<Item> {
        self.advance();
        let Tok::Str(path) = self.peek().clone() else {
            return self.expected("a path in quotes");
        };
        self.advance();
        let prefix = self.eat_word("as").then(|| self.ident("a name"));
        let prefix = prefix.transpose()?;
        Ok(Item::Include {
            path,
            prefix,
            span: self.span_from(start),
        })
    }

    fn import(&mut self) -> Parse<Option<Item>> {
        let start = self.here();
        while !matches!(self.peek(), Tok::Semi | Tok::Eof) {
            self.advance();
        }
        let span = self.span_from(start);
        self.eat(&Tok::Semi);
        self.report(
            Diagnostic::error(code::FOREIGN_CODE, &span, "Java imports are not supported")
                .hint("remove the import and use built-in functions"),
        );
        Ok(None)
    }

    /// `const NAME = value`
    fn constant_item(&mut self) -> Parse<Item> {
        self.advance();
        let name = self.ident("a name")?;
        self.expect(&Tok::Eq)?;
        let value = self.expr()?;
        Ok(Item::Const { name, value })
    }

    /// `fn f(A, B) = value`, `fn f(A, B) :- terms`
    fn function(&mut self, start: usize) -> Parse<Item> {
        self.advance();
        let name = self.ident("a name")?;
        self.expect(&Tok::LParen)?;
        let params = list(self, &Tok::RParen, |p| p.ident("a parameter"))?;
        let body = if self.eat(&Tok::If) {
            FunctionBody::Terms(self.body()?)
        } else if self.eat(&Tok::Eq) {
            FunctionBody::Value(self.expr()?)
        } else {
            return self.expected("`= expression` or `:- body`");
        };
        Ok(Item::Function(Function {
            name,
            params,
            body,
            span: self.span_from(start),
        }))
    }

    /// `words kind = file | dir`, `words kind += symlink`
    fn words(&mut self) -> Parse<Item> {
        self.advance();
        let name = self.ident("a name")?;
        let (mut words, span) = (Vec::new(), self.token_span());
        if self.eat(&Tok::PlusEq) {
            let text = EXISTING_WORDS.to_owned();
            words.push(Ident { text, span });
        } else {
            self.expect(&Tok::Eq)?;
        }
        words.push(self.ident("an enumeration value")?);
        while self.eat(&Tok::Pipe) {
            words.push(self.ident("an enumeration value")?);
        }
        Ok(Item::Words { name, words })
    }

    /// `alias loan = delegation`, `alias Badge = session.CertId`
    fn alias(&mut self) -> Parse<Item> {
        self.advance();
        let name = self.ident("a name")?;
        self.expect(&Tok::Eq)?;
        let rel = self.ident("a relation")?;
        let column = self.eat(&Tok::Dot).then(|| self.ident("a column"));
        let column = column.transpose()?;
        Ok(Item::Alias { name, rel, column })
    }

    /// `record caller(Uid: int, Groups: list)`
    fn record(&mut self) -> Parse<Item> {
        self.advance();
        let name = self.ident("a name")?;
        self.expect(&Tok::LParen)?;
        let fields = list(self, &Tok::RParen, Parser::column)?;
        Ok(Item::Record { name, fields })
    }

    /// `table t(A: int, B: string) keys(A) volatile`, and the same for views and events.
    fn declaration(&mut self, start: usize) -> Parse<Decl> {
        let kind = match self.ident("a declaration")?.text.as_str() {
            "table" => DeclKind::Table,
            "view" => DeclKind::View,
            _ => DeclKind::Event,
        };
        let name = self.ident("a name")?;
        self.expect(&Tok::LParen)?;
        let columns = list(self, &Tok::RParen, Parser::column)?;
        let mut decl = self.decl(kind, name, columns, start);
        loop {
            if self.is_word(0, "keys") && *self.peek_at(1) == Tok::LParen {
                decl.keys = Some(self.keys()?);
            } else if self.is_word(0, "index") && *self.peek_at(1) == Tok::LParen {
                decl.indexes.push(self.keys()?);
            } else if self.eat_word("replicated") {
                if !self.eat_word("by") {
                    return self.expected("`by` and the name of an event");
                }
                decl.replicated_by = Some(self.relation_name()?);
            } else if ["volatile", "kept", "lazy", "eager"]
                .iter()
                .any(|w| self.is_word(0, w))
            {
                let flag = self.ident("a modifier")?;
                decl.flags.push(flag);
            } else {
                break;
            }
        }
        decl.span = self.span_from(start);
        Ok(decl)
    }

    /// A declaration without keys or modifiers, which ends at the last consumed token.
    fn decl(&self, kind: DeclKind, name: Ident, columns: Vec<ColumnDecl>, start: usize) -> Decl {
        Decl {
            kind,
            name,
            columns,
            keys: None,
            indexes: Vec::new(),
            replicated_by: None,
            flags: Vec::new(),
            original: false,
            span: self.span_from(start),
        }
    }

    fn column(&mut self) -> Parse<ColumnDecl> {
        let location = self.eat(&Tok::At);
        let name = self.ident("the name of a column")?;
        if name.text == "_" {
            let diag =
                Diagnostic::error(code::RESERVED, &name.span, "`_` is not a valid column name");
            return self.fail(diag);
        }
        if !self.eat(&Tok::Colon) {
            return self.expected("`:` and a type");
        }
        let location = self.eat(&Tok::At) || location;
        Ok(self.column_type()?.column(name, location))
    }

    fn column_type(&mut self) -> Parse<ColumnType> {
        let name = self.ident("a type")?;
        let lattice = match name.text.as_str() {
            "or" => return Ok(ColumnType::merging(Type::Bool, Lattice::Or)),
            "and" => return Ok(ColumnType::merging(Type::Bool, Lattice::And)),
            "max" => Lattice::Max,
            "min" => Lattice::Min,
            "set" => Lattice::Set,
            _ => return Ok(self.type_named(name)),
        };
        let mut ty = ColumnType::merging(Type::Any, lattice);
        if self.eat(&Tok::Lt) {
            ty = self.element_type()?;
            ty.lattice = Some(lattice);
            self.expect(&Tok::Gt)?;
        }
        if lattice == Lattice::Set {
            ty.ty = Type::List;
        }
        Ok(ty)
    }

    /// The type in `max<..>`: a name, or `[A, B]` for a list. The names in brackets are only documentation.
    fn element_type(&mut self) -> Parse<ColumnType> {
        if self.eat(&Tok::LBracket) {
            list(self, &Tok::RBracket, |p| p.ident("a name"))?;
            return Ok(ColumnType::plain(Type::List));
        }
        let name = self.ident("a type")?;
        Ok(self.type_named(name))
    }

    fn type_named(&mut self, name: Ident) -> ColumnType {
        // A qualified Java name, such as java.lang.Integer.
        while *self.peek() == Tok::Dot && self.is_ident(1) {
            self.advance();
            self.advance();
        }
        match built_in_type(&name.text) {
            Some(ty) => ColumnType::plain(ty),
            None => ColumnType {
                named: Some(name),
                ..ColumnType::plain(Type::Any)
            },
        }
    }

    fn keys(&mut self) -> Parse<Vec<Key>> {
        self.advance();
        self.expect(&Tok::LParen)?;
        list(self, &Tok::RParen, |p| match p.peek() {
            Tok::Int(i) => {
                let key = Key::Position(*i, p.token_span());
                p.advance();
                Ok(key)
            }
            _ => p.ident("the name of a column").map(Key::Name),
        })
    }

    /// `define(t, keys(0, 1), {int, string})` and `event(e, {int})`.
    fn original_declaration(&mut self, start: usize) -> Parse<Decl> {
        let kind = match self.is_word(0, "event") {
            true => DeclKind::Event,
            false => DeclKind::Define,
        };
        self.advance();
        self.expect(&Tok::LParen)?;
        let name = self.relation_name()?;
        self.expect(&Tok::Comma)?;
        let mut keys = None;
        if self.is_word(0, "keys") {
            keys = Some(self.keys()?);
            self.expect(&Tok::Comma)?;
        }
        self.expect(&Tok::LBrace)?;
        let mut position = 0;
        let columns = list(self, &Tok::RBrace, |p| {
            let column = p.original_column(position);
            position += 1;
            column
        })?;
        self.expect(&Tok::RParen)?;
        Ok(Decl {
            keys,
            original: true,
            ..self.decl(kind, name, columns, start)
        })
    }

    fn original_column(&mut self, position: usize) -> Parse<ColumnDecl> {
        let location = self.eat(&Tok::At);
        let mut name = Ident::new(format!("c{position}"), self.token_span());
        if self.is_ident(0) && *self.peek_at(1) == Tok::Colon {
            name = self.ident("a column")?;
            self.advance();
        }
        if self.is_word(0, "java") {
            while self.is_ident(0) && *self.peek_at(1) == Tok::Dot {
                self.advance();
                self.advance();
            }
        }
        Ok(self.column_type()?.column(name, location))
    }

    /// `timer t(500ms)`.
    fn timer(&mut self, start: usize) -> Parse<Decl> {
        self.advance();
        let name = self.ident("a name")?;
        self.expect(&Tok::LParen)?;
        let period = match self.peek().clone() {
            Tok::Duration(ns) | Tok::Int(ns) => ns,
            _ => return self.expected("a period such as 500ms"),
        };
        let at = self.token_span();
        self.advance();
        self.expect(&Tok::RParen)?;
        self.timer_decl(name, period, &at, false, start)
    }

    /// `timer(t, 1000)` and `timer(t, physical, 1000, infinity, 0)`; a plain number is in ms.
    fn original_timer(&mut self, start: usize) -> Parse<Decl> {
        self.advance();
        self.expect(&Tok::LParen)?;
        let name = self.relation_name()?;
        self.expect(&Tok::Comma)?;
        if self.is_ident(0) {
            let kind = self.ident("the kind of the timer")?;
            if kind.text != "physical" {
                let message = format!("{} timers are not supported", kind.text);
                let diag = Diagnostic::error(code::BAD_TIMER, &kind.span, message);
                return self.fail(diag.hint("use `physical`"));
            }
            self.expect(&Tok::Comma)?;
        }
        let at = self.token_span();
        let period = match self.peek().clone() {
            Tok::Duration(ns) => ns,
            Tok::Int(ms) => ms.saturating_mul(MS),
            _ => return self.expected("a period in ms"),
        };
        self.advance();
        if self.eat(&Tok::Comma) && !self.eat_word("infinity") {
            return self.timer_limit("a timer's lifetime must be infinity");
        }
        if self.eat(&Tok::Comma) && !self.eat(&Tok::Int(0)) {
            return self.timer_limit("a timer's initial delay must be 0");
        }
        self.expect(&Tok::RParen)?;
        self.timer_decl(name, period, &at, true, start)
    }

    fn timer_limit<T>(&mut self, message: &str) -> Parse<T> {
        let diag = Diagnostic::error(code::BAD_TIMER, &self.token_span(), message);
        self.fail(diag)
    }

    fn timer_decl(
        &mut self,
        name: Ident,
        period: u64,
        at: &Span,
        original: bool,
        start: usize,
    ) -> Parse<Decl> {
        let ns = match i64::try_from(period) {
            Ok(ns) if ns > 0 => ns,
            _ => {
                return self.fail(Diagnostic::error(
                    code::BAD_TIMER,
                    at,
                    "a timer's period must be between 1 and 2^63 - 1 nanoseconds",
                ));
            }
        };
        let now = Ident::new("Now", name.span.clone());
        let columns = vec![ColumnType::plain(Type::Int).column(now, false)];
        Ok(Decl {
            original,
            ..self.decl(DeclKind::Timer(ns), name, columns, start)
        })
    }

    fn watch(&mut self) -> Parse<Item> {
        self.advance();
        self.expect(&Tok::LParen)?;
        let rel = self.relation_name()?;
        let rel = if self.eat(&Tok::Hash) {
            let edge = self.ident("insert or delete")?;
            let text = format!("{}#{}", rel.text, edge.text);
            let span = self.span_of(rel.span.range.start..edge.span.range.end);
            Ident::new(text, span)
        } else {
            rel
        };
        let flags = if self.eat(&Tok::Comma) {
            Some(self.ident("watch flags")?)
        } else {
            None
        };
        self.expect(&Tok::RParen)?;
        Ok(Item::Watch { rel, flags })
    }

    fn invariant(&mut self, start: usize) -> Parse<Item> {
        self.advance();
        let name = self.ident("a name")?;
        self.expect(&Tok::LParen)?;
        let args = list(self, &Tok::RParen, Parser::arg)?;
        self.expect(&Tok::If)?;
        let body = self.body()?;
        Ok(Item::Invariant {
            name,
            args,
            body,
            span: self.span_from(start),
        })
    }
}

/// Whether the name is a built-in column type.
pub fn is_type(name: &str) -> bool {
    built_in_type(name).is_some() || ["or", "and", "max", "min", "set"].contains(&name)
}

fn built_in_type(name: &str) -> Option<Type> {
    Some(match name {
        "bool" | "Boolean" => Type::Bool,
        "int" | "int2" | "int4" | "int8" | "long" | "Integer" | "Long" | "Short" => Type::Int,
        "float" | "double" | "Float" | "Double" => Type::Float,
        "string" | "text" | "String" => Type::Str,
        "bytes" => Type::Bytes,
        "addr" => Type::Addr,
        "list" => Type::List,
        "any" | "Object" => Type::Any,
        _ => return None,
    })
}
