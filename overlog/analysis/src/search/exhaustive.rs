//! Exhaustive search: advances all executions together, one phase at a time, and merges equal states.

use crate::error::Result;
use crate::eval::{Logic, Mode, digest};
use crate::fault::{Bounds, CLASSES, Fault};
use crate::model::{Phase, State};
use crate::searcher::{End, Searcher};
use crate::settings::Stop;
use hashbrown::HashMap;

/// A state, and the choices that lead to it.
type Branch = (State, Vec<Fault>);

/// The distinct states after a phase.
#[derive(Default)]
struct Layer {
    branches: Vec<Option<Branch>>,
    by_digest: HashMap<u128, Vec<usize>>,
}

/// How much of each budget some choices use. The last element counts all failures.
fn usage(bounds: &Bounds, chosen: &[Fault]) -> [usize; CLASSES + 1] {
    let mut usage = [0; CLASSES + 1];
    for fault in chosen {
        let budgets = [
            bounds.limit(*fault).map(|_| fault.class()),
            fault.is_failure().then_some(CLASSES),
        ];
        for at in budgets.into_iter().flatten() {
            usage.get_mut(at).into_iter().for_each(|used| *used += 1);
        }
    }
    usage
}

impl Layer {
    /// Adds a branch, unless another reaches its state with no more of any budget.
    fn add(&mut self, bounds: &Bounds, branch: Branch) {
        let equal = self.by_digest.entry(digest(&branch.0)).or_default();
        let own = usage(bounds, &branch.1);
        for at in equal.iter() {
            let Some(slot) = self.branches.get_mut(*at) else {
                continue;
            };
            let Some(other) = slot.as_ref().map(|(_, chosen)| usage(bounds, chosen)) else {
                continue;
            };
            if other.iter().zip(&own).all(|(other, own)| other <= own) {
                return;
            }
            if other.iter().zip(&own).all(|(other, own)| other >= own) {
                *slot = None;
            }
        }
        equal.push(self.branches.len());
        self.branches.push(Some(branch));
    }
}

impl Searcher<'_> {
    pub(super) fn exhaustive(&mut self) -> Result<End> {
        let bounds = &self.settings.bounds;
        // Violations show only in the last layer, so cheaper passes with fewer choices come first.
        let most = bounds.faults.unwrap_or(0);
        for faults in 1..=most.min(3) {
            let inputs = [
                (!self.candidates.is_empty()).then_some(0),
                (faults < most).then_some(bounds.inputs),
            ];
            for inputs in inputs.into_iter().flatten() {
                let fewer = Bounds {
                    faults: Some(faults),
                    inputs,
                    ..bounds.clone()
                };
                if let end @ (End::Found(_) | End::Stopped(_)) = self.pass(&fewer)? {
                    return Ok(end);
                }
            }
        }
        self.pass(bounds)
    }

    fn pass(&mut self, bounds: &Bounds) -> Result<End> {
        let mut logic = self.logic(Mode::Plain);
        let mut branches = vec![Branch::default()];
        let phases = self.model.phases(bounds);
        for phases in phases.chunk_by(|a, b| a.round().is_some() && a.round() == b.round()) {
            // Most branches have no choice left in a round. They need no copies, and are merged only at its end.
            let round = phases.first().and_then(|phase| phase.round());
            let fixed: Vec<Branch> = branches
                .extract_if(.., |(_, chosen)| {
                    round.is_some_and(|round| self.is_fixed(bounds, chosen, round))
                })
                .collect();
            let mut next = Layer::default();
            for phase in phases {
                branches.extend(std::mem::take(&mut next).branches.into_iter().flatten());
                for branch in branches.drain(..) {
                    if let Some(stop) = self.expand(bounds, &branch, *phase, &mut next)? {
                        return Ok(End::Stopped(stop));
                    }
                }
            }
            for mut branch in fixed {
                if let Some(stop) = self.count_state() {
                    return Ok(End::Stopped(stop));
                }
                for phase in phases {
                    self.execution(&mut logic, &mut |_| false)
                        .advance(&mut branch.0, *phase)?;
                }
                next.add(bounds, branch);
            }
            branches.extend(next.branches.into_iter().flatten());
        }
        branches.sort_by_key(|(_, chosen)| chosen.len());
        let mut end = End::Vacuous;
        for (state, chosen) in branches {
            if let Some(stop) = self.spent() {
                return Ok(End::Stopped(stop));
            }
            self.executions += 1;
            let outcome = self.execution(&mut logic, &mut |_| false).judge(&state)?;
            if logic.is_abandoned() {
                return Ok(End::Stopped(Stop::Time));
            }
            if self.violation(&outcome, &mut logic).is_some() {
                return Ok(End::Found(chosen.into_iter().collect()));
            }
            if outcome.discard.is_empty() && (self.model.can_fail() || !outcome.post.is_empty()) {
                end = End::Complete;
            }
        }
        Ok(end)
    }

    fn count_state(&mut self) -> Option<Stop> {
        self.states += 1;
        (self.states % 64 == 1).then(|| self.spent()).flatten()
    }

    /// Whether the nodes and messages of a round leave nothing to choose.
    fn is_fixed(&self, bounds: &Bounds, chosen: &[Fault], round: u32) -> bool {
        let failures = chosen.iter().filter(|fault| fault.is_failure()).count();
        let can_fail = round < bounds.eff && bounds.faults.is_none_or(|most| failures < most);
        let can_give = bounds.has_budget(chosen, Fault::Input(0))
            && self.candidates.iter().any(|input| input.round == round);
        !can_fail && !can_give
    }

    /// Adds the successors of a branch to a layer.
    fn expand(
        &mut self,
        bounds: &Bounds,
        branch: &Branch,
        phase: Phase,
        next: &mut Layer,
    ) -> Result<Option<Stop>> {
        let (mut answers, mut logic) = (Vec::new(), self.logic(Mode::Plain));
        loop {
            if let Some(stop) = self.count_state() {
                return Ok(Some(stop));
            }
            next.add(
                bounds,
                self.follow(bounds, branch, phase, &mut answers, &mut logic)?,
            );
            // Counts in binary through the answers to the questions that the phase asks.
            let Some(last) = answers.iter().rposition(|yes| !yes) else {
                return Ok(None);
            };
            answers.truncate(last);
            answers.push(true);
        }
    }

    /// Runs a phase. `answers` decides its first choices, and is extended by a no for each further one.
    fn follow(
        &self,
        bounds: &Bounds,
        branch: &Branch,
        phase: Phase,
        answers: &mut Vec<bool>,
        logic: &mut Logic,
    ) -> Result<Branch> {
        let ((mut state, mut chosen), mut asked) = (branch.clone(), 0);
        let mut occurs = |fault| {
            if !bounds.has_budget(&chosen, fault) {
                return false;
            }
            asked += 1;
            answers.resize(answers.len().max(asked), false);
            let yes = answers.get(asked - 1) == Some(&true);
            chosen.extend(yes.then_some(fault));
            yes
        };
        self.execution(logic, &mut occurs)
            .advance(&mut state, phase)?;
        Ok((state, chosen))
    }
}
