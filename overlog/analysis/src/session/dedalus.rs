//! Runs a Dedalus program, which has no script.

use super::{Line, Out, Session};
use crate::deployment::Setup;
use crate::error::{Result, invalid};
use crate::eval::{Logic, Mode};
use crate::fault::{Bounds, Fault, Schedule};
use crate::model::{Execution, Model};
use crate::script::{self, Command};

impl Session {
    /// Runs the Dedalus files of `setup` up to the last round, and prints the relations in `dump`, or all of them.
    ///
    /// # Errors
    /// The program or a fault is invalid, or [`Session::eot`] is not set.
    pub fn dedalus(&self, setup: &Setup, dump: &[String], out: Out<'_>) -> Result<()> {
        let wanted = |name: &str| match dump.is_empty() {
            true => !name.contains(['$', '@']),
            false => dump.iter().any(|wanted| wanted == name),
        };
        let model = Model::dedalus(setup, &wanted)?;
        let program = &model.rules.program;
        if let Some(name) = dump.iter().find(|name| program.find(name).is_none()) {
            return invalid(format!(
                "cannot dump {name}: the program has no such relation"
            ));
        }
        let Some(eot) = self.eot else {
            return invalid("a .ded program never ends; set its last round with --eot");
        };
        let mut faults = Schedule::new();
        for command in &self.scheduled {
            match script::parse(command, &model.nodes)? {
                Command::Fault(fault) if !matches!(fault, Fault::Restart(..)) => {
                    faults.insert(fault)
                }
                _ => {
                    return invalid(
                        "a .ded program takes no inputs and cannot restart; write inputs as facts with @ROUND",
                    );
                }
            };
        }
        let bounds = Bounds {
            delays: 1,
            duplicates: 1,
            partitions: 1,
            max_delay: eot,
            ..Bounds::new(eot, eot, 1)
        };
        let mut execution = Execution {
            model: &model,
            bounds: &bounds,
            candidates: &[],
            logic: &mut Logic::new(if self.trace {
                Mode::Explain
            } else {
                Mode::Plain
            }),
            occurs: &mut |fault| faults.contains(&fault),
            sent: Vec::new(),
        };
        let state = execution.complete()?;
        for sent in &execution.sent {
            let [from, to] = [sent.link.from, sent.link.to]
                .map(|at| model.nodes.get(at).map_or("", String::as_str));
            for row in &sent.rows {
                out(Line::message(
                    (sent.link.round, from, to),
                    row,
                    sent.arrivals.first().copied(),
                ));
            }
        }
        for (id, row, _) in state.observed().rows() {
            let relation = program.relation(id).name.clone();
            out(Line::Row {
                round: eot,
                node: None,
                relation,
                values: row.to_vec(),
            });
        }
        Ok(())
    }
}
