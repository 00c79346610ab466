//! Lineage search for programs whose hypothetical rows are too many to track.
//!
//! Without those rows, no formula says when the specification fails. The *goals* are then the rows that it reads. The
//! search takes the lineage of the goals under a schedule, and adds each fault of their derivations in a plain
//! execution. A schedule whose goals are new is expanded in turn. Inputs are enumerated, because they have no part in
//! a derivation before they occur.

use crate::error::Result;
use crate::eval::{Mode, digest};
use crate::fault::{Fault, Schedule};
use crate::searcher::{End, Searcher};
use hashbrown::HashSet;
use std::collections::{BTreeMap, VecDeque};

enum Task {
    /// Run the schedule.
    Try(Schedule),
    /// Find the faults to add to it.
    Expand(Schedule),
}

pub(super) struct GoalSearch {
    /// By cost, which is about the size of the schedule.
    queues: BTreeMap<usize, VecDeque<Task>>,
    /// The digests of the schedules that were queued, and of the goals that executions had.
    schedules: HashSet<u128>,
    outcomes: HashSet<u128>,
}

impl GoalSearch {
    pub(super) fn new() -> GoalSearch {
        GoalSearch {
            queues: BTreeMap::from([(0, VecDeque::from([Task::Try(Schedule::new())]))]),
            schedules: HashSet::new(),
            outcomes: HashSet::new(),
        }
    }

    pub(super) fn is_finished(&self) -> bool {
        self.queues.is_empty()
    }

    fn push(&mut self, cost: usize, task: Task) {
        self.queues.entry(cost).or_default().push_back(task);
    }

    /// Runs one execution, unless it has finished.
    pub(super) fn step(&mut self, searcher: &mut Searcher<'_>) -> Result<Option<End>> {
        let Some(mut cheapest) = self.queues.first_entry() else {
            return Ok(None);
        };
        let (cost, task) = (*cheapest.key(), cheapest.get_mut().pop_front());
        if cheapest.get().is_empty() {
            cheapest.remove();
        }
        match task {
            Some(Task::Try(schedule)) => self.try_schedule(searcher, cost, schedule),
            Some(Task::Expand(schedule)) => self.expand(searcher, cost, &schedule).map(|()| None),
            None => Ok(None),
        }
    }

    fn try_schedule(
        &mut self,
        searcher: &mut Searcher<'_>,
        cost: usize,
        schedule: Schedule,
    ) -> Result<Option<End>> {
        let mut occurs = |fault| schedule.contains(&fault);
        let Some(outcome) = searcher.attempt_plain(&mut occurs)? else {
            return Ok(None);
        };
        if searcher.is_violated(&outcome) {
            return Ok(Some(End::Found(schedule)));
        }
        // Equal goals after different inputs can have different derivations.
        let inputs = Vec::from_iter(schedule.iter().filter(|fault| is_input(fault)));
        if self.outcomes.insert(digest(&(inputs, &outcome.read))) {
            self.push(cost + 1, Task::Expand(schedule));
        }
        Ok(None)
    }

    fn expand(
        &mut self,
        searcher: &mut Searcher<'_>,
        cost: usize,
        schedule: &Schedule,
    ) -> Result<()> {
        let bounds = &searcher.settings.bounds;
        let chosen = Vec::from_iter(schedule.iter().copied());
        let fits = |fault: &Fault| !schedule.contains(fault) && bounds.has_budget(&chosen, *fault);
        let mut added = Vec::new();
        if chosen.iter().all(is_input) {
            let inputs = (0..searcher.candidates.len()).map(Fault::Input);
            added.extend(inputs.filter(fits).map(|input| (cost, input)));
        }
        let failures = chosen.iter().filter(|fault| fault.is_failure()).count();
        let mut logic = searcher.logic(Mode::Lineage(0));
        if bounds.faults.is_none_or(|most| failures < most)
            && let Some(outcome) =
                searcher.attempt(&mut logic, &mut |fault| schedule.contains(&fault))?
        {
            let rows = outcome.read.iter().flat_map(|rows| rows.iter());
            let goals = Vec::from_iter(rows.map(|(_, bit)| *bit));
            let mut cuts = HashSet::new();
            for (fault, cut) in logic.effects(&goals) {
                // Faults that cut the same goals probably have the same result, so all but one wait.
                if fits(&fault) && !is_input(&fault) {
                    let is_first = !cut.is_empty() && cuts.insert(cut);
                    added.push((cost + usize::from(!is_first), fault));
                }
            }
        }
        for (cost, fault) in added {
            let mut larger = schedule.clone();
            larger.insert(fault);
            if self.schedules.insert(digest(&larger)) {
                self.push(cost, Task::Try(larger));
            }
        }
        Ok(())
    }
}

fn is_input(fault: &Fault) -> bool {
    matches!(fault, Fault::Input(_))
}
