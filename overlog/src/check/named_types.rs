//! Type inference for enumerations and records, which are strings and lists at run time.
//!
//! A variable gets a named type from its columns and assignments. The type is used to validate literals and resolve
//! fields. [`erase_named`] then lowers `W.Uid` to `W[0]`, `A with { .. }` to `put(A, ..)` and `order(E)` to
//! comparisons.
//!
//! [`erase_named`]: Builder::erase_named

use super::scope::{Builder, RArg, RExpr, RKind, RTerm};
use super::types::named as shown;
use super::{join, nearest};
use crate::ast::Ident;
use crate::definitions::{Field, Named};
use crate::diag::{Diagnostic, code};
use crate::ir::{AggOp, BinaryOp, RelId, Span, Type, VarId, compares};
use crate::value::Value;

impl Builder<'_, '_> {
    /// Infers the named types of variables.
    pub(super) fn find_named(&mut self, body: &[RTerm]) {
        self.named_in_atoms(body);
        for _ in 0..=self.vars.len() {
            let before: Vec<Option<Named>> = self.vars.iter().map(|v| v.named).collect();
            self.named_in_values(body);
            if self.vars.iter().map(|v| v.named).eq(before) {
                return;
            }
        }
    }

    pub(super) fn named_column(&self, rel: RelId, at: usize) -> Option<Named> {
        let info = self.c.infos.get(rel.0 as usize)?;
        info.named.get(at).copied().flatten()
    }

    fn named_in_atoms(&mut self, body: &[RTerm]) {
        for term in body {
            match term {
                RTerm::Atom(atom) | RTerm::Not(atom) => {
                    for (at, (arg, span)) in atom.args.iter().enumerate() {
                        match (arg, self.named_column(atom.rel, at)) {
                            (RArg::Var(var), Some(named)) => self.meet(*var, named, span),
                            (RArg::Const(value), Some(named)) => {
                                self.fit_value(value, named, span);
                            }
                            _ => {}
                        }
                    }
                }
                RTerm::Agg { body, .. } => self.named_in_atoms(body),
                _ => {}
            }
        }
    }

    fn named_in_values(&mut self, body: &[RTerm]) {
        for term in body {
            let (var, e) = match term {
                RTerm::Assign(var, e) => (var, Some(e)),
                RTerm::Agg { var, agg, body } => {
                    self.named_in_values(body);
                    let value = match agg.op {
                        AggOp::Min | AggOp::Max | AggOp::Any => agg.args.first(),
                        AggOp::ArgMin | AggOp::ArgMax | AggOp::Percentile => agg.args.get(1),
                        _ => None,
                    };
                    (var, value)
                }
                _ => continue,
            };
            if let Some((e, named)) = e.and_then(|e| Some((e, self.named_of(e)?))) {
                self.meet(*var, named, &e.span);
            }
        }
    }

    /// Unifies a variable's named type with `named`.
    pub(super) fn meet(&mut self, var: VarId, named: Named, span: &Span) {
        let Some(v) = self.vars.get_mut(var.0 as usize) else {
            return;
        };
        let before = *v.named.get_or_insert(named);
        if before == named || std::mem::replace(&mut v.conflict, true) {
            return;
        }
        let name = v.shown();
        let defs = &self.c.defs;
        let (here, there) = (defs.name_of(named), defs.name_of(before));
        let message =
            format!("{name} has type {here} here, but type {there} elsewhere in the rule");
        let hint = "use str(..) to convert an enumeration value to a plain string";
        self.c.hinted(code::TYPE_OF_VARIABLE, span, message, hint);
    }

    pub(super) fn named_of(&self, e: &RExpr) -> Option<Named> {
        match &e.kind {
            RKind::Var(var) => self.vars.get(var.0 as usize)?.named,
            RKind::Record(id, _) => Some(Named::Record(*id)),
            RKind::With(x, _) => self.named_of(x),
            RKind::Field(x, name) => self.field(x, &name.text)?.1.named,
            RKind::Cond(_, a, b) => self.named_of(a).or_else(|| self.named_of(b)),
            _ => None,
        }
    }

    /// A field's index and declaration, if the record type is known.
    pub(super) fn field(&self, of: &RExpr, name: &str) -> Option<(usize, Field)> {
        let Named::Record(record) = self.named_of(of)? else {
            return None;
        };
        let mut fields = self.c.defs.fields_of(record).iter().enumerate();
        fields
            .find(|(_, f)| f.name == name)
            .map(|(at, f)| (at, f.clone()))
    }

    /// Reports invalid uses of enumerations and records in an expression.
    pub(super) fn check_named(&mut self, e: &RExpr) {
        match &e.kind {
            RKind::Binary(op, x, y) if compares(*op) => {
                let equality = matches!(op, BinaryOp::Eq | BinaryOp::Ne);
                // A record can be ordered against any list, including `[]`.
                let compared = |n: &Named| equality || matches!(n, Named::Words(_));
                if let Some(named) = self.named_of(x).filter(compared) {
                    self.fit(y, named);
                } else if let Some(named) = self.named_of(y).filter(compared) {
                    self.fit(x, named);
                }
            }
            RKind::Call(id, args) => {
                let function = self.c.program.functions.get(id.0 as usize);
                if let ([list, x], Some("contains")) =
                    (args.as_slice(), function.map(|f| f.name.as_str()))
                    && let Some(named) = self.named_of(x)
                {
                    self.fit_elements(list, named);
                }
            }
            RKind::Record(id, items) => {
                let fields = self.c.defs.fields_of(*id).to_vec();
                for (item, field) in items.iter().zip(&fields) {
                    self.fit_field(item, field);
                }
            }
            RKind::Field(x, name) => {
                self.known_field(x, name);
            }
            RKind::With(x, fields) => {
                for (name, value) in fields {
                    if let Some(field) = self.known_field(x, name) {
                        self.fit_field(value, &field);
                    }
                }
            }
            RKind::Order(x) if !self.general && !self.has_order(x) => {
                let hint = "pass a variable or field whose type is declared with `words`";
                let message = "cannot infer the enumeration type of the argument of order(..)";
                self.c.hinted(code::NOT_NAMED, &x.span, message, hint);
            }
            _ => {}
        }
        e.children().into_iter().for_each(|x| self.check_named(x));
    }

    fn known_field(&mut self, of: &RExpr, name: &Ident) -> Option<Field> {
        if let Some((_, field)) = self.field(of, &name.text) {
            return Some(field);
        }
        match self.named_of(of) {
            Some(Named::Record(id)) => {
                let fields = self.c.defs.fields_of(id);
                let names: Vec<&str> = fields.iter().map(|f| f.name.as_str()).collect();
                let hint = format!("its fields are {}", names.join(", "));
                let record = self.c.defs.name_of(Named::Record(id));
                let message = format!("record {record} has no field {}", name.text);
                self.c
                    .hinted(code::UNKNOWN_COLUMN, &name.span, message, hint);
            }
            _ if self.general || matches!(of.kind, RKind::Bad) => {}
            _ => {
                let message = format!(
                    "cannot access field {}: this value is not known to be a record",
                    name.text
                );
                let hint = "bind it from a record column, or match it with a pattern such as caller(Uid: U)";
                self.c.hinted(code::NOT_NAMED, &of.span, message, hint);
            }
        }
        None
    }

    fn fit_field(&mut self, value: &RExpr, field: &Field) {
        let ty = self.type_of(value, false);
        if join(ty, field.ty).is_none() {
            let (name, wanted) = (&field.name, field.ty.name());
            let message = format!("field {name} expects {wanted}, found {}", ty.name());
            self.c.error(code::TYPE_OF_ARGUMENT, &value.span, message);
        } else if let Some(named) = field.named {
            self.fit(value, named);
        }
    }

    /// Checks an expression against a named type.
    pub(super) fn fit(&mut self, e: &RExpr, named: Named) {
        match (&e.kind, named) {
            (RKind::Const(value), _) => self.fit_value(value, named, &e.span),
            (RKind::Cond(_, a, b), _) => {
                self.fit(a, named);
                self.fit(b, named);
            }
            (RKind::List(items), Named::Record(id)) => {
                let fields = self.c.defs.fields_of(id).to_vec();
                if self.fit_length(items.len(), id, &e.span) {
                    for (item, field) in items.iter().zip(&fields) {
                        self.fit_field(item, field);
                    }
                }
            }
            _ => {
                if let Some(other) = self.named_of(e).filter(|other| *other != named) {
                    let defs = &self.c.defs;
                    let (wanted, found) = (defs.name_of(named), defs.name_of(other));
                    let message = format!("expected type {wanted}, found {found}");
                    self.c.error(code::TYPE_OF_ARGUMENT, &e.span, message);
                }
            }
        }
    }

    /// Checks the elements of a list literal against a named type.
    fn fit_elements(&mut self, list: &RExpr, named: Named) {
        match &list.kind {
            RKind::List(items) => items.iter().for_each(|item| self.fit(item, named)),
            RKind::Const(Value::List(items)) => items
                .iter()
                .for_each(|item| self.fit_value(item, named, &list.span)),
            _ => {}
        }
    }

    fn fit_length(&mut self, length: usize, record: usize, span: &Span) -> bool {
        let wanted = self.c.defs.fields_of(record).len();
        if length != wanted {
            let name = self.c.defs.name_of(Named::Record(record));
            let message = format!(
                "record {name} has {}, not {length}",
                super::plural(wanted, "field")
            );
            self.c.error(code::ARITY, span, message);
        }
        length == wanted
    }

    pub(super) fn fit_value(&mut self, value: &Value, named: Named, span: &Span) {
        match (value, named) {
            (Value::Str(text), Named::Words(set)) => {
                let words = self.c.defs.words_of(set);
                if words.iter().any(|w| w.as_bytes() == &text[..]) {
                    return;
                }
                let text = String::from_utf8_lossy(text);
                let hint = match nearest(&text, words.iter().map(String::as_str)) {
                    Some(near) => format!("did you mean {near}?"),
                    None => format!("its values are {}", words.join(", ")),
                };
                let message = format!(
                    "{text:?} is not a value of enumeration {}",
                    self.c.defs.name_of(named)
                );
                self.c
                    .report(Diagnostic::error(code::NOT_A_WORD, span, message).hint(hint));
            }
            (Value::List(items), Named::Record(id)) => {
                if !self.fit_length(items.len(), id, span) {
                    return;
                }
                let fields = self.c.defs.fields_of(id).to_vec();
                for (item, field) in items.iter().zip(&fields) {
                    if !field.ty.admits(item) {
                        let (name, wanted) = (&field.name, field.ty.name());
                        let message =
                            format!("field {name} expects {wanted}, found {}", shown(item));
                        self.c.error(code::TYPE_OF_ARGUMENT, span, message);
                    } else if let Some(named) = field.named {
                        self.fit_value(item, named, span);
                    }
                }
            }
            // `types` reports mismatched runtime types.
            _ => {}
        }
    }

    /// Reports invalid uses of enumerations and records in a term.
    pub(super) fn check_named_term(&mut self, term: &RTerm) {
        let named = |b: &Self, var: &VarId| b.vars.get(var.0 as usize).and_then(|v| v.named);
        match term {
            RTerm::Test(e) => self.check_named(e),
            RTerm::Assign(var, e) => {
                self.check_named(e);
                if let Some(named) = named(self, var) {
                    self.fit(e, named);
                }
            }
            RTerm::Unnest { item, list, .. } => {
                self.check_named(list);
                if let Some(named) = named(self, item) {
                    self.fit_elements(list, named);
                }
            }
            RTerm::Agg { agg, .. } => agg.args.iter().for_each(|e| self.check_named(e)),
            RTerm::Atom(_) | RTerm::Not(_) => {}
        }
    }

    pub(super) fn erase_named_in_body(&mut self, body: &mut [RTerm]) {
        for term in body {
            match term {
                RTerm::Test(e) | RTerm::Assign(_, e) | RTerm::Unnest { list: e, .. } => {
                    self.erase_named(e);
                }
                RTerm::Agg { agg, body, .. } => {
                    agg.args.iter_mut().for_each(|e| self.erase_named(e));
                    self.erase_named_in_body(body);
                }
                RTerm::Atom(_) | RTerm::Not(_) => {}
            }
        }
    }

    /// Lowers record and enumeration operations to plain expressions. Invalid ones were reported earlier.
    pub(super) fn erase_named(&mut self, e: &mut RExpr) {
        e.kind = match std::mem::replace(&mut e.kind, RKind::Bad) {
            RKind::Record(_, items) => RKind::List(items),
            RKind::Field(x, name) => match self.field(&x, &name.text) {
                Some((at, _)) => RKind::Index(x, Box::new(int(at, &name.span))),
                None => RKind::Bad,
            },
            RKind::With(x, fields) => self.changed(*x, fields, &e.span),
            RKind::Order(x) => match self.set_of(&x) {
                Some(set) if is_cheap(&x) => self.position(*x, set),
                _ => RKind::Bad,
            },
            kind => kind,
        };
        e.children_mut()
            .into_iter()
            .for_each(|x| self.erase_named(x));
    }

    fn changed(&mut self, mut x: RExpr, fields: Vec<(Ident, RExpr)>, span: &Span) -> RKind {
        let places = fields.into_iter().map(|(name, value)| {
            let at = self.field(&x, &name.text).map(|(at, _)| at);
            (at, value, name.span)
        });
        for (at, value, name) in places.collect::<Vec<_>>() {
            let Some(at) = at else { return RKind::Bad };
            if let RKind::Record(_, items) = &mut x.kind {
                if let Some(item) = items.get_mut(at) {
                    *item = value;
                }
                continue;
            }
            let put = Ident::new("put", name.clone());
            let Some(put) = self.c.function(&put, 3, span) else {
                return RKind::Bad;
            };
            x = RExpr::new(RKind::Call(put, vec![x, int(at, &name), value]), span);
        }
        x.kind
    }

    fn has_order(&self, word: &RExpr) -> bool {
        matches!(word.kind, RKind::Bad) || self.set_of(word).is_some() && is_cheap(word)
    }

    /// The enumeration of an expression. A literal in several enumerations must have the same position in all.
    fn set_of(&self, word: &RExpr) -> Option<usize> {
        match (self.named_of(word), &word.kind) {
            (Some(Named::Words(set)), _) => Some(set),
            (None, RKind::Const(Value::Str(text))) => {
                let is = |w: &String| w.as_bytes() == &text[..];
                let sets = self.c.defs.sets.iter().enumerate();
                let mut found = sets.filter_map(|(at, s)| Some((s.words.iter().position(is)?, at)));
                let (place, set) = found.next()?;
                found.all(|(other, _)| other == place).then_some(set)
            }
            _ => None,
        }
    }

    /// Lowers `order` to a binary search. Strings outside the enumeration sort last.
    fn position(&self, word: RExpr, set: usize) -> RKind {
        let words = self.c.defs.words_of(set);
        match word.kind {
            RKind::Cond(c, a, b) => {
                let (a, b) = (self.branch(*a, set), self.branch(*b, set));
                RKind::Cond(c, Box::new(a), Box::new(b))
            }
            RKind::Const(Value::Str(text)) => {
                let at = words.iter().position(|w| w.as_bytes() == &text[..]);
                int(at.unwrap_or(words.len()), &word.span).kind
            }
            _ => {
                let mut sorted: Vec<(&str, usize)> =
                    words.iter().map(String::as_str).zip(0..).collect();
                sorted.sort_unstable();
                binary_search_expr(&word, &sorted, words.len()).kind
            }
        }
    }

    fn branch(&self, word: RExpr, set: usize) -> RExpr {
        let span = word.span.clone();
        RExpr::new(self.position(word, set), &span)
    }
}

fn binary_search_expr(word: &RExpr, sorted: &[(&str, usize)], last: usize) -> RExpr {
    let span = &word.span;
    let (left, right) = sorted.split_at(sorted.len() / 2);
    let Some((first, place)) = right.first() else {
        return int(last, span);
    };
    let literal = Box::new(RExpr::new(RKind::Const(Value::str(*first)), span));
    let (op, yes, no) = if left.is_empty() {
        (BinaryOp::Eq, int(*place, span), int(last, span))
    } else {
        let (yes, no) = (
            binary_search_expr(word, left, last),
            binary_search_expr(word, right, last),
        );
        (BinaryOp::Lt, yes, no)
    };
    let test = RKind::Binary(op, Box::new(word.clone()), literal);
    let test = Box::new(RExpr::new(test, span));
    RExpr::new(RKind::Cond(test, Box::new(yes), Box::new(no)), span)
}

fn int(value: usize, span: &Span) -> RExpr {
    let value = i64::try_from(value).unwrap_or(i64::MAX);
    RExpr::new(RKind::Const(Value::Int(value)), span)
}

/// Whether the expression is cheap enough to duplicate.
fn is_cheap(e: &RExpr) -> bool {
    match &e.kind {
        RKind::Var(_) | RKind::Const(_) => true,
        RKind::Field(x, _) => is_cheap(x) && !matches!(x.kind, RKind::Cond(..)),
        RKind::Cond(_, a, b) => is_cheap(a) && is_cheap(b),
        _ => false,
    }
}

/// Runtime types of expressions that are not lowered yet.
impl Builder<'_, '_> {
    pub(super) fn type_of_named(&mut self, e: &RExpr, report: bool) -> Type {
        for part in e.children() {
            self.type_of(part, report);
        }
        match &e.kind {
            RKind::Field(x, name) => self.field(x, &name.text).map_or(Type::Any, |(_, f)| f.ty),
            RKind::Order(_) => Type::Int,
            _ => Type::List,
        }
    }
}
