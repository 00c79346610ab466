//! Plans rules: orders the terms of each body, chooses arrangements, and stratifies events and views.

use crate::api::RunError;
use crate::ir::{
    Action, AggOp, Aggregate, Arg, Atom, Expr, HeadArg, Program, RelId, RelKind, Rule, RuleId,
    Term, VarId,
};
use crate::visit::is_bound_as;
use operands::bind;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) mod conditions;
#[cfg(feature = "engine")]
pub(crate) mod continuous;
#[cfg(feature = "engine")]
pub(crate) mod dataflows;
#[cfg(feature = "engine")]
pub(crate) mod demand;
pub mod equalities;
mod fold;
pub mod graph;
pub mod guards;
pub mod indexes;
pub mod joins;
pub mod lag;
mod operands;
pub mod order;
#[cfg(feature = "engine")]
pub(crate) mod projections;
#[cfg_attr(not(feature = "engine"), allow(dead_code))]
pub(crate) mod regions;
#[cfg_attr(not(feature = "engine"), allow(dead_code))]
pub(crate) mod rollup;
pub mod schedule;
pub(crate) mod stages;
pub mod triggers;
#[cfg(feature = "engine")]
pub(crate) mod windows;

pub use graph::Strata;
pub use guards::Guard;
pub use indexes::{IndexDef, IndexId, Indexes};
pub(crate) use operands::bound_columns;
pub use operands::{Col, EventPattern, Operand, Range, columns, operand};
pub use schedule::Schedule;

/// A hash that ties compiled rules to the program from which they were generated.
pub fn fingerprint(program: &Program) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    let mut add = |bytes: &[u8]| {
        for byte in bytes.iter().chain(&[0xff]) {
            hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    };
    for source in &program.sources {
        add(source.name.as_bytes());
        add(source.text.as_bytes());
    }
    for function in &program.functions {
        add(function.name.as_bytes());
    }
    add(&program.relations.len().to_be_bytes());
    add(&program.rules.len().to_be_bytes());
    hash
}

/// Where the rows of an atom come from.
#[derive(Clone, Debug)]
pub enum Source {
    /// An arrangement: rows that start with `prefix`; `cols` are the columns after it, in its order.
    Index {
        index: IndexId,
        /// The leading columns.
        prefix: Vec<Operand>,
        /// Bounds on the next column.
        range: Range,
        /// All columns in the arrangement's order, for when an operand is undefined.
        all: Vec<Col>,
        /// The prefix identifies at most one row of a table.
        is_point: bool,
    },
    /// Events of this tick: those with `key` in the columns of the hash index, or all.
    Event {
        rel: RelId,
        /// The hash index in the tick's store and the key.
        by: Option<(usize, Vec<Operand>)>,
        /// The step's columns.
        pattern: EventPattern,
    },
    /// A view that is evaluated on demand, with the columns that are bound.
    Lazy {
        rel: RelId,
        /// A value for each bound column.
        bound: Vec<Option<Operand>>,
    },
    Tick,
}

#[derive(Clone, Debug)]
pub enum Step {
    /// Loops over matching rows.
    Each {
        source: Source,
        /// How to treat each column after the lookup prefix.
        cols: Vec<Col>,
    },
    /// Requires that no row matches.
    None {
        source: Source,
        /// The columns to compare.
        cols: Vec<Col>,
    },
    Test(Expr),
    /// A computed value, stored or compared.
    Assign {
        slot: usize,
        expr: Expr,
        /// The variable is already bound, so the value is compared.
        check: bool,
    },
    /// For each element of a list.
    Unnest {
        list: Expr,
        /// The position.
        pos: Col,
        item: Col,
    },
    /// An aggregate over a nested body.
    Agg {
        /// How to treat the result.
        result: Col,
        agg: Aggregate,
        body: Body,
        /// The variables shared with the enclosing body.
        outer: Vec<usize>,
        /// Set if rows arrive sorted by this variable and the aggregated value starts with it. `least` can then stop
        /// once it has enough rows and the variable changes.
        in_order: Option<usize>,
    },
}

/// Steps in the order in which they run.
#[derive(Clone, Debug, Default)]
pub struct Body {
    pub steps: Vec<Step>,
}

/// A body that starts from the rows of an event.
#[derive(Clone, Debug)]
pub struct Driven {
    pub rel: RelId,
    /// How to treat its columns.
    pub cols: Vec<Col>,
    /// The same, grouped by kind.
    pub pattern: EventPattern,
    /// The remaining terms.
    pub body: Body,
    /// For a `delete`, finds the matching rows. The head's values are in the slots after the variables.
    pub target: Option<Body>,
}

#[derive(Clone, Debug)]
pub struct EventRule {
    /// Which rule.
    pub rule: RuleId,
    /// One for each positive event of the body that may drive it.
    pub drivers: Vec<Driven>,
    /// All positive events: the rule runs when none is empty.
    pub events: Vec<RelId>,
    /// The tables of its positive atoms: it is skipped when one is empty.
    pub tables: Vec<RelId>,
    /// Cheap tests that can skip the rule.
    pub guards: Vec<Guard>,
    /// The tables with which lagging views must catch up before the rule reads them.
    pub tables_behind_views: Vec<RelId>,
    pub slots: usize,
    /// The head has aggregates.
    pub grouped: bool,
    /// The rule deletes by exactly the key, so it needs no lookup.
    pub by_key: bool,
    /// For each head column, whether the runtime type check can be omitted.
    pub unchecked: Vec<bool>,
}

/// Plans a rule of an on-demand view for a set of bound columns. Also returns the variables that those columns bind.
pub(crate) fn known_body(
    program: &Program,
    indexes: &Indexes,
    rule: &Rule,
    known: &[bool],
) -> Result<(Body, Vec<(VarId, usize)>), RunError> {
    let (mut given, mut bound) = (Vec::new(), BTreeSet::new());
    for (column, arg) in rule.head.args.iter().enumerate() {
        if let HeadArg::Expr(Expr::Var(var)) = arg
            && known.get(column) == Some(&true)
            && bound.insert(*var)
        {
            given.push((*var, column));
        }
    }
    let body = Planner {
        program,
        indexes,
        event_indexes: &mut BTreeMap::new(),
        noted: &mut BTreeMap::new(),
        late: &lag::Late::new(),
    }
    .free_body(rule, &mut bound)?;
    Ok((body, given))
}

/// The context for planning rules.
pub struct Planner<'a> {
    pub program: &'a Program,
    /// The arrangements so far.
    pub indexes: &'a Indexes,
    /// Hash indexes of events: the columns of each.
    pub event_indexes: &'a mut BTreeMap<RelId, Vec<Vec<usize>>>,
    /// The event columns whose distinct values are tracked for guards.
    pub noted: &'a mut BTreeMap<RelId, Vec<usize>>,
    /// Views that may lag behind their tables.
    pub late: &'a lag::Late,
}

impl Planner<'_> {
    /// Plans an event rule: each positive event atom as driver.
    pub(crate) fn event_rule(&mut self, id: RuleId, rule: &Rule) -> Result<EventRule, RunError> {
        let events: Vec<(usize, &Atom)> = order::positive_events(self.program, &rule.body);
        let mut drivers = Vec::with_capacity(events.len());
        for (at, atom) in &events {
            let mut bound = BTreeSet::new();
            let cols = columns(&atom.args, &mut bound);
            let rest = order::other_terms(&rule.body, *at);
            let body = self.body(rule, &rest, &mut bound)?;
            drivers.push(Driven {
                rel: atom.rel,
                pattern: EventPattern::new(&cols),
                cols,
                body,
                target: self.delete_target(rule),
            });
        }
        Ok(EventRule {
            rule: id,
            drivers,
            events: events.iter().map(|(_, a)| a.rel).collect(),
            tables: guards::tables(self.program, rule),
            guards: guards::of(rule, &events, self.noted),
            by_key: by_key(self.program, rule),
            unchecked: unchecked(self.program, rule),
            tables_behind_views: lag::must_be_seen(self.program, self.late, &rule.body),
            slots: slots(rule),
            grouped: rule.head.is_grouped(),
        })
    }

    /// Plans a body without a driver, with these variables bound from the start.
    fn free_body(&mut self, rule: &Rule, bound: &mut BTreeSet<VarId>) -> Result<Body, RunError> {
        let terms: Vec<&Term> = rule.body.iter().collect();
        self.body(rule, &terms, bound)
    }

    /// A `delete` looks for the stored rows that match its head.
    fn delete_target(&mut self, rule: &Rule) -> Option<Body> {
        if rule.head.action != Action::Delete || by_key(self.program, rule) {
            return None;
        }
        let mut args = Vec::new();
        let mut bound = BTreeSet::new();
        for (i, arg) in rule.head.args.iter().enumerate() {
            let var = VarId(u32::try_from(rule.vars.len() + i).unwrap_or(u32::MAX));
            args.push(Arg::Var(var));
            if matches!(arg, HeadArg::Expr(_)) {
                bound.insert(var);
            }
        }
        let atom = Atom {
            rel: rule.head.rel,
            args,
            span: rule.span.clone(),
        };
        Some(Body {
            steps: vec![self.each(&atom, &mut bound, &[])],
        })
    }

    fn body(
        &mut self,
        rule: &Rule,
        terms: &[&Term],
        bound: &mut BTreeSet<VarId>,
    ) -> Result<Body, RunError> {
        let ordered = order::order_terms(self.program, self.indexes, terms, bound)
            .map_err(|reason| RunError::plan(&rule.name, reason))?;
        let mut steps = Vec::with_capacity(ordered.len());
        for term in ordered {
            let step = self.step(rule, term, bound, terms)?;
            steps.push(step);
        }
        Ok(Body { steps })
    }

    fn step(
        &mut self,
        rule: &Rule,
        term: &Term,
        bound: &mut BTreeSet<VarId>,
        all: &[&Term],
    ) -> Result<Step, RunError> {
        Ok(match term {
            Term::Atom(atom) => self.each(atom, bound, all),
            Term::Not(atom) => {
                let mut inner = bound.clone();
                match self.each(atom, &mut inner, &[]) {
                    Step::Each { source, cols } => Step::None { source, cols },
                    other => other,
                }
            }
            Term::Test(e) => Step::Test(fold::folded(e)),
            Term::Assign(v, e) => {
                let check = !bound.insert(*v);
                Step::Assign {
                    slot: v.0 as usize,
                    expr: fold::folded(e),
                    check,
                }
            }
            Term::Unnest { pos, item, list } => {
                let list = fold::folded(list);
                let pos = pos.map_or(Col::Skip, |p| bind(p, bound));
                Step::Unnest {
                    list,
                    pos,
                    item: bind(*item, bound),
                }
            }
            Term::Agg {
                var,
                agg,
                body,
                outer,
            } => {
                let mut inner = bound.clone();
                let terms: Vec<&Term> = body.iter().collect();
                let body = self.body(rule, &terms, &mut inner)?;
                let in_order = least_in_order(agg, &body, &terms, bound);
                Step::Agg {
                    result: bind(*var, bound),
                    agg: agg.clone(),
                    body,
                    outer: outer.iter().map(|v| v.0 as usize).collect(),
                    in_order,
                }
            }
        })
    }

    fn each(&mut self, atom: &Atom, bound: &mut BTreeSet<VarId>, all: &[&Term]) -> Step {
        let rel = atom.rel;
        match self.program.relation(rel).kind {
            RelKind::Tick => Step::Each {
                source: Source::Tick,
                cols: columns(&atom.args, bound),
            },
            RelKind::Event { .. } | RelKind::Edge { .. } => {
                let known: Vec<usize> = bound_columns(atom, bound).into_iter().collect();
                let key = known
                    .iter()
                    .filter_map(|c| atom.args.get(*c).and_then(operand))
                    .collect();
                let by = (!known.is_empty()).then(|| (self.event_index(rel, &known), key));
                let cols = columns(&atom.args, bound);
                let pattern = EventPattern::new(&cols);
                Step::Each {
                    source: Source::Event { rel, by, pattern },
                    cols,
                }
            }
            RelKind::View { kept: false, .. } => {
                let known = bound_columns(atom, bound);
                let bound_args = atom
                    .args
                    .iter()
                    .enumerate()
                    .map(|(c, a)| known.contains(&c).then(|| operand(a)).flatten())
                    .collect();
                let source = Source::Lazy {
                    rel,
                    bound: bound_args,
                };
                Step::Each {
                    source,
                    cols: columns(&atom.args, bound),
                }
            }
            RelKind::Table(_) | RelKind::View { .. } => self.lookup(atom, bound, all),
        }
    }

    fn lookup(&self, atom: &Atom, bound: &mut BTreeSet<VarId>, all: &[&Term]) -> Step {
        let known = bound_columns(atom, bound);
        let ranged = order::ranged_column(atom, bound, all);
        let (index, width) = self.indexes.best_for(atom, &known, ranged);
        let def = self.indexes.get(index);
        let (head, tail) = def.order.split_at(width);
        let arg = |c: &usize| atom.args.get(*c).cloned().unwrap_or(Arg::Any);
        let prefix: Vec<Operand> = head.iter().filter_map(|c| operand(&arg(c))).collect();
        let range = match tail.first() {
            Some(c) if !known.contains(c) => order::range_of(&arg(c), bound, all),
            _ => Range::default(),
        };
        let ordered: Vec<Arg> = tail.iter().map(arg).collect();
        let mut everything: Vec<Col> = prefix.iter().cloned().map(Col::Check).collect();
        let mut cols = columns(&ordered, bound);
        everything.extend(cols.iter().cloned());
        while matches!(cols.last(), Some(Col::Skip)) {
            cols.pop();
        }
        Step::Each {
            source: Source::Index {
                index,
                prefix,
                range,
                all: everything,
                is_point: self.program.relation(atom.rel).is_table()
                    && width >= def.key_columns.max(def.unique_width),
            },
            cols,
        }
    }

    fn event_index(&mut self, rel: RelId, columns: &[usize]) -> usize {
        let list = self.event_indexes.entry(rel).or_default();
        match list.iter().position(|c| c == columns) {
            Some(at) => at,
            None => {
                list.push(columns.to_vec());
                list.len() - 1
            }
        }
    }
}

/// Slots that a rule needs: its variables, and one for each column of a `delete` head.
pub fn slots(rule: &Rule) -> usize {
    rule.vars.len()
        + if rule.head.action == Action::Delete {
            rule.head.args.len()
        } else {
            0
        }
}

fn by_key(program: &Program, rule: &Rule) -> bool {
    let keys = &program.relation(rule.head.rel).keys;
    let mut args = rule.head.args.iter().enumerate();
    rule.head.action == Action::Delete
        && args.all(|(c, arg)| matches!(arg, HeadArg::Expr(_)) == keys.contains(&c))
}

/// Columns of the head that take a variable which some atom binds from a column of the same type.
pub(crate) fn unchecked(program: &Program, rule: &Rule) -> Vec<bool> {
    let columns = &program.relation(rule.head.rel).columns;
    let pairs = rule.head.args.iter().zip(columns);
    pairs
        .map(|(arg, column)| match arg {
            HeadArg::Expr(Expr::Var(var)) => is_bound_as(program, &rule.body, *var, column.ty),
            _ => false,
        })
        .collect()
}

/// Returns the slot of `X` if `least<N, [X, ..]>` can stop early because its input is sorted by `X`. The body must be
/// infallible, or stopping could hide an error.
fn least_in_order(
    agg: &Aggregate,
    body: &Body,
    terms: &[&Term],
    bound: &BTreeSet<VarId>,
) -> Option<usize> {
    let fixed = match agg.args.first() {
        Some(Expr::Const(_)) => true,
        Some(Expr::Var(n)) => bound.contains(n),
        _ => false,
    };
    let leading = match agg.args.get(1) {
        Some(Expr::List(items)) if items.iter().all(is_plain) => items.first(),
        other => other,
    };
    let Some(Expr::Var(lead)) = leading else {
        return None;
    };
    if agg.op != AggOp::Least || !fixed || !terms.iter().all(|term| is_safe(term)) {
        return None;
    }
    // `X` must be the first free column of the outermost loop.
    let slot = lead.0 as usize;
    matches!(sorted_columns(body).first(), Some(Col::Bind(s)) if *s == slot).then_some(slot)
}

/// The columns by which the outermost loop of a body is sorted.
fn sorted_columns(body: &Body) -> &[Col] {
    let outermost = body.steps.iter().find_map(|s| match s {
        Step::Each { source, cols } => Some((source, cols)),
        _ => None,
    });
    match outermost {
        Some((Source::Index { .. }, cols)) => cols,
        _ => &[],
    }
}

/// Whether the lists of a `least<N, [..]>` arrive sorted by all their items, so that it can stop after `N` of them.
pub(crate) fn is_fully_sorted(agg: &Aggregate, body: &Body) -> bool {
    let (Some(Expr::List(items)), cols) = (agg.args.get(1), sorted_columns(body)) else {
        return false;
    };
    let same = |pair| matches!(pair, (&Expr::Var(v), &Col::Bind(slot)) if v.0 as usize == slot);
    items.len() <= cols.len() && items.iter().zip(cols).all(same)
}

fn is_plain(e: &Expr) -> bool {
    matches!(e, Expr::Var(_) | Expr::Const(_))
}

/// Whether a term cannot cause an evaluation error.
fn is_safe(term: &Term) -> bool {
    match term {
        Term::Atom(_) | Term::Not(_) => true,
        Term::Test(Expr::Binary(op, a, b)) => lag::compares(*op) && is_plain(a) && is_plain(b),
        Term::Agg { agg, body, .. } => {
            let is_safe_argument = |e: &Expr| match e {
                Expr::List(items) => items.iter().all(is_plain),
                other => is_plain(other),
            };
            !matches!(agg.op, AggOp::Sum | AggOp::Avg | AggOp::Top | AggOp::Least)
                && agg.args.iter().all(is_safe_argument)
                && body.iter().all(is_safe)
        }
        _ => false,
    }
}
