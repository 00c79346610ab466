//! The specification that a program has the same outputs under all faults as without them.

use super::{Kind, Model, Violation};
use crate::deployment::{Setup, outputs};
use crate::error::{Result, invalid};
use crate::eval::Row;
use crate::fault::{Schedule, check_eot};
use crate::script::fact;
use crate::{files, model::spec};
use overlog::Value;
use overlog::ir::{Fact, Program, RelId, Source};
use std::collections::BTreeSet;

const COMPARISON: &str = r#"
table sim_expected(Relation: string, Row: list);
view sim_actual(Relation: string, Row: list);
fail(false, Relation, Row) :- sim_expected(Relation, Row), notin sim_actual(Relation, Row);
fail(true, Relation, Row) :- sim_actual(Relation, Row), notin sim_expected(Relation, Row);
"#;

/// The relations to compare: the named ones, or else the output events, or else all tables and views.
fn compared(program: &Program, names: &[String]) -> Result<Vec<RelId>> {
    let is_own = |id: &RelId| {
        let name = &program.relation(*id).name;
        !name.contains(['$', '#']) && !name.starts_with("sys_") && !name.starts_with("sim_")
    };
    let find = |name: &String| match program.find(name).filter(is_own) {
        Some(id) => Ok(id),
        None => invalid(format!(
            "the program has no relation {name}; --output must name one of its events, tables or views"
        )),
    };
    let mut ids = names.iter().map(find).collect::<Result<Vec<_>>>()?;
    if ids.is_empty() {
        ids = outputs(program);
    }
    if ids.is_empty() {
        let all = (0..).map(RelId).zip(&program.relations);
        let stored = all.filter(|(_, relation)| relation.is_table() || relation.is_view());
        ids.extend(stored.map(|(id, _)| id).filter(is_own));
    }
    Ok(ids)
}

impl Model {
    /// Loads a program and its script, with the property that the rows of the `outputs` after `eot` rounds do not
    /// depend on faults. The rounds in which events occur do not matter.
    ///
    /// # Errors
    /// A file is invalid or a specification, or the outputs are empty or still change after `eot` rounds.
    pub fn confluence(setup: &Setup, outputs: &[String], eot: u32) -> Result<Model> {
        check_eot(eot)?;
        for file in &setup.files {
            if files::is_dedalus(file) || spec::is_spec(file)? {
                return invalid(format!(
                    "cannot use {} with --confluent, which takes an Overlog program and script lines with its inputs",
                    file.name
                ));
            }
        }
        let program = files::compile(&setup.files)?;
        let (mut text, mut names) = (COMPARISON.to_owned(), Vec::new());
        for id in compared(&program, outputs)? {
            let relation = program.relation(id);
            let arity = relation.columns.len() + usize::from(relation.location.is_none());
            let row = Vec::from_iter((0..arity).map(|at| format!("C{at}"))).join(", ");
            let name = &relation.name;
            text += &format!("sim_actual(\"{name}\", [{row}]) :- {name}({row});\n");
            names.push(name.as_str());
        }
        let name = "(comparison)".to_owned();
        let mut extended = setup.clone();
        extended.files.push(Source { name, text });
        let mut model = Model::overlog(&extended)?;
        model.setup = setup.clone();
        model.compares_outputs = true;

        let expected = model.differences(eot, &Schedule::new())?;
        let names = names.join(", ");
        if expected != model.differences(2 * eot, &Schedule::new())? {
            return invalid(format!(
                "the rows of {names} still change after round {eot}; raise --eot, or select other relations with --output"
            ));
        }
        if expected.is_empty() {
            return invalid(format!(
                "there are no rows of {names} to compare; give the program inputs in script lines, or select other relations with --output"
            ));
        }
        if let Kind::Overlog(system) = &mut model.kind {
            let spec = &mut system.spec.rules.program;
            let rel = spec.find("sim_expected");
            spec.facts.extend(expected.iter().filter_map(|row| {
                let row = row.get(1..)?.to_vec();
                Some(Fact { rel: rel?, row })
            }));
        }
        Ok(model)
    }

    /// The rows of `fail` on the engine.
    fn differences(&self, eot: u32, faults: &Schedule) -> Result<BTreeSet<Row>> {
        let replayed = self.replay(eot, faults, &[])?.unwrap_or_default();
        let rows = replayed.violations.into_iter();
        Ok(BTreeSet::from_iter(rows.filter_map(|found| match found {
            Violation::Fail(row) => Some(row),
            _ => None,
        })))
    }

    /// Describes a row of `fail`. A difference that more rounds would remove is an error.
    pub(crate) fn describe_failure(
        &self,
        row: &Row,
        eot: u32,
        faults: &Schedule,
    ) -> Result<String> {
        let (true, [is_extra, name, values]) = (self.compares_outputs, &**row) else {
            return Ok(fact("fail", row));
        };
        let name = String::from_utf8_lossy(name.as_bytes().unwrap_or_default());
        let mut values = values.as_list().unwrap_or_default();
        let program = &self.rules.program;
        let mut place = String::new();
        if let (Some(id), [node, rest @ ..]) = (program.find(&name), values)
            && program.relation(id).location.is_none()
        {
            let node = String::from_utf8_lossy(node.as_bytes().unwrap_or_default());
            (place, values) = (format!(" at {node}"), rest);
        }
        let text = match is_extra == &Value::Bool(true) {
            true => format!(
                "{}{place} occurs only with these faults",
                fact(&name, values)
            ),
            false => format!(
                "{}{place} occurs only without these faults",
                fact(&name, values)
            ),
        };
        let faults_text = Vec::from_iter(faults.iter().map(|fault| fault.command(&self.nodes)));
        match self.differences(2 * eot, faults)?.is_empty() {
            false => Ok(text),
            true => invalid(format!(
                "with the faults {}, the outputs are final only after round {eot}; raise --eot",
                faults_text.join(", ")
            )),
        }
    }
}
