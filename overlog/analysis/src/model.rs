//! A program with its specification, ready to be executed under faults.

mod confirm;
mod confluence;
mod execution;
mod nodes;
mod spec;

pub(crate) use execution::{Execution, Outcome, Phase, Sent, State, Violation};

use crate::deployment::{Deployment, Setup};
use crate::error::{Result, invalid};
use crate::eval::{Batch, Bit, Logic, Mode, Row, Rules, Shared, World};
use crate::script::{self, Command, Input, Place};
use crate::{dedalus, files};
use overlog::Value;
use overlog::ir::{Fact, RelId, Source};
use spec::Spec;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

struct Output {
    world: Shared<World>,
    /// Messages by receiver, and by whether they wait for the sync. Those for the disk have the sender as receiver.
    sent: BTreeMap<(usize, bool), Batch>,
    /// Observed events and violations.
    seen: Batch,
    /// Messages to addresses outside the simulation, by whether they wait for the sync.
    replies: BTreeMap<bool, Batch>,
}

/// A program, its nodes, its inputs and its specification.
pub struct Model {
    pub(crate) nodes: Vec<String>,
    pub(crate) rules: Rules,
    pub(crate) kind: Kind,
    pub(crate) setup: Setup,
    /// The names of the files that hold the program and its script.
    pub(crate) program_files: Vec<String>,
    /// The specification is that of [`Model::confluence`].
    compares_outputs: bool,
}

pub(crate) enum Kind {
    /// The facts of each round.
    Dedalus(BTreeMap<u32, Batch>),
    Overlog(Box<System>),
}

/// The nodes of an Overlog program.
pub(crate) struct System {
    deployment: Rc<Deployment>,
    /// The facts of each node.
    facts: Vec<Batch>,
    /// The inputs of every execution.
    scripted: Vec<Input>,
    spec: Spec,
    /// The results of plain runs, by the digest of their inputs.
    memo: RefCell<hashbrown::HashMap<u128, Rc<Output>>>,
}

impl Model {
    /// Loads Dedalus files, or Overlog files among which some may be a specification.
    ///
    /// # Errors
    /// A file is invalid, or there is no property to check.
    pub fn load(setup: &Setup) -> Result<Model> {
        if !setup.is_dedalus()? {
            return Model::overlog(setup);
        }
        let model = Model::dedalus(setup, &|name| matches!(name, "pre" | "post"))?;
        let program = &model.rules.program;
        let columns = |name| {
            program
                .find(name)
                .map(|id| program.relation(id).columns.len())
        };
        match (columns("pre"), columns("post")) {
            (Some(pre), Some(post)) if pre == post => Ok(model),
            (Some(_), Some(_)) => invalid("pre and post must have the same number of columns"),
            _ => invalid(
                "the program has no property to check; define pre and post, or add the file that does",
            ),
        }
    }

    /// Loads a Dedalus program. `wanted` selects the relations whose last rows are reported.
    pub(crate) fn dedalus(setup: &Setup, wanted: &dyn Fn(&str) -> bool) -> Result<Model> {
        if let Some((_, file)) = setup.facts.first() {
            return invalid(format!(
                "cannot load {}: a .ded program takes its facts from .ded files",
                file.name
            ));
        }
        let dedalus::Dedalus { program, facts } = dedalus::load(&setup.files)?;
        let nodes = setup.nodes(facts.iter().filter_map(|(_, _, row)| row.first()))?;
        let mut rounds: BTreeMap<u32, Vec<Fact>> = BTreeMap::new();
        for (round, rel, row) in facts {
            rounds.entry(round).or_default().push(Fact { rel, row });
        }
        let all = (0..).map(RelId).zip(&program.relations);
        let wanted: BTreeSet<RelId> = all
            .filter(|(_, relation)| wanted(&relation.name))
            .map(|(id, _)| id)
            .collect();
        Ok(Model {
            nodes,
            rules: Rules::new(program, &wanted)?,
            kind: Kind::Dedalus(
                rounds
                    .into_iter()
                    .map(|(round, facts)| (round, batch(&facts)))
                    .collect(),
            ),
            program_files: setup.files.iter().map(|file| file.name.clone()).collect(),
            setup: setup.clone(),
            compares_outputs: false,
        })
    }

    fn overlog(setup: &Setup) -> Result<Model> {
        let (mut own, mut specs) = (setup.clone(), Vec::new());
        own.files.clear();
        for file in &setup.files {
            let list = if spec::is_spec(file)? {
                &mut specs
            } else {
                &mut own.files
            };
            list.push(file.clone());
        }
        if own.files.is_empty() {
            return invalid(
                "there is only a specification; add the program's file to the command line",
            );
        }
        let deployment = Deployment::new(&own)?;
        let spec = Spec::new(&specs, &deployment.program)?;
        let rules = Rules::new(deployment.program.clone(), &spec.wanted())?;
        if specs.is_empty() && !rules.has_invariants() {
            return invalid(
                "the program has no property to check; add an invariant, or a specification file that defines fail, or pre and post",
            );
        }
        Ok(Model {
            nodes: deployment.nodes.clone(),
            rules,
            program_files: own.files.iter().map(|file| file.name.clone()).collect(),
            setup: setup.clone(),
            compares_outputs: false,
            kind: Kind::Overlog(Box::new(System {
                facts: deployment.facts.iter().map(|facts| batch(facts)).collect(),
                scripted: scripted(&own.files, &deployment)?,
                deployment: Rc::new(deployment),
                spec,
                memo: RefCell::default(),
            })),
        })
    }

    /// The inputs that a search may add to an execution of `eot` rounds.
    pub(crate) fn candidates(&self, eot: u32) -> Result<Vec<Input>> {
        let Kind::Overlog(system) = &self.kind else {
            return Ok(Vec::new());
        };
        if let Some(late) = system.scripted.iter().find(|input| input.round > eot) {
            return invalid(format!(
                "the script has an input for round {}; raise --eot from {eot}",
                late.round
            ));
        }
        system.spec.candidates(&system.deployment, eot)
    }

    /// Whether there is a property besides `pre` and `post`.
    pub(crate) fn can_fail(&self) -> bool {
        let Kind::Overlog(system) = &self.kind else {
            return false;
        };
        let spec = &system.spec.rules;
        spec.program.find("fail").is_some() || spec.has_invariants() || self.rules.has_invariants()
    }

    /// A node's name as a value of the program.
    fn address(&self, node: usize) -> Value {
        let name = self.nodes.get(node).map_or("", String::as_str);
        match self.kind {
            Kind::Dedalus(_) => Value::str(name),
            Kind::Overlog(_) => Value::addr(name),
        }
    }
}

impl Setup {
    /// Whether the files are in Dedalus.
    ///
    /// # Errors
    /// Only some of them are.
    pub fn is_dedalus(&self) -> Result<bool> {
        match self
            .files
            .iter()
            .filter(|file| files::is_dedalus(file))
            .count()
        {
            0 => Ok(false),
            n if n == self.files.len() => Ok(true),
            _ => invalid("Dedalus (.ded) and Overlog files cannot be combined; use one language"),
        }
    }
}

fn batch(facts: &[Fact]) -> Batch {
    let rows = facts
        .iter()
        .map(|fact| (fact.rel, Row::from(&*fact.row), Bit::TRUE));
    Batch::new(rows.collect(), &mut Logic::new(Mode::Plain))
}

/// The inputs of the script lines. Lines that print are ignored.
fn scripted(files: &[Source], deployment: &Deployment) -> Result<Vec<Input>> {
    let (mut inputs, mut round) = (Vec::new(), 0_u32);
    for file in files {
        for (line, text) in (1..)
            .zip(file.text.lines())
            .filter(|(_, text)| script::is_command(text))
        {
            let place = Place {
                file: &file.name,
                line,
            };
            let mut take = || {
                match script::parse(text, &deployment.nodes)? {
                    Command::Input(at, events) => {
                        round += u32::from(at.is_none());
                        let program = (files, &deployment.program);
                        inputs.extend(script::inputs(
                            program,
                            &deployment.nodes,
                            place,
                            at.unwrap_or(round),
                            events,
                        )?);
                    }
                    Command::Step(rounds) => round = round.saturating_add(rounds),
                    Command::Dump(_) | Command::Query(_) => {}
                    Command::Fault(_) => {
                        return invalid("a search chooses its own faults; remove this line");
                    }
                }
                Ok(())
            };
            take().map_err(|error| place.blame(error))?;
        }
    }
    Ok(inputs)
}
