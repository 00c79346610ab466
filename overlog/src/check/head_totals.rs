//! Expressions over aggregates in the head of a query or helper, such as `sum<Size> / count<*>`.
//!
//! The rule is split in two: a hidden helper computes the aggregates, and the rule computes its head from that helper.

use crate::ast::{Agg, Arg, ArgValue, Atom, Expr, ExprKind, Ident, Item, Rule, Term};
use crate::ir::Span;
use crate::parser::{Query, Script};
use crate::prepared::QUERY_PART;

/// Splits the rules of a script that need it.
pub(super) fn split_all(script: &mut Script) {
    for (at, mut item) in std::mem::take(&mut script.helpers).into_iter().enumerate() {
        if let Item::Rule(rule) = &mut item {
            script.helpers.extend(split(rule, format!("$totals_{at}")));
        }
        script.helpers.push(item);
    }
    if let Query::Rule(rule) = &mut script.query {
        script
            .helpers
            .extend(split(rule, format!("{QUERY_PART}_totals")));
    }
}

fn has_aggregate(e: &Expr) -> bool {
    matches!(e.kind, ExprKind::Aggregate(..)) || e.children().into_iter().any(has_aggregate)
}

/// Changes the rule to read a helper with this name, and returns the helper.
fn split(rule: &mut Rule, name: String) -> Option<Item> {
    if !rule.head.exprs().any(has_aggregate) {
        return None;
    }
    let mut columns = Columns::default();
    for arg in &mut rule.head.args {
        arg.value = ArgValue::Expr(match &arg.value {
            ArgValue::Expr(e) if has_aggregate(e) => columns.replace(e),
            ArgValue::Agg(agg) => columns.add(arg.value.clone(), &agg.span),
            ArgValue::Expr(e) | ArgValue::Add(e) => columns.add(arg.value.clone(), &e.span),
        });
    }
    let rel = Ident::new(name, rule.head.rel.span.clone());
    let atom = |args| Atom::new(rel.clone(), args, &rule.head.span);
    let (head, reader) = (atom(columns.computed), atom(columns.read));
    Some(Item::Rule(Rule {
        name: None,
        head,
        body: std::mem::replace(&mut rule.body, vec![Term::Atom(reader)]),
        ..rule.clone()
    }))
}

/// The arguments of the helper's head, and of the atom that reads it.
#[derive(Default)]
struct Columns {
    computed: Vec<Arg>,
    read: Vec<Arg>,
}

impl Columns {
    /// Adds a column, and returns its variable. Plain variables keep their names, which name the result's columns.
    fn add(&mut self, value: ArgValue, span: &Span) -> Expr {
        let var = match &value {
            ArgValue::Expr(e) if matches!(e.kind, ExprKind::Var(_)) => e.clone(),
            _ => Expr::new(ExprKind::Var(format!("_total.{}", self.read.len())), span),
        };
        let arg = |value| Arg::plain(value, span);
        self.computed.push(arg(value));
        self.read.push(arg(ArgValue::Expr(var.clone())));
        var
    }

    /// The expression with columns in place of its aggregates. Its other variables become part of the group.
    fn replace(&mut self, e: &Expr) -> Expr {
        match &e.kind {
            ExprKind::Aggregate(op, args) => {
                let (op, args, span) = (*op, args.clone(), e.span.clone());
                self.add(ArgValue::Agg(Agg { op, args, span }), &e.span)
            }
            ExprKind::Var(_) => self.add(ArgValue::Expr(e.clone()), &e.span),
            _ => e.map(|part| self.replace(part)),
        }
    }
}
