//! Finds totals over a helper that has dropped the key of its source.
//!
//! A relation is a set. In `f(User, Size) :- entry(User: User, Size: Size)`, all files of a user that have the same
//! size are one row, so a sum over `f` is short. A helper is safe if its columns identify the row from which the summed
//! value came. Wherever that is not known, it counts as safe.

use super::finding::Finding;
use crate::queries::checks::Check;
use overlog::Span;
use overlog::ast::{AggOp, Arg, ArgValue, Atom, BinaryOp, Expr, ExprKind, Item, Rule, Term};
use overlog::ir::{Program, Relation};
use overlog::parser::{Query, Script};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;

/// The rules that are examined for one query. This also ends the search in recursive helpers.
const MAX_VISITS: u32 = 400;
const MAX_DEPTH: u32 = 8;

/// Columns that identify a row of any relation that has them.
const NATURAL_KEYS: [&[&str]; 4] = [&["Path"], &["Parent", "Name"], &["Addr"], &["Sequence"]];

type Vars<'a> = BTreeSet<&'a str>;
type Columns = BTreeSet<usize>;

pub(crate) fn find(program: &Program, text: &str, script: &Script) -> Vec<Finding> {
    let rules = script.helpers.iter().filter_map(|item| match item {
        Item::Rule(rule) => Some(rule),
        _ => None,
    });
    let keys = Keys {
        program,
        text,
        script,
        rules: rules.collect(),
        visits: Cell::new(0),
    };
    let mut found = Vec::new();
    keys.rules
        .iter()
        .for_each(|rule| keys.rule(rule, &mut found));
    match &script.query {
        Query::Rule(rule) => keys.rule(rule, &mut found),
        Query::Body(body) => keys.subqueries(body, &mut found),
        Query::Atom(_) => {}
    }
    found
}

struct Keys<'a> {
    program: &'a Program,
    text: &'a str,
    script: &'a Script,
    rules: Vec<&'a Rule>,
    visits: Cell<u32>,
}

/// A rule whose head does not identify the rows of a term.
struct Loss<'a> {
    rule: &'a Rule,
    source: Option<&'a Atom>,
}

fn expr(arg: &Arg) -> Option<&Expr> {
    match &arg.value {
        ArgValue::Expr(e) => Some(e),
        _ => None,
    }
}

fn atoms(body: &[Term]) -> impl Iterator<Item = &Atom> {
    body.iter().filter_map(|term| match term {
        Term::Atom(atom) => Some(atom),
        _ => None,
    })
}

fn vars(e: &Expr) -> Vars<'_> {
    match &e.kind {
        ExprKind::Var(name) => Vars::from([name.as_str()]),
        _ => e.children().into_iter().flat_map(vars).collect(),
    }
}

/// The variables whose values can be told from the value of an expression.
fn told_by(e: &Expr) -> Vars<'_> {
    let keeps_values = match &e.kind {
        ExprKind::Var(_) => return vars(e),
        ExprKind::Call(name, _) => ["int", "str", "float"].contains(&name.text.as_str()),
        ExprKind::Binary(op, ..) => matches!(op, BinaryOp::Add | BinaryOp::Sub | BinaryOp::Mul),
        kind => matches!(kind, ExprKind::List(_) | ExprKind::Unary(..)),
    };
    let parts = e.children().into_iter().filter(|_| keeps_values);
    parts.flat_map(told_by).collect()
}

fn aggregates<'a>(e: &'a Expr, found: &mut Vec<(AggOp, &'a [Expr], &'a Span)>) {
    match &e.kind {
        ExprKind::Aggregate(op, args) => found.push((*op, args, &e.span)),
        _ => e.children().into_iter().for_each(|e| aggregates(e, found)),
    }
}

fn aggregates_of(arg: &Arg) -> Vec<(AggOp, &[Expr], &Span)> {
    let mut found = Vec::new();
    match &arg.value {
        ArgValue::Agg(agg) => found.push((agg.op, agg.args.as_slice(), &agg.span)),
        ArgValue::Expr(e) | ArgValue::Add(e) => aggregates(e, &mut found),
    }
    found
}

/// The variables from which a value is computed, through the assignments of a body.
fn inputs<'a>(e: &'a Expr, body: &'a [Term]) -> Vars<'a> {
    let mut all = vars(e);
    loop {
        let before = all.len();
        for term in body {
            if let Term::Assign(var, e) = term
                && all.contains(var.text.as_str())
            {
                all.extend(vars(e));
            }
        }
        if all.len() == before {
            return all;
        }
    }
}

/// The variables that the atoms of a subquery share with the atoms around it.
fn correlated<'a>(inner: &'a [Term], body: &'a [Term]) -> Vars<'a> {
    let bound = |body| {
        let args = atoms(body).flat_map(|atom| &atom.args);
        Vars::from_iter(args.filter_map(expr).flat_map(vars))
    };
    &bound(inner) & &bound(body)
}

impl<'a> Keys<'a> {
    fn rule(&self, rule: &'a Rule, found: &mut Vec<Finding>) {
        for (op, args, span) in rule.head.args.iter().flat_map(aggregates_of) {
            found.extend(self.total(op, args, span, &rule.body));
        }
        self.subqueries(&rule.body, found);
    }

    fn subqueries(&self, body: &'a [Term], found: &mut Vec<Finding>) {
        for term in body {
            if let Term::Agg { agg, body, .. } = term {
                found.extend(self.total(agg.op, &agg.args, &agg.span, body));
                self.subqueries(body, found);
            }
        }
    }

    fn total(&self, op: AggOp, args: &'a [Expr], span: &Span, body: &'a [Term]) -> Option<Finding> {
        let counts_repeats = matches!(op, AggOp::Sum | AggOp::Avg | AggOp::Percentile);
        let value = args.last().filter(|_| counts_repeats)?;
        // Every row of every atom is a match of its own.
        let is_known = |atom: &Atom| Columns::from_iter(0..self.width(atom));
        let loss = (inputs(value, body).into_iter())
            .find_map(|var| self.loss_of_var(var, body, &is_known, 0))??;
        let name = &loss.rule.head.rel.text;
        let written = self.text.get(span.range.clone()).unwrap_or_default();
        Some(Finding {
            check: Check::Key,
            span: span.clone(),
            message: format!(
                "`{written}` would count equal values once, because the helper {name} has no duplicate rows"
            ),
            hint: format!(
                "add a column to {name} that tells them apart, such as a path or an inode"
            ),
            edits: self.add_key(&loss).unwrap_or_default(),
            fact: String::new(),
        })
    }

    fn rules_of(&self, name: &str) -> Vec<&'a Rule> {
        let rules = self.rules.iter().copied();
        rules.filter(|rule| rule.head.rel.text == name).collect()
    }

    /// A helper hides an earlier relation of its name.
    fn relation(&self, atom: &Atom) -> Option<&'a Relation> {
        let mut relations = self.program.relations.iter();
        let named = relations.rfind(|relation| relation.name == atom.rel.text);
        named.or_else(|| Some(self.program.relation(self.program.find(&atom.rel.text)?)))
    }

    fn width(&self, atom: &Atom) -> usize {
        self.relation(atom)
            .map_or(0, |relation| relation.columns.len())
    }

    /// The arguments with the positions of their columns.
    fn columns(&self, atom: &'a Atom) -> Vec<(usize, &'a Arg)> {
        let columns = self
            .relation(atom)
            .map_or(&[][..], |relation| &relation.columns);
        let position = |(at, arg): (usize, &'a Arg)| {
            let named = (arg.name.as_ref())
                .and_then(|name| columns.iter().position(|column| column.name == name.text));
            (named.unwrap_or(at), arg)
        };
        atom.args.iter().enumerate().map(position).collect()
    }

    fn known_columns(&self, atom: &'a Atom, known: &Vars<'_>) -> Columns {
        let is_known = |e: &Expr| !matches!(e.kind, ExprKind::Any) && vars(e).is_subset(known);
        let columns = self.columns(atom).into_iter();
        let columns = columns.filter(|(_, arg)| expr(arg).is_some_and(is_known));
        columns.map(|(at, _)| at).collect()
    }

    /// The sets of columns that identify a row of a relation that is not a helper.
    fn keys(&self, relation: &Relation) -> Vec<Vec<usize>> {
        let column = |name: &&str| relation.columns.iter().position(|c| c.name == *name);
        let natural = NATURAL_KEYS
            .iter()
            .filter_map(|key| key.iter().map(column).collect());
        let mut keys: Vec<Vec<usize>> = natural.collect();
        // Whoever keeps the inode and drops the path wants to count hard links once.
        keys.extend(column(&"Path").and(column(&"Ino")).map(|at| vec![at]));
        // Views rarely declare a key, but start with it.
        match relation.is_view() && relation.keys.len() == relation.columns.len() {
            true => keys.push(vec![0]),
            false => keys.push(relation.keys.clone()),
        }
        keys
    }

    /// Whether some columns of an atom fail to identify the origin of its value in one column. `Some(None)`: the atom
    /// itself is that origin.
    fn loss_in_atom(
        &self,
        atom: &'a Atom,
        known: &Columns,
        column: usize,
        depth: u32,
    ) -> Option<Option<Loss<'a>>> {
        let relation = self.relation(atom)?;
        if relation.span.source != atom.span.source {
            let is_known = |key: &Vec<usize>| key.iter().all(|at| known.contains(at));
            return (!self.keys(relation).iter().any(is_known)).then_some(None);
        }
        let rules = self.rules_of(&atom.rel.text);
        let loss = |rule| self.loss_in_rule(rule, known, column, depth + 1);
        let loss = rules.iter().copied().find_map(loss)?;
        // If the whole row identifies the origin, the reader has dropped the key.
        let all = Columns::from_iter(0..relation.columns.len());
        let is_own = *known == all
            || (rules.iter())
                .any(|rule| self.loss_in_rule(rule, &all, column, depth + 1).is_some());
        Some(is_own.then_some(loss))
    }

    /// The same for a variable of a body. It is lost if it is lost in every atom that binds it.
    fn loss_of_var(
        &self,
        var: &str,
        body: &'a [Term],
        known: &dyn Fn(&'a Atom) -> Columns,
        depth: u32,
    ) -> Option<Option<Loss<'a>>> {
        let mut first = None;
        for atom in atoms(body) {
            for (at, arg) in self.columns(atom) {
                if matches!(expr(arg).map(|e| &e.kind), Some(ExprKind::Var(own)) if own == var) {
                    let loss = self.loss_in_atom(atom, &known(atom), at, depth)?;
                    first.get_or_insert(loss);
                }
            }
        }
        first
    }

    fn loss_in_rule(
        &self,
        rule: &'a Rule,
        given: &Columns,
        column: usize,
        depth: u32,
    ) -> Option<Loss<'a>> {
        self.visits.update(|visits| visits + 1);
        if depth > MAX_DEPTH || self.visits.get() > MAX_VISITS {
            return None;
        }
        let (head, body) = (self.columns(&rule.head), &*rule.body);
        let plain = || {
            let plain = head.iter().filter(|(_, arg)| aggregates_of(arg).is_empty());
            plain.filter_map(|(at, arg)| Some((at, expr(arg)?)))
        };
        let told = plain().filter(|(at, _)| given.contains(at));
        let known = self.closure(told.flat_map(|(_, e)| told_by(e)).collect(), body, depth);
        let own = |source| Loss { rule, source };
        if plain().count() < head.len() {
            let is_known = |(at, e)| given.contains(at) || vars(e).is_subset(&known);
            return (!plain().all(is_known)).then(|| own(None));
        }
        let (_, value) = plain().find(|(at, _)| **at == column)?;
        inputs(value, body).into_iter().find_map(|var| {
            let is_lost = |term: &Term| {
                matches!(term, Term::Agg { var: total, body: inner, .. }
                    if total.text == var && !correlated(inner, body).is_subset(&known))
            };
            if body.iter().any(is_lost) {
                return Some(own(None));
            }
            let loss =
                self.loss_of_var(var, body, &|atom| self.known_columns(atom, &known), depth)?;
            let binds = |atom: &&Atom| {
                atom.args
                    .iter()
                    .filter_map(expr)
                    .any(|e| vars(e).contains(var))
            };
            Some(loss.unwrap_or_else(|| own(atoms(body).find(binds))))
        })
    }

    /// Adds the variables that have one value for each combination of the known ones.
    fn closure(&self, mut known: Vars<'a>, body: &'a [Term], depth: u32) -> Vars<'a> {
        let constants = self.script.helpers.iter().filter_map(|item| match item {
            Item::Const { name, .. } => Some(name.text.as_str()),
            _ => None,
        });
        known.extend(constants);
        loop {
            let before = known.len();
            for term in body {
                let more = self.implied(term, &known, depth);
                known.extend(more);
            }
            if known.len() == before {
                return known;
            }
        }
    }

    fn implied(&self, term: &'a Term, known: &Vars<'a>, depth: u32) -> Vars<'a> {
        let follows = |from: &'a Expr, to: &'a Expr| match vars(from).is_subset(known) {
            true => told_by(to),
            false => Vars::new(),
        };
        match term {
            Term::Assign(var, e) if known.contains(var.text.as_str()) => told_by(e),
            Term::Assign(var, e) if vars(e).is_subset(known) => Vars::from([var.text.as_str()]),
            Term::Test(Expr {
                kind: ExprKind::Binary(BinaryOp::Eq, a, b),
                ..
            }) => &follows(a, b) | &follows(b, a),
            Term::Match(pattern, e) => &follows(e, pattern) | &follows(pattern, e),
            Term::Atom(atom) if self.relation(atom).is_some() => {
                let given = self.known_columns(atom, known);
                let columns = self.columns(atom).into_iter().filter(|(at, _)| {
                    !given.contains(at) && self.loss_in_atom(atom, &given, *at, depth).is_none()
                });
                columns
                    .filter_map(|(_, arg)| expr(arg))
                    .flat_map(vars)
                    .collect()
            }
            _ => Vars::new(),
        }
    }

    /// The edits that give a helper of one rule the key of its source as further columns.
    fn add_key(&self, loss: &Loss<'a>) -> Option<Vec<(Range<usize>, String)>> {
        let (head, source) = (&loss.rule.head, loss.source?);
        let has_other_clause = |item: &Item| match item {
            Item::Rule(rule) => rule.head.rel.text == head.rel.text && rule.span != loss.rule.span,
            Item::Fact(fact) => fact.rel.text == head.rel.text,
            Item::Relation(view) => view.name.text == head.rel.text,
            _ => false,
        };
        let relation = self.relation(source)?;
        if self.script.helpers.iter().any(has_other_clause)
            || relation.span.source == head.span.source
        {
            return None;
        }
        let end = |atom: &Atom| atom.span.range.end - 1..atom.span.range.end - 1;
        let (args, mut edits) = (self.columns(source), Vec::new());
        let (mut in_head, mut in_source) = (String::new(), String::new());
        for at in self.keys(relation).first()? {
            let name = &relation.columns.get(*at)?.name;
            let mut var = name.clone();
            let rule = self.text.get(loss.rule.span.range.clone())?;
            while crate::queries::library::mentions(rule, &var) {
                var += "2";
            }
            match args
                .iter()
                .find(|(own, _)| own == at)
                .and_then(|(_, arg)| expr(arg))
            {
                None => in_source += &format!(", {name}: {var}"),
                Some(e) => match &e.kind {
                    ExprKind::Any => edits.push((e.span.range.clone(), var.clone())),
                    ExprKind::Var(own) => var.clone_from(own),
                    _ => continue,
                },
            }
            if !head
                .args
                .iter()
                .filter_map(expr)
                .any(|e| told_by(e).contains(var.as_str()))
            {
                in_head += &format!(", {var}");
            }
        }
        edits.extend([(end(head), in_head), (end(source), in_source)]);
        Some(edits)
    }
}
