//! Builds dataflow operators for kept views. A view is the union of its rules, and a body is a chain of joins and
//! anti-joins.
//!
//! Arrangements take most of a dataflow's memory and time, so it builds few and keeps them narrow. A join uses existing
//! arrangements on both sides if it can, and intermediate rows have only the variables that are still needed.

use super::batches::Matches;
use super::binding::pack_all;
use super::complete::{Complete, Inputs};
use super::join::{Side, antijoin, join};
use super::merge::merge_rows;
use super::monotone::{self, Lookup};
use super::operators::{distinct, distinct_keys, reduce};
use super::pacing::{Backlogs, Throttle};
use super::pattern::{Column, Pattern, Values};
use super::sink::Sink;
use super::variables::{Vars, copied_columns, derives_once, head_vars, term_vars, width};
use crate::engine::spine::{Diff, RowArranged};
use crate::engine::tables::{Rows, arrange_by, arrange_pairs, key_of, restore_order};
use crate::functions::EvalError;
use crate::ir::{Atom, Lattice as Merge, Program, RelId, RelKind, Rule, Term};
use crate::packed::Row;
use crate::plan::demand::unchanged_columns;
use crate::plan::lag::is_infallible_test;
use crate::plan::{IndexDef, IndexId, Indexes, bound_columns, order, windows};
use differential_dataflow::lattice::Lattice;
use differential_dataflow::{AsCollection, VecCollection};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use timely::dataflow::Scope;
use timely::dataflow::operators::Concatenate;
use timely::dataflow::operators::vec::{Map, ToStream};
use timely::progress::Timestamp;

/// The bindings of a body so far: the rows of a source that match a pattern.
#[derive(Clone)]
pub(super) struct Bindings<'scope, T: Timestamp + Lattice> {
    pub(super) source: Source<'scope, T>,
    pub(super) pattern: Pattern,
}

#[derive(Clone)]
pub(super) enum Source<'scope, T: Timestamp + Lattice> {
    /// One empty row, with which a body starts.
    Unit,
    /// The relation of the first atom, whose arrangements the next join may use.
    Atom(Atom),
    Rows(Rows<'scope, T>),
}

impl<'scope, T: Timestamp + Lattice> Bindings<'scope, T> {
    pub(super) fn new(rows: Rows<'scope, T>, pattern: Pattern) -> Self {
        let source = Source::Rows(rows);
        Bindings { source, pattern }
    }
}

pub(super) type Pairs<'scope, T> = VecCollection<'scope, T, (Row, Row), Diff>;

/// Makes each row appear, or else disappear, at the time that it is paired with.
pub(super) type WindowOperator<'scope, T> = fn(Pairs<'scope, T>, bool) -> Rows<'scope, T>;

/// How many rows of the right side of a join can have the same key.
enum Partners {
    One,
    Many,
}

/// Computes a pair from a binding.
type Pairing = Box<dyn Fn(&Values<'_>) -> Result<(Row, Row), EvalError>>;

pub(super) struct Builder<'a, 'scope, T: Timestamp + Lattice> {
    pub(super) scope: Scope<'scope, T>,
    pub(super) program: &'a Program,
    pub(super) indexes: &'a Indexes,
    /// Imports arrangements lazily, so that unused ones cost nothing.
    pub(super) import: &'a mut Import<'scope, T>,
    pub(super) imported: BTreeMap<IndexId, RowArranged<'scope, T>>,
    pub(super) wholes: BTreeMap<RelId, Rows<'scope, T>>,
    /// Set if the views are evaluated once.
    pub(super) complete: Option<&'a Inputs>,
    /// Whether no row is ever retracted.
    pub(super) is_monotone: bool,
    /// The host knows that the rules of the view derive no row twice.
    pub(super) is_set: bool,
    /// Set if timestamps are times of day. The collection is empty, and advances with them.
    pub(super) window: Option<(WindowOperator<'scope, T>, Pairs<'scope, T>)>,
    pub(super) sink: Sink,
    pub(super) is_recursive: bool,
    /// The operators being built only decide whether an earlier error is reported.
    pub(super) follows_error: bool,
    pub(super) made: BTreeMap<(RelId, Vec<usize>), RowArranged<'scope, T>>,
}

pub(super) type Failed = (String, String);

/// Imports an arrangement, if it is available in this scope.
pub(super) type Import<'scope, T> = dyn FnMut(IndexId) -> Option<RowArranged<'scope, T>> + 'scope;

impl<'a, 'scope, T: Timestamp + Lattice> Builder<'a, 'scope, T> {
    /// A builder for views that are not recursive, and whose inputs change.
    pub(super) fn new(
        scope: Scope<'scope, T>,
        (program, indexes): (&'a Program, &'a Indexes),
        import: &'a mut Import<'scope, T>,
        sink: &Sink,
    ) -> Self {
        Builder {
            scope,
            program,
            indexes,
            import,
            imported: BTreeMap::new(),
            wholes: BTreeMap::new(),
            complete: None,
            is_monotone: false,
            is_set: false,
            window: None,
            sink: sink.clone(),
            is_recursive: false,
            follows_error: false,
            made: BTreeMap::new(),
        }
    }

    /// For the next operator, if the dataflow bounds its steps.
    pub(super) fn throttle(&self) -> Option<Throttle> {
        self.sink.backlogs.as_ref().map(Backlogs::add_operator)
    }

    /// A collection of rows that every worker knows.
    fn constant(&self, mut rows: Vec<(Row, T, Diff)>) -> Rows<'scope, T> {
        rows.retain(|_| self.scope.index() == 0);
        rows.to_stream(self.scope).as_collection()
    }

    /// All rows of a view: the union of its rules and facts, each once; merged where it has lattice columns.
    pub(super) fn view(&mut self, rel: RelId) -> Result<Rows<'scope, T>, Failed> {
        let program = self.program;
        let facts: Vec<(Row, T, Diff)> = program
            .facts
            .iter()
            .filter(|f| f.rel == rel)
            .map(|f| (Row::new(&f.row), T::minimum(), 1))
            .collect();
        let mut parts = Vec::new();
        let has_facts = !facts.is_empty();
        if has_facts {
            parts.push(self.constant(facts).inner);
        }
        let rules: Vec<&Rule> = program.rules_of(rel).collect();
        for rule in &rules {
            parts.push(self.rule(rule)?.inner);
        }
        let all = match <[_; 1]>::try_from(parts) {
            Ok([only]) => only.as_collection(),
            Err(parts) => self.scope.concatenate(parts).as_collection(),
        };
        let relation = program.relation(rel);
        if relation.has_lattice() {
            let def = key_first(rel, &relation.keys, relation.columns.len());
            let merges: Vec<Option<Merge>> = def
                .order
                .iter()
                .skip(def.key_columns)
                .map(|c| relation.columns.get(*c).and_then(|x| x.lattice))
                .collect();
            let merged = reduce(
                "Merge",
                arrange_by(all, &def),
                Box::new(move |vals| Some(merge_rows(vals.iter().map(|(v, _)| *v), &merges))),
            );
            let order = def.order;
            return Ok(merged.as_collection(move |k, v| restore_order(k, v, &order)));
        }
        let is_set =
            self.is_set || !has_facts && matches!(rules[..], [only] if derives_once(program, only));
        // An iteration ends only if opposite changes cancel, which `distinct` ensures.
        Ok(match is_set && !self.is_recursive {
            true => all,
            // With this column, a row and the rows that follow from it stay on one worker.
            false if self.is_monotone => {
                let stable = unchanged_columns(program, &rules).next();
                monotone::distinct(all, stable.filter(|_| self.is_recursive))
            }
            false => distinct(all),
        })
    }

    fn rule(&mut self, rule: &Rule) -> Result<Rows<'scope, T>, Failed> {
        let unit = Bindings {
            source: Source::Unit,
            pattern: Pattern::default(),
        };
        // If the head only copies values, the last term can produce its rows.
        let copies = self
            .complete
            .and_then(|_| copied_columns(self.program, rule));
        let terms = Vec::from_iter(&rule.body);
        let b = self.terms(rule, &terms, unit, &head_vars(rule), copies.as_ref())?;
        match (&b.source, copies) {
            (Source::Rows(rows), Some(head))
                if b.pattern.tests.is_empty() && b.pattern.columns == head.columns =>
            {
                Ok(rows.clone())
            }
            _ => self.head(rule, b),
        }
    }

    /// Extends bindings by the terms of a body. The result has at least the `wanted` variables.
    pub(super) fn body<'t>(
        &mut self,
        rule: &Rule,
        terms: impl IntoIterator<Item = &'t Term>,
        b: Bindings<'scope, T>,
        wanted: &Vars,
    ) -> Result<Bindings<'scope, T>, Failed> {
        self.terms(rule, &Vec::from_iter(terms), b, wanted, None)
    }

    /// Like [`Builder::body`]. If the last term builds rows, they have the pattern `last`.
    fn terms(
        &mut self,
        rule: &Rule,
        terms: &[&Term],
        mut b: Bindings<'scope, T>,
        wanted: &Vars,
        last: Option<&Pattern>,
    ) -> Result<Bindings<'scope, T>, Failed> {
        let ordered = order::order_for_dataflow(self.program, terms, &b.pattern.vars())
            .map_err(|reason| (rule.name.clone(), reason))?;
        for (at, term) in ordered.iter().enumerate() {
            let mut live = wanted.clone();
            let later = ordered.get(at + 1..).unwrap_or_default();
            later.iter().for_each(|term| term_vars(term, &mut live));
            let mut bound = b.pattern.vars();
            order::binds(term, &mut bound);
            let output = last.filter(|_| later.is_empty()).cloned();
            let output = output.unwrap_or_else(|| Pattern::of_vars(&bound & &live));
            b = self.term(rule, term, later, b, output)?;
        }
        Ok(b)
    }

    fn term(
        &mut self,
        rule: &Rule,
        term: &Term,
        later: &[&Term],
        mut b: Bindings<'scope, T>,
        output: Pattern,
    ) -> Result<Bindings<'scope, T>, Failed> {
        let rows = match term {
            Term::Atom(atom) if matches!(b.source, Source::Unit) => {
                b.source = Source::Atom(atom.clone());
                b.pattern.columns = Pattern::of_args(&atom.args).columns;
                return Ok(b);
            }
            Term::Test(e)
                if let Some((window, clock)) = self.window.clone()
                    && let Some((time, appears)) = windows::bound(self.program, e) =>
            {
                let (functions, time) = (self.program.functions.clone(), [time.clone()]);
                let row = output.clone();
                let timed = move |values: &Values<'_>| {
                    let time = windows::time(&pack_all(&time, values, &functions)?)?;
                    Ok((row.row(values), time))
                };
                window(self.pairs(rule, b, Box::new(timed))?.concat(clock), appears)
            }
            Term::Test(e) if is_infallible_test(rule, e) => {
                b.pattern.tests.push(e.clone());
                return Ok(b);
            }
            Term::Atom(atom) | Term::Not(atom) if let Some(stored) = self.stored(atom.rel) => {
                let key = Vec::from_iter(bound_columns(atom, &b.pattern.vars()));
                let def = key_first(atom.rel, &key, atom.args.len());
                let args = Pattern::of_args(&atom.args);
                let rest = args.permuted(def.order.get(key.len()..).unwrap_or_default());
                let lookup = Lookup {
                    left: b.pattern,
                    key: args.permuted(&key),
                    index: stored.index(&def),
                    right: matches!(term, Term::Atom(_)).then(|| rest.trimmed()),
                    output: output.clone(),
                    width: width(rule),
                };
                lookup.render(self.source(rule, b.source)?)
            }
            Term::Atom(atom) => {
                let known = bound_columns(atom, &b.pattern.vars());
                let (arranged, def) = self.arranged(rule, atom.rel, &known)?;
                let pattern = Pattern::of_args(&atom.args).permuted(&def.order);
                let keys = &self.program.relation(atom.rel).keys;
                let partners = match keys.iter().all(|key| known.contains(key)) {
                    true => Partners::One,
                    false => Partners::Many,
                };
                self.join(
                    rule,
                    b,
                    (arranged, pattern),
                    (known.len(), partners),
                    &output,
                )?
            }
            Term::Not(atom) => self.antijoin(rule, atom, b, &output)?,
            Term::Agg {
                var,
                agg,
                body,
                outer,
            } => {
                let results = self.aggregate(rule, agg, body, outer, &b)?;
                let pattern = Pattern::of_vars(outer.iter().copied().chain([*var]));
                self.join(
                    rule,
                    b,
                    (results, pattern),
                    (outer.len(), Partners::One),
                    &output,
                )?
            }
            Term::Test(_) | Term::Assign(..) | Term::Unnest { .. } => {
                self.local(rule, term, later, b, output.clone())?
            }
        };
        Ok(Bindings::new(rows, output))
    }

    pub(super) fn source(
        &mut self,
        rule: &Rule,
        source: Source<'scope, T>,
    ) -> Result<Rows<'scope, T>, Failed> {
        match source {
            Source::Unit => Ok(self.constant(vec![(Row::default(), T::minimum(), 1)])),
            Source::Atom(atom) => self.whole(rule, atom.rel),
            Source::Rows(rows) => Ok(rows),
        }
    }

    /// Returns a function that reports the error of a binding.
    pub(super) fn reporter(&self, rule: &Rule) -> impl Fn(EvalError, Diff) + use<T> {
        let (sink, name) = (self.sink.clone(), rule.name.clone());
        move |error, diff| sink.note_error(&name, error.0, diff)
    }

    /// Maps each binding to a pair, and drops those for which that fails.
    pub(super) fn pairs(
        &mut self,
        rule: &Rule,
        b: Bindings<'scope, T>,
        logic: Pairing,
    ) -> Result<Pairs<'scope, T>, Failed> {
        let (width, report) = (width(rule), self.reporter(rule));
        if let Some(matches) = self.matches(rule, &b) {
            return Ok(matches.flat_map(Box::new(move |values, diff| {
                logic(values).map_err(|error| report(error, diff)).ok()
            })));
        }
        let rows = self.source(rule, b.source)?.inner;
        let pairs = rows.flat_map(move |(row, time, diff)| {
            let mut values: Values<'_> = vec![&[]; width];
            let matches = b.pattern.bind(row.as_bytes(), &[], &mut values);
            let pair = matches.then(|| logic(&values))?;
            Some((pair.map_err(|error| report(error, diff)).ok()?, time, diff))
        });
        Ok(pairs.as_collection())
    }

    /// The bindings as matches in an arrangement, if they come straight from a relation that this scope can import.
    pub(super) fn matches(
        &mut self,
        rule: &Rule,
        b: &Bindings<'scope, T>,
    ) -> Option<Matches<'scope, T>> {
        let Source::Atom(atom) = &b.source else {
            return None;
        };
        let id = *self.indexes.of(atom.rel).first()?;
        Some(Matches {
            arranged: self.imported(id)?,
            pattern: b.pattern.permuted(&self.indexes.get(id).order).trimmed(),
            width: width(rule),
        })
    }

    /// Maps each binding to a row of each pattern.
    pub(super) fn project(
        &mut self,
        rule: &Rule,
        b: Bindings<'scope, T>,
        key: Pattern,
        val: Pattern,
    ) -> Result<Pairs<'scope, T>, Failed> {
        self.pairs(rule, b, Box::new(move |v| Ok((key.row(v), val.row(v)))))
    }

    /// The arrangement of a relation by these columns, and its column order.
    fn arranged(
        &mut self,
        rule: &Rule,
        rel: RelId,
        known: &BTreeSet<usize>,
    ) -> Result<(RowArranged<'scope, T>, IndexDef), Failed> {
        if let Some(id) = self.indexes.keyed(rel, known)
            && let Some(arranged) = self.imported(id)
        {
            return Ok((arranged, self.indexes.get(id).clone()));
        }
        let key: Vec<usize> = known.iter().copied().collect();
        let columns = self.program.relation(rel).columns.len();
        let def = key_first(rel, &key, columns);
        if let Some(arranged) = self.made.get(&(rel, key.clone())) {
            return Ok((arranged.clone(), def));
        }
        let rows = self.whole(rule, rel)?;
        let arranged = arrange_by(rows, &def);
        self.made.insert((rel, key), arranged.clone());
        Ok((arranged, def))
    }

    pub(super) fn imported(&mut self, id: IndexId) -> Option<RowArranged<'scope, T>> {
        if let Some(arranged) = self.imported.get(&id) {
            return Some(arranged.clone());
        }
        let arranged = (self.import)(id)?;
        self.imported.insert(id, arranged.clone());
        Some(arranged)
    }

    pub(super) fn whole(&mut self, rule: &Rule, rel: RelId) -> Result<Rows<'scope, T>, Failed> {
        if let Some(rows) = self.wholes.get(&rel) {
            return Ok(rows.clone());
        }
        if let Some(stored) = self.stored(rel) {
            let rows = stored.share(self.scope.index(), self.scope.peers());
            let updates = rows.map(|row| (row, T::minimum(), 1));
            return Ok(updates.to_stream(self.scope).as_collection());
        }
        let indexes = self.indexes;
        let rows = rows_of(rel, indexes, &mut |id| self.imported(id));
        let rows = rows.ok_or_else(|| self.unreadable(rule, rel))?;
        self.wholes.insert(rel, rows.clone());
        Ok(rows)
    }

    fn stored(&self, rel: RelId) -> Option<Arc<Complete>> {
        self.complete?.get(&rel).cloned()
    }

    /// The error for a relation without an arrangement.
    pub(super) fn unreadable(&self, rule: &Rule, rel: RelId) -> Failed {
        let name = &self.program.relation(rel).name;
        (
            rule.name.clone(),
            format!("a kept view can read only tables and kept views, and {name} is neither"),
        )
    }

    /// Arranges bindings by a key, with at least those of the `wanted` variables that they have.
    fn left_side(
        &mut self,
        rule: &Rule,
        b: Bindings<'scope, T>,
        key: &[Column],
        wanted: &Vars,
    ) -> Result<Side<'scope, T>, Failed> {
        if let Source::Atom(atom) = &b.source {
            for id in self.indexes.of(atom.rel) {
                let def = self.indexes.get(*id);
                let pattern = b.pattern.permuted(&def.order);
                if def.order.len() == atom.args.len()
                    && pattern.columns.get(..def.key_columns) == Some(key)
                    && let Some(arranged) = self.imported(*id)
                {
                    return Ok((arranged, pattern));
                }
            }
        }
        let key = Pattern {
            columns: key.to_vec(),
            tests: Vec::new(),
        };
        let val = Pattern::of_vars(&(&b.pattern.vars() & wanted) - &key.vars());
        let mut both = key.clone();
        both.columns.extend(val.columns.iter().cloned());
        Ok((arrange_pairs(self.project(rule, b, key, val)?), both))
    }

    /// Joins bindings with an arrangement whose key has this many columns.
    fn join(
        &mut self,
        rule: &Rule,
        b: Bindings<'scope, T>,
        (right, right_pattern): Side<'scope, T>,
        (key_columns, partners): (usize, Partners),
        output: &Pattern,
    ) -> Result<Rows<'scope, T>, Failed> {
        let key = right_pattern.columns.get(..key_columns).unwrap_or_default();
        let wanted = &output.vars() | &right_pattern.vars();
        let left = self.left_side(rule, b, key, &wanted)?;
        // A row often changes together with the rows that refer to it, as when they are deleted. If those go first, its
        // versions are joined only with the ones that remain.
        let (first, second) = match partners {
            Partners::One => (left, (right, right_pattern)),
            Partners::Many => ((right, right_pattern), left),
        };
        Ok(join(
            first,
            second,
            output.clone(),
            width(rule),
            self.throttle(),
        ))
    }

    fn antijoin(
        &mut self,
        rule: &Rule,
        atom: &Atom,
        b: Bindings<'scope, T>,
        output: &Pattern,
    ) -> Result<Rows<'scope, T>, Failed> {
        let known = bound_columns(atom, &b.pattern.vars());
        let relation = self.program.relation(atom.rel);
        let stored = matches!(relation.kind, RelKind::Table(_));
        let (present, def) = if stored && relation.keys.iter().all(|k| known.contains(k)) {
            // Each key has at most one row, so `distinct` is unnecessary.
            self.arranged(rule, atom.rel, &known)?
        } else {
            let key: Vec<usize> = known.iter().copied().collect();
            let def = key_first(atom.rel, &key, relation.columns.len());
            let rows = self.whole(rule, atom.rel)?;
            let keys = rows.map(move |row| key_of(&row, &key, key.len()));
            (distinct_keys(keys), def)
        };
        let key = def.order.get(..known.len()).unwrap_or_default();
        let key = Pattern::of_args(&atom.args).permuted(key);
        let left = self.left_side(rule, b, &key.columns, &(&output.vars() | &key.vars()))?;
        Ok(antijoin(
            left,
            present,
            output.clone(),
            width(rule),
            self.throttle(),
        ))
    }
}

fn key_first(rel: RelId, key: &[usize], columns: usize) -> IndexDef {
    let mut order = key.to_vec();
    order.extend((0..columns).filter(|c| !key.contains(c)));
    IndexDef {
        rel,
        order,
        key_columns: key.len(),
        unique_width: columns,
    }
}

/// All rows of a table or kept view, with columns in declaration order.
pub(super) fn rows_of<'scope, T: Timestamp + Lattice>(
    rel: RelId,
    indexes: &Indexes,
    import: &mut dyn FnMut(IndexId) -> Option<RowArranged<'scope, T>>,
) -> Option<Rows<'scope, T>> {
    let id = *indexes.of(rel).first()?;
    let order = indexes.get(id).order.clone();
    let arranged = import(id)?;
    Some(arranged.as_collection(move |k, v| restore_order(k, v, &order)))
}

pub(super) fn rules_of<'a>(
    program: &'a Program,
    members: &'a [RelId],
) -> impl Iterator<Item = &'a Rule> {
    program
        .view_rules()
        .filter(|r| members.contains(&r.head.rel))
}
