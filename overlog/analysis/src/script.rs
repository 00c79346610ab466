//! Script lines: the lines of a file that start with `>`, `?` or `\`.

use crate::error::{Error, Result, invalid};
use crate::fault::{Fault, node_index, parse_round};
use crate::files;
use overlog::Value;
use overlog::ir::{Program, RelId, RelKind, Source};

pub use crate::fault::MAX_ROUND;
pub use crate::files::{definitions, is_command};

/// The script commands, for `\?`.
pub const HELP: &str = "> [@NODE] EVENT; ..          Run one round with these events
? QUERY;                     Print the result of a query on each node
\\dump [RELATION]             Print a table or view, or all of them
\\step [N]                    Run N rounds
\\at ROUND [@NODE] EVENT; ..  Schedule events for a round
\\lose FROM TO ROUND          Schedule a fault; also \\delay and \\duplicate FROM TO ROUND BY,
                             and \\crash, \\restart, \\isolate and \\rejoin NODE ROUND";

pub(crate) enum Command<'a> {
    /// Events for a round, or for the next round, which is then run.
    Input(Option<u32>, &'a str),
    Step(u32),
    Dump(&'a str),
    Query(&'a str),
    Fault(Fault),
}

/// An event that the host gives to a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Input {
    pub(crate) round: u32,
    pub(crate) node: usize,
    pub(crate) event: String,
    pub(crate) row: Vec<Value>,
}

fn word(text: &str) -> (&str, &str) {
    let text = text.trim();
    let (first, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (first, rest.trim())
}

pub(crate) fn parse<'a>(line: &'a str, nodes: &[String]) -> Result<Command<'a>> {
    let line = line.trim();
    if let Some(events) = line.strip_prefix('>') {
        return Ok(Command::Input(None, events.trim()));
    }
    let Some(command) = line.strip_prefix('\\') else {
        return Ok(Command::Query(line));
    };
    if let ("at", rest) = word(command) {
        let (at, events) = word(rest);
        return Ok(Command::Input(Some(parse_round(at)?), events));
    }
    let command = command.split("//").next().unwrap_or_default();
    let command = command.trim_end().trim_end_matches(';');
    Ok(match word(command) {
        ("dump", name) => Command::Dump(name),
        ("step", "") => Command::Step(1),
        ("step", rounds) => Command::Step(parse_round(rounds)?),
        (name, _) if Fault::is_name(name) => Command::Fault(Fault::parse(command, nodes)?),
        (name, _) => {
            return invalid(format!(
                "unknown command \\{name}; the commands are \\dump, \\step, \\at, \\lose, \\delay, \\duplicate, \\crash, \\restart, \\isolate and \\rejoin"
            ));
        }
    })
}

/// Where a script line is.
#[derive(Clone, Copy)]
pub(crate) struct Place<'a> {
    pub(crate) file: &'a str,
    /// Starts at 1.
    pub(crate) line: usize,
}

impl Place<'_> {
    /// Adds the position to an error that has none.
    pub(crate) fn blame(self, error: Error) -> Error {
        match error {
            Error::Invalid(why) => Error::Invalid(format!("{}:{}: {why}", self.file, self.line)),
            error => error,
        }
    }

    /// A source in which `text` is on this line.
    pub(crate) fn source(self, text: &str) -> Source {
        Source {
            name: format!("{} (script)", self.file),
            text: "\n".repeat(self.line.saturating_sub(1)) + text,
        }
    }
}

/// Parses `[@NODE] EVENT; ..`. The events are compiled as facts of the program, which checks their types.
pub(crate) fn inputs(
    (files, program): (&[Source], &Program),
    nodes: &[String],
    place: Place<'_>,
    round: u32,
    text: &str,
) -> Result<Vec<Input>> {
    let (given, events) = match text.strip_prefix('@').map(word) {
        Some((name, events)) => (Some(node_index(name.trim_matches('"'), nodes)?), events),
        None => (None, text),
    };
    let tokens = overlog::lexer::lex(0, events).0;
    let last = tokens.iter().rev().nth(1);
    let last = last.and_then(|token| events.get(token.range.clone()));
    let end = if matches!(last, None | Some(";" | ".")) {
        ""
    } else {
        "\n;"
    };
    let source = place.source(&format!("{events}{end}"));
    let with = files::compile(&[files, &[source]].concat())?;
    if with.rules.len() != program.rules.len() {
        return invalid("an input must be a list of events with constant arguments");
    }
    let facts = with.facts.iter().skip(program.facts.len());
    facts
        .map(|fact| input(&with, nodes, (round, given), fact.rel, &fact.row))
        .collect()
}

fn input(
    program: &Program,
    nodes: &[String],
    (round, given): (u32, Option<usize>),
    rel: RelId,
    row: &[Value],
) -> Result<Input> {
    let relation = program.relation(rel);
    let name = &relation.name;
    if !matches!(relation.kind, RelKind::Event { .. }) {
        return invalid(format!(
            "{name} is not an event, so it cannot be an input; write its rows as facts, without `>`"
        ));
    }
    let location = relation.location.and_then(|at| row.get(at)?.as_bytes());
    let node = match (given, location) {
        (Some(node), _) => node,
        (None, Some(address)) => node_index(&String::from_utf8_lossy(address), nodes)?,
        (None, None) if nodes.len() == 1 => 0,
        (None, None) => {
            let first = nodes.first().map_or("", String::as_str);
            return invalid(format!(
                "{name} has no location column, so the input must name its node, as in `> @{first} {name}(..)`"
            ));
        }
    };
    Ok(Input {
        round,
        node,
        event: name.clone(),
        row: row.to_vec(),
    })
}

/// A row in the syntax of a fact, without the semicolon.
pub(crate) fn fact(name: &str, row: &[Value]) -> String {
    let values: Vec<String> = row.iter().map(Value::to_string).collect();
    format!("{name}({})", values.join(", "))
}
