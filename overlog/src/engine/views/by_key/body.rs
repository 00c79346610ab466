//! Evaluates a rule's body by nested loops over the rows of one key.

use crate::engine::agg::Acc;
use crate::engine::spine::Diff;
use crate::engine::views::pattern::{Pattern, Values, slot};
use crate::engine::views::variables::{Vars, term_vars};
use crate::eval;
use crate::ir::{Aggregate, Arg, Atom, Expr, Program, Rule, Term, VarId};
use crate::plan::lag::is_infallible_term;
use crate::plan::order::{binds, order_for_dataflow};
use crate::plan::{IndexId, Indexes};
use std::collections::BTreeSet;

#[derive(Clone, Copy)]
pub(super) enum Version {
    Old,
    New,
}

/// The rows of each input that have one key, with their multiplicities in each [`Version`].
pub(super) struct Group<'a> {
    key: &'a [u8],
    inputs: Vec<Vec<(&'a [u8], [Diff; 2])>>,
}

impl<'a> Group<'a> {
    pub(super) fn new(inputs: usize) -> Group<'a> {
        Group {
            key: &[],
            inputs: vec![Vec::new(); inputs],
        }
    }

    pub(super) fn start(&mut self, key: &'a [u8]) {
        self.key = key;
        self.inputs.iter_mut().for_each(Vec::clear);
    }

    pub(super) fn add(&mut self, input: usize, val: &'a [u8], counts: [Diff; 2]) {
        if let Some(rows) = self.inputs.get_mut(input) {
            rows.push((val, counts));
        }
    }

    /// Adds up the updates of each row.
    pub(super) fn consolidate(&mut self) {
        for rows in &mut self.inputs {
            rows.sort_unstable_by_key(|(val, _)| *val);
            rows.dedup_by(|(val, [old, new]), (kept, [old_sum, new_sum])| {
                let is_same = val == kept;
                if is_same {
                    (*old_sum, *new_sum) = (*old_sum + *old, *new_sum + *new);
                }
                is_same
            });
        }
    }

    fn rows(&self, input: usize, version: Version) -> impl Iterator<Item = &'a [u8]> {
        let rows = self.inputs.get(input).into_iter().flatten();
        rows.filter_map(move |(val, [old, new])| match version {
            Version::Old => (*old > 0).then_some(*val),
            Version::New => (*new > 0).then_some(*val),
        })
    }
}

/// The rows of an input that match a pattern.
struct Scan {
    input: usize,
    pattern: Pattern,
    /// The variables that it binds.
    fresh: Vec<VarId>,
}

enum Step {
    Each(Scan),
    Absent(Scan),
    Test(Expr),
    Aggregate(Pattern, Aggregate, Vec<Step>),
}

pub(super) struct Body {
    /// The arrangements that it reads. The key of each is the one column that has the shared variable.
    pub(super) inputs: Vec<IndexId>,
    steps: Vec<Step>,
}

/// Whether the body of a nested aggregate compares with an outer variable that none of its atoms has.
fn is_correlated(term: &Term) -> bool {
    let Term::Agg { body, outer, .. } = term else {
        return false;
    };
    let mut joined = Vars::new();
    let atoms = body
        .iter()
        .filter(|t| matches!(t, Term::Atom(_) | Term::Not(_)));
    atoms.for_each(|atom| term_vars(atom, &mut joined));
    outer.iter().any(|var| !joined.contains(var))
}

impl Body {
    /// Requires a rule that cannot fail, has a correlated aggregate, and has one variable in all its atoms.
    pub(super) fn of(program: &Program, indexes: &Indexes, rule: &Rule) -> Option<Body> {
        let is_infallible = rule.body.iter().all(|term| is_infallible_term(rule, term));
        let Some(Term::Atom(first)) = rule.body.first() else {
            return None;
        };
        if !is_infallible || !rule.body.iter().any(is_correlated) {
            return None;
        }
        first.args.iter().find_map(|arg| {
            let Arg::Var(key) = *arg else { return None };
            let mut planner = Planner {
                program,
                indexes,
                key,
                inputs: Vec::new(),
            };
            let steps = planner.steps(&rule.body, Vars::new())?;
            let inputs = planner.inputs;
            Some(Body { inputs, steps })
        })
    }

    /// The inputs that have every key with a match.
    pub(super) fn required_inputs(&self) -> impl Iterator<Item = usize> {
        self.steps.iter().filter_map(|step| match step {
            Step::Each(scan) => Some(scan.input),
            _ => None,
        })
    }

    /// Calls `each` for every match. `values` has no bound variables, before and after.
    pub(super) fn run<'a>(
        &self,
        group: &Group<'a>,
        version: Version,
        values: &mut Values<'a>,
        each: &mut dyn FnMut(&Values<'_>),
    ) {
        run(&self.steps, group, version, values, each);
    }
}

struct Planner<'p> {
    program: &'p Program,
    indexes: &'p Indexes,
    key: VarId,
    inputs: Vec<IndexId>,
}

impl Planner<'_> {
    fn steps(&mut self, terms: &[Term], mut bound: Vars) -> Option<Vec<Step>> {
        let terms = Vec::from_iter(terms);
        let mut steps = Vec::new();
        for term in order_for_dataflow(self.program, &terms, &bound).ok()? {
            steps.push(match term {
                Term::Atom(atom) => Step::Each(self.scan(atom, &bound)?),
                Term::Not(atom) => Step::Absent(self.scan(atom, &bound)?),
                Term::Test(test) => Step::Test(test.clone()),
                Term::Agg { var, agg, body, .. } => {
                    let body = self.steps(body, bound.clone())?;
                    Step::Aggregate(Pattern::of_vars([*var]), agg.clone(), body)
                }
                Term::Assign(..) | Term::Unnest { .. } => return None,
            });
            binds(term, &mut bound);
        }
        Some(steps)
    }

    fn scan(&mut self, atom: &Atom, bound: &Vars) -> Option<Scan> {
        let is_key = |arg: &Arg| matches!(arg, Arg::Var(var) if *var == self.key);
        let column = atom.args.iter().position(is_key)?;
        let id = self.indexes.keyed(atom.rel, &BTreeSet::from([column]))?;
        if !self.inputs.contains(&id) {
            self.inputs.push(id);
        }
        let pattern = Pattern::of_args(&atom.args).permuted(&self.indexes.get(id).order);
        Some(Scan {
            input: self.inputs.iter().position(|input| *input == id)?,
            fresh: Vec::from_iter(&pattern.vars() - bound),
            pattern: pattern.trimmed(),
        })
    }
}

impl Scan {
    /// Binds a row for the duration of `then`. Returns whether it matches.
    fn with<'a>(
        &self,
        (key, val): (&'a [u8], &'a [u8]),
        values: &mut Values<'a>,
        then: impl FnOnce(&mut Values<'a>),
    ) -> bool {
        let matches = self.pattern.bind(key, val, values);
        if matches {
            then(values);
        }
        for var in &self.fresh {
            if let Some(value) = values.get_mut(slot(*var)) {
                *value = &[];
            }
        }
        matches
    }
}

fn run<'a>(
    steps: &[Step],
    group: &Group<'a>,
    version: Version,
    values: &mut Values<'a>,
    each: &mut dyn FnMut(&Values<'_>),
) {
    let Some((step, later)) = steps.split_first() else {
        return each(values);
    };
    let rows = |scan: &Scan| group.rows(scan.input, version).map(|val| (group.key, val));
    match step {
        Step::Each(scan) => {
            for row in rows(scan) {
                scan.with(row, values, |values| {
                    run(later, group, version, values, each)
                });
            }
        }
        Step::Absent(scan) => {
            if !rows(scan).any(|row| scan.with(row, values, |_| {})) {
                run(later, group, version, values, each);
            }
        }
        Step::Test(test) => {
            if eval::test(test, values, &[]).unwrap_or(false) {
                run(later, group, version, values, each);
            }
        }
        Step::Aggregate(result, agg, body) => {
            let (mut acc, mut arguments) = (Acc::new(agg), Vec::new());
            run(body, group, version, values, &mut |values| {
                // An aggregate that cannot fail has at most one argument.
                arguments.clear();
                if let Some(Ok(value)) = agg.args.first().map(|e| eval::eval(e, values, &[])) {
                    value.write(&mut arguments);
                }
                acc.add(&arguments, arguments.len());
            });
            if let Ok(Some(bytes)) = acc.finish() {
                let mut values = values.clone();
                if result.bind(&bytes, &[], &mut values) {
                    run(later, group, version, &mut values, each);
                }
            }
        }
    }
}
