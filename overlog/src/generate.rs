//! Compiles event rules to Rust, for use in a build script. It emits a function for each rule, from the dataflow engine's
//! plans. The generated code uses the `compiled` module. Events become typed rows in an arena that lasts for one tick.

mod conditions;
mod expr;
mod function;
mod head;
mod on_demand;
mod plans;
mod stages;
mod types;

use crate::api::RunError;
use crate::ir::{FnId, Program, RelId, Relation};
use crate::plan::{Schedule, fingerprint};
use plans::{Plans, add};
use std::cell::RefCell;
use std::collections::BTreeSet;
use types::{Ty, row_type, shape_name, shape_type};

/// Generates a Rust module that exports `RULES` for `overlog::node::Planned::compiled`.
///
/// # Errors
/// A rule cannot be planned.
pub fn rust(program: &Program) -> Result<String, RunError> {
    let (schedule, indexes) = Schedule::new(program)?;
    let mut plans = Plans {
        program,
        schedule: &schedule,
        indexes: &indexes,
        functions: BTreeSet::new(),
        asked: RefCell::default(),
        shared: RefCell::default(),
        event_indexes_used: RefCell::default(),
    };
    plans.functions = plans.functions_of();
    let mut out = String::from(HEAD);
    plans.stages(&mut out);
    plans.events(&mut out);
    plans.on_demand(&mut out)?;
    let print = fingerprint(program);
    out.push_str(&TAIL.replace("FINGERPRINT", &format!("{print:#x}")));
    Ok(out)
}

const HEAD: &str = "use overlog::Row;
use overlog::compiled::*;
use overlog::ir::Type;

type Run = Option<()>;

// `?` would compile several times more slowly.
macro_rules! need { ($value:expr) => { match $value { Some(value) => value, None => return None } } }
macro_rules! element { ($list:ident, $at:literal) => { match $list.first[$at] { &[] => return None, value => value } } }
";

const TAIL: &str = "
/// Ends a call of a rule, whose head may be an event of this tick.
fn finish(outcome: Run, rule: u32, event: Option<u32>, e: &mut Events<'_>, t: &Tables<'_>, out: &mut Effects<'_>) -> Run {
    outcome.or_else(|| t.give_up(rule))?;
    let rows = t.take_fired();
    out.fired(rule, rows);
    if let (Some(event), 1..) = (event, rows) { e.wake(event as usize); }
    Some(())
}

pub static RULES: Compiled = Compiled;

/// The event rules of a program.
pub struct Compiled;

impl Rules for Compiled {
    fn fingerprint(&self) -> u64 { FINGERPRINT }

    fn tick<'t>(&self, t: &'t Tables<'_>, inputs: &'t Inputs, out: &mut Effects<'_>) -> Run {
        self.tick_without(&[], t, inputs, out)
    }
}

impl Compiled {
    /// Runs a tick without the rules whose numbers are marked, so that a test can take their place.
    pub fn tick_without<'t>(&self, skipped: &[bool], t: &'t Tables<'_>, inputs: &'t Inputs, out: &mut Effects<'_>) -> Run {
        // The arena owns all event storage.
        let mut events = std::mem::ManuallyDrop::new(Events::default());
        for (rel, rows) in inputs {
            events.input(t, rel.0, rows)?;
            events.wake(rel.0 as usize);
        }
        while let Some(stage) = events.agenda.pop() {
            let (function, rule, event) = STAGES[stage];
            if skipped.get(rule as usize) != Some(&true) {
                finish(function(&mut events, t, out), rule, event, &mut events, t, out)?;
            }
        }
        for rel in out.wanted() {
            if events.agenda.is_filled(rel.0 as usize) {
                events.observe(*rel, out);
            }
        }
        Some(())
    }
}
";

impl<'p> Plans<'p> {
    fn relations(&self) -> impl Iterator<Item = (RelId, &'p Relation)> {
        (0..).map(RelId).zip(&self.program.relations)
    }

    /// The hash indexes of an event: the columns of each.
    fn event_indexes(&self, rel: RelId) -> &'p [Vec<usize>] {
        self.schedule
            .event_indexes
            .get(&rel)
            .map_or(&[], Vec::as_slice)
    }

    fn is_range(&self, id: FnId) -> bool {
        let function = self.program.functions.get(id.0 as usize);
        function.is_some_and(|f| f.name == "range")
    }

    fn column(&self, rel: RelId, column: usize) -> Ty {
        let column = self.program.relation(rel).columns.get(column);
        column.map_or(Ty::ANY, |c| Ty::of(c.ty))
    }

    /// Emits an item unless an identical one exists.
    fn once(&self, item: String, out: &mut String) {
        if self.shared.borrow_mut().insert(item.clone()) {
            out.push_str(&item);
        }
    }

    /// Emits a relation's row type. Relations with the same column types share a struct, and so the code generic over it.
    fn row(&self, rel: RelId, out: &mut String) {
        let relation = self.program.relation(rel);
        let columns = (0..relation.columns.len()).map(|c| (c, self.column(rel, c)));
        let declared: String = columns
            .map(|(c, ty)| format!("c{c}: {}, ", ty.rust()))
            .collect();
        let (row, shape, name) = (
            row_type(rel, relation),
            shape_type(relation),
            &relation.name,
        );
        self.once(
            format!(
                "\n#[derive(Clone, Copy, PartialEq, Eq, Hash)]\nstruct {shape} {{ {declared}}}\n"
            ),
            out,
        );
        add(out, format_args!("\n/// {name}\ntype {row} = {shape};\n"));
    }

    /// Emits the functions that convert the rows of an event from and to packed rows.
    fn conversions(&self, rel: RelId, out: &mut String) {
        let relation = self.program.relation(rel);
        let (name, shape) = (shape_name(relation), shape_type(relation));
        let columns = 0..relation.columns.len();
        let taken: String = columns
            .clone()
            .map(|c| format!("c{c}: {}(&mut p), ", self.column(rel, c).take()))
            .collect();
        let packed: String = columns.map(|c| format!("w.pack(r.c{c}); ")).collect();
        let functions = format!(
            "
#[inline(never)]
fn input_{name}<'t>(to: &mut Rows<'t, {shape}>, rows: &'t std::collections::BTreeSet<Row>, t: &'t Tables<'_>) {{
    for row in rows {{ let mut p = row.as_bytes(); to.push({name} {{ {taken}}}, t); }}
}}

#[inline(never)]
fn observe_{name}<'t>(rows: &Rows<'t, {shape}>, rel: overlog::ir::RelId, out: &mut Effects<'_>) {{
    for r in rows.all() {{ let mut w = out.row(64); {packed}out.observe(rel, w); }}
}}
"
        );
        self.once(functions, out);
    }

    /// The name of the function that extracts the key of an event's hash index.
    fn key_function(&self, rel: RelId, index: usize) -> String {
        let columns = self.event_indexes(rel).get(index).into_iter().flatten();
        let columns: String = columns.map(|c| format!("_{c}")).collect();
        format!("key_{}{columns}", shape_name(self.program.relation(rel)))
    }

    /// Emits the row types of events and their conversions from and to packed rows.
    fn events(&self, out: &mut String) {
        let (mut fields, mut input, mut observe) = (String::new(), String::new(), String::new());
        for (id, relation) in self.relations().filter(|(_, r)| r.is_event()) {
            let at = id.0;
            let row = row_type(id, relation);
            self.row(id, out);
            self.conversions(id, out);
            add(&mut fields, format_args!("    r{at}: Rows<'t, {row}>,\n"));
            for (x, key) in self.event_indexes(id).iter().enumerate() {
                if !self.event_indexes_used.borrow().contains(&(id, x)) {
                    continue;
                }
                let values: String = key.iter().map(|c| format!("r.c{c}, ")).collect();
                let key: String = key
                    .iter()
                    .map(|c| format!("{}, ", self.column(id, *c).rust()))
                    .collect();
                let (function, shape) = (self.key_function(id, x), shape_type(relation));
                self.once(
                    format!("fn {function}<'t>(r: &{shape}) -> ({key}) {{ ({values}) }}\n"),
                    out,
                );
                add(
                    &mut fields,
                    format_args!("    i{at}_{x}: Index<'t, ({key})>,\n"),
                );
            }
            let name = shape_name(relation);
            add(
                &mut input,
                format_args!("            {at} => input_{name}(&mut self.r{at}, rows, t),\n"),
            );
            add(
                &mut observe,
                format_args!("            {at} => observe_{name}(&self.r{at}, rel, out),\n"),
            );
        }
        add(
            out,
            format_args!(
                "
#[derive(Default)]
struct Events<'t> {{
    agenda: Agenda<WORDS, RELATIONS>,
    examined: Examined,
{fields}}}

impl<'t> Events<'t> {{
    fn input(&mut self, t: &'t Tables<'_>, rel: u32, rows: &'t std::collections::BTreeSet<Row>) -> Run {{
        match rel {{
{input}            _ => return None,
        }}
        Some(())
    }}

    fn observe(&self, rel: overlog::ir::RelId, out: &mut Effects<'_>) {{
        match rel.0 {{
{observe}            _ => {{}}
        }}
    }}
}}
"
            ),
        );
    }
}
