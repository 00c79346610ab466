//! Repeats an execution on the engine, which also evaluates the specification.

use super::{Kind, Model, System, Violation};
use crate::cluster::{Cluster, Effect, rows};
use crate::error::{Error, Result};
use crate::eval::{Bit, Found, Row};
use crate::fault::{Fault, Schedule};
use crate::script::Input;
use overlog::Value;
use overlog::api::{Options, RunError, Time};
use overlog::ir::{Fact, Program};
use overlog::node::Node;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

/// What the engine makes of an execution.
#[derive(Default)]
pub(crate) struct Replayed {
    pub(crate) violations: BTreeSet<Violation>,
    pub(crate) errors: BTreeSet<String>,
}

impl Replayed {
    fn violated(&mut self, name: &str, row: &overlog::Row) {
        let row = Row::from([Value::str(name), Value::list(row.values())]);
        self.violations.insert(Violation::Invariant(row));
    }
}

impl Model {
    /// Runs `eot` rounds with these faults and generated inputs. The engine cannot run Dedalus programs.
    pub(crate) fn replay(
        &self,
        eot: u32,
        faults: &Schedule,
        inputs: &[Input],
    ) -> Result<Option<Replayed>> {
        let Kind::Overlog(system) = &self.kind else {
            return Ok(None);
        };
        let mut replayed = Replayed::default();
        let facts = trace(system, eot, faults, inputs, &mut replayed)?.into_iter();
        let program = Program {
            facts: facts
                .map(|(rel, row, _)| Fact {
                    rel,
                    row: row.to_vec(),
                })
                .collect(),
            ..system.spec.rules.program.clone()
        };
        let failed =
            |why: RunError| Error::Invalid(format!("cannot evaluate the specification: {why}"));
        let mut node =
            Node::new(Arc::new(program), Options::new(Value::addr(""))).map_err(failed)?;
        for (name, row) in node
            .start(true, Time::default())
            .map_err(failed)?
            .violations
        {
            replayed.violated(&name, &row);
        }
        let mut view = |name| {
            node.program()
                .find(name)
                .map_or(Ok(Vec::new()), |id| rows(&mut node, id))
        };
        let (pre, post) = (view("pre")?, view("post")?);
        let unmet = pre.into_iter().filter(|row| !post.contains(row));
        replayed
            .violations
            .extend(unmet.map(|row| Violation::Post(row.into())));
        replayed.violations.extend(
            view("fail")?
                .into_iter()
                .map(|row| Violation::Fail(row.into())),
        );
        if !view("discard")?.is_empty() {
            replayed.violations.clear();
        }
        Ok(Some(replayed))
    }
}

/// Runs the nodes, and returns the rows of the specification's tables.
fn trace(
    system: &System,
    eot: u32,
    faults: &Schedule,
    inputs: &[Input],
    replayed: &mut Replayed,
) -> Result<Found> {
    let (spec, program, nodes) = (
        &system.spec,
        &system.deployment.program,
        &system.deployment.addresses,
    );
    let events: Vec<_> = spec
        .wanted()
        .into_iter()
        .filter(|id| program.relation(*id).is_event())
        .collect();
    let mut cluster = Cluster::new(Rc::clone(&system.deployment), &events)?;
    cluster.faults = faults.clone();
    cluster.inputs = [&system.scripted, inputs].concat();
    let crashes = faults.iter().filter_map(|fault| match *fault {
        Fault::Crash(node, round) => Some((node, round, Bit::TRUE)),
        _ => None,
    });
    let mut crashes: Vec<_> = crashes.collect();
    crashes.dedup_by_key(|crash| crash.0);
    let mut trace = spec.facts(nodes, eot, &crashes);
    for round in 1..=eot {
        for (node, effect) in cluster.step()? {
            match (effect, nodes.get(node)) {
                (Effect::Event(id, row) | Effect::Reply(id, row), Some(me)) => {
                    let imports = spec.imports.iter().filter(|import| import.from == id);
                    trace.extend(imports.map(|import| {
                        (import.to, import.row(round, me, &row.values()), Bit::TRUE)
                    }));
                }
                (Effect::Violation(name, row), _) => replayed.violated(&name, &row),
                (Effect::Error(why), _) => drop(replayed.errors.insert(why)),
                _ => {}
            }
        }
        let stored = spec
            .imports
            .iter()
            .filter(|import| !events.contains(&import.from));
        for import in stored.filter(|import| import.timed || round == eot) {
            for (me, node) in nodes.iter().zip(cluster.nodes()) {
                let found = rows(node, import.from)?.into_iter();
                trace.extend(found.map(|row| (import.to, import.row(round, me, &row), Bit::TRUE)));
            }
        }
    }
    Ok(trace)
}
