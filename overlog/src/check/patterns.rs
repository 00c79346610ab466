//! Lists and records that are taken apart: `command(Args: [Kind, ..])`, `[A, B] in L`, `caller(Uid: U) := W`.
//!
//! A list with a part that nothing else binds is a pattern. What does not fit it does not match, and that is no error.
//! A list whose variables are all bound elsewhere is a value, to which an argument must be equal: a table is looked up
//! by it. But `made([Dir, Name]), dentry(Dir, Name, Ino)` should find the entry by what was made, and not look for
//! all entries: unless the variables are known from the start, such a list is both, and the planner chooses.

use super::definitions::Named;
use super::scope::{Builder, RArg, RExpr, RKind, RTerm};
use crate::ast::{self, ArgValue, Expr, ExprKind, Ident, Term};
use crate::diag::code;
use crate::ir::{BinaryOp, RelId, Span, Type, VarId};
use crate::value::Value;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// What a body knows before it looks into tables.
#[derive(Default)]
struct Known {
    /// The variables that are arguments of each event.
    events: Vec<BTreeSet<String>>,
    /// The same with those in its lists.
    patterns: Vec<BTreeSet<String>>,
    /// What `:=` and `in` give.
    assigned: BTreeSet<String>,
}

/// Where a list stands.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    /// In a table, which may be looked up by it.
    Table,
    /// Where a value is there before it: in an event, or as an element of a list.
    Given,
    /// Under `notin`, which binds nothing.
    Negated,
}

impl Builder<'_, '_> {
    /// The terms with their patterns marked. Adds what these bind.
    pub(super) fn mark_patterns<'t>(
        &self,
        terms: &'t [Term],
        bound: &mut BTreeSet<String>,
    ) -> Vec<Cow<'t, Term>> {
        let mut out: Vec<Cow<'_, Term>> = terms.iter().map(Cow::Borrowed).collect();
        if !terms.iter().any(has_list) {
            return out;
        }
        let known = self.known(terms);
        for term in out.iter_mut().filter(|term| has_list(term)) {
            match term.to_mut() {
                Term::Atom(atom) if self.as_test(atom).is_none() => {
                    let place = match self.is_event(atom) {
                        true => Place::Given,
                        false => Place::Table,
                    };
                    list_arguments(atom).for_each(|e| self.mark(e, bound, &known, place));
                }
                Term::Unnest { item, .. } => self.mark(item, bound, &known, Place::Given),
                Term::Match(pattern, value) => match &value.kind {
                    // The parameter of a function, which may be looked up by it.
                    ExprKind::Var(name) => {
                        self.mark(pattern, bound, &known, Place::Table);
                        if matches!(pattern.kind, ExprKind::Pattern(_, true))
                            || !is_pattern(pattern)
                        {
                            bound.insert(name.clone());
                        }
                    }
                    _ => self.mark(pattern, bound, &known, Place::Given),
                },
                _ => {}
            }
        }
        for term in out.iter_mut().filter(|term| has_list(term)) {
            if let Term::Not(atom) = term.to_mut() {
                list_arguments(atom).for_each(|e| self.mark(e, bound, &known, Place::Negated));
            }
        }
        out
    }

    fn is_event(&self, atom: &ast::Atom) -> bool {
        let rel = self.c.names.get(&atom.rel.text);
        atom.edge.is_some() || rel.is_some_and(|rel| self.c.relation(*rel).is_event())
    }

    fn known(&self, terms: &[Term]) -> Known {
        let mut known = Known::default();
        for term in terms {
            match term {
                Term::Atom(atom) if self.is_event(atom) => {
                    let (mut plain, mut all) = (BTreeSet::new(), BTreeSet::new());
                    for arg in &atom.args {
                        if let ArgValue::Expr(e) = &arg.value {
                            plain.extend(variable(e));
                            variables(e, &mut |name, _| {
                                all.insert(name.to_owned());
                            });
                        }
                    }
                    known.events.push(plain);
                    known.patterns.push(all);
                }
                Term::Assign(var, _) | Term::Agg { var, .. } => {
                    known.assigned.insert(var.text.clone());
                }
                Term::Unnest { pos, item, .. } => {
                    known.assigned.extend(variable(item));
                    known.assigned.extend(pos.iter().map(|p| p.text.clone()));
                }
                _ => {}
            }
        }
        known
    }

    fn mark(&self, e: &mut Expr, bound: &mut BTreeSet<String>, known: &Known, place: Place) {
        if !is_pattern(e) {
            let binds = self.binds_some(e, bound);
            if !binds && (!is_list(e) || place == Place::Negated || self.is_known(e, known, place))
            {
                return;
            }
            let inner = std::mem::replace(e, Expr::new(ExprKind::Any, &e.span));
            let span = inner.span.clone();
            let both = !binds && place == Place::Table;
            *e = Expr::new(ExprKind::Pattern(Box::new(inner), both), &span);
        }
        if place != Place::Negated {
            variables(e, &mut |name, _| {
                bound.insert(name.to_owned());
            });
        }
    }

    /// Are the variables of a list those of one event, or bound by no relation of this body?
    fn is_known(&self, e: &Expr, known: &Known, place: Place) -> bool {
        let mut vars = BTreeSet::new();
        all_variables(e, &mut vars);
        vars.retain(|v| !known.assigned.contains(v) && !self.bound_outside(v));
        let events = match place {
            Place::Table => &known.patterns,
            // A list of the event itself makes nothing known.
            _ => &known.events,
        };
        vars.is_empty() || events.iter().any(|event| vars.is_subset(event))
    }

    /// Is it a list with a part that nothing else gives a value?
    fn binds_some(&self, e: &Expr, bound: &BTreeSet<String>) -> bool {
        match &e.kind {
            ExprKind::Open(_) => true,
            ExprKind::List(items) | ExprKind::Record(_, items) => {
                items.iter().any(|item| match &item.kind {
                    ExprKind::Any => true,
                    ExprKind::Var(name) => !bound.contains(name) && !self.bound_outside(name),
                    _ => self.binds_some(item, bound),
                })
            }
            _ => false,
        }
    }

    /// `pattern := e`; without a pattern, `e` is a function's parameter and has this value.
    pub(super) fn matching(&mut self, pattern: &Expr, e: &Expr, out: &mut Vec<RTerm>) {
        let var = match &e.kind {
            ExprKind::Var(name) => self.lookup(name, &e.span),
            _ => None,
        };
        let ExprKind::Pattern(pattern, both) = &pattern.kind else {
            let value = self.expr(pattern);
            return match var {
                Some(var) => out.push(RTerm::Assign(var, value)),
                None => {
                    let e = self.expr(e);
                    out.push(equal(value, e));
                }
            };
        };
        let var = match var {
            Some(var) => var,
            None => {
                let value = self.expr(e);
                let var = self.fresh(&e.span);
                out.push(RTerm::Assign(var, value));
                var
            }
        };
        self.take_apart(var, pattern, false, out);
        if *both {
            let value = self.expr(pattern);
            out.push(RTerm::Assign(var, value));
        }
    }

    /// An argument of a relation that is a pattern.
    pub(super) fn pattern_argument(
        &mut self,
        pattern: &Expr,
        column: Option<(RelId, usize)>,
        out: &mut Vec<RTerm>,
    ) -> RArg {
        let var = self.fresh(&pattern.span);
        let column = column.and_then(|(rel, at)| self.c.relation(rel).columns.get(at).cloned());
        let is_list = column.as_ref().is_some_and(|c| c.ty == Type::List);
        self.take_apart(var, pattern, is_list, out);
        match column {
            Some(c) if !matches!(c.ty, Type::List | Type::Any) => {
                let message = format!(
                    "column {} expects {}, found a list pattern",
                    c.name,
                    c.ty.name()
                );
                self.c.error(code::TYPE_OF_ARGUMENT, &pattern.span, message);
                out.push(RTerm::Assign(var, RExpr::new(RKind::Bad, &pattern.span)));
                RArg::Any
            }
            _ => RArg::Var(var),
        }
    }

    /// The terms by which a variable's value, which may be known to be a list, is this one: of so many elements, and
    /// each as it is given.
    pub(super) fn take_apart(
        &mut self,
        var: VarId,
        pattern: &Expr,
        is_list: bool,
        out: &mut Vec<RTerm>,
    ) {
        let span = &pattern.span;
        let list = RExpr::new(RKind::Var(var), span);
        let (items, record, open) = match &pattern.kind {
            ExprKind::Open(items) => (items, None, true),
            ExprKind::List(items) => (items, None, false),
            ExprKind::Record(id, items) => (items, Some(*id), false),
            ExprKind::Pattern(inner, _) => return self.take_apart(var, inner, is_list, out),
            _ => {
                let value = self.expr(pattern);
                return out.push(equal(list, value));
            }
        };
        if let Some(record) = record {
            self.meet(var, Named::Record(record), span);
        }
        let length = i64::try_from(items.len()).unwrap_or(i64::MAX);
        let size = self.has_size(&list, length, open);
        out.push(RTerm::Test(if is_list {
            size
        } else {
            both(at_least_empty(&list), size)
        }));
        let fields = record.map(|id| self.c.defs.fields_of(id).to_vec());
        for (at, item) in items.iter().enumerate() {
            let field = fields.as_ref().and_then(|f| f.get(at));
            let kind = match field {
                Some(field) => {
                    let (text, span) = (field.name.clone(), item.span.clone());
                    RKind::Field(Box::new(list.clone()), Ident { text, span })
                }
                None => {
                    let at = Value::Int(i64::try_from(at).unwrap_or(i64::MAX));
                    let at = RExpr::new(RKind::Const(at), &item.span);
                    RKind::Index(Box::new(list.clone()), Box::new(at))
                }
            };
            self.element(RExpr::new(kind, &item.span), item, out);
        }
    }

    fn element(&mut self, value: RExpr, item: &Expr, out: &mut Vec<RTerm>) {
        match &item.kind {
            ExprKind::Any => {}
            ExprKind::Var(name) => match self.lookup(name, &item.span) {
                Some(var) => out.push(RTerm::Assign(var, value)),
                None => self.report_unbound(name, &item.span),
            },
            _ if is_list(item) || is_pattern(item) => {
                let var = self.fresh(&item.span);
                out.push(RTerm::Assign(var, value));
                self.take_apart(var, item, false, out);
            }
            _ => {
                let wanted = self.expr(item);
                out.push(equal(value, wanted));
            }
        }
    }

    fn has_size(&mut self, list: &RExpr, length: i64, open: bool) -> RExpr {
        let span = &list.span;
        let name = Ident {
            text: "size".to_owned(),
            span: span.clone(),
        };
        let size = match self.c.function(&name, 1, span) {
            Some(id) => RKind::Call(id, vec![list.clone()]),
            None => RKind::Bad,
        };
        let op = if open { BinaryOp::Ge } else { BinaryOp::Eq };
        let length = RKind::Const(Value::Int(length));
        binary(op, RExpr::new(size, span), RExpr::new(length, span))
    }

    /// A record as a value.
    pub(super) fn record(&mut self, id: usize, items: &[Expr], span: &Span) -> RKind {
        let fields = self.c.defs.fields_of(id).iter().map(|f| f.name.clone());
        let fields: Vec<String> = fields.collect();
        let missing = items.iter().zip(&fields).filter(|(item, _)| {
            // What was not given stands where the record stands.
            matches!(item.kind, ExprKind::Any) && item.span == *span
        });
        let missing: Vec<&str> = missing.map(|(_, name)| name.as_str()).collect();
        if !missing.is_empty() {
            let message = format!("missing record fields: {}", missing.join(", "));
            self.c.error(code::ARITY, span, message);
            return RKind::Bad;
        }
        RKind::Record(id, items.iter().map(|x| self.expr(x)).collect())
    }
}

/// Lists are the greatest values, and `[]` is the least of them: what is `>= []` is a list.
fn at_least_empty(list: &RExpr) -> RExpr {
    let empty = RExpr::new(RKind::Const(Value::list(Vec::new())), &list.span);
    binary(BinaryOp::Ge, list.clone(), empty)
}

fn both(a: RExpr, b: RExpr) -> RExpr {
    binary(BinaryOp::And, a, b)
}

fn equal(a: RExpr, b: RExpr) -> RTerm {
    RTerm::Test(binary(BinaryOp::Eq, a, b))
}

fn binary(op: BinaryOp, a: RExpr, b: RExpr) -> RExpr {
    let span = b.span.clone();
    RExpr::new(RKind::Binary(op, Box::new(a), Box::new(b)), &span)
}

/// Is it written as a list or a record?
pub(super) fn is_list(e: &Expr) -> bool {
    matches!(
        e.kind,
        ExprKind::List(_) | ExprKind::Record(..) | ExprKind::Open(_)
    )
}

fn is_pattern(e: &Expr) -> bool {
    matches!(e.kind, ExprKind::Pattern(..))
}

/// May a list be taken apart in it?
fn has_list(term: &Term) -> bool {
    let list = |e: &Expr| is_list(e) || is_pattern(e);
    match term {
        Term::Atom(atom) | Term::Not(atom) => atom
            .args
            .iter()
            .any(|arg| matches!(&arg.value, ArgValue::Expr(e) if list(e))),
        Term::Unnest { item, .. } => list(item),
        Term::Match(..) => true,
        _ => false,
    }
}

pub(super) fn has_pattern(atom: &ast::Atom) -> bool {
    atom.args
        .iter()
        .any(|arg| matches!(&arg.value, ArgValue::Expr(e) if is_pattern(e)))
}

/// The variables that stand for elements of a pattern, in their order.
pub(super) fn variables(e: &Expr, add: &mut dyn FnMut(&str, &Span)) {
    match &e.kind {
        ExprKind::Var(name) => add(name, &e.span),
        ExprKind::Pattern(..) | ExprKind::List(_) | ExprKind::Open(_) | ExprKind::Record(..) => {
            e.children().into_iter().for_each(|x| variables(x, add));
        }
        _ => {}
    }
}

fn variable(e: &Expr) -> Option<String> {
    match &e.kind {
        ExprKind::Var(name) => Some(name.clone()),
        _ => None,
    }
}

fn all_variables(e: &Expr, out: &mut BTreeSet<String>) {
    out.extend(variable(e));
    e.children().into_iter().for_each(|x| all_variables(x, out));
}

fn list_arguments(atom: &mut ast::Atom) -> impl Iterator<Item = &mut Expr> {
    atom.args.iter_mut().filter_map(|arg| match &mut arg.value {
        ArgValue::Expr(e) => Some(e),
        _ => None,
    })
}
