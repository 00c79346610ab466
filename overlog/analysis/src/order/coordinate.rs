//! Adds the rules that resolve the points of order of a program, as Blazes does.
//!
//! The rules that send a coordinated message queue it instead. Generated rules carry it to the receiver and raise the
//! original event there, so most of the program stays as it is.

mod flat;
mod plan;
mod rules;

use super::flow::Flow;
use super::points;
use crate::error::{Result, invalid};
use crate::files;
use flat::{Flat, edited, source};
use overlog::ast;
use overlog::ir::Source;
use plan::Plan;
use std::collections::BTreeSet;
use std::ops::Range;

pub use rules::Roles;

/// A program with coordination.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Coordinated {
    /// `None` if the program needs no change.
    pub text: Option<String>,
    /// For each point of order, what was done and why.
    pub reasons: Vec<String>,
}

impl Flat {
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
    let original = files::compile(sources)?;
    let flow = Flow::new(&original, &BTreeSet::new());
    if *roles == Roles::default() && points::find(&flow, &BTreeSet::new()).is_empty() {
        return Ok(Coordinated {
            text: None,
            reasons: Vec::new(),
        });
    }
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

    let mut text = flat.rewritten(&plan) + &rules::generate(&flat, &plan, roles)?;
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
