//! A program placed on simulated nodes.

use crate::error::{Result, invalid};
use crate::script::fact;
use crate::{csv_facts, files};
use overlog::Value;
use overlog::ir::{Fact, Program, RelId, RelKind, Rule, Source, Type};
use overlog::node::Planned;
use overlog::oneshot::Settings;
use overlog::plan::equalities;
use std::collections::BTreeSet;
use std::time::Duration;

/// The address whose messages return to the sender in the next round, after its changes are stored.
pub const DISK: &str = "disk";
const MAX_NODES: usize = 256;

/// A program and where to run it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Setup {
    /// The program, its scripts and, for a search, its specification.
    pub files: Vec<Source>,
    /// The node names. By default, these are the locations of the facts, or one node named `local`.
    pub nodes: Vec<String>,
    /// CSV files of facts, each with the name of its relation.
    pub facts: Vec<(String, Source)>,
    /// The simulated length of a round. By default, it is the shortest timer period, or one second.
    pub round: Option<Duration>,
    /// Attaches generated code to the programs that have some. The others are interpreted.
    pub generated_code: Option<fn(Planned) -> Planned>,
    /// Without them, nodes have the engine's default limits, and views are evaluated by one worker.
    pub limits: Option<Limits>,
}

/// The resources of a run.
#[derive(Clone, Debug)]
pub struct Limits {
    /// For on-demand views. Kept views have the same iteration limit, and a tick has the same row limit.
    pub views: Settings,
    /// The ticks of one node in one round.
    pub max_ticks: u64,
}

/// One node's part of a program, for a host other than the simulator.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeProgram {
    /// It has only this node's facts.
    pub program: Program,
    /// The events that rules derive and no rule reads.
    pub outputs: Vec<RelId>,
    /// The tokens of the program and the names of the nodes, which peers must agree on.
    pub canonical: String,
    /// Doubts about the program and its files of facts.
    pub warnings: Vec<String>,
}

impl Setup {
    /// The program of the node with this index in [`Setup::nodes`].
    ///
    /// # Errors
    /// The program or a node name is invalid.
    pub fn node_program(&self, node: usize) -> Result<NodeProgram> {
        let deployment = Deployment::new(self)?;
        let mut words = Vec::from_iter(BTreeSet::from_iter(&self.nodes).into_iter().cloned());
        for text in files::gather(&self.files)?.1 {
            let tokens = overlog::lexer::lex(0, &text).0.into_iter();
            words.extend(tokens.filter_map(|token| text.get(token.range).map(str::to_owned)));
        }
        Ok(NodeProgram {
            program: deployment.program_of(node),
            outputs: outputs(&deployment.program),
            canonical: words.join("\n"),
            warnings: deployment.warnings,
        })
    }

    /// Checks the given node names, or else takes those in `located`.
    pub(crate) fn nodes<'a>(
        &self,
        located: impl Iterator<Item = &'a Value>,
    ) -> Result<Vec<String>> {
        let mut nodes = self.nodes.clone();
        if nodes.is_empty() {
            let names: BTreeSet<_> = located
                .filter_map(Value::as_bytes)
                .map(String::from_utf8_lossy)
                .collect();
            nodes.extend(names.into_iter().map(String::from));
        }
        if nodes.is_empty() {
            nodes.push("local".to_owned());
        }
        if nodes.len() > MAX_NODES {
            return invalid(format!(
                "the program has {} nodes; the limit is {MAX_NODES}",
                nodes.len()
            ));
        }
        let mut seen = BTreeSet::new();
        for node in &nodes {
            if node.is_empty() || node.contains(char::is_whitespace) || !seen.insert(node) {
                return invalid(format!(
                    "invalid node name {node:?}: names must be distinct, not empty and without spaces, as in --nodes a,b,c"
                ));
            }
        }
        Ok(nodes)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Route {
    Node(usize),
    Disk,
    /// An address outside the simulation, such as a client's.
    Outside,
}

pub(crate) struct Deployment {
    pub(crate) program: Program,
    pub(crate) nodes: Vec<String>,
    pub(crate) addresses: Vec<Value>,
    /// The facts of each node.
    pub(crate) facts: Vec<Vec<Fact>>,
    /// Selects how the nodes evaluate event rules.
    pub(crate) generated_code: fn(Planned) -> Planned,
    pub(crate) limits: Option<Limits>,
    /// Doubts about the program and its files of facts.
    pub(crate) warnings: Vec<String>,
    round_ns: i64,
}

impl Deployment {
    /// Compiles `setup.files`. A fact with a location belongs to that node, and any other fact to all nodes.
    pub(crate) fn new(setup: &Setup) -> Result<Deployment> {
        let program = files::compile(&setup.files)?;
        let mut all = program.facts.clone();
        let sources = (0..).zip(&program.sources);
        let zeros =
            sources.flat_map(|(id, source)| overlog::lexer::leading_zeros(id, &source.text));
        let warnings = Vec::from_iter(zeros.map(|warning| warning.render(&program.sources)));
        for (name, file) in &setup.facts {
            all.extend(csv_facts::parse(&program, name, file)?);
        }
        let location = |fact: &Fact| fact.row.get(program.relation(fact.rel).location?).cloned();
        let located: Vec<Value> = all.iter().filter_map(location).collect();
        let nodes = setup.nodes(located.iter())?;
        let addresses: Vec<Value> = nodes.iter().map(Value::addr).collect();
        if let Some(stray) = all
            .iter()
            .find(|fact| location(fact).is_some_and(|at| !addresses.contains(&at)))
        {
            return invalid(format!(
                "the fact {} is located outside the nodes {}; add its node to --nodes",
                fact(&program.relation(stray.rel).name, &stray.row),
                nodes.join(", ")
            ));
        }
        let (own, everyone) = (
            simulator_table(&program, "sim_self")?,
            simulator_table(&program, "sim_node")?,
        );
        let row = |rel, address: &Value| Fact {
            rel,
            row: vec![address.clone()],
        };
        all.extend(
            everyone
                .iter()
                .flat_map(|rel| addresses.iter().map(|address| row(*rel, address))),
        );
        let facts = addresses.iter().map(|me| {
            let is_last = addresses.last() == Some(me);
            let mut here = if is_last {
                std::mem::take(&mut all)
            } else {
                all.clone()
            };
            here.retain(|fact| location(fact).is_none_or(|at| at == *me));
            here.extend(own.map(|rel| row(rel, me)));
            here
        });
        let given = setup
            .round
            .map(|round| i64::try_from(round.as_nanos()).unwrap_or(i64::MAX));
        let shortest = periods(&program).map(|(_, period)| period).min();
        Ok(Deployment {
            facts: facts.collect(),
            generated_code: setup.generated_code.unwrap_or(std::convert::identity),
            round_ns: given.or(shortest).unwrap_or(1_000_000_000),
            limits: setup.limits.clone(),
            warnings,
            program,
            nodes,
            addresses,
        })
    }

    /// The program with the facts of one node, prepared for the engine.
    pub(crate) fn program_of(&self, node: usize) -> Program {
        let mut program = Program {
            facts: self.facts.get(node).cloned().unwrap_or_default(),
            ..self.program.clone()
        };
        let is_kept = |rule: &Rule| self.program.relation(rule.head.rel).is_kept();
        equalities::of_views(&mut program, is_kept);
        program
    }

    /// The time of a round on every node's clocks.
    pub(crate) fn now_ns(&self, round: u32) -> i64 {
        self.round_ns.saturating_mul(round.into())
    }

    pub(crate) fn timers(&self, round: u32) -> impl Iterator<Item = (RelId, Vec<Value>)> {
        let (before, now) = (self.now_ns(round.saturating_sub(1)), self.now_ns(round));
        let due = periods(&self.program).filter(move |(_, period)| before / period < now / period);
        due.map(move |(id, _)| (id, vec![Value::Int(now)]))
    }

    pub(crate) fn route(&self, to: &Value) -> Route {
        match self.addresses.iter().position(|address| address == to) {
            Some(node) => Route::Node(node),
            None if to.as_bytes() == Some(DISK.as_bytes()) => Route::Disk,
            None => Route::Outside,
        }
    }
}

fn periods(program: &Program) -> impl Iterator<Item = (RelId, i64)> {
    let all = (0..).map(RelId).zip(&program.relations);
    all.filter_map(|(id, relation)| match relation.kind {
        RelKind::Event { timer_ns } => Some((id, timer_ns?.max(1))),
        _ => None,
    })
}

/// A table that the simulator fills, if the program declares it.
fn simulator_table(program: &Program, name: &str) -> Result<Option<RelId>> {
    let Some(id) = program.find(name) else {
        return Ok(None);
    };
    let relation = program.relation(id);
    match relation.columns.as_slice() {
        [column] if column.ty == Type::Addr && relation.is_table() => Ok(Some(id)),
        _ => invalid(format!(
            "the simulator cannot fill {name}; declare it as `table {name}(Node: addr);`"
        )),
    }
}

/// The events that rules derive and no rule reads.
pub(crate) fn outputs(program: &Program) -> Vec<RelId> {
    let reads = program
        .rules
        .iter()
        .flat_map(|rule| overlog::semantics::reads(&rule.body));
    let read: BTreeSet<RelId> = reads.map(|(id, _)| id).collect();
    let derived: BTreeSet<RelId> = program.rules.iter().map(|rule| rule.head.rel).collect();
    let is_output = |id: &RelId| {
        let relation = program.relation(*id);
        matches!(relation.kind, RelKind::Event { .. }) && !relation.name.starts_with("sys_")
    };
    derived
        .difference(&read)
        .copied()
        .filter(is_output)
        .collect()
}
