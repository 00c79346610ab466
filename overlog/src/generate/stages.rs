//! Emits the functions of a region's stages.

use super::function::Function;
use super::plans::{Plans, add};
use crate::ir::{RelId, Rule};
use crate::plan::conditions::Conditions;
use crate::plan::regions::Region;
use crate::plan::{Driven, EventRule, Operand, Source, Step};

/// The arguments of all functions that run rules.
const ARGS: &str = "e: &mut Events<'t>, t: &'t Tables<'_>, out: &mut Effects<'_>";

/// Stages share a module up to this size of their code. rustc compiles modules in parallel.
const MODULE_BYTES: usize = 1 << 18;

type PlannedRule<'p> = (&'p EventRule, &'p Rule);

impl Plans<'_> {
    pub(super) fn stages(&self, region: &Region, out: &mut String) {
        let (mut table, conditions) = (Vec::new(), &region.conditions);
        let (mut module, mut start) = (0, out.len());
        out.push_str("mod m0 { use super::*;\n");
        for planned in &region.stages {
            let rules = Vec::from_iter(
                planned
                    .plans
                    .iter()
                    .filter_map(|at| self.schedule.rule(self.program, *at)),
            );
            let (stage, Some(&(plan, rule))) = (table.len(), rules.first()) else {
                continue;
            };
            if out.len() - start > MODULE_BYTES {
                (module, start) = (module + 1, out.len());
                add(out, format_args!("}}\nmod m{module} {{ use super::*;\n"));
            }
            let body = match planned.is_recursive {
                true => self.recursive(&rules, &planned.derives, conditions, out),
                false => self.single((plan, rule), conditions, out),
            };
            let name = &rule.name;
            add(
                out,
                format_args!(
                    "\n// {name}\npub(super) fn s{stage}<'t>({ARGS}) -> Run {{\n{body}}}\n"
                ),
            );
            table.push(format!("m{module}::s{stage}"));
        }
        out.push_str("}\n");
        let (count, table) = (table.len(), table.join(",\n"));
        add(
            out,
            format_args!(
                "
type Stage = for<'t, 'a, 'b> fn(&mut Events<'t>, &'t Tables<'a>, &mut Effects<'b>) -> Run;
static STAGES: [Stage; {count}] = [{table}];
"
            ),
        );
    }

    /// The body of a stage with one rule.
    fn single(
        &self,
        (plan, rule): PlannedRule<'_>,
        conditions: &Conditions,
        out: &mut String,
    ) -> String {
        let guard = ready(
            &conditions.unchecked(self.program, self.schedule, plan),
            &[],
        )
        .map(|ready| format!("    if !({ready}) {{ return Some(()); }}\n"));
        let body = match drivers(plan, conditions).as_slice() {
            [(_, only)] => Function::body_of(self, plan, rule, only),
            several => self.call_smallest((plan, rule), several, out),
        };
        guard.unwrap_or_default() + &body
    }

    /// Semi-naive evaluation: each iteration joins only the previous iteration's new rows, once per recursive atom.
    fn recursive(
        &self,
        rules: &[PlannedRule<'_>],
        members: &[RelId],
        conditions: &Conditions,
        out: &mut String,
    ) -> String {
        let mut calls = String::new();
        for &(plan, rule) in rules {
            let ready = ready(&plan.events, &plan.tables).unwrap_or_else(|| "true".into());
            let mut cases = Vec::new();
            for (d, driven) in plan.drivers.iter().enumerate() {
                if let Some(m) = members.iter().position(|m| *m == driven.rel) {
                    let function = self.driver((plan, rule), (d, driven), out);
                    cases.push((
                        format!("seen[{m}] < sizes[{m}]"),
                        format!("{function}(e, t, out, seen[{m}], sizes[{m}])"),
                    ));
                }
            }
            if cases.is_empty() {
                cases.push((
                    "first".into(),
                    self.call_smallest((plan, rule), &drivers(plan, conditions), out),
                ));
            }
            let rule = plan.rule.0;
            for (is_due, call) in cases {
                calls += &format!(
                    "        if {is_due} && {ready} {{ need!({call}); out.fired({rule}, t.take_fired()); }}\n"
                );
            }
        }
        let sizes: String = members
            .iter()
            .map(|m| format!("e.r{}.len(), ", m.0))
            .collect();
        let (count, total) = (members.len(), sizes.replace(',', " +") + "0");
        format!(
            "    let (mut first, mut seen, received) = (true, [0_usize; {count}], {total});
    loop {{
        let sizes = [{sizes}];
{calls}        (first, seen) = (false, sizes);
        if [{sizes}] == seen {{ return Some(()); }}
        if !t.allows_recursion({total} - received) {{ return None; }}
    }}
"
        )
    }

    /// An expression that starts a rule from the event with the fewest rows.
    fn call_smallest(
        &self,
        rule: PlannedRule<'_>,
        mut drivers: &[(usize, &Driven)],
        out: &mut String,
    ) -> String {
        let size = |(_, driven): &(usize, &Driven)| format!("e.r{}.len()", driven.rel.0);
        let mut code = String::new();
        while let [driver, others @ ..] = drivers {
            let (function, own) = (self.driver(rule, *driver, out), size(driver));
            let range = if self.is_recursive(rule.1) {
                ", 0, rows"
            } else {
                ""
            };
            let call = format!("{{ let rows = {own}; {function}(e, t, out{range}) }}");
            let tests = Vec::from_iter(
                others
                    .iter()
                    .map(|other| format!("{own} <= {}", size(other))),
            );
            code += &match others {
                [] => call,
                _ => format!("if {} {call} else ", tests.join(" && ")),
            };
            drivers = others;
        }
        code
    }

    /// Emits the function that starts a rule from one of its events, and returns its name.
    fn driver(
        &self,
        (plan, rule): PlannedRule<'_>,
        (at, driven): (usize, &Driven),
        out: &mut String,
    ) -> String {
        let (name, body) = (
            format!("p{}_{at}", plan.rule.0),
            Function::body_of(self, plan, rule, driven),
        );
        let range = if self.is_recursive(rule) {
            ", from: usize, to: usize"
        } else {
            ""
        };
        add(
            out,
            format_args!(
                "\n// {}\n#[inline(never)]\nfn {name}<'t>({ARGS}{range}) -> Run {{\n{body}}}\n",
                rule.name
            ),
        );
        name
    }
}

/// The condition that some events and tables have rows, if there are any.
fn ready(events: &[RelId], tables: &[RelId]) -> Option<String> {
    let mut all = Vec::from_iter(events.iter().map(|rel| format!("!e.r{}.is_empty()", rel.0)));
    if !tables.is_empty() {
        let tables = Vec::from_iter(tables.iter().map(|rel| rel.0));
        all.push(format!("t.have_rows(&{tables:?})"));
    }
    (!all.is_empty()).then(|| all.join(" && "))
}

/// The events from which a rule may start. One suffices if its plan begins with hash joins of all others, because
/// another start would have to read the same rows to index them.
fn drivers<'p>(plan: &'p EventRule, conditions: &Conditions) -> Vec<(usize, &'p Driven)> {
    let all = plan.drivers.iter().enumerate();
    let rarest = all
        .clone()
        .min_by_key(|(_, driven)| conditions.readers.get(&driven.rel));
    match rarest.filter(|(_, driven)| starts_with_hash_joins(driven)) {
        Some(only) => vec![only],
        None => all.collect(),
    }
}

fn starts_with_hash_joins(driven: &Driven) -> bool {
    let is_cheap = |step: &&Step| match step {
        Step::Each {
            source: Source::Event {
                by: Some((_, key)), ..
            },
            ..
        } => key.iter().any(|value| matches!(value, Operand::Slot(_))),
        Step::None {
            source: Source::Event { .. },
            ..
        }
        | Step::Test(_)
        | Step::Assign { .. } => true,
        _ => false,
    };
    let mut rest = driven.body.steps.iter().skip_while(is_cheap);
    !rest.any(|step| {
        matches!(
            step,
            Step::Each {
                source: Source::Event { .. },
                ..
            }
        )
    })
}
