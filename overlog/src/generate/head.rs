//! Generates code for rule heads.

use super::function::{Accumulator, Function};
use super::types::convert;
use crate::ir::{Action, HeadArg};
use crate::plan::Body;

impl Function<'_> {
    /// Emits the head and closes all loops. Returns the code to place before and after the loops.
    pub(crate) fn head(&mut self, target: Option<&Body>) -> (String, String) {
        if self.plan.grouped {
            return self.grouped();
        }
        let plans = self.plans;
        let rel = self.rule.head.rel;
        if let Some(target) = target {
            // The head's values, then the stored rows that match.
            let first = self.rule.vars.len();
            for (at, arg) in self.rule.head.args.iter().enumerate() {
                if let HeadArg::Expr(e) = arg {
                    let ty = plans.column(rel, at);
                    let value = self.expr_as(e, ty);
                    self.set(first + at, &value, ty);
                }
            }
            self.body(target);
            let values = (0..self.rule.head.args.len()).map(|at| Some(format!("v{}", first + at)));
            let values: Vec<_> = values.collect();
            let key = self.key_of(&values);
            self.line(&key);
            self.line(&format!("out.delete({}, w);", rel.0));
            self.line("need!(t.fire());");
            self.leave(0);
            return Default::default();
        }
        let args = &self.rule.head.args;
        let mut values = Vec::new();
        for (at, arg) in args.iter().enumerate() {
            values.push(match arg {
                HeadArg::Expr(e) | HeadArg::Add(e) => Some(self.expr_as(e, plans.column(rel, at))),
                HeadArg::Any | HeadArg::Agg(_) => None,
            });
        }
        self.act(&values);
        self.leave(0);
        self.frame()
    }

    /// The code around the loops. A recursive rule buffers its output until they finish.
    fn frame(&self) -> (String, String) {
        if !self.plans.is_recursive(self.rule) {
            return Default::default();
        }
        let rel = self.rule.head.rel.0;
        (
            "    let mut rows = Vec::new();\n".to_string(),
            format!(
                "    if !rows.is_empty() {{ need!(t.count(0)); e.r{rel}.extend(&rows, t); }}\n"
            ),
        )
    }

    /// Emits the head's action for these column values.
    fn act(&mut self, values: &[Option<String>]) {
        let rel = self.rule.head.rel.0;
        let given = || {
            values
                .iter()
                .enumerate()
                .filter_map(|(c, v)| Some((c, v.as_ref()?)))
        };
        match self.rule.head.action {
            Action::Emit => {
                let columns: String = given().map(|(c, v)| format!("c{c}: {v}, ")).collect();
                self.line(&match self.plans.is_recursive(self.rule) {
                    true => format!("rows.push(R{rel} {{ {columns}}});"),
                    false => format!("e.r{rel}.push(R{rel} {{ {columns}}}, t);"),
                });
            }
            Action::Insert => self.insert(values),
            Action::Next | Action::Send => {
                let packed: String = given().map(|(_, v)| format!("w.pack({v}); ")).collect();
                let name = match self.rule.head.action {
                    Action::Next => "next",
                    _ => "send",
                };
                self.line(&format!(
                    "let mut w = out.row(128); {packed}out.{name}({rel}, w);"
                ));
            }
            Action::Delete => {
                let key = self.key_of(values);
                self.line(&key);
                self.line(&format!("out.delete({rel}, w);"));
            }
            Action::Update => self.update(values),
            Action::Derive => {}
        }
        self.line("need!(t.fire());");
    }

    /// The columns of the key in the order of the primary arrangement.
    fn key_columns(&self) -> Vec<usize> {
        let rel = self.rule.head.rel;
        let relation = self.plans.program.relation(rel);
        let primary = self.plans.indexes.of(rel).first();
        let order = primary.map(|id| self.plans.indexes.get(*id).order.as_slice());
        order
            .unwrap_or_default()
            .iter()
            .take(relation.keys.len())
            .copied()
            .collect()
    }

    /// Writes the key into `w`.
    fn key_of(&self, values: &[Option<String>]) -> String {
        let key = self.key_columns();
        let packed: String = key
            .iter()
            .filter_map(|c| values.get(*c)?.as_ref())
            .map(|v| format!("w.pack({v}); "))
            .collect();
        format!("let mut w = out.row(32); {packed}")
    }

    fn insert(&mut self, values: &[Option<String>]) {
        let rel = self.rule.head.rel.0;
        let key = self.key_columns();
        let leading = key.iter().enumerate().all(|(at, c)| at == *c);
        self.line("let mut row = out.row(128);");
        if leading && key.is_empty() {
            self.line("let n = 0;");
        }
        for (column, value) in values.iter().enumerate() {
            if let Some(value) = value {
                self.line(&format!("let x{column} = {value}; row.pack(x{column});"));
            }
            if leading && column + 1 == key.len() {
                self.line("let n = row.len();");
            }
        }
        if leading {
            self.line(&format!("out.insert({rel}, row, n);"));
            return;
        }
        let names: Vec<_> = (0..values.len()).map(|c| Some(format!("x{c}"))).collect();
        let key = self.key_of(&names);
        self.line(&key);
        self.line(&format!("out.insert_at({rel}, row, w);"));
    }

    fn update(&mut self, values: &[Option<String>]) {
        let rel = self.rule.head.rel;
        let key = self.key_of(values);
        self.line(&key);
        self.line("let key = w.end();");
        let keys = &self.plans.program.relation(rel).keys;
        let rule = self.plan.rule.0;
        let args = &self.rule.head.args;
        for (column, (arg, value)) in args.iter().zip(values).enumerate() {
            if let Some(value) = value.as_ref().filter(|_| !keys.contains(&column)) {
                let add = matches!(arg, HeadArg::Add(_));
                let rel = rel.0;
                self.line(&format!(
                    "out.set({rel}, key, {column}, {add}, {value}, {rule});"
                ));
            }
        }
    }

    /// A head with aggregates: bindings are put into groups first.
    fn grouped(&mut self) -> (String, String) {
        let rel = self.rule.head.rel;
        let plans = self.plans;
        let (mut key, mut key_types) = (String::new(), String::new());
        let mut aggregates: Vec<Accumulator> = Vec::new();
        for (at, arg) in self.rule.head.args.iter().enumerate() {
            match arg {
                HeadArg::Expr(e) | HeadArg::Add(e) => {
                    let ty = plans.column(rel, at);
                    key += &self.expr_as(e, ty);
                    key += ", ";
                    key_types += &format!("{}, ", ty.rust());
                }
                HeadArg::Agg(agg) => {
                    let accumulator = self.accumulator(agg);
                    aggregates.push(accumulator);
                }
                HeadArg::Any => {}
            }
        }
        // A failed argument abandons the stage, so a partly updated group is never used.
        let adds: String = (0..)
            .zip(&aggregates)
            .map(|(n, a)| format!("group.{n}.{}; ", a.add))
            .collect();
        self.line(&format!(
            "let group = need!(groups.of(({key}), &t.hasher)); {adds}"
        ));
        self.leave(0);
        let types: String = aggregates.iter().map(|a| format!("{}, ", a.rust)).collect();
        let types = types.replace("::<", "<");
        let (before, after) = self.frame();
        let before = format!(
            "    let mut groups = Groups::<({key_types}), ({types})>::default();\n{before}"
        );
        let loops = self.end_groups(&aggregates);
        (before, loops + &after)
    }

    /// Emits the head's action for each group.
    fn end_groups(&mut self, aggregates: &[Accumulator]) -> String {
        let rel = self.rule.head.rel;
        let start = self.text().len();
        self.enter(0, "(by, group)", "groups.end().into_iter()");
        let (mut values, mut keys, mut ended) = (Vec::new(), 0..self.rule.head.args.len(), 0);
        for (at, arg) in self.rule.head.args.iter().enumerate() {
            let want = self.plans.column(rel, at);
            values.push(match arg {
                HeadArg::Expr(_) | HeadArg::Add(_) => keys.next().map(|key| format!("by.{key}")),
                HeadArg::Agg(_) => {
                    let Some(accumulator) = aggregates.get(ended) else {
                        continue;
                    };
                    let value = format!("group.{ended}.{}", accumulator.end);
                    let value = match accumulator.may_lack {
                        true => format!("need!({value})"),
                        false => value,
                    };
                    ended += 1;
                    self.line(&format!(
                        "let a{at} = {};",
                        convert(value, accumulator.ty, want)
                    ));
                    Some(format!("a{at}"))
                }
                HeadArg::Any => None,
            });
        }
        self.act(&values);
        self.leave(0);
        self.split_off(start)
    }
}
