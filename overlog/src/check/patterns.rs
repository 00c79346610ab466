//! List and record patterns: `made([Kind, ..])`, `[A, B] in L`, `caller(Uid: U) := W`.
//!
//! A list with an otherwise unbound element is a pattern. A list whose variables are all bound elsewhere is a value,
//! which can serve as a lookup key. However, `made([Dir, Name]), dentry(Dir, Name, Ino)` should destructure the event
//! and then look up the entry, not scan `dentry`. So unless its variables are bound from the start, such a list can act
//! as either, and the planner chooses.

use super::scope::{Builder, RArg, RExpr, RKind, RTerm, is_list, is_pattern};
use crate::ast::{self, ArgValue, Expr, ExprKind, Ident, Term};
use crate::definitions::Named;
use crate::diag::code;
use crate::ir::{BinaryOp, RelId, Span, Type, VarId};
use crate::value::Value;
use std::borrow::Cow;
use std::collections::BTreeSet;

/// The variables that a body binds without reading tables.
#[derive(Default)]
struct Known {
    /// The variables that are arguments of each event.
    events: Vec<BTreeSet<String>>,
    /// Like `events`, including variables inside lists.
    patterns: Vec<BTreeSet<String>>,
    /// Variables bound by `:=` and `in`.
    assigned: BTreeSet<String>,
}

/// The context of a list expression.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    /// An argument of a table or view, where it can be a lookup key.
    Table,
    /// Matched against an available value: an event column or a list element.
    Given,
    /// Under `notin`, which binds nothing.
    Negated,
}

impl Builder<'_, '_> {
    /// Marks the patterns in `terms` and adds their variables to `bound`.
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
                    let place = match self.c.is_event(atom) {
                        true => Place::Given,
                        false => Place::Table,
                    };
                    list_arguments(atom).for_each(|e| self.mark(e, bound, &known, place));
                }
                Term::Unnest { item, .. } => self.mark(item, bound, &known, Place::Given),
                Term::Match(pattern, value) => match &value.kind {
                    // This may be a predicate's parameter, which its body can use as a lookup key.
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

    fn known(&self, terms: &[Term]) -> Known {
        let mut known = Known::default();
        for term in terms {
            match term {
                Term::Atom(atom) if self.c.is_event(atom) => {
                    let (mut plain, mut all) = (BTreeSet::new(), BTreeSet::new());
                    for e in atom.exprs() {
                        plain.extend(e.variable().map(str::to_owned));
                        variables(e, &mut |name, _| {
                            all.insert(name.to_owned());
                        });
                    }
                    known.events.push(plain);
                    known.patterns.push(all);
                }
                Term::Assign(var, _) | Term::Agg { var, .. } => {
                    known.assigned.insert(var.text.clone());
                }
                Term::Unnest { pos, item, .. } => {
                    known.assigned.extend(item.variable().map(str::to_owned));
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

    /// Whether a single event binds all of a list's variables that are not assigned or bound in an outer scope.
    fn is_known(&self, e: &Expr, known: &Known, place: Place) -> bool {
        let mut vars = BTreeSet::new();
        all_variables(e, &mut vars);
        vars.retain(|v| !known.assigned.contains(v) && !self.bound_outside(v));
        let events = match place {
            Place::Table => &known.patterns,
            // An event's list cannot supply its own variables.
            _ => &known.events,
        };
        vars.is_empty() || events.iter().any(|event| vars.is_subset(event))
    }

    /// Whether a list has a wildcard or an otherwise unbound variable.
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

    /// Lowers `pattern := e`. If the left side is a plain value, `e` is an inlined parameter that takes that value.
    pub(super) fn matching(&mut self, pattern: &Expr, e: &Expr, out: &mut Vec<RTerm>) {
        let var = e.variable().and_then(|name| self.lookup(name, &e.span));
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
        self.destructure(var, pattern, false, out);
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
        self.destructure(var, pattern, is_list, out);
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

    /// Lowers a match of `var` against a pattern to a length test and a term per element. `is_list` omits the type
    /// test.
    pub(super) fn destructure(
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
            ExprKind::Pattern(inner, _) => return self.destructure(var, inner, is_list, out),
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
                self.destructure(var, item, false, out);
            }
            _ => {
                let wanted = self.expr(item);
                out.push(equal(value, wanted));
            }
        }
    }

    fn has_size(&mut self, list: &RExpr, length: i64, open: bool) -> RExpr {
        let span = &list.span;
        let name = Ident::new("size", span.clone());
        let size = match self.c.function(&name, 1, span) {
            Some(id) => RKind::Call(id, vec![list.clone()]),
            None => RKind::Bad,
        };
        let op = if open { BinaryOp::Ge } else { BinaryOp::Eq };
        let length = RKind::Const(Value::Int(length));
        binary(op, RExpr::new(size, span), RExpr::new(length, span))
    }

    pub(super) fn record(&mut self, id: usize, items: &[Expr], span: &Span) -> RKind {
        let fields = self.c.defs.fields_of(id).iter().map(|f| f.name.clone());
        let fields: Vec<String> = fields.collect();
        let missing = items.iter().zip(&fields).filter(|(item, _)| {
            // An omitted field has the span of the whole record.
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

/// Tests for a list. Lists sort after all other types, so only a list is `>= []`.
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

/// Whether the term may contain a pattern.
fn has_list(term: &Term) -> bool {
    let list = |e: &Expr| is_list(e) || is_pattern(e);
    match term {
        Term::Atom(atom) | Term::Not(atom) => atom.exprs().any(list),
        Term::Unnest { item, .. } => list(item),
        Term::Match(..) => true,
        _ => false,
    }
}

/// Visits a pattern's variables from left to right.
pub(super) fn variables(e: &Expr, add: &mut dyn FnMut(&str, &Span)) {
    match &e.kind {
        ExprKind::Var(name) => add(name, &e.span),
        ExprKind::Pattern(..) | ExprKind::List(_) | ExprKind::Open(_) | ExprKind::Record(..) => {
            e.children().into_iter().for_each(|x| variables(x, add));
        }
        _ => {}
    }
}

fn all_variables(e: &Expr, out: &mut BTreeSet<String>) {
    out.extend(e.variable().map(str::to_owned));
    e.children().into_iter().for_each(|x| all_variables(x, out));
}

fn list_arguments(atom: &mut ast::Atom) -> impl Iterator<Item = &mut Expr> {
    atom.args.iter_mut().filter_map(|arg| match &mut arg.value {
        ArgValue::Expr(e) => Some(e),
        _ => None,
    })
}
