//! Compiles event rules to Rust, for use in a build script. It emits one function per rule and driving event, from the
//! dataflow engine's plans. The generated code uses the `compiled` module.

mod conditions;
mod expr;
mod function;
mod head;
mod on_demand;
mod plans;
mod types;

use crate::api::RunError;
use crate::ir::{Action, FnId, Program, RelId, Relation};
use crate::plan::{EventRule, Schedule, fingerprint};
use conditions::Conditions;
use function::Function;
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
    };
    plans.functions = plans.functions_of();
    let mut out = String::from(HEAD);
    plans.events(&mut out);
    plans.order(&mut out);
    for (at, plan) in schedule.plans.iter().enumerate() {
        plans.rule(at, plan, &mut out);
    }
    plans.on_demand(&mut out)?;
    let print = fingerprint(program);
    out.push_str(&TAIL.replace("FINGERPRINT", &format!("{print:#x}")));
    Ok(out)
}

const HEAD: &str = "use overlog::Row;
use overlog::compiled::*;
use overlog::ir::Type;

type Run = Option<()>;
";

const TAIL: &str = "
pub static RULES: Compiled = Compiled;

/// The event rules of a program.
pub struct Compiled;

impl Rules for Compiled {
    fn fingerprint(&self) -> u64 { FINGERPRINT }

    fn tick<'t>(&self, t: &'t Tables<'_>, inputs: &'t Inputs, out: &mut Effects<'_>) -> Run {
        // The arena owns all event storage.
        let mut events = std::mem::ManuallyDrop::new(Events::default());
        for (rel, rows) in inputs {
            events.input(t, rel.0, rows)?;
            events.wake(rel.0 as usize);
        }
        while let Some(stage) = events.agenda.pop() {
            STAGES[stage](&mut events, t, out)?;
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

/// The arguments of all functions that run rules.
const ARGS: &str = "e: &mut Events<'t>, t: &'t Tables<'_>, out: &mut Effects<'_>";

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

    /// The condition that all of a rule's events and tables have rows.
    fn ready(plan: &EventRule) -> String {
        let events = plan.events.iter();
        let mut all = Vec::from_iter(events.map(|rel| format!("!e.r{}.is_empty()", rel.0)));
        if !plan.tables.is_empty() {
            let tables = Vec::from_iter(plan.tables.iter().map(|rel| rel.0));
            all.push(format!("t.have_rows(&{tables:?})"));
        }
        all.join(" && ")
    }

    /// Emits a tick's stages in execution order: event strata first, then rules with other effects. A stage is one rule
    /// or a recursive component.
    fn order(&self, out: &mut String) {
        let (mut stages, mut conditions) = (0_usize, Conditions::new(self));
        let mut stage = |plans: &[usize], is_recursive: bool, body: &str| {
            add(
                out,
                format_args!("\nfn s{stages}<'t>({ARGS}) -> Run {{\n{body}    Some(())\n}}\n"),
            );
            for plan in plans.iter().filter_map(|at| self.schedule.plans.get(*at)) {
                match is_recursive {
                    true => conditions.add_recursive(stages, plan),
                    false => conditions.add_rule(stages, plan),
                }
            }
            stages += 1;
        };
        for (component, members) in self.schedule.strata.components.iter().enumerate() {
            let plans = self.schedule.of_component.get(component);
            let plans = plans.map_or(&[][..], Vec::as_slice);
            if self.schedule.strata.recursive.contains(&component) {
                let mut body = String::new();
                self.recursive(members, plans, &mut body);
                stage(plans, true, &body);
            } else {
                for at in plans {
                    stage(&[*at], false, &self.call(*at));
                }
            }
        }
        for (at, plan) in self.schedule.plans.iter().enumerate() {
            if self.action(plan) != Some(Action::Emit) {
                stage(&[at], false, &self.call(at));
            }
        }
        let all: String = (0..stages).map(|at| format!("s{at}, ")).collect();
        let words = stages.div_ceil(64);
        let relations = self.program.relations.len().div_ceil(64);
        conditions.emit(out);
        add(
            out,
            format_args!(
                "
type Stage = for<'t, 'a, 'b> fn(&mut Events<'t>, &'t Tables<'a>, &mut Effects<'b>) -> Run;
static STAGES: [Stage; {stages}] = [{all}];
const WORDS: usize = {words};
const RELATIONS: usize = {relations};
"
            ),
        );
    }

    fn action(&self, plan: &EventRule) -> Option<Action> {
        let rule = self.program.rules.get(plan.rule.0 as usize)?;
        Some(rule.head.action)
    }

    fn call(&self, at: usize) -> String {
        let Some(plan) = self.schedule.plans.get(at) else {
            return String::new();
        };
        let (ready, run) = (Self::ready(plan), Self::run(plan, at.to_string(), ""));
        format!("    if {ready} {{ {run} }}\n")
    }

    /// A call that records the rule if it bails out.
    fn run(plan: &EventRule, function: String, more: &str) -> String {
        let rule = plan.rule.0;
        format!("if let None = p{function}(e, t, out{more}) {{ return t.give_up({rule}); }}")
    }

    /// Semi-naive evaluation: each iteration joins only the previous iteration's new rows, once per recursive atom.
    fn recursive(&self, members: &[RelId], plans: &[usize], out: &mut String) {
        let sizes: String = members
            .iter()
            .map(|m| format!("e.r{}.len(), ", m.0))
            .collect();
        let count = members.len();
        add(
            out,
            format_args!(
                "    let mut first = true;\n    let mut seen = [0_usize; {count}];\n    loop {{\n        let sizes = [{sizes}];\n"
            ),
        );
        for at in plans {
            let Some(plan) = self.schedule.plans.get(*at) else {
                continue;
            };
            let ready = Self::ready(plan);
            let place = |rel: RelId| members.iter().position(|m| *m == rel);
            let drivers = plan.drivers.iter().enumerate();
            let inner: Vec<(usize, usize)> = drivers
                .filter_map(|(d, driven)| Some((d, place(driven.rel)?)))
                .collect();
            if inner.is_empty() {
                let run = Self::run(plan, at.to_string(), "");
                add(
                    out,
                    format_args!(
                        "        if first && {ready} {{ {run} }}
"
                    ),
                );
            }
            for (d, m) in inner {
                let run = Self::run(
                    plan,
                    format!("{at}_{d}"),
                    &format!(", seen[{m}], sizes[{m}]"),
                );
                add(
                    out,
                    format_args!("        if seen[{m}] < sizes[{m}] && {ready} {{ {run} }}\n"),
                );
            }
        }
        add(
            out,
            format_args!(
                "        first = false;\n        seen = sizes;\n        if [{sizes}] == seen {{ break; }}\n    }}\n"
            ),
        );
    }

    /// Emits a function for each driving event of a rule, and a dispatcher that picks the event with the fewest rows.
    fn rule(&self, at: usize, plan: &EventRule, out: &mut String) {
        let Some(rule) = self.program.rules.get(plan.rule.0 as usize) else {
            return;
        };
        for (d, driven) in plan.drivers.iter().enumerate() {
            let body = Function::body_of(self, plan, rule, driven);
            let name = &rule.name;
            add(
                out,
                format_args!(
                    "\n/// {name}\n#[inline(never)]\nfn p{at}_{d}<'t>({ARGS}, from: usize, to: usize) -> Run {{\n{body}}}\n"
                ),
            );
        }
        let sizes: Vec<String> = plan
            .drivers
            .iter()
            .map(|d| format!("e.r{}.len()", d.rel.0))
            .collect();
        add(
            out,
            format_args!(
                "\nfn p{at}<'t>({ARGS}) -> Run {{\n    let sizes = [{}];\n",
                sizes.join(", ")
            ),
        );
        let last = plan.drivers.len().saturating_sub(1);
        for d in 0..last {
            let least: Vec<String> = (d + 1..=last)
                .map(|o| format!("sizes[{d}] <= sizes[{o}]"))
                .collect();
            add(
                out,
                format_args!(
                    "    if {} {{ return p{at}_{d}(e, t, out, 0, sizes[{d}]); }}\n",
                    least.join(" && ")
                ),
            );
        }
        add(
            out,
            format_args!("    p{at}_{last}(e, t, out, 0, sizes[{last}])\n}}\n"),
        );
    }
}
