//! Compiles on-demand views to one function per set of bound columns.

use super::function::Function;
use super::plans::{DemandPattern, Plans, add};
use super::types::{Ty, row_type};
use crate::api::RunError;
use crate::ir::{Action, HeadArg, RelId, Rule, RuleId, VarId};
use crate::plan::{Body, EventRule, graph, known_body, slots};
use std::collections::BTreeSet;

/// The name of its function.
pub(crate) fn name((view, known): &DemandPattern) -> String {
    let known: String = known.iter().map(|k| if *k { '1' } else { '0' }).collect();
    format!("d{}_{known}", view.0)
}

impl<'p> Plans<'p> {
    fn rules_of(&self, view: RelId) -> impl Iterator<Item = (RuleId, &'p Rule)> {
        let rules = (0..).map(RuleId).zip(&self.program.rules);
        rules.filter(move |(_, r)| r.head.action == Action::Derive && r.head.rel == view)
    }

    /// The views that can be compiled. Views with recursion, lattice columns, facts or head aggregates are interpreted.
    pub(crate) fn functions_of(&self) -> BTreeSet<RelId> {
        let strata = graph::view_strata(self.program);
        let is_recursive = |view: &RelId| {
            let component = strata.of.get(view);
            component.is_some_and(|c| strata.recursive.contains(c))
        };
        let aggregates = |rule: &Rule| {
            let mut args = rule.head.args.iter();
            args.any(|arg| matches!(arg, HeadArg::Agg(_)))
        };
        let views = self
            .relations()
            .filter(|(_, r)| r.is_view() && !r.has_lattice());
        views
            .map(|(view, _)| view)
            .filter(|view| !is_recursive(view))
            .filter(|view| !self.program.facts.iter().any(|f| f.rel == *view))
            .filter(|view| !self.rules_of(*view).any(|(_, rule)| aggregates(rule)))
            .collect()
    }

    /// Emits the view functions that rules call, directly or indirectly.
    pub(crate) fn on_demand(&self, out: &mut String) -> Result<(), RunError> {
        let mut written = BTreeSet::new();
        loop {
            let asked = self.asked.borrow().difference(&written).next().cloned();
            let Some(asked) = asked else {
                return Ok(());
            };
            self.row(asked.0, out);
            self.view(&asked, out)?;
            written.insert(asked);
        }
    }

    fn view(&self, asked: &DemandPattern, out: &mut String) -> Result<(), RunError> {
        let (view, known) = asked;
        let relation = self.program.relation(*view);
        let columns = known.iter().enumerate().filter(|(_, known)| **known);
        let args: String = columns
            .map(|(c, _)| format!(", b{c}: {}", self.column(*view, c).rust()))
            .collect();
        let (name, row) = (name(asked), row_type(*view, relation));
        add(
            out,
            format_args!(
                "\n/// {}\n#[inline(never)]\nfn {name}<'t>(t: &'t Tables<'_>{args}) -> Option<Rows<'t, {row}>> {{\n    let mut rows = Rows::default();\n",
                relation.name
            ),
        );
        for (id, rule) in self.rules_of(*view) {
            let (body, given) = known_body(self.program, self.indexes, rule, known)?;
            let plan = EventRule {
                tables: Vec::new(),
                rule: id,
                drivers: Vec::new(),
                events: Vec::new(),
                guards: Vec::new(),
                // The caller has already brought the views up to date.
                tables_behind_views: Vec::new(),
                slots: slots(rule),
                grouped: false,
                by_key: false,
                unchecked: Vec::new(),
            };
            let text = Function::in_two_passes(self, &plan, rule, |f| {
                f.rule_of_view(&body, known, &given)
            });
            out.push_str(&text);
        }
        out.push_str("    Some(rows)\n}\n");
        Ok(())
    }
}

impl Function<'_> {
    /// Emits one rule of a view. `given` maps variables to bound columns.
    fn rule_of_view(&mut self, body: &Body, known: &[bool], given: &[(VarId, usize)]) -> String {
        let (view, plans) = (self.rule.head.rel, self.plans);
        self.enter(0, "_", "0..1");
        for (var, column) in given {
            self.set(
                var.0 as usize,
                &format!("b{column}"),
                plans.column(view, *column),
            );
        }
        self.body(body);
        let mut columns = String::new();
        for (c, arg) in self.rule.head.args.iter().enumerate() {
            let HeadArg::Expr(e) = arg else {
                continue;
            };
            let value = self.expr_as(e, plans.column(view, c));
            self.line(&format!("let x{c} = {value};"));
            if known.get(c) == Some(&true) && !given.iter().any(|(_, column)| *column == c) {
                self.miss_if(&format!("x{c} != b{c}"));
            }
            columns += &format!("c{c}: x{c}, ");
        }
        self.line(&format!("rows.push(R{} {{ {columns}}}, t);", view.0));
        self.line("need!(t.count(1));");
        self.leave(0);
        self.split_off(0)
    }

    /// Opens a loop over a view's rows, and returns the suffix of the row variable.
    pub(crate) fn ask(&mut self, view: RelId, known: &[Option<(String, Ty)>]) -> usize {
        let mut args = String::new();
        for (c, value) in known.iter().enumerate() {
            if let Some((value, have)) = value {
                let want = self.plans.column(view, c);
                args += &format!(", {}", self.as_key(value.clone(), *have, want));
            }
        }
        let asked = (view, known.iter().map(Option::is_some).collect());
        let (n, function) = (self.name(), name(&asked));
        self.plans.asked.borrow_mut().insert(asked);
        self.line(&format!("let d{n} = need!({function}(t{args}));"));
        self.enter(n, &format!("r{n}"), &format!("d{n}.all().iter()"));
        n
    }
}
