//! Finds the points of order of each rule, and the seals that would resolve them.

use super::flow::{Flow, atoms};
use super::monotone::Growing;
use crate::eval::{arguments, variables};
use overlog::ir::{Action, AggOp, Arg, Atom, HeadArg, Lattice, RelId, RelKind, Rule, Term, VarId};
use std::collections::{BTreeMap, BTreeSet};

/// The operation at a point of order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Kind {
    Negation,
    /// An aggregate or a lattice value that is not only compared with a threshold.
    Aggregation,
    Deletion,
    /// An insertion or update that replaces a value.
    Overwrite,
    /// `+=`, which counts a duplicate twice.
    Increment,
    /// A reading of the time of arrival.
    Clock,
    /// A join of an event with rows that may arrive before or after it.
    Join,
}

/// The anomaly that a relation can show, in order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Label {
    /// Rows appear in any order, but are the same in the end.
    Async,
    /// Two runs with the same inputs can have different rows.
    Run,
    /// Replicas can have different rows in one run.
    Inst,
    /// The stored state of replicas can differ permanently.
    Diverge,
}

/// A non-monotone operation on asynchronous data.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Point {
    pub rule: String,
    pub file: String,
    pub line: usize,
    pub kind: Kind,
    /// The relation that the operation reads or changes.
    pub relation: String,
    /// The relations from a message or input to the rule's head.
    pub path: Vec<String>,
    /// The events and columns to seal. If it is empty, ordering is needed.
    pub seals: Vec<(String, String)>,
    /// Whether the assumptions include all those seals.
    pub sealed: bool,
    /// The anomaly that the point can cause.
    pub label: Label,
    pub(super) head: RelId,
    pub(super) rule_index: usize,
    /// The seals, with the rule's variables for their keys. Equal operations of a rule are one point.
    pub(super) partitions: Vec<Partition>,
}

/// A variable of a rule, and the columns of the sources that it copies.
pub(super) type Partition = (VarId, Vec<(RelId, usize)>);

/// A non-monotone operation in a rule.
struct Operation<'a> {
    kind: Kind,
    relation: RelId,
    /// The atoms whose rows must be complete before the operation, or that trigger it.
    inputs: Vec<&'a Atom>,
    /// The variables whose values partition those rows.
    key: BTreeSet<VarId>,
}

struct Finder<'a> {
    flow: &'a Flow<'a>,
    rule: &'a Rule,
    found: Vec<Operation<'a>>,
}

/// `seals` are the declared ones.
pub(super) fn find(flow: &Flow<'_>, seals: &BTreeSet<(RelId, usize)>) -> Vec<Point> {
    let program = flow.program;
    let mut all = Vec::new();
    for (index, rule) in program
        .rules
        .iter()
        .enumerate()
        .filter(|(_, rule)| Some(rule.head.rel) != program.find("sys_violation"))
    {
        let mut finder = Finder {
            flow,
            rule,
            found: Vec::new(),
        };
        finder.body(&rule.body);
        finder.head();
        finder.joins();
        all.extend(
            finder
                .found
                .into_iter()
                .map(|operation| ((index, rule), operation)),
        );
    }
    // Waiting does not help to read a table whose final rows depend on the order.
    let writes = all.iter().filter(|(_, found)| {
        matches!(
            found.kind,
            Kind::Deletion | Kind::Overwrite | Kind::Increment
        )
    });
    let written: BTreeSet<RelId> = writes.map(|(_, found)| found.relation).collect();
    let unstable: BTreeSet<RelId> = written
        .into_iter()
        .flat_map(|id| flow.downstream(id, false))
        .collect();
    let mut points = BTreeMap::new();
    for ((index, rule), operation) in all {
        let is_read = matches!(
            operation.kind,
            Kind::Negation | Kind::Aggregation | Kind::Join
        );
        let is_cyclic = flow
            .downstream(rule.head.rel, false)
            .contains(&operation.relation);
        let can_wait = is_read
            && !is_cyclic
            && !operation
                .inputs
                .iter()
                .any(|atom| unstable.contains(&atom.rel));
        let partition = can_wait.then(|| keys(flow, &operation, seals)).flatten();
        let partition = partition.filter(|(_, keys)| !keys.is_empty());
        let mut point = point(flow, (index, rule), &operation, partition, seals);
        let order = (
            point.file.clone(),
            point.line,
            point.rule.clone(),
            point.kind,
            point.relation.clone(),
        );
        if points
            .get(&order)
            .is_none_or(|known: &Point| !known.seals.is_empty())
        {
            if let (Some(known), false) = (points.get(&order), point.seals.is_empty()) {
                point.partitions.extend_from_slice(&known.partitions);
            }
            points.insert(order, point);
        }
    }
    points.into_values().collect()
}

/// For each source of the operation, a column that determines its partition. Declared seals are preferred.
fn keys(
    flow: &Flow<'_>,
    operation: &Operation<'_>,
    declared: &BTreeSet<(RelId, usize)>,
) -> Option<Partition> {
    if !flow.is_asynchronous(operation.relation) {
        return None;
    }
    let seals_for = |var: &VarId| {
        let mut seals = BTreeSet::new();
        for atom in &operation.inputs {
            for source in flow.sources_of(atom.rel) {
                let columns = flow
                    .copies(atom, source, &|other| other == *var)
                    .into_iter();
                seals.insert(
                    columns
                        .map(|at| (source, at))
                        .min_by_key(|seal| !declared.contains(seal))?,
                );
            }
        }
        Some((*var, seals))
    };
    let options = operation.key.iter().filter_map(seals_for);
    options
        .min_by_key(|(_, seals)| !seals.is_subset(declared))
        .map(|(var, seals)| (var, Vec::from_iter(seals)))
}

fn point(
    flow: &Flow<'_>,
    (rule_index, rule): (usize, &Rule),
    operation: &Operation<'_>,
    partition: Option<Partition>,
    declared: &BTreeSet<(RelId, usize)>,
) -> Point {
    let keys = partition.as_ref().map_or(&[][..], |(_, keys)| keys);
    let program = flow.program;
    let name = |id: RelId| program.relation(id).name.clone();
    let source = program.sources.get(rule.span.source as usize);
    let before = source.and_then(|source| source.text.get(..rule.span.range.start));
    let mut inputs = operation
        .inputs
        .iter()
        .map(|atom| atom.rel)
        .chain([operation.relation]);
    let mut path = inputs
        .find(|id| flow.is_asynchronous(*id))
        .map(|id| flow.path(id))
        .unwrap_or_default();
    path.push(rule.head.rel);
    let column = |(id, at): &(RelId, usize)| {
        Some((
            name(*id),
            program.relation(*id).columns.get(*at)?.name.clone(),
        ))
    };
    Point {
        rule: rule.name.clone(),
        file: source.map(|source| source.name.clone()).unwrap_or_default(),
        line: before.unwrap_or_default().matches('\n').count() + 1,
        kind: operation.kind,
        relation: name(operation.relation),
        path: path.into_iter().map(name).collect(),
        seals: keys.iter().filter_map(column).collect(),
        sealed: !keys.is_empty() && keys.iter().all(|seal| declared.contains(seal)),
        label: Label::Async,
        head: rule.head.rel,
        rule_index,
        partitions: Vec::from_iter(partition),
    }
}

impl<'a> Finder<'a> {
    fn add(
        &mut self,
        kind: Kind,
        relation: RelId,
        inputs: Vec<&'a Atom>,
        key: impl IntoIterator<Item = VarId>,
    ) {
        let key = key.into_iter().collect();
        self.found.push(Operation {
            kind,
            relation,
            inputs,
            key,
        });
    }

    fn asynchronous(&self, body: &'a [Term]) -> Vec<&'a Atom> {
        atoms(body)
            .into_iter()
            .filter(|atom| self.flow.is_asynchronous(atom.rel))
            .collect()
    }

    fn is_monotone(&self, var: VarId, lattice: Lattice, bindings: usize) -> bool {
        let program = self.flow.program;
        Growing {
            program,
            var,
            lattice,
        }
        .is_monotone_in(self.rule, bindings)
    }

    fn body(&mut self, body: &'a [Term]) {
        for term in body {
            match term {
                Term::Not(atom) if self.flow.is_asynchronous(atom.rel) => {
                    self.add(Kind::Negation, atom.rel, vec![atom], arguments(&atom.args));
                }
                Term::Atom(atom) => self.atom(atom),
                Term::Agg {
                    var,
                    agg,
                    body,
                    outer,
                } => {
                    self.body(body);
                    let inputs = self.asynchronous(body);
                    let lattice = match agg.op {
                        AggOp::Count | AggOp::CountAll | AggOp::Max => Some(Lattice::Max),
                        AggOp::Min => Some(Lattice::Min),
                        AggOp::Set => Some(Lattice::Set),
                        _ => None,
                    };
                    let is_threshold = lattice
                        .is_some_and(|lattice| self.is_monotone(*var, lattice, 0))
                        && !inputs
                            .iter()
                            .any(|atom| self.flow.transient.contains(&atom.rel));
                    if let Some(first) = inputs.first().filter(|_| !is_threshold) {
                        self.add(Kind::Aggregation, first.rel, inputs, outer.iter().copied());
                    }
                }
                _ => {}
            }
        }
    }

    /// A positive atom is a point of order if it reads a clock or the current value of a lattice.
    fn atom(&mut self, atom: &'a Atom) {
        let program = self.flow.program;
        let relation = match program.relation(atom.rel).kind {
            RelKind::Edge { of, .. } => program.relation(of),
            RelKind::Tick => {
                let mut triggers = self.asynchronous(&self.rule.body);
                triggers.retain(|atom| self.flow.transient.contains(&atom.rel));
                if !triggers.is_empty() {
                    self.add(Kind::Clock, atom.rel, triggers, []);
                }
                return;
            }
            _ => program.relation(atom.rel),
        };
        let is_exact = |(arg, column): (&Arg, &overlog::ir::Column)| match (arg, column.lattice) {
            (Arg::Var(var), Some(lattice)) => !self.is_monotone(*var, lattice, 1),
            (Arg::Const(value), Some(Lattice::Or)) => value.as_bool() != Some(true),
            (Arg::Const(value), Some(Lattice::And)) => value.as_bool() != Some(false),
            (Arg::Const(_), Some(_)) => true,
            (Arg::Any, _) | (_, None) => false,
        };
        if self.flow.is_asynchronous(atom.rel)
            && atom.args.iter().zip(&relation.columns).any(is_exact)
        {
            let key: Vec<Arg> = relation
                .keys
                .iter()
                .filter_map(|at| atom.args.get(*at).cloned())
                .collect();
            self.add(Kind::Aggregation, atom.rel, vec![atom], arguments(&key));
        }
    }

    fn head(&mut self) {
        let head = &self.rule.head;
        let (relation, inputs) = (
            self.flow.program.relation(head.rel),
            self.asynchronous(&self.rule.body),
        );
        let values = head.args.iter().zip(&relation.columns).enumerate();
        let mut values = values
            .filter(|(at, (_, column))| !relation.keys.contains(at) && column.lattice.is_none());
        let replaces =
            values.any(|(_, (arg, _))| matches!(arg, HeadArg::Expr(_) | HeadArg::Agg(_)));
        let is_raced = !inputs.is_empty() || self.flow.is_asynchronous(head.rel);
        let kinds = [
            (Kind::Deletion, is_raced && head.action == Action::Delete),
            (
                Kind::Overwrite,
                is_raced && replaces && matches!(head.action, Action::Insert | Action::Update),
            ),
            (
                Kind::Increment,
                !inputs.is_empty() && head.args.iter().any(|arg| matches!(arg, HeadArg::Add(_))),
            ),
        ];
        for (kind, _) in kinds.into_iter().filter(|(_, applies)| *applies) {
            self.add(kind, head.rel, inputs.clone(), []);
        }
        let (mut group, mut aggregates) = (BTreeSet::new(), false);
        for (arg, column) in head.args.iter().zip(&relation.columns) {
            match (arg, column.lattice) {
                (HeadArg::Expr(e), _) => variables(e, &mut group),
                (HeadArg::Agg(agg), lattice) => {
                    let merged = [
                        (AggOp::Max, Lattice::Max),
                        (AggOp::Min, Lattice::Min),
                        (AggOp::Set, Lattice::Set),
                    ];
                    aggregates |=
                        !lattice.is_some_and(|lattice| merged.contains(&(agg.op, lattice)));
                }
                _ => {}
            }
        }
        if let Some(first) = inputs.first().filter(|_| aggregates) {
            self.add(Kind::Aggregation, first.rel, inputs, group);
        }
    }

    /// An event sees only the rows that are there when it occurs. A timer is exempt, because it occurs again.
    fn joins(&mut self) {
        let flow = self.flow;
        let is_timer = |id| {
            matches!(
                flow.program.relation(id).kind,
                RelKind::Event { timer_ns: Some(_) }
            )
        };
        let triggers = self.rule.body.iter().filter_map(|term| match term {
            Term::Atom(atom) if flow.transient.contains(&atom.rel) && !is_timer(atom.rel) => {
                Some(atom)
            }
            _ => None,
        });
        let Some(trigger) = triggers.min_by_key(|atom| !flow.is_asynchronous(atom.rel)) else {
            return;
        };
        for other in atoms(&self.rule.body)
            .into_iter()
            .filter(|other| !std::ptr::eq(*other, trigger))
        {
            let races = flow.is_asynchronous(other.rel)
                || flow.is_asynchronous(trigger.rel) && flow.varying.contains(&other.rel);
            let is_read = |found: &Operation<'_>| {
                matches!(found.kind, Kind::Negation | Kind::Aggregation)
                    && found.inputs.iter().any(|atom| std::ptr::eq(*atom, other))
            };
            if races && !self.found.iter().any(is_read) {
                let shared = arguments(&other.args)
                    .filter(|var| arguments(&trigger.args).any(|own| own == *var));
                let inputs = if flow.is_asynchronous(other.rel) {
                    vec![other]
                } else {
                    vec![trigger]
                };
                self.add(Kind::Join, other.rel, inputs, shared);
            }
        }
        // An update is a join with the row that it changes.
        let head = &self.rule.head;
        let inserts = |rule: &Rule| rule.head.rel == head.rel && rule.head.action == Action::Insert;
        let is_covered = self
            .found
            .iter()
            .any(|found| matches!(found.kind, Kind::Overwrite | Kind::Increment));
        if head.action == Action::Update
            && !is_covered
            && flow.is_asynchronous(trigger.rel)
            && flow.program.rules.iter().any(inserts)
        {
            self.add(Kind::Join, head.rel, vec![trigger], []);
        }
    }
}
