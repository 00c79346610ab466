//! How messages and their columns flow through the rules of a program.

use crate::eval::persists;
use overlog::ir::{
    Action, Arg, Atom, Expr, HeadArg, Program, RelId, RelKind, Rule, TableClass, Term, VarId,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// For each source that reaches a relation, and each column of the relation: the columns of the source that it always
/// copies.
type Origins = BTreeMap<RelId, Vec<BTreeSet<usize>>>;

pub(super) struct Flow<'a> {
    pub(super) program: &'a Program,
    /// The messages and inputs, which arrive in any order.
    sources: BTreeSet<RelId>,
    origins: BTreeMap<RelId, Origins>,
    /// The relations that each one feeds, and whether it does so over the network.
    feeds: BTreeMap<RelId, BTreeSet<(RelId, bool)>>,
    /// The relations that can change after the start.
    pub(super) varying: BTreeSet<RelId>,
    /// The relations whose rows do not stay.
    pub(super) transient: BTreeSet<RelId>,
    /// The Dedalus relations that a rule carries into the next round.
    persisted: BTreeSet<RelId>,
    ordered: BTreeSet<RelId>,
}

/// The atoms of a body, including negated and nested ones.
pub(super) fn atoms(body: &[Term]) -> Vec<&Atom> {
    let of = |term| match term {
        &Term::Atom(ref atom) | &Term::Not(ref atom) => vec![atom],
        Term::Agg { body, .. } => atoms(body),
        _ => Vec::new(),
    };
    body.iter().flat_map(of).collect()
}

impl<'a> Flow<'a> {
    pub(super) fn new(program: &'a Program, ordered: &BTreeSet<RelId>) -> Flow<'a> {
        let all = || (0..).map(RelId).zip(&program.relations);
        let is_dedalus = program.find(crate::dedalus::TIME).is_some();
        let heads = |keep: &dyn Fn(&Rule) -> bool| -> BTreeSet<RelId> {
            program
                .rules
                .iter()
                .filter(|rule| keep(rule))
                .map(|rule| rule.head.rel)
                .collect()
        };
        let mut flow = Flow {
            program,
            sources: heads(&|rule| rule.head.action == Action::Send),
            origins: BTreeMap::new(),
            feeds: BTreeMap::new(),
            varying: BTreeSet::new(),
            transient: BTreeSet::new(),
            persisted: heads(&|rule| is_dedalus && persists(rule)),
            ordered: ordered.clone(),
        };
        let mut given = heads(&|_| true);
        given.extend(program.facts.iter().map(|fact| fact.rel));
        let mut roots = Vec::new();
        for (id, relation) in all() {
            match relation.kind {
                RelKind::Table(TableClass::Replicated { by }) => drop(flow.ordered.insert(by)),
                RelKind::Edge { of, .. } => {
                    flow.feeds.entry(of).or_default().insert((id, false));
                }
                RelKind::Event { timer_ns: Some(_) } => roots.push(id),
                RelKind::Event { .. }
                    if !is_dedalus
                        && !given.contains(&id)
                        && !relation.name.starts_with("sys_") =>
                {
                    flow.sources.insert(id);
                }
                _ => {}
            }
        }
        flow.sources.retain(|id| !flow.ordered.contains(id));
        for rule in &program.rules {
            for atom in atoms(&rule.body) {
                flow.feeds
                    .entry(atom.rel)
                    .or_default()
                    .insert((rule.head.rel, rule.head.action == Action::Send));
            }
        }
        roots.extend(flow.sources.iter().chain(&flow.ordered));
        flow.varying = roots
            .into_iter()
            .flat_map(|root| flow.downstream(root, true))
            .collect();
        flow.transient = match is_dedalus {
            true => flow.unpersisted(),
            false => all()
                .filter(|(_, relation)| relation.is_event())
                .map(|(id, _)| id)
                .collect(),
        };
        flow.trace_columns();
        flow
    }

    /// The Dedalus messages that no rule persists, and what is derived from them.
    fn unpersisted(&self) -> BTreeSet<RelId> {
        let mut found: BTreeSet<RelId> =
            self.sources.difference(&self.persisted).copied().collect();
        loop {
            let reads = |rule: &&Rule| {
                rule.body
                    .iter()
                    .any(|term| matches!(term, Term::Atom(atom) if found.contains(&atom.rel)))
            };
            let mut heads = self
                .program
                .rules
                .iter()
                .filter(reads)
                .map(|rule| rule.head.rel);
            let Some(new) = heads.find(|id| !found.contains(id) && !self.persisted.contains(id))
            else {
                return found;
            };
            found.insert(new);
        }
    }

    /// Computes `origins`. A column keeps an origin only if every path preserves it.
    fn trace_columns(&mut self) {
        for id in &self.sources {
            let relation = self.program.relation(*id);
            let receiver = relation
                .location
                .or(self.program.find(crate::dedalus::TIME).map(|_| 0));
            let own = (0..relation.columns.len())
                .map(|at| (Some(at) != receiver).then_some(at).into_iter().collect());
            self.origins
                .insert(*id, Origins::from([(*id, own.collect())]));
        }
        loop {
            let before = self.origins.clone();
            for (id, relation) in (0..).map(RelId).zip(&self.program.relations) {
                if let RelKind::Edge { of, .. } = relation.kind {
                    self.origins
                        .extend(before.get(&of).map(|origins| (id, origins.clone())));
                }
            }
            for rule in &self.program.rules {
                if rule.head.action != Action::Send && !self.ordered.contains(&rule.head.rel) {
                    atoms(&rule.body)
                        .into_iter()
                        .for_each(|atom| self.pass(atom, rule));
                }
            }
            if self.origins == before {
                return;
            }
        }
    }

    fn pass(&mut self, atom: &Atom, rule: &Rule) {
        for source in self.sources_of(atom.rel) {
            let copied = |arg: &HeadArg| match arg {
                HeadArg::Expr(Expr::Var(var)) => self.copies(atom, source, &|other| other == *var),
                _ => BTreeSet::new(),
            };
            let columns: Vec<_> = rule.head.args.iter().map(copied).collect();
            let known = self
                .origins
                .entry(rule.head.rel)
                .or_default()
                .entry(source)
                .or_insert_with(|| columns.clone());
            known
                .iter_mut()
                .zip(&columns)
                .for_each(|(known, new)| known.retain(|at| new.contains(at)));
        }
    }

    /// The columns of `source` that the atom binds to the selected variables.
    pub(super) fn copies(
        &self,
        atom: &Atom,
        source: RelId,
        selected: &dyn Fn(VarId) -> bool,
    ) -> BTreeSet<usize> {
        let columns = self
            .origins
            .get(&atom.rel)
            .and_then(|origins| origins.get(&source));
        let columns = atom.args.iter().zip(columns.into_iter().flatten());
        let bound = columns.filter(|(arg, _)| matches!(arg, Arg::Var(var) if selected(*var)));
        bound.flat_map(|(_, origins)| origins).copied().collect()
    }

    /// The messages and inputs that reach a relation on one node.
    pub(super) fn sources_of(&self, id: RelId) -> Vec<RelId> {
        self.origins
            .get(&id)
            .into_iter()
            .flat_map(Origins::keys)
            .copied()
            .collect()
    }

    pub(super) fn is_asynchronous(&self, id: RelId) -> bool {
        self.origins.contains_key(&id)
    }

    pub(super) fn asynchronous(&self) -> impl Iterator<Item = RelId> {
        self.origins.keys().copied()
    }

    pub(super) fn is_stored(&self, id: RelId) -> bool {
        self.program.relation(id).is_table() || self.persisted.contains(&id)
    }

    fn next(&self, id: RelId, remote: bool) -> impl Iterator<Item = RelId> {
        let fed = self.feeds.get(&id).into_iter().flatten();
        fed.filter(move |(to, sent)| (remote || !sent) && !self.ordered.contains(to))
            .map(|(to, _)| *to)
    }

    /// A relation and all that depend on it, on one node or with `remote` on any.
    pub(super) fn downstream(&self, id: RelId, remote: bool) -> BTreeSet<RelId> {
        let (mut found, mut todo) = (BTreeSet::from([id]), vec![id]);
        while let Some(id) = todo.pop() {
            todo.extend(self.next(id, remote).filter(|to| found.insert(*to)));
        }
        found
    }

    /// A shortest path from a message or input to a relation.
    pub(super) fn path(&self, to: RelId) -> Vec<RelId> {
        let mut seen = self.sources.clone();
        let mut paths: VecDeque<Vec<RelId>> = self.sources.iter().map(|id| vec![*id]).collect();
        while let Some(path) = paths.pop_front() {
            match path.last() {
                Some(last) if *last != to => {
                    let further = self.next(*last, false).filter(|id| seen.insert(*id));
                    paths.extend(further.map(|id| [&path[..], &[id]].concat()));
                }
                _ => return path,
            }
        }
        vec![to]
    }
}
