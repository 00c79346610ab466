//! Inlines constants, enumeration values, functions and predicates.
//!
//! Each definition is expanded once and then copied to its call sites. Arguments replace parameters, and local
//! variables get names that no source can spell (`M` becomes `M.3` in the third call).

use super::Checker;
use super::constants::weight;
use super::scope::Builder;
use crate::ast::{self, Agg, Arg, ArgValue, Atom, Expr, ExprKind, FunctionBody, Ident, Item, Term};
use crate::definitions::Function;
use crate::diag::code;
use crate::ir::{AggOp, BinaryOp, Span, UnaryOp};
use crate::parser::{MAX_DEPTH, is_constant, is_variable};
use crate::value::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Limits on expression nodes: per statement, and copied in a whole program.
const MAX_SIZE: usize = 20_000;
const MAX_COPIED: usize = 1_000_000;
/// The limit on copies for a query, which is checked while a node waits.
const MAX_COPIED_IN_QUERY: usize = 40_000;

pub(super) struct Expander<'c, 'a, 'i> {
    c: &'c mut Checker<'a>,
    /// Definitions not yet expanded.
    todo: BTreeMap<&'i str, &'i Item>,
    /// The stack of definitions being expanded, for cycle detection.
    open: Vec<&'i str>,
    level: u32,
    /// Expression nodes in the current statement.
    size: usize,
    /// A size limit was exceeded and reported.
    stopped: bool,
    /// The number of calls inlined so far.
    calls: usize,
    copied: usize,
}

/// The variable substitution for one call.
struct Call<'f> {
    args: BTreeMap<&'f str, Expr>,
    number: usize,
    span: Span,
}

impl<'c, 'a, 'i> Expander<'c, 'a, 'i> {
    pub(super) fn new(c: &'c mut Checker<'a>) -> Expander<'c, 'a, 'i> {
        Expander {
            c,
            todo: BTreeMap::new(),
            open: Vec::new(),
            level: 0,
            size: 0,
            stopped: false,
            calls: 0,
            copied: 0,
        }
    }

    /// Expands all statements and removes the definitions. Each statement is freed as soon as it is expanded.
    pub(super) fn program(c: &mut Checker<'a>, mut items: Vec<Item>) -> Vec<Item> {
        let is_definition = |item: &mut Item| {
            matches!(
                item,
                Item::Const { .. } | Item::Function(_) | Item::Words { .. } | Item::Record { .. }
            )
        };
        let definitions = Vec::from_iter(items.extract_if(.., is_definition));
        let mut expander = Expander::new(c);
        expander.define_all(&definitions);
        items.iter_mut().for_each(|item| expander.item(item));
        items
    }

    fn define_all(&mut self, items: &'i [Item]) {
        self.c.define_types(items);
        for item in items {
            let (Item::Const { name, .. } | Item::Function(ast::Function { name, .. })) = item
            else {
                continue;
            };
            if self.todo.contains_key(name.text.as_str()) {
                let message = format!("{} is declared twice", name.text);
                self.c.error(code::DUPLICATE, &name.span, message);
            } else if self.c.may_define(name) {
                self.todo.insert(&name.text, item);
            }
        }
        for item in items {
            if let Item::Const { name, .. } | Item::Function(ast::Function { name, .. }) = item {
                self.define(&name.text);
            }
        }
    }

    fn item(&mut self, item: &mut Item) {
        // The helpers of a query share one limit.
        if !self.c.query {
            (self.size, self.stopped) = (0, false);
        }
        match item {
            Item::Rule(rule) => *rule = self.rule(rule),
            Item::Fact(atom) => *atom = self.atom(atom),
            Item::Invariant { args, body, .. } => {
                (*args, *body) = (self.args(args), self.terms(body))
            }
            _ => {}
        }
    }

    pub(super) fn rule(&mut self, rule: &ast::Rule) -> ast::Rule {
        ast::Rule {
            head: self.atom(&rule.head),
            body: self.terms(&rule.body),
            ..rule.clone()
        }
    }

    /// Expands a definition if it is still pending.
    fn define(&mut self, name: &str) {
        let Some((name, item)) = self.todo.remove_entry(name) else {
            return;
        };
        let span = match item {
            Item::Const { name, .. } | Item::Function(ast::Function { name, .. }) => &name.span,
            _ => return,
        };
        let outside = std::mem::take(&mut self.size);
        self.open.push(name);
        self.level += 1;
        if self.grows(0, self.level, span) {
            match item {
                Item::Const { name, value } => self.constant(name, value),
                Item::Function(function) => self.function(function),
                _ => {}
            }
        }
        self.level -= 1;
        self.open.pop();
        self.size = outside;
        self.stopped &= self.level > 0;
    }

    fn constant(&mut self, name: &Ident, value: &Expr) {
        if !is_constant(&name.text) {
            let message = format!("invalid constant name {}", name.text);
            let hint = "a constant name must be ALL_CAPS and at least two characters long";
            self.c.hinted(code::BAD_NAME, &name.span, message, hint);
            return;
        }
        let value = self.expr(value);
        let mut b = Builder::new(self.c);
        let e = b.expr(&value);
        let value = e.is_constant().then(|| b.constant(&e)).flatten();
        let constants = &mut self.c.defs_mut().constants;
        constants.insert(name.text.clone(), value);
    }

    fn function(&mut self, function: &ast::Function) {
        let mut params: Vec<String> = Vec::new();
        for param in &function.params {
            let text = &param.text;
            if !is_variable(text) || text == "_" || self.value_of(text, &param.span).is_some() {
                let message = format!("invalid parameter name {text}");
                let hint = "a parameter must be a variable, such as X, and not a constant or enumeration value";
                self.c.hinted(code::BAD_NAME, &param.span, message, hint);
            }
            if params.contains(text) {
                let message = format!("parameter {text} is declared twice");
                self.c.error(code::DUPLICATE, &param.span, message);
            }
            params.push(text.clone());
        }
        let body = match &function.body {
            FunctionBody::Value(e) => FunctionBody::Value(self.expr(e)),
            FunctionBody::Terms(terms) => FunctionBody::Terms(self.terms(terms)),
        };
        // Discard an oversized body so that callers do not multiply it. The error is already reported.
        let body = match self.stopped {
            true => FunctionBody::Value(Self::bad(&function.span)),
            false => body,
        };
        let nesting = match &body {
            FunctionBody::Value(_) => 0,
            FunctionBody::Terms(terms) => nesting(terms),
        };
        let done = Function {
            params,
            body,
            nesting,
            span: function.span.clone(),
        };
        let functions = &mut self.c.defs_mut().functions;
        functions.insert(function.name.text.clone(), Arc::new(done));
    }

    fn value_of(&mut self, name: &str, span: &Span) -> Option<ExprKind> {
        if self.c.defs.words.contains(name) {
            return Some(ExprKind::Const(Value::str(name)));
        }
        if !is_constant(name) {
            return None;
        }
        self.define(name);
        if self.circular(name, span) {
            return Some(ExprKind::Bad);
        }
        let value = self.c.defs.constants.get(name)?;
        if self.c.query {
            self.copied += value.as_ref().map_or(0, weight);
        }
        Some(value.clone().map_or(ExprKind::Bad, ExprKind::Const))
    }

    fn circular(&mut self, name: &str, span: &Span) -> bool {
        let circular = self.open.contains(&name);
        if circular {
            let path = self.open.join(" -> ");
            self.c.hinted(
                code::CIRCULAR,
                span,
                format!("{name} is defined in terms of itself"),
                format!("dependency chain: {path} -> {name}"),
            );
        }
        circular
    }

    /// Looks up a user-defined function. `Some(None)` means that the call is recursive.
    fn callee(&mut self, name: &Ident) -> Option<Option<Arc<Function>>> {
        self.define(&name.text);
        if self.circular(&name.text, &name.span) {
            return Some(None);
        }
        self.c.defs.functions.get(&name.text).cloned().map(Some)
    }

    fn bad(span: &Span) -> Expr {
        Expr::new(ExprKind::Bad, span)
    }

    /// Adds to the statement's size. Returns false if a size or depth limit is exceeded.
    fn grows(&mut self, size: usize, depth: u32, span: &Span) -> bool {
        self.size = self.size.saturating_add(size);
        let max_copied = if self.c.query {
            MAX_COPIED_IN_QUERY
        } else {
            MAX_COPIED
        };
        let full = self.size > MAX_SIZE || self.copied > max_copied;
        if !self.stopped && (full || depth > MAX_DEPTH) {
            self.stopped = true;
            let message = "the statement is too large after inlining functions and constants";
            self.c.hinted(
                code::TOO_DEEP,
                span,
                message,
                "assign subexpressions to variables with :=",
            );
        }
        !self.stopped
    }

    pub(super) fn expr(&mut self, e: &Expr) -> Expr {
        if !self.grows(1, self.level, &e.span) {
            return Self::bad(&e.span);
        }
        self.level += 1;
        let out = match &e.kind {
            ExprKind::Var(name) => match self.value_of(name, &e.span) {
                Some(kind) => Expr::new(kind, &e.span),
                None => e.clone(),
            },
            ExprKind::Word(name) => self.word(name, &e.span),
            ExprKind::Call(name, args) => {
                let args = args.iter().map(|(n, x)| (n.clone(), self.expr(x)));
                let args = args.collect();
                self.call(name, args, &e.span)
            }
            _ => e.map(|x| self.expr(x)),
        };
        self.level -= 1;
        if self.grows(0, out.depth, &e.span) {
            out
        } else {
            Self::bad(&e.span)
        }
    }

    fn word(&mut self, name: &str, span: &Span) -> Expr {
        if let Some(kind) = self.value_of(name, span) {
            return Expr::new(kind, span);
        }
        if !self.c.broken.contains(name) {
            let words = self.c.defs.words.iter().map(String::as_str);
            let hint = match super::nearest(name, words) {
                Some(near) => format!("did you mean {near}?"),
                None => "quote a string, capitalize a variable, or declare the value with `words`"
                    .to_owned(),
            };
            self.c.hinted(
                code::BARE_NAME,
                span,
                format!("unknown value `{name}`"),
                hint,
            );
        }
        Self::bad(span)
    }

    fn call(&mut self, name: &Ident, args: Vec<(Option<Ident>, Expr)>, span: &Span) -> Expr {
        let record = self.c.defs.records.iter().position(|r| r.name == name.text);
        if let Some(record) = record {
            return self.record(record, args, span);
        }
        let Some(function) = self.callee(name) else {
            return Expr::new(ExprKind::Call(name.clone(), args), span);
        };
        let args = self.by_position(args);
        let (Some(function), Some(args)) = (function, args) else {
            return Self::bad(span);
        };
        let FunctionBody::Value(body) = &function.body else {
            let message = format!("predicate {} cannot be used as a value", name.text);
            let hint = "call it as a separate term of the body, optionally after notin";
            self.c.hinted(code::NO_VALUE, span, message, hint);
            return Self::bad(span);
        };
        match self.bind(name, &function, args, span) {
            Some(call) => self.put(body, &call),
            None => Self::bad(span),
        }
    }

    fn by_position(&mut self, args: Vec<(Option<Ident>, Expr)>) -> Option<Vec<Expr>> {
        if let Some((Some(name), _)) = args.iter().find(|(name, _)| name.is_some()) {
            let message = "function arguments must be positional, not named";
            self.c.error(code::ARGUMENT_ORDER, &name.span, message);
            return None;
        }
        Some(args.into_iter().map(|(_, e)| e).collect())
    }

    fn bind<'f>(
        &mut self,
        name: &Ident,
        function: &'f Function,
        args: Vec<Expr>,
        span: &Span,
    ) -> Option<Call<'f>> {
        let params = &function.params;
        if args.len() != params.len() {
            let wanted = super::plural(params.len(), "argument");
            let message = format!("function {} takes {wanted}, not {}", name.text, args.len());
            let hint = format!("{}({})", name.text, params.join(", "));
            self.c.hinted(code::FUNCTION_ARITY, span, message, hint);
            return None;
        }
        self.calls += 1;
        Some(Call {
            args: params.iter().map(String::as_str).zip(args).collect(),
            number: self.calls,
            span: span.clone(),
        })
    }

    /// Builds a record with its fields in declaration order.
    fn record(&mut self, id: usize, args: Vec<(Option<Ident>, Expr)>, span: &Span) -> Expr {
        let fields = self.c.defs.fields_of(id).to_vec();
        let name = self.c.defs.records.get(id).map(|r| r.name.clone());
        let name = name.unwrap_or_default();
        let mut items: Vec<Option<Expr>> = vec![None; fields.len()];
        for (at, (given, value)) in args.into_iter().enumerate() {
            let place = match &given {
                Some(given) => fields.iter().position(|f| f.name == given.text),
                None => Some(at),
            };
            let at = given.map_or_else(|| value.span.clone(), |g| g.span);
            match place.and_then(|p| items.get_mut(p)) {
                Some(slot @ None) => *slot = Some(value),
                Some(_) => {
                    let message = "this field is given twice";
                    self.c.error(code::ARGUMENT_TWICE, &at, message);
                }
                None => {
                    let names: Vec<&str> = fields.iter().map(|f| f.name.as_str()).collect();
                    let hint = format!("its fields are {}", names.join(", "));
                    let message = format!("record {name} has no such field");
                    self.c.hinted(code::UNKNOWN_COLUMN, &at, message, hint);
                }
            }
        }
        let missing = || Expr::new(ExprKind::Any, span);
        let items = items.into_iter().map(|i| i.unwrap_or_else(missing));
        Expr::new(ExprKind::Record(id, items.collect()), span)
    }

    /// Whether the atom calls a user-defined function.
    pub(super) fn calls(&self, atom: &Atom) -> bool {
        self.c.defs.functions.contains_key(&atom.rel.text)
    }

    pub(super) fn atom(&mut self, atom: &Atom) -> Atom {
        Atom {
            args: self.args(&atom.args),
            ..atom.clone()
        }
    }

    fn args(&mut self, args: &[Arg]) -> Vec<Arg> {
        args.iter().map(|arg| arg.map(|e| self.expr(e))).collect()
    }

    pub(super) fn terms(&mut self, terms: &[Term]) -> Vec<Term> {
        let mut out = Vec::with_capacity(terms.len());
        for term in terms {
            self.term(term, &mut out);
        }
        out.shrink_to_fit();
        out
    }

    fn term(&mut self, term: &Term, out: &mut Vec<Term>) {
        out.push(match term {
            Term::Atom(atom) | Term::Not(atom) => {
                let negated = matches!(term, Term::Not(_));
                let function = match atom.edge {
                    None => self.callee(&atom.rel),
                    Some(_) => None,
                };
                let new = self.atom(atom);
                match function {
                    Some(function) => {
                        return self.condition(&new, function, negated, out);
                    }
                    None if negated => Term::Not(new),
                    None => Term::Atom(new),
                }
            }
            Term::Test(e) => Term::Test(self.expr(e)),
            Term::Match(pattern, e) => Term::Match(self.expr(pattern), self.expr(e)),
            Term::Assign(var, e) => {
                self.variable(var);
                Term::Assign(var.clone(), self.expr(e))
            }
            Term::Unnest { pos, item, list } => {
                if let Some(pos) = pos {
                    self.variable(pos);
                }
                Term::Unnest {
                    pos: pos.clone(),
                    item: self.expr(item),
                    list: self.expr(list),
                }
            }
            Term::Agg { var, agg, body } => {
                self.variable(var);
                self.level += 1;
                let body = match self.grows(1, self.level, &agg.span) {
                    true => self.terms(body),
                    false => Vec::new(),
                };
                self.level -= 1;
                Term::Agg {
                    var: var.clone(),
                    agg: agg.map(|e| self.expr(e)),
                    body,
                }
            }
        });
    }

    /// Rejects assignment to a constant.
    fn variable(&mut self, name: &Ident) {
        if is_variable(&name.text) && self.value_of(&name.text, &name.span).is_some() {
            let message = format!(
                "cannot assign to {}: it is a constant or enumeration value",
                name.text
            );
            self.c
                .hinted(code::BAD_NAME, &name.span, message, "use == to compare");
        }
    }

    /// Inlines a call that is used as a term, possibly negated.
    fn condition(
        &mut self,
        atom: &Atom,
        function: Option<Arc<Function>>,
        negated: bool,
        out: &mut Vec<Term>,
    ) {
        let args = atom.args.iter().map(|arg| match &arg.value {
            ArgValue::Expr(e) if !arg.at => Some((arg.name.clone(), e.clone())),
            _ => None,
        });
        let Some(args) = args.collect::<Option<Vec<_>>>() else {
            let message = "a function argument cannot be an aggregate or a location";
            self.c.error(code::MISPLACED_AGGREGATE, &atom.span, message);
            return;
        };
        let args = self.by_position(args);
        let (Some(function), Some(mut args)) = (function, args) else {
            return;
        };
        if matches!(function.body, FunctionBody::Terms(_)) && args.len() < function.params.len() {
            // Omitted trailing arguments are wildcards, as for relations.
            args.resize(function.params.len(), Expr::new(ExprKind::Any, &atom.span));
        }
        let Some(mut call) = self.bind(&atom.rel, &function, args, &atom.span) else {
            return;
        };
        if !self.grows(1, self.level + function.nesting, &atom.span) {
            return;
        }
        let terms = match &function.body {
            FunctionBody::Value(e) => {
                let e = self.put(e, &call);
                let not = |e| Expr::new(ExprKind::Unary(UnaryOp::Not, Box::new(e)), &atom.span);
                out.push(Term::Test(if negated { not(e) } else { e }));
                return;
            }
            FunctionBody::Terms(terms) => terms,
        };
        let mut inner = Vec::new();
        for (param, arg) in &mut call.args {
            if !matches!(arg.kind, ExprKind::Var(_) | ExprKind::Const(_)) {
                // A fresh variable evaluates the argument once and lets the predicate bind it.
                let name = ExprKind::Var(format!("{param}.{}", call.number));
                let var = Expr::new(name, &arg.span);
                let arg = std::mem::replace(arg, var.clone());
                if !matches!(arg.kind, ExprKind::Any) {
                    inner.push(Term::Match(arg, var));
                }
            }
        }
        self.put_terms(terms, &call, &mut inner);
        if negated {
            none_of(inner, call.number, &atom.span, out);
        } else {
            out.append(&mut inner);
        }
    }

    /// Copies an expression and applies the call's substitution.
    fn put(&mut self, e: &Expr, call: &Call<'_>) -> Expr {
        self.copied += 1;
        if !self.grows(1, 0, &call.span) {
            return Self::bad(&e.span);
        }
        let out = match &e.kind {
            ExprKind::Var(name) => match call.args.get(name.as_str()) {
                Some(arg) => {
                    let size = self.size_of(arg);
                    self.size += size;
                    self.copied += size;
                    arg.clone()
                }
                None => Expr::new(ExprKind::Var(format!("{name}.{}", call.number)), &e.span),
            },
            ExprKind::Const(_) => {
                self.copied += self.size_of(e) - 1;
                e.clone()
            }
            _ => e.map(|x| self.put(x, call)),
        };
        if self.grows(0, out.depth, &call.span) {
            out
        } else {
            Self::bad(&e.span)
        }
    }

    fn size_of(&self, e: &Expr) -> usize {
        match &e.kind {
            ExprKind::Const(value) if self.c.query => weight(value),
            _ => {
                1 + e
                    .children()
                    .into_iter()
                    .map(|x| self.size_of(x))
                    .sum::<usize>()
            }
        }
    }

    fn put_terms(&mut self, terms: &[Term], call: &Call<'_>, out: &mut Vec<Term>) {
        for term in terms {
            self.copied += 1;
            if !self.grows(1, 0, &call.span) {
                return;
            }
            let new = match term {
                Term::Atom(atom) => Term::Atom(self.put_atom(atom, call)),
                Term::Not(atom) => Term::Not(self.put_atom(atom, call)),
                Term::Test(e) => Term::Test(self.put(e, call)),
                Term::Match(p, e) => Term::Match(self.put(p, call), self.put(e, call)),
                Term::Assign(var, e) => Term::Assign(put_name(var, call, out), self.put(e, call)),
                Term::Unnest { pos, item, list } => Term::Unnest {
                    pos: pos.as_ref().map(|pos| put_name(pos, call, out)),
                    item: self.put(item, call),
                    list: self.put(list, call),
                },
                Term::Agg { var, agg, body } => {
                    let mut inner = Vec::new();
                    self.put_terms(body, call, &mut inner);
                    Term::Agg {
                        var: put_name(var, call, out),
                        agg: agg.map(|e| self.put(e, call)),
                        body: inner,
                    }
                }
            };
            out.push(new);
        }
    }

    fn put_atom(&mut self, atom: &Atom, call: &Call<'_>) -> Atom {
        let args = atom.args.iter().map(|arg| arg.map(|e| self.put(e, call)));
        Atom {
            args: args.collect(),
            ..atom.clone()
        }
    }
}

/// Renames a variable that the predicate assigns. If its argument is a constant, adds an equality test.
fn put_name(name: &Ident, call: &Call<'_>, out: &mut Vec<Term>) -> Ident {
    let renamed = |text: String| Ident::new(text, name.span.clone());
    match call
        .args
        .get(name.text.as_str())
        .map(|arg| (arg, &arg.kind))
    {
        Some((_, ExprKind::Var(var))) => renamed(var.clone()),
        given if name.text != "_" => {
            let new = renamed(format!("{}.{}", name.text, call.number));
            if let Some((arg, _)) = given {
                let var = Expr::new(ExprKind::Var(new.text.clone()), &new.span);
                out.push(Term::Match(arg.clone(), var));
            }
            new
        }
        _ => name.clone(),
    }
}

/// Negates a body: with `notin` for a single atom, and otherwise as a count of 0.
fn none_of(mut body: Vec<Term>, number: usize, span: &Span, out: &mut Vec<Term>) {
    if let [Term::Atom(_)] = body.as_slice()
        && let Some(Term::Atom(atom)) = body.pop()
    {
        return out.push(Term::Not(atom));
    }
    let var = Ident::new(format!("_none.{number}"), span.clone());
    let part = |kind| Box::new(Expr::new(kind, span));
    let count = part(ExprKind::Var(var.text.clone()));
    let none = part(ExprKind::Const(Value::Int(0)));
    let agg = Agg {
        op: AggOp::CountAll,
        args: Vec::new(),
        span: span.clone(),
    };
    out.push(Term::Agg { var, agg, body });
    out.push(Term::Test(*part(ExprKind::Binary(
        BinaryOp::Eq,
        count,
        none,
    ))));
}

/// The nesting depth of aggregates.
fn nesting(terms: &[Term]) -> u32 {
    let inner = terms.iter().map(|term| match term {
        Term::Agg { body, .. } => nesting(body) + 1,
        _ => 0,
    });
    inner.max().unwrap_or(0)
}
