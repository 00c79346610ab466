//! Fuses event rules into regions, which are the operators of a node's dataflow.
//!
//! An operator for each rule would cost more than the rules do. Rules that the same input events reach run in the same
//! ticks, so they start in one region. A rule is reached by all that reaches the rules before it, so these regions form
//! no cycle. The smallest region is then merged with the one that shares most events with it, until few are left.

use crate::ir::{Action, Program, RelId, RuleId};
use crate::plan::conditions::Conditions;
use crate::plan::stages::{Stage, stages};
use crate::plan::{Schedule, graph};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Each region that a tick visits adds a channel and a copy of its events.
const MAX_REGIONS: usize = 10;

/// The number of events in a region's name.
const NAMED_EVENTS: usize = 3;

/// Stages that run in one operator.
pub(crate) struct Region {
    /// In the order of execution.
    pub stages: Vec<Stage>,
    /// For each stage, what a tick needs of it. This array stays in the processor's cache.
    pub calls: Vec<Call>,
    /// The events that its rules read or derive, sorted.
    pub events: Vec<RelId>,
    /// The events that it receives from the host or from earlier regions.
    pub inputs: BTreeSet<RelId>,
    /// The later regions that read its events.
    pub successors: Vec<usize>,
    /// The inputs that reach most of its rules.
    pub name: String,
    pub conditions: Conditions,
}

/// A stage's first rule, and what it derives in the same tick.
#[derive(Clone, Copy)]
pub(crate) struct Call {
    pub rule: RuleId,
    pub head: Derives,
}

#[derive(Clone, Copy)]
pub(crate) enum Derives {
    Nothing,
    /// A position in [`Region::events`].
    Event(u32),
    /// The events of a recursive stratum.
    Stratum,
}

impl Region {
    /// An event's position in [`Region::events`].
    #[inline]
    pub(crate) fn position(&self, event: RelId) -> Option<usize> {
        self.events.binary_search(&event).ok()
    }

    pub(crate) fn rule_count(&self) -> usize {
        self.stages.iter().map(|stage| stage.plans.len()).sum()
    }
}

/// A set of regions, with a bit for each.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct RegionSet(u16);

impl RegionSet {
    /// Those that run after a region.
    pub(crate) fn after(self, region: usize) -> RegionSet {
        RegionSet(self.0 & (u16::MAX << (region + 1)))
    }

    pub(crate) fn add(&mut self, more: RegionSet) {
        self.0 |= more.0;
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }
}

impl Iterator for RegionSet {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let first = self.0.trailing_zeros() as usize;
        self.0 &= self.0.checked_sub(1)?;
        Some(first)
    }
}

/// The regions of a program.
pub(crate) struct Regions {
    /// In dependency order.
    pub all: Vec<Region>,
    /// For each relation, the regions that read it as an event.
    readers: Vec<RegionSet>,
    /// The relations that the rules of replicated state derive.
    pub replicated: BTreeSet<RelId>,
}

impl Regions {
    pub(crate) fn new(program: &Program, schedule: &Schedule) -> Regions {
        let (stages, replicated) = (stages(program, schedule), graph::replicated(program));
        let external = external_events(program);
        // A slot's later ticks run the same rules as its first, so their inputs count as one.
        let log = graph::log_events(program).pop_first();
        let label = |rel| log.filter(|_| replicated.contains(&rel)).unwrap_or(rel);
        let sources = sources(&stages, external.iter().map(|rel| (*rel, label(*rel))));
        let mut groups = Groups::new(program, &stages, sources);
        while groups.0.len() > MAX_REGIONS && groups.merge_smallest().is_some() {}
        let groups = groups.in_order();
        let mut readers = vec![RegionSet::default(); program.relations.len()];
        for (at, group) in groups.iter().enumerate() {
            for rel in &group.reads {
                readers
                    .get_mut(rel.0 as usize)
                    .into_iter()
                    .for_each(|set| set.0 |= 1 << at);
            }
        }
        let (mut all, mut available) = (Vec::new(), external);
        for (at, group) in groups.iter().enumerate() {
            let own = Vec::from_iter(
                group
                    .stages
                    .iter()
                    .filter_map(|at| stages.get(*at).cloned()),
            );
            let (events, inputs) = (
                Vec::from_iter(&group.reads | &group.derives),
                &group.reads & &available,
            );
            available.extend(&group.derives);
            let later = groups.iter().enumerate().skip(at + 1);
            let successors = later.filter(|(_, other)| !other.reads.is_disjoint(&group.derives));
            all.push(Region {
                calls: own.iter().map(|stage| call(stage, &events)).collect(),
                successors: successors.map(|(at, _)| at).collect(),
                name: name(program, &own, &inputs),
                conditions: Conditions::new(program, schedule, &own, &events),
                stages: own,
                events,
                inputs,
            });
        }
        Regions {
            all,
            readers,
            replicated,
        }
    }

    #[inline]
    pub(crate) fn readers(&self, event: RelId) -> RegionSet {
        self.readers
            .get(event.0 as usize)
            .copied()
            .unwrap_or_default()
    }
}

fn call(stage: &Stage, events: &[RelId]) -> Call {
    let head = match stage.derives.first().map(|rel| events.binary_search(rel)) {
        _ if stage.is_recursive => Derives::Stratum,
        Some(Ok(at)) => Derives::Event(at as u32),
        _ => Derives::Nothing,
    };
    Call {
        rule: stage.rule,
        head,
    }
}

/// The events that usually start a tick. The host may supply any other too.
fn external_events(program: &Program) -> BTreeSet<RelId> {
    let heads = |emits: bool| {
        let heads = program.rules.iter().map(|rule| &rule.head);
        BTreeSet::from_iter(
            heads
                .filter(|head| (head.action == Action::Emit) == emits)
                .map(|head| head.rel),
        )
    };
    let internal = &heads(true) - &heads(false);
    let all = (0..).map(RelId).take(program.relations.len());
    all.filter(|rel| program.relation(*rel).is_event() && !internal.contains(rel))
        .collect()
}

/// For each stage, the labels of the events that reach it.
fn sources(stages: &[Stage], labels: impl Iterator<Item = (RelId, RelId)>) -> Vec<BTreeSet<RelId>> {
    let mut of_event = BTreeMap::new();
    of_event.extend(labels.map(|(rel, label)| (rel, BTreeSet::from([label]))));
    let of_stage = |stage: &Stage| {
        let read = stage.reads.iter().filter_map(|rel| of_event.get(rel));
        let all: BTreeSet<RelId> = read.flatten().copied().collect();
        for rel in &stage.derives {
            of_event.entry(*rel).or_default().extend(&all);
        }
        all
    };
    stages.iter().map(of_stage).collect()
}

fn name(program: &Program, stages: &[Stage], inputs: &BTreeSet<RelId>) -> String {
    let sources = sources(stages, inputs.iter().map(|rel| (*rel, *rel)));
    let reach = |rel| Reverse(sources.iter().filter(|all| all.contains(rel)).count());
    let mut ranked = Vec::from_iter(
        inputs
            .iter()
            .map(|rel| (reach(rel), program.relation(*rel).name.as_str())),
    );
    ranked.sort_unstable();
    let names = ranked.iter().take(NAMED_EVENTS).map(|(_, name)| *name);
    Vec::from_iter(names.chain((ranked.len() > NAMED_EVENTS).then_some("..."))).join(", ")
}

/// A region under construction.
#[derive(Default)]
struct Group {
    stages: BTreeSet<usize>,
    reads: BTreeSet<RelId>,
    derives: BTreeSet<RelId>,
    /// The source files of its rules.
    files: BTreeSet<usize>,
    /// The groups that derive its events, and those that read them.
    before: BTreeSet<usize>,
    after: BTreeSet<usize>,
}

/// Groups by number.
struct Groups(BTreeMap<usize, Group>);

impl Groups {
    fn new(program: &Program, stages: &[Stage], sources: Vec<BTreeSet<RelId>>) -> Groups {
        let (mut groups, mut numbers) = (BTreeMap::<usize, Group>::new(), BTreeMap::new());
        let mut producers = BTreeMap::<RelId, BTreeSet<usize>>::new();
        for (at, (stage, sources)) in stages.iter().zip(sources).enumerate() {
            let number = *numbers.entry(sources).or_insert(at);
            let group = groups.entry(number).or_default();
            group.stages.insert(at);
            group.reads.extend(&stage.reads);
            group.derives.extend(&stage.derives);
            group.files.extend(
                program
                    .rules
                    .get(stage.rule.0 as usize)
                    .map(|rule| rule.span.source as usize),
            );
            let earlier = stage.reads.iter().filter_map(|rel| producers.get(rel));
            for other in earlier.flatten().filter(|other| **other != number) {
                groups.entry(number).or_default().before.insert(*other);
                groups.entry(*other).or_default().after.insert(number);
            }
            for rel in &stage.derives {
                producers.entry(*rel).or_default().insert(number);
            }
        }
        Groups(groups)
    }

    fn merge_smallest(&mut self) -> Option<()> {
        let number = *self.0.iter().min_by_key(|(_, group)| group.stages.len())?.0;
        let small = self.0.remove(&number)?;
        let cyclic = &self.indirect(&small, |g| &g.before) | &self.indirect(&small, |g| &g.after);
        let affinity = |other: &Group| {
            let is_shared = |rel: &&RelId| other.reads.contains(rel) || other.derives.contains(rel);
            let events = small.reads.iter().filter(is_shared).count()
                + small.derives.intersection(&other.reads).count();
            (
                events,
                small.files.intersection(&other.files).count(),
                Reverse(other.stages.len()),
            )
        };
        // Its neighbors in any dependency order are candidates, so there is one.
        let candidates = self
            .0
            .iter_mut()
            .filter(|(other, _)| !cyclic.contains(other));
        let (&merged, group) = candidates.max_by_key(|(_, other)| affinity(other))?;
        group.stages.extend(&small.stages);
        group.reads.extend(&small.reads);
        group.derives.extend(&small.derives);
        group.files.extend(&small.files);
        group.before.extend(&small.before);
        group.after.extend(&small.after);
        for (own, group) in &mut self.0 {
            for neighbors in [&mut group.before, &mut group.after] {
                if neighbors.remove(&number) {
                    neighbors.insert(merged);
                }
                neighbors.remove(own);
            }
        }
        Some(())
    }

    /// The groups that a group reaches through a third. Merging with one of them would close a cycle.
    fn indirect(&self, from: &Group, next: fn(&Group) -> &BTreeSet<usize>) -> BTreeSet<usize> {
        let (mut reached, mut left) = (BTreeSet::new(), Vec::from_iter(next(from)));
        while let Some(group) = left.pop().and_then(|number| self.0.get(number)) {
            left.extend(next(group).iter().filter(|number| reached.insert(**number)));
        }
        reached
    }

    fn in_order(mut self) -> Vec<Group> {
        let next = || {
            let is_ready =
                |group: &Group| !group.before.iter().any(|other| self.0.contains_key(other));
            let number = *self.0.iter().find(|(_, group)| is_ready(group))?.0;
            self.0.remove(&number)
        };
        std::iter::from_fn(next).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CompileOptions, Sources, compile};
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 40, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn every_rule_is_in_one_region_and_events_flow_forward(edges in prop::collection::vec((0..60, 1..20), 0..120)) {
            let events = (0..80).map(|n| format!("event e{n}(X: int);"));
            let rules = edges.iter().map(|(from, step)| format!("e{}(X) :- e{from}(X);", from + step));
            let mut sources = Sources::new();
            sources.add("test.olg", String::from_iter(events.chain(rules)));
            let (program, _) = compile("test.olg", &sources, &[], CompileOptions::default()).unwrap();
            let regions = Regions::new(&program, &Schedule::new(&program).unwrap().0);
            assert!(regions.all.len() <= MAX_REGIONS);
            assert_eq!(regions.all.iter().map(Region::rule_count).sum::<usize>(), edges.len());
            for (at, region) in regions.all.iter().enumerate() {
                let derived = region.stages.iter().flat_map(|stage| &stage.derives);
                let mut readers = derived.flat_map(|rel| regions.readers(*rel));
                assert!(readers.all(|reader| reader == at || region.successors.contains(&reader)));
            }
        }
    }
}
