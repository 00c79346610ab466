//! Runs a program and its script on simulated nodes.

mod dedalus;

use crate::cluster::{Cluster, Effect};
use crate::deployment::{Deployment, Setup, outputs};
use crate::error::{Error, Result, invalid};
use crate::fault::{Fault, Schedule};
use crate::results;
use crate::script::{self, Command, Input, Place, fact};
use overlog::ir::{RelId, Source};
use overlog::oneshot::{Evaluation, Settings};
use overlog::{Row, Value};
use std::collections::BTreeSet;
use std::rc::Rc;

/// Without a last round, the number of rounds to wait for messages to cease.
const MAX_DRAIN_ROUNDS: u32 = 100;

#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Line {
    /// A row of a relation or of a query's result, or an output event.
    Row {
        /// The round after which the row exists, or in which the event occurred.
        round: u32,
        /// The node; `None` if there is only one, or if the row names it.
        node: Option<String>,
        relation: String,
        values: Vec<Value>,
    },
    /// The names of the columns of the following rows, if [`Session::headers`] is set. Those rows may also name a node.
    Header {
        columns: Vec<String>,
        has_nodes: bool,
    },
    /// A message between nodes, or the output of `watch`.
    Trace(String),
    /// A rule failed, or the nodes did not become quiet.
    Warning(String),
    /// An invariant was violated.
    Violation(String),
}

impl Line {
    fn message((round, from, to): (u32, &str, &str), row: &str, arrival: Option<u32>) -> Line {
        let fate = match arrival {
            Some(at) if at == round + 1 => String::new(),
            Some(at) => format!(" (arrives in round {at})"),
            None => " (lost)".to_owned(),
        };
        Line::Trace(format!("round {round}, {from} -> {to}: {row}{fate}"))
    }
}

impl std::fmt::Display for Line {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Line::Row {
                node,
                relation,
                values,
                ..
            } => {
                write!(f, "{};", fact(relation, values))?;
                node.iter().try_for_each(|node| write!(f, " // at {node}"))
            }
            Line::Header { columns, .. } => write!(f, "// {}", columns.join(", ")),
            Line::Trace(text) => write!(f, "// {text}"),
            Line::Warning(text) | Line::Violation(text) => f.write_str(text),
        }
    }
}

type Out<'a> = &'a mut dyn FnMut(Line);

/// A simulation that is driven by script lines.
///
/// Definitions hold from the first round. When more are added, the session repeats its rounds with them.
pub struct Session {
    /// The last round. Output waits for this round, and otherwise for the nodes to become quiet.
    pub eot: Option<u32>,
    /// Whether to print every message.
    pub trace: bool,
    /// Whether a header precedes the rows of each relation or query.
    pub headers: bool,
    /// `files` holds the definitions so far.
    setup: Setup,
    /// `None` if the definitions have changed.
    cluster: Option<Cluster>,
    /// The faults and inputs of the command line.
    scheduled: Vec<String>,
    faults: Schedule,
    inputs: Vec<Input>,
    round: u32,
    printed: bool,
    /// The warnings about the program that were printed.
    warned: BTreeSet<String>,
    /// The output event that the latest header belongs to.
    last_event: Option<RelId>,
}

impl Session {
    /// A session without definitions. `setup.files` are ignored; pass them to [`Session::file`].
    pub fn new(setup: &Setup) -> Session {
        let mut setup = setup.clone();
        setup.files.clear();
        Session {
            eot: None,
            trace: false,
            headers: false,
            warned: BTreeSet::new(),
            last_event: None,
            setup,
            cluster: None,
            scheduled: Vec::new(),
            faults: Schedule::new(),
            inputs: Vec::new(),
            round: 0,
            printed: false,
        }
    }

    /// Schedules a fault such as `lose a b 1`, or an input such as `at 2 @a go()`, before the first round.
    pub fn schedule(&mut self, command: &str) {
        self.scheduled.push(format!("\\{command}"));
    }

    /// Adds the definitions of a file, and runs each script line with the definitions above it.
    ///
    /// # Errors
    /// A line is invalid, or a run exceeds a limit.
    pub fn file(&mut self, file: &Source, out: Out<'_>) -> Result<()> {
        let (name, text) = (file.name.clone(), String::new());
        self.setup.files.push(Source { name, text });
        for (line, text) in (1..).zip(file.text.split_inclusive('\n')) {
            let is_command = script::is_command(text);
            if let Some(last) = self.setup.files.last_mut() {
                last.text += if is_command { "\n" } else { text };
            }
            if is_command {
                self.command(
                    Place {
                        file: &file.name,
                        line,
                    },
                    text,
                    out,
                )?;
            } else if !text.trim().is_empty() && !text.trim_start().starts_with("//") {
                self.cluster = None;
            }
        }
        Ok(())
    }

    /// Runs an entry from a prompt. Invalid definitions are discarded, and a fact of an event is an input.
    ///
    /// # Errors
    /// The entry is invalid, or a run exceeds a limit.
    pub fn enter(&mut self, entry: &str, out: Out<'_>) -> Result<()> {
        let name = format!("entry {}", self.setup.files.len() + 1);
        let program = &self.cluster(out)?.deployment.program;
        let is_input = |item: &overlog::ast::Item| matches!(item, overlog::ast::Item::Fact(atom) if program.find(&atom.rel.text).is_some_and(|id| program.relation(id).is_event()));
        let parsed = overlog::parser::parse(0, entry);
        let are_inputs = parsed.diags.is_empty()
            && !parsed.items.is_empty()
            && parsed.items.iter().all(is_input);
        let place = Place {
            file: "entry",
            line: 1,
        };
        if are_inputs || script::is_command(entry) {
            let prefix = if are_inputs { ">" } else { "" };
            return self.perform(place, &format!("{prefix}{entry}"), out);
        }
        let previous = self.cluster.take();
        self.setup.files.push(Source {
            name,
            text: entry.to_owned(),
        });
        let added = self.cluster(out).map(drop);
        if added.is_err() {
            self.setup.files.pop();
            self.cluster = previous;
        }
        added
    }

    /// Runs the remaining rounds. Prints the relations in `dump`, or all of them if nothing was printed on request.
    ///
    /// # Errors
    /// The program is invalid, or a run exceeds a limit.
    pub fn finish(&mut self, dump: &[String], out: Out<'_>) -> Result<()> {
        if dump.is_empty() && !self.printed {
            return self.dump("", out);
        }
        self.drain(out)?;
        dump.iter().try_for_each(|name| self.dump(name, out))
    }

    /// Compiles and starts the program, if its definitions have changed.
    ///
    /// # Errors
    /// The program is invalid.
    pub fn start(&mut self, out: Out<'_>) -> Result<()> {
        self.cluster(out).map(drop)
    }

    fn cluster(&mut self, out: Out<'_>) -> Result<&mut Cluster> {
        let mut cluster = match self.cluster.take() {
            Some(cluster) => cluster,
            None => {
                let deployment = Deployment::new(&self.setup)?;
                for warning in &deployment.warnings {
                    if self.warned.insert(warning.clone()) {
                        out(Line::Warning(warning.trim_end().to_owned()));
                    }
                }
                let outputs = outputs(&deployment.program);
                Cluster::new(Rc::new(deployment), &outputs)?
            }
        };
        cluster.faults.clone_from(&self.faults);
        cluster.inputs.clone_from(&self.inputs);
        while cluster.round < self.round {
            cluster.step()?;
        }
        self.cluster = Some(cluster);
        for command in std::mem::take(&mut self.scheduled) {
            self.perform(
                Place {
                    file: "option",
                    line: 1,
                },
                &command,
                out,
            )?;
        }
        self.cluster
            .as_mut()
            .ok_or_else(|| Error::Invalid("the program is not running".to_owned()))
    }

    fn command(&mut self, place: Place<'_>, text: &str, out: Out<'_>) -> Result<()> {
        self.cluster(out)?;
        self.perform(place, text, out)
            .map_err(|error| place.blame(error))
    }

    fn perform(&mut self, place: Place<'_>, text: &str, out: Out<'_>) -> Result<()> {
        let deployment = Rc::clone(&self.cluster(out)?.deployment);
        match script::parse(text, &deployment.nodes)? {
            Command::Input(at, events) => {
                let round = self.future(at.unwrap_or(self.round + 1))?;
                let program = (&*self.setup.files, &deployment.program);
                let (before, inputs) = (
                    self.inputs.len(),
                    script::inputs(program, &deployment.nodes, place, round, events)?,
                );
                self.inputs.extend(inputs);
                if at.is_none() {
                    self.step(out)
                        .inspect_err(|_| self.inputs.truncate(before))?;
                }
            }
            Command::Step(rounds) => {
                self.future(self.round + rounds)?;
                (0..rounds).try_for_each(|_| self.step(out))?;
            }
            Command::Fault(fault) => {
                if !matches!(fault, Fault::Rejoin(..)) || fault.round() <= self.round {
                    self.future(fault.round())?;
                }
                self.faults.insert(fault);
            }
            Command::Dump(name) => self.dump(name, out)?,
            Command::Query(query) => self.query(place, query, out)?,
        }
        self.cluster(out).map(drop)
    }

    /// Checks that a round is yet to be run.
    fn future(&self, round: u32) -> Result<u32> {
        match self.eot {
            _ if round <= self.round => invalid(format!(
                "round {round} is over; the next round is {}",
                self.round + 1
            )),
            Some(eot) if round > eot => invalid(format!(
                "round {round} is after the last round; raise --eot from {eot}"
            )),
            _ => Ok(round),
        }
    }

    fn step(&mut self, out: Out<'_>) -> Result<()> {
        let cluster = self.cluster(out)?;
        let deployment = Rc::clone(&cluster.deployment);
        // After a failed round, the next command repeats the earlier ones.
        let effects = cluster.step().inspect_err(|_| self.cluster = None)?;
        self.round += 1;
        let round = self.round;
        let name = |node: usize| deployment.nodes.get(node).map_or("", String::as_str);
        let mut traced = BTreeSet::new();
        for (node, effect) in effects {
            // Two runs of one round may send the same row, which arrives once.
            if let Effect::Sent(to, _, id, row) = &effect
                && self.trace
                && !traced.insert((node, *to, *id, row.clone()))
            {
                continue;
            }
            let place = format!("round {round}, {}", name(node));
            if let Effect::Event(id, _) | Effect::Reply(id, _) = &effect
                && self.last_event != Some(*id)
            {
                self.header(&deployment, column_names(&deployment, *id), out);
                self.last_event = Some(*id);
            }
            out(match effect {
                Effect::Event(id, row) | Effect::Reply(id, row) => {
                    line(&deployment, (round, node), Some(id), "", row.values())
                }
                Effect::Sent(..) if !self.trace => continue,
                Effect::Sent(to, arrival, id, row) => {
                    let row = fact(&deployment.program.relation(id).name, &row.values());
                    Line::message((round, name(node), name(to)), &row, arrival)
                }
                Effect::Watch(text) => Line::Trace(format!("{place}: {text}")),
                Effect::Error(why) => Line::Warning(format!("{place}: {why}")),
                Effect::Violation(name, row) => Line::Violation(format!(
                    "{place}: invariant {} is violated",
                    fact(&name, &row.values())
                )),
            });
        }
        Ok(())
    }

    /// Runs rounds until nothing is scheduled, and either no message is in flight or a round only repeats the last.
    fn drain(&mut self, out: Out<'_>) -> Result<()> {
        self.cluster(out)?;
        if let Some(eot) = self.eot {
            return (self.round..eot).try_for_each(|_| self.step(out));
        }
        let rounds = self
            .inputs
            .iter()
            .map(|input| input.round)
            .chain(self.faults.iter().map(|fault| fault.round()));
        let last = rounds.max().unwrap_or(0);
        (self.round..last.max(1)).try_for_each(|_| self.step(out))?;
        // A timer may repeat a message that a fault has removed.
        if self.faults.iter().any(|fault| fault.round() == self.round) {
            self.step(out)?;
        }
        let mut before = Vec::new();
        for _ in 0..MAX_DRAIN_ROUNDS {
            let cluster = self.cluster(out)?;
            let flying = cluster
                .mail
                .iter()
                .map(|((at, to), rows)| (at - cluster.round, *to, rows.clone()));
            let flying: Vec<_> = flying.collect();
            if flying.is_empty() || flying == before && !cluster.changed {
                return Ok(());
            }
            before = flying;
            self.step(out)?;
        }
        out(Line::Warning(format!(
            "messages are still in flight after round {}; set the last round with --eot",
            self.round
        )));
        Ok(())
    }

    /// Prints a table or view, or with an empty name all of them.
    fn dump(&mut self, name: &str, out: Out<'_>) -> Result<()> {
        self.printed = true;
        let deployment = Rc::clone(&self.cluster(out)?.deployment);
        let all = (0..).map(RelId).zip(&deployment.program.relations);
        let stored = all.filter(|(_, relation)| {
            (relation.is_table() || relation.is_view()) && !relation.name.starts_with('$')
        });
        let (chosen, others): (Vec<_>, Vec<_>) = stored.partition(|(_, relation)| match name {
            "" => !relation.name.starts_with("sim_"),
            name => relation.name == name,
        });
        if chosen.is_empty() && !name.is_empty() {
            let names =
                Vec::from_iter(others.iter().map(|(_, relation)| &*relation.name)).join(", ");
            return invalid(format!(
                "cannot dump {name}: it is not a table or view; the program has: {names}"
            ));
        }
        self.drain(out)?;
        let (chosen, settings) = (
            Vec::from_iter(chosen.iter().map(|(id, _)| *id)),
            self.settings(),
        );
        let mut found = Vec::new();
        for node in self.cluster(out)?.nodes() {
            found.push(report(results::relations(node, &chosen, &settings)?, out));
        }
        for id in chosen {
            self.header(&deployment, column_names(&deployment, id), out);
            for (at, relations) in found.iter_mut().enumerate() {
                for row in relations.next().unwrap_or_default() {
                    out(line(
                        &deployment,
                        (self.round, at),
                        Some(id),
                        "",
                        row.values(),
                    ));
                }
            }
        }
        Ok(())
    }

    fn query(&mut self, place: Place<'_>, text: &str, out: Out<'_>) -> Result<()> {
        self.printed = true;
        let deployment = Rc::clone(&self.cluster(out)?.deployment);
        let (source, settings) = (place.source(text), self.settings());
        // An invalid query runs no rounds.
        let first = self.cluster(out)?.nodes().next();
        let checked = first
            .map(|node| results::prepare(node, &source))
            .transpose()?;
        for warning in overlog::lexer::leading_zeros(0, &source.text) {
            let text = warning.render(std::slice::from_ref(&source));
            out(Line::Warning(text.trim_end().to_owned()));
        }
        let name = match overlog::parser::parse_query(0, text).0 {
            Some(overlog::parser::Query::Rule(rule)) => rule.head.rel.text,
            Some(overlog::parser::Query::Atom(atom)) => atom.rel.text,
            _ => "result".to_owned(),
        };
        self.drain(out)?;
        self.header(
            &deployment,
            checked.map(|query| query.columns).unwrap_or_default(),
            out,
        );
        let (round, cluster) = (self.round, self.cluster(out)?);
        for (at, node) in cluster.nodes().enumerate() {
            let query = results::prepare(node, &source)?;
            for row in report(results::select(node, &query, &settings)?, out).flatten() {
                out(line(&deployment, (round, at), None, &name, row.values()));
            }
        }
        Ok(())
    }

    fn settings(&self) -> Settings {
        let limits = self.setup.limits.as_ref();
        limits
            .map(|limits| limits.views.clone())
            .unwrap_or_default()
    }

    fn header(&mut self, deployment: &Deployment, columns: Vec<String>, out: Out<'_>) {
        self.last_event = None;
        if self.headers {
            let has_nodes = deployment.nodes.len() > 1;
            out(Line::Header { columns, has_nodes });
        }
    }
}

fn column_names(deployment: &Deployment, id: RelId) -> Vec<String> {
    let columns = &deployment.program.relation(id).columns;
    columns.iter().map(|column| column.name.clone()).collect()
}

/// Prints the errors of an evaluation, and returns the rows of its relations.
fn report(evaluation: Evaluation, out: Out<'_>) -> std::vec::IntoIter<Vec<Row>> {
    for (rule, why) in evaluation.errors {
        out(Line::Warning(format!(
            "rule {rule} failed and left out rows: {why}"
        )));
    }
    evaluation.rows.into_iter()
}

/// A row of the relation `id`, or else of the result `name`.
fn line(
    deployment: &Deployment,
    (round, node): (u32, usize),
    id: Option<RelId>,
    name: &str,
    values: Vec<Value>,
) -> Line {
    let relation = id.map(|id| deployment.program.relation(id));
    let location = relation.and_then(|relation| values.get(relation.location?));
    let is_evident = deployment.nodes.len() == 1 || location == deployment.addresses.get(node);
    Line::Row {
        round,
        node: deployment.nodes.get(node).filter(|_| !is_evident).cloned(),
        relation: relation.map_or(name, |relation| &relation.name).to_owned(),
        values,
    }
}
