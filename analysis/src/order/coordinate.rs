//! Adds the rules that resolve the points of order of a program, as Blazes does.
//!
//! The rules that send a coordinated message queue it instead. Generated rules carry it to the receiver and raise the
//! original event there, so most of the program stays as it is.

mod plan;
mod rules;

use super::flow::Flow;
use super::points;
use crate::error::{Result, invalid};
use crate::files;
use overlog::ast::{self, Item};
use overlog::ir::{Program, RelKind, Source};
use plan::Plan;
use std::collections::BTreeSet;
use std::ops::Range;

/// The period of the timer for resending, unless the program has a timer of its own.
const RESEND_NS: i64 = 100_000_000;
/// Other traffic to a receiver delays the repetition of a lost message by at most this many periods.
const SLOW_RESEND_PERIODS: i64 = 64;

/// What only the program's author knows. A setting with a message applies to that one, and others to all.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Roles {
    /// The nodes that send a sealed message, or the name of its key if that is the sender's address. By default, all.
    pub producers: Vec<(Option<String>, Vec<String>)>,
    /// The event and column by which a producer closes a key. By default, a new input event.
    pub closes: Vec<(Option<String>, (String, String))>,
    /// By default, the node with the first name.
    pub sequencer: Option<String>,
    /// Uses ordering even where sealing suffices.
    pub always_order: bool,
}

/// A program with coordination.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Coordinated {
    /// `None` if the program needs no change.
    pub text: Option<String>,
    /// For each point of order, what was done and why.
    pub reasons: Vec<String>,
}

/// A program as one text.
struct Flat {
    text: String,
    items: Vec<Item>,
    program: Program,
}

/// Replaces ranges of a text, which must not overlap.
fn edited(text: &str, mut edits: Vec<(Range<usize>, String)>) -> String {
    let mut text = text.to_owned();
    edits.sort_by_key(|(range, _)| range.start);
    for (range, new) in edits.into_iter().rev() {
        text.replace_range(range, &new);
    }
    text
}

fn source(text: &str) -> Source {
    Source {
        name: "(the program with its added rules)".to_owned(),
        text: text.to_owned(),
    }
}

impl Flat {
    fn new(sources: &[Source]) -> Result<Flat> {
        let mut parts = Vec::new();
        for text in files::gather(sources)?.1 {
            let mut edits = Vec::new();
            for item in overlog::parser::parse(0, &text).items {
                match item {
                    Item::Include {
                        prefix: Some(prefix),
                        ..
                    } => {
                        return invalid(format!(
                            "cannot rewrite the copy that is included as {}; coordinate the included file instead",
                            prefix.text
                        ));
                    }
                    Item::Include { span, .. } => edits.push((span.range, String::new())),
                    _ => {}
                }
            }
            parts.push(edited(&text, edits));
        }
        let text = parts.join("\n");
        Ok(Flat {
            items: overlog::parser::parse(0, &text).items,
            program: files::compile(&[source(&text)])?,
            text,
        })
    }

    fn rules(&self) -> impl Iterator<Item = &ast::Rule> {
        self.items.iter().filter_map(|item| match item {
            Item::Rule(rule) => Some(rule),
            _ => None,
        })
    }

    /// Lets a head derive a local event with the same columns.
    fn redirect(&self, head: &ast::Atom, edits: &mut Vec<(Range<usize>, String)>) {
        edits.push((
            head.rel.span.range.clone(),
            format!("{}_queued", head.rel.text),
        ));
        for arg in head.args.iter().filter(|arg| arg.at) {
            let Range { start, end } = arg.span.range;
            let text = self.text.get(start..end).unwrap_or_default();
            // In `@"a"`, the sign is part of the value.
            if let Some((before, after)) = text.split_once('@')
                && !after.starts_with('"')
            {
                let at = start + before.len();
                edits.push((at..at + 1, String::new()));
            }
        }
    }

    /// The names of the coordinated messages.
    fn messages(&self, plan: &Plan<'_>) -> BTreeSet<&String> {
        let messages = plan.ordered.iter().chain(plan.sealed.keys());
        BTreeSet::from_iter(messages.map(|id| &self.program.relation(*id).name))
    }

    /// The program's own text with the changes of a plan.
    fn rewritten(&self, plan: &Plan<'_>) -> String {
        let names = self.messages(plan);
        let mut edits = Vec::new();
        for rule in self
            .rules()
            .filter(|rule| names.contains(&rule.head.rel.text))
        {
            self.redirect(&rule.head, &mut edits);
        }
        for wait in plan.waits.values() {
            match &wait.request {
                Some((_, atom)) => {
                    let start = atom.rel.span.range.start;
                    let length = self.text.get(start..).and_then(|rest| rest.find('('));
                    edits.push((
                        start..start + length.unwrap_or(0),
                        format!("{}_released", wait.name),
                    ));
                }
                None => {
                    let text = self
                        .text
                        .get(..wait.rule.span.range.end)
                        .unwrap_or_default();
                    let end = text.strip_suffix(';').unwrap_or(text).len();
                    let guards = wait.keys.iter().map(|(message, key)| {
                        format!(
                            ", {}_complete({})",
                            self.program.relation(*message).name,
                            key.variable
                        )
                    });
                    edits.push((end..end, guards.collect()));
                }
            }
        }
        edited(&self.text, edits)
    }
}

/// Rewrites a program so that sealing or ordering covers its points of order.
///
/// # Errors
/// The program is invalid or cannot be rewritten, or the roles do not fit it.
pub fn coordinate(sources: &[Source], roles: &Roles) -> Result<Coordinated> {
    if let Some(file) = sources.iter().find(|file| files::is_dedalus(file)) {
        return invalid(format!(
            "cannot coordinate {}: only Overlog programs can be rewritten",
            file.name
        ));
    }
    // This reports errors at their positions in the user's files.
    files::compile(sources)?;
    let flat = Flat::new(sources)?;
    let flow = Flow::new(&flat.program, &BTreeSet::new());
    let plan = Plan::new(
        &flat,
        &flow,
        &points::find(&flow, &BTreeSet::new()),
        roles.always_order,
    );
    rules::check_roles(&flat, &plan, roles)?;
    if plan.ordered.is_empty() && plan.sealed.is_empty() {
        return Ok(Coordinated {
            text: None,
            reasons: plan.reasons,
        });
    }

    let mut text = flat.rewritten(&plan) + "\n// Coordination:\n";
    for reason in &plan.reasons {
        text += &rules::comment(&format!("- {reason}"));
    }
    for table in ["sim_self", "sim_node"] {
        if flat.program.find(table).is_none() {
            text += &format!("table {table}(Node: addr);\n");
        }
    }
    // A shorter period would change the length of a simulated round.
    let periods = flat
        .program
        .relations
        .iter()
        .filter_map(|relation| match relation.kind {
            RelKind::Event { timer_ns } => timer_ns,
            _ => None,
        });
    let period = periods.min().unwrap_or(RESEND_NS);
    text += &rules::comment(&format!(
        "Unacknowledged messages are resent after 1, 2, 4, .. periods in which their receiver has acknowledged nothing new, and every {SLOW_RESEND_PERIODS} periods."
    ));
    for (name, ns) in [
        ("resend_timer", period),
        (
            "slow_resend_timer",
            period.saturating_mul(SLOW_RESEND_PERIODS),
        ),
    ] {
        text += &match ns % 1_000_000 {
            0 => format!("timer {name}({}ms);\n", ns / 1_000_000),
            _ => format!("timer {name}({ns}ns);\n"),
        };
    }
    text += &rules::generate(&flat, &plan, roles)?;
    // The program may have a name that the added rules need.
    let program = files::compile(&[source(&text)])?;
    for rule in &program.rules {
        let head = &program.relation(rule.head.rel).name;
        if flat.messages(&plan).contains(head) && rule.name != format!("deliver_{head}") {
            return invalid(format!(
                "cannot rewrite the rule {}, which derives {head} under another name; use that name in its head",
                rule.name
            ));
        }
    }
    text = overlog::format(&text)?;
    let lines = sources.iter().flat_map(|file| file.text.lines());
    for line in lines.filter(|line| files::is_command(line)) {
        text += &format!("{line}\n");
    }
    Ok(Coordinated {
        text: Some(text),
        reasons: plan.reasons,
    })
}
