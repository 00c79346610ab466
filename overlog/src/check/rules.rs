//! Checks individual rules, facts and invariants.

use super::Checker;
use super::heads::{Found, RHead};
use super::scope::{Builder, RArg, RTerm};
use super::types::{column_mismatch, named};
use crate::ast::{self, ArgValue, Ident, Item};
use crate::diag::{Diagnostic, code};
use crate::ir::{
    Action, Arg, Atom, Expr, Fact, Head, Lattice, RelId, RelKind, Rule, Span, Term, Type, Var,
    VarId, expr_vars,
};
use crate::plan::order::binds;
use crate::value::Value;
use crate::visit::{can_run, term_vars};
use std::collections::BTreeSet;

const VIOLATION: RelId = RelId(4);

impl Checker<'_> {
    /// Reserves explicit rule names, so that generated names do not collide with them.
    pub(super) fn name_rules(&mut self, items: &[Item]) {
        for item in items {
            let Item::Rule(ast::Rule {
                name: Some(name),
                bare_name,
                ..
            }) = item
            else {
                continue;
            };
            if !self.rule_names.insert(name.text.clone()) && !bare_name {
                let message = format!("two rules are named {}", name.text);
                self.hinted(
                    code::DUPLICATE_RULE,
                    &name.span,
                    message,
                    "rename one; proofs, traces and errors identify rules by name",
                );
            }
        }
    }

    /// The first of `head_1`, `head_2`, .. that is free.
    fn generated_name(&mut self, head: &str) -> String {
        let free = (1..)
            .map(|n| format!("{head}_{n}"))
            .find(|name| !self.rule_names.contains(name));
        let name = free.unwrap_or_default();
        self.rule_names.insert(name.clone());
        name
    }

    pub(super) fn rule(&mut self, rule: &ast::Rule) {
        let name = match &rule.name {
            Some(name) if !rule.bare_name => name.text.clone(),
            // Legacy programs reuse rule names.
            Some(name) if self.program.rules.iter().any(|r| r.name == name.text) => {
                self.generated_name(&name.text)
            }
            Some(name) => name.text.clone(),
            None => self.generated_name(&rule.head.rel.text),
        };
        let rel = match rule.head.edge {
            None => self.resolve_name(&rule.head.rel),
            Some(_) => {
                self.error(
                    code::READ_ONLY,
                    &rule.head.span,
                    "#insert and #delete are read-only and cannot be the head of a rule",
                );
                None
            }
        };
        let before = self.diags.len();
        let mut b = Builder::new(self);
        let mut body = b.open_body(&rule.body);
        let found = b.found(&body);
        let mut head = rel.and_then(|rel| b.head(rel, rule, &found));
        b.types(&mut body);
        if let Some(head) = &mut head {
            b.head_types(head);
        }
        let (lowered, vars) = b.finish(&body);
        if let (Some(head), true) = (head, self.diags.len() == before) {
            self.place(name, rule, head, lowered, vars, &found);
        }
    }

    pub(super) fn push(
        &mut self,
        name: String,
        head: Head,
        body: Vec<Term>,
        vars: Vec<Var>,
        span: &Span,
    ) {
        self.program.rules.push(Rule {
            name,
            head,
            body,
            vars,
            span: span.clone(),
        });
    }

    /// Converts a string to an address for an `addr` column of a legacy relation.
    pub(super) fn coerce(&self, rel: RelId, at: usize, value: Value) -> Value {
        let addr = self
            .relation(rel)
            .columns
            .get(at)
            .is_some_and(|c| c.ty == Type::Addr);
        match &value {
            Value::Str(s) if addr && self.info(rel).original => Value::addr(s),
            _ => value,
        }
    }

    pub(super) fn fact(&mut self, atom: &ast::Atom) {
        let Some(rel) = self.resolve(atom) else {
            return;
        };
        let relation = self.relation(rel).clone();
        if self.info(rel).read_only || atom.edge.is_some() {
            let message = format!(
                "cannot add a fact to {}: the relation is read-only",
                relation.name
            );
            return self.error(code::READ_ONLY, &atom.span, message);
        }
        let before = self.diags.len();
        let mut b = Builder::new(self);
        let Some(args) = b.columns(rel, atom, false) else {
            return;
        };
        let mut row = Vec::new();
        for (at, (arg, column)) in args.into_iter().zip(&relation.columns).enumerate() {
            let Some(arg) = arg else {
                let message = format!("the fact gives no value for column {}", column.name);
                b.c.error(code::FACT_VARIABLE, &atom.span, message);
                continue;
            };
            let ArgValue::Expr(e) = &arg.value else {
                b.c.error(
                    code::FACT_VARIABLE,
                    &arg.span,
                    "the arguments of a fact must be constants",
                );
                continue;
            };
            if !is_ground(e) {
                let hint = "quote a string, or bind the variable in a rule: head :- body;";
                b.c.hinted(
                    code::FACT_VARIABLE,
                    &arg.span,
                    "the arguments of a fact must be constants",
                    hint,
                );
                continue;
            }
            let e = b.expr(e);
            // A call of an unknown function is reported and has no value.
            let Some(value) = e.is_constant().then(|| b.constant(&e)).flatten() else {
                continue;
            };
            let value = b.c.coerce(rel, at, value);
            if let Some(named) = b.named_column(rel, at) {
                b.fit_value(&value, named, &arg.span);
            }
            b.c.note_type(rel, at, value.ty(), None);
            if column.ty.admits(&value) {
                row.push(if column.lattice == Some(Lattice::Set) {
                    as_set(value)
                } else {
                    value
                });
            } else {
                let message = column_mismatch(&relation, column, &named(&value));
                let mut diag = Diagnostic::error(code::TYPE_OF_ARGUMENT, &arg.span, message);
                diag.hint = super::types::conversion(value.ty(), column.ty).map(str::to_owned);
                b.c.report(diag);
            }
        }
        if self.diags.len() == before {
            self.program.facts.push(Fact { rel, row });
        }
    }

    /// Lowers an invariant to a kept view or, if it reads events, to an event that feeds `sys_violation`.
    pub(super) fn invariant(
        &mut self,
        name: &Ident,
        args: &[ast::Arg],
        terms: &[ast::Term],
        span: &Span,
    ) {
        let Some(rel) = self.names.get(&name.text).copied() else {
            return;
        };
        if self.relation(rel).span.range != name.span.range {
            return; // declared twice, and reported
        }
        let before = self.diags.len();
        let atom = ast::Atom::new(name.clone(), positional(args), span);
        let rule = ast::Rule::plain(atom, terms.to_vec(), span);
        let mut b = Builder::new(self);
        let mut body = b.open_body(terms);
        let found = b.found(&body);
        let mut head = b.head_args(rel, &rule);
        b.types(&mut body);
        let types: Vec<Type> = head
            .iter_mut()
            .flatten()
            .map(|arg| b.type_of_head(arg))
            .collect();
        let (lowered, vars) = b.finish(&body);
        let (Some(head), true) = (head, self.diags.len() == before) else {
            return;
        };
        let event = self.relation(rel).is_event();
        if !event && (found.hidden_event || found.tick) {
            return self.no_event(rel, span, &found);
        }
        let args = head.iter().map(RHead::lower).collect();
        let action = if event { Action::Emit } else { Action::Derive };
        let rule_name = self.generated_name(&name.text);
        self.push(rule_name, Head { rel, action, args }, lowered, vars, span);
        if let Some(relation) = self.relation_mut(rel) {
            relation
                .columns
                .iter_mut()
                .zip(types)
                .for_each(|(c, ty)| c.ty = ty);
        }
        if event {
            let invariant = Expr::Const(Value::str(&name.text).into());
            let rule_name = self.generated_name(&name.text);
            self.forward(rule_name, rel, span, |row| {
                Head::of_exprs(VIOLATION, Action::Next, [invariant, Expr::List(row)])
            });
        }
    }

    /// Adds a rule that reads whole rows of a relation. `head` gets a variable for each column.
    pub(super) fn forward(
        &mut self,
        name: String,
        rel: RelId,
        span: &Span,
        head: impl FnOnce(Vec<Expr>) -> Head,
    ) {
        let columns = self.relation(rel).columns.iter();
        let vars = Vec::from_iter(columns.map(|c| Var {
            name: format!("_{}", c.name),
            ty: c.ty,
        }));
        let ids = (0..).map(VarId).take(vars.len());
        let atom = Atom {
            rel,
            args: ids.clone().map(Arg::Var).collect(),
            span: span.clone(),
        };
        let head = head(ids.map(Expr::Var).collect());
        self.push(name, head, vec![Term::Atom(atom)], vars, span);
    }

    /// Reports a rule without a positive event where one is needed.
    pub(super) fn no_event(&mut self, rel: RelId, span: &Span, found: &Found) {
        let name = self.relation(rel).name.clone();
        if found.hidden_event {
            let hint = "add a triggering event, such as a timer";
            self.hinted(
                code::NO_POSITIVE_EVENT,
                span,
                "nothing triggers this rule: all its events are negated or inside aggregates",
                hint,
            );
        } else if found.tick {
            let message =
                format!("this rule for {name} cannot read sys_tick because its body has no event");
            self.hinted(
                code::VIEW_READS_TICK,
                span,
                message,
                "add an event, such as a timer",
            );
        } else {
            let message = format!("a rule that changes table {name} must read an event");
            let hint =
                format!("add an event to the body, or declare a view instead: view {name}(..)");
            self.hinted(code::TABLE_DERIVED, span, message, hint);
        }
    }
}

impl Builder<'_, '_> {
    /// The events that a body reads.
    pub(super) fn found(&self, body: &[RTerm]) -> Found {
        let mut found = Found::default();
        for term in body {
            if let RTerm::Atom(atom) = term
                && self.c.relation(atom.rel).is_event()
            {
                found.positive.push(atom.rel);
            }
        }
        self.found_inside(body, true, &mut found);
        found
    }

    fn found_inside(&self, body: &[RTerm], top: bool, found: &mut Found) {
        for term in body {
            match term {
                RTerm::Atom(atom) | RTerm::Not(atom) => {
                    let relation = self.c.relation(atom.rel);
                    found.tick |= relation.kind == RelKind::Tick;
                    let positive = top && matches!(term, RTerm::Atom(_));
                    found.hidden_event |= relation.is_event() && !positive;
                }
                RTerm::Agg { body, .. } => self.found_inside(body, false, found),
                _ => {}
            }
        }
    }

    /// Lowers a body whose types are inferred, and returns it with the rule's variables.
    pub(super) fn finish(&mut self, body: &[RTerm]) -> (Vec<Term>, Vec<Var>) {
        let lowered = self.lower_terms(body, 0);
        self.check_bound(&lowered, &mut BTreeSet::new());
        let vars = self.vars.iter().map(|v| Var {
            name: v.name.clone(),
            ty: v.ty,
        });
        (lowered, vars.collect())
    }

    fn lower_terms(&self, body: &[RTerm], depth: usize) -> Vec<Term> {
        let atom = |a: &super::scope::RAtom| Atom {
            rel: a.rel,
            args: a.args.iter().map(|(arg, _)| lower_arg(arg)).collect(),
            span: a.span.clone(),
        };
        let lower = |term: &RTerm| match term {
            RTerm::Atom(a) => Term::Atom(atom(a)),
            RTerm::Not(a) => Term::Not(atom(a)),
            RTerm::Test(e) => Term::Test(e.lower()),
            RTerm::Assign(v, e) => Term::Assign(*v, e.lower()),
            RTerm::Unnest { pos, item, list } => Term::Unnest {
                pos: *pos,
                item: *item,
                list: list.lower(),
            },
            RTerm::Agg { var, agg, body } => {
                let body = self.lower_terms(body, depth + 1);
                let agg = agg.lower();
                let mut used = BTreeSet::new();
                all_vars(&body, &mut used);
                agg.args.iter().for_each(|e| expr_vars(e, &mut used));
                let outside = |v: &VarId| {
                    self.vars
                        .get(v.0 as usize)
                        .is_some_and(|v| v.depth <= depth)
                };
                let outer = used.into_iter().filter(outside).collect();
                Term::Agg {
                    var: *var,
                    agg,
                    body,
                    outer,
                }
            }
        };
        body.iter().map(lower).collect()
    }

    /// Reports circular bindings. Name resolution already reported variables that no term binds.
    fn check_bound(&mut self, body: &[Term], bound: &mut BTreeSet<VarId>) {
        bind(body, bound);
        let mut used = BTreeSet::new();
        for term in body {
            match term {
                Term::Agg {
                    var,
                    body,
                    agg,
                    outer,
                } => {
                    used.insert(*var);
                    used.extend(outer);
                    let mut inside = bound.clone();
                    self.check_bound(body, &mut inside);
                    let mut in_agg = BTreeSet::new();
                    agg.args.iter().for_each(|e| expr_vars(e, &mut in_agg));
                    used.extend(in_agg.difference(&inside));
                }
                term => term_vars(term, &mut used),
            }
        }
        for var in used.difference(bound) {
            let Some(v) = self.vars.get_mut(var.0 as usize) else {
                continue;
            };
            if std::mem::replace(&mut v.conflict, true) {
                continue;
            }
            let name = v.shown();
            let span = v.span.clone();
            self.c.hinted(
                code::UNBOUND,
                &span,
                format!("{name} cannot be bound because its definition is circular"),
                "bind it in a term that does not depend on it",
            );
        }
    }
}

/// Adds the variables that some evaluation order of the terms can bind.
fn bind(body: &[Term], bound: &mut BTreeSet<VarId>) {
    let mut pending: Vec<&Term> = body.iter().collect();
    loop {
        let before = pending.len();
        pending.retain(|term| {
            let runs = can_run(term, bound);
            if runs {
                binds(term, bound);
            }
            !runs
        });
        if pending.len() == before || pending.is_empty() {
            return;
        }
    }
}

fn lower_arg(arg: &RArg) -> Arg {
    match arg {
        RArg::Var(v) => Arg::Var(*v),
        RArg::Const(value) => Arg::Const(value.clone()),
        RArg::Any => Arg::Any,
    }
}

/// All variables of a body, nested ones included.
fn all_vars(body: &[Term], out: &mut BTreeSet<VarId>) {
    for term in body {
        term_vars(term, out);
        if let Term::Agg { body, agg, .. } = term {
            all_vars(body, out);
            agg.args.iter().for_each(|e| expr_vars(e, out));
        }
    }
}

/// Drops argument names: an invariant's arguments define the order of its columns.
fn positional(args: &[ast::Arg]) -> Vec<ast::Arg> {
    args.iter()
        .map(|arg| ast::Arg {
            name: None,
            ..arg.clone()
        })
        .collect()
}

/// Whether the expression has no variables or wildcards.
fn is_ground(e: &ast::Expr) -> bool {
    use ast::ExprKind as K;
    let part = |x: &ast::Expr| {
        // A missing record field gets its own error later.
        matches!(e.kind, K::Record(..)) && x.span == e.span || is_ground(x)
    };
    !matches!(e.kind, K::Var(_) | K::Any) && e.children().into_iter().all(part)
}

fn as_set(value: Value) -> Value {
    match &value {
        Value::List(items) => Value::list(
            items
                .iter()
                .cloned()
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect::<Vec<_>>(),
        ),
        _ => value,
    }
}
