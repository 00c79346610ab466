//! Emits a module for each region, with the rows of its events and its implementation of `compiled::Region`.

use super::plans::{Plans, add};
use super::types::{Ty, pattern, row_type, shape_name, shape_type};
use crate::ir::RelId;
use crate::plan::regions::Region;

impl Plans<'_> {
    pub(super) fn region(&self, number: usize, region: &Region, out: &mut String) {
        let mut stages = String::new();
        self.stages(region, &mut stages);
        let (mut fields, mut arms) = (String::new(), String::new());
        for (position, rel) in region.events.iter().enumerate() {
            let (at, row) = (rel.0, row_type(*rel, self.program.relation(*rel)));
            self.row(*rel, out);
            self.conversions(*rel, out);
            fields += &format!("    r{at}: Rows<'t, {row}>,\n");
            arms += &format!("            {position} => &mut self.r{at},\n");
        }
        for (rel, index) in self.event_indexes_used.take() {
            fields += &format!(
                "    i{}_{index}: Index<'t, {}>,\n",
                rel.0,
                self.key(rel, index, out)
            );
        }
        let (name, values) = (&region.name, value_conditions(region));
        add(
            out,
            format_args!(
                "
// {name}
mod g{number} {{ use super::*;
{stages}
#[derive(Default)]
pub struct Events<'t> {{
{fields}}}

impl<'t> Region<'t> for Events<'t> {{
    fn event(&mut self, event: usize) -> &mut dyn Event<'t> {{
        match event {{
{arms}            _ => unreachable!(),
        }}
    }}

    fn examine(&self, event: usize, from: usize, agenda: &mut StageAgenda) {{
        match event {{
{values}            _ => {{}}
        }}
    }}

    fn run(&mut self, stage: usize, _: overlog::ir::RuleId, t: &'t Tables<'_>, out: &mut Effects<'_>) -> Run {{
        STAGES[stage](self, t, out)
    }}
}}
}}
"
            ),
        );
    }

    /// Emits the conversions of an event's rows from and to packed rows.
    fn conversions(&self, rel: RelId, out: &mut String) {
        let relation = self.program.relation(rel);
        let (name, shape) = (shape_name(relation), shape_type(relation));
        let columns = 0..relation.columns.len();
        let take = |c| match self.column(rel, c) {
            // Finding the end of a long list would be costly.
            Ty::Packed(_) if c + 1 == columns.end => format!("c{c}: p"),
            ty => format!("c{c}: {}(&mut p), ", ty.take()),
        };
        let taken: String = columns.clone().map(take).collect();
        let packed: String = columns.map(|c| format!("w.pack(self.c{c}); ")).collect();
        let item = format!(
            "
impl<'t> Shape<'t> for {shape} {{
    fn unpack(mut p: B<'t>) -> Self {{ {name} {{ {taken} }} }}
    fn pack(&self, w: &mut Writer<'_>) {{ {packed}}}
}}
"
        );
        self.once(item, out);
    }

    /// Emits the function that extracts the key of an event's hash index, and returns the key's type.
    fn key(&self, rel: RelId, index: usize, out: &mut String) -> String {
        let columns = self.event_indexes(rel).get(index).into_iter().flatten();
        let values: String = columns.clone().map(|c| format!("r.c{c}, ")).collect();
        let key: String = columns
            .map(|c| format!("{}, ", self.column(rel, *c).rust()))
            .collect();
        let (function, shape) = (
            self.key_function(rel, index),
            shape_type(self.program.relation(rel)),
        );
        self.once(
            format!("fn {function}<'t>(r: &{shape}) -> ({key}) {{ ({values}) }}\n"),
            out,
        );
        format!("({key})")
    }
}

/// The arms of `examine`.
fn value_conditions(region: &Region) -> String {
    let mut arms = String::new();
    for (position, (RelId(rel), event)) in region
        .events
        .iter()
        .zip(&region.conditions.events)
        .enumerate()
    {
        let mut matches = String::new();
        for (column, values) in &event.values {
            matches += &format!("agenda.meet(match r.c{column} {{\n");
            for (value, stages) in values {
                matches += &format!("    {} => &{stages:?},\n", pattern(value));
            }
            matches += "    _ => &[],\n});\n";
        }
        if !matches.is_empty() {
            arms += &format!(
                "{position} => for r in self.r{rel}.part(from, self.r{rel}.len()) {{\n{matches}}}\n"
            );
        }
    }
    arms
}
