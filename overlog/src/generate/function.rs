//! The body of a rule as nested loops.

use super::plans::Plans;
use super::types::{Ty, constant, convert, equal};
use crate::ir::{Aggregate, Expr, RelId, RelKind, Rule, Type};
use crate::plan::{Body, Col, Driven, EventRule, IndexId, Operand, Range, Source, Step};
use std::collections::{BTreeMap, BTreeSet};

/// A column of a row: its position, its use and its representation.
type Column<'c> = (usize, &'c Col, Ty);

/// The generator state for one rule and driving event.
pub(crate) struct Function<'g> {
    pub plans: &'g Plans<'g>,
    pub plan: &'g EventRule,
    pub rule: &'g Rule,
    out: String,
    types: BTreeMap<usize, Ty>,
    /// The statement that skips to the next binding.
    pub miss: String,
    names: usize,
    open: usize,
    event_indexes: BTreeSet<(RelId, usize)>,
    /// Lists that are accessed repeatedly and therefore split once, with the number of elements to split off.
    parts: BTreeMap<usize, usize>,
    /// For each list, the number of accesses and of leading elements needed.
    asked: BTreeMap<usize, (usize, usize)>,
    /// Ints that stay packed because they are only copied from a table into a list.
    packed: BTreeSet<usize>,
    /// The variables that were split off a row together: the number of their run, and their position in it.
    runs: BTreeMap<usize, (usize, usize)>,
    /// The variables needed in packed form, and those needed in native form.
    wanted: (BTreeSet<usize>, BTreeSet<usize>),
}

impl<'g> Function<'g> {
    pub(crate) fn body_of(
        plans: &'g Plans<'g>,
        plan: &'g EventRule,
        rule: &'g Rule,
        driven: &Driven,
    ) -> String {
        Function::in_two_passes(plans, plan, rule, |function| function.write(driven))
    }

    /// Generates code in two passes. The first discovers how variables are used.
    pub(crate) fn in_two_passes(
        plans: &'g Plans<'g>,
        plan: &'g EventRule,
        rule: &'g Rule,
        write: impl Fn(&mut Function<'g>) -> String,
    ) -> String {
        let mut function = Function::new(plans, plan, rule);
        write(&mut function);
        let often = function.asked.iter().filter(|(_, (times, _))| *times > 1);
        let parts = often.map(|(slot, (_, elements))| (*slot, *elements));
        let parts = parts.collect();
        let packed = &function.wanted.0 - &function.wanted.1;
        let mut function = Function {
            parts,
            packed,
            ..Function::new(plans, plan, rule)
        };
        write(&mut function)
    }

    fn new(plans: &'g Plans<'g>, plan: &'g EventRule, rule: &'g Rule) -> Function<'g> {
        Function {
            plans,
            plan,
            rule,
            out: String::new(),
            types: BTreeMap::new(),
            miss: String::new(),
            names: 0,
            open: 0,
            event_indexes: BTreeSet::new(),
            parts: BTreeMap::new(),
            asked: BTreeMap::new(),
            packed: BTreeSet::new(),
            runs: BTreeMap::new(),
            wanted: Default::default(),
        }
    }

    fn write(&mut self, driven: &Driven) -> String {
        let rel = driven.rel;
        let rows = if self.plans.is_recursive(self.rule) {
            "part(from, to)"
        } else {
            "all()"
        };
        self.enter(0, "r0", &format!("e.r{}.{rows}.iter()", rel.0));
        for (c, col) in driven.cols.iter().enumerate() {
            let ty = self.plans.column(rel, c);
            self.bind(col, &format!("r0.c{c}"), ty);
        }
        self.body(&driven.body);
        let (before, after) = self.head(driven.target.as_ref());
        let mut all = String::new();
        for (rel, x) in &self.event_indexes {
            let key = self.plans.key_function(*rel, *x);
            let r = rel.0;
            all += &format!("    e.i{r}_{x}.follow(&e.r{r}, {key}, t);\n");
        }
        self.plans
            .event_indexes_used
            .borrow_mut()
            .extend(&self.event_indexes);
        format!("{all}{before}{}{after}    Some(())\n", self.out)
    }

    pub(crate) fn line(&mut self, text: &str) {
        self.out += &"    ".repeat(self.open + 1);
        self.out += text;
        self.out.push('\n');
    }

    /// The code generated so far.
    pub(crate) fn text(&self) -> &str {
        &self.out
    }

    /// Removes and returns the code after an offset.
    pub(crate) fn split_off(&mut self, start: usize) -> String {
        self.out.split_off(start)
    }

    /// A unique suffix for a name.
    pub(crate) fn name(&mut self) -> usize {
        self.names += 1;
        self.names
    }

    pub(crate) fn type_of(&self, slot: usize) -> Ty {
        self.types.get(&slot).copied().unwrap_or(Ty::ANY)
    }

    /// Records an access to a list's leading elements, and returns whether the list is already split.
    pub(crate) fn has_parts(&mut self, slot: usize, elements: usize) -> bool {
        let (times, most) = self.asked.entry(slot).or_default();
        *times += 1;
        *most = elements.max(*most);
        self.parts.contains_key(&slot)
    }

    /// Records whether a variable is needed in packed or native form.
    pub(crate) fn wants(&mut self, slot: usize, packed: bool) {
        match packed {
            true => self.wanted.0.insert(slot),
            false => self.wanted.1.insert(slot),
        };
    }

    pub(crate) fn set(&mut self, slot: usize, value: &str, ty: Ty) {
        self.line(&format!("let v{slot} = {value};"));
        if let Some(elements) = self.parts.get(&slot) {
            self.line(&format!("let l{slot} = parts::<{elements}>(v{slot});"));
        }
        self.types.insert(slot, ty);
        self.runs.remove(&slot);
    }

    /// The run of a variable that was split off a row with its neighbors, and its position there.
    pub(crate) fn run_of(&self, e: &Expr) -> Option<(usize, usize)> {
        let Expr::Var(v) = e else { return None };
        self.runs.get(&(v.0 as usize)).copied()
    }

    /// Opens a loop, which becomes the target of `miss`. A `for` would compile more slowly.
    pub(crate) fn enter(&mut self, label: usize, pattern: &str, iterator: &str) {
        self.line(&format!("let mut it = {iterator};"));
        self.line(&format!(
            "'l{label}: while let Some({pattern}) = Iterator::next(&mut it) {{"
        ));
        self.open += 1;
        self.miss = format!("continue 'l{label}");
    }

    /// Closes blocks until `open` remain.
    pub(crate) fn leave(&mut self, open: usize) {
        while self.open > open {
            self.open -= 1;
            self.line("}");
        }
    }

    /// Skips the binding if a condition holds.
    pub(crate) fn miss_if(&mut self, condition: &str) {
        let line = format!("if {condition} {{ {}; }}", self.miss);
        self.line(&line);
    }

    /// The code and representation of an operand.
    fn operand(&self, operand: &Operand) -> (String, Ty) {
        match operand {
            Operand::Slot(slot) => (format!("v{slot}"), self.type_of(*slot)),
            Operand::Const(bytes) => constant(bytes),
        }
    }

    /// Binds or compares a column.
    pub(crate) fn bind(&mut self, col: &Col, value: &str, ty: Ty) {
        match col {
            Col::Skip => {}
            Col::Bind(slot) => self.set(*slot, value, ty),
            Col::Check(operand) => {
                let (known, of) = self.operand(operand);
                let equal = equal(value, ty, &known, of);
                self.miss_if(&format!("!({equal})"));
            }
        }
    }

    /// Writes the steps of a body.
    pub(crate) fn body(&mut self, body: &Body) {
        for step in &body.steps {
            match step {
                Step::Test(e) => {
                    let test = self.expr_as(e, Ty::Bool);
                    self.miss_if(&format!("!({test})"));
                }
                Step::Assign { slot, expr, check } => {
                    let (value, ty) = self.expr(expr);
                    let col = match check {
                        true => Col::Check(Operand::Slot(*slot)),
                        false => Col::Bind(*slot),
                    };
                    self.bind(&col, &value, ty);
                }
                Step::Each { source, cols } => self.source(source, cols),
                Step::None { source, cols } => self.none(source, cols),
                Step::Unnest {
                    list: Expr::Call(id, range),
                    pos,
                    item,
                } if self.plans.is_range(*id) => {
                    let ends: Vec<String> =
                        range.iter().map(|e| self.expr_as(e, Ty::Int)).collect();
                    let n = self.name();
                    let range = ends.join(", ");
                    self.enter(
                        n,
                        &format!("(n{n}, i{n})"),
                        &format!("(0_i64..).zip(need!(range({range})))"),
                    );
                    self.bind(pos, &format!("n{n}"), Ty::Int);
                    self.bind(item, &format!("i{n}"), Ty::Int);
                }
                Step::Unnest { list, pos, item } => {
                    let list = self.expr_as(list, Ty::ANY);
                    let n = self.name();
                    self.enter(
                        n,
                        &format!("(n{n}, i{n})"),
                        &format!("need!(numbered({list}))"),
                    );
                    self.bind(pos, &format!("n{n}"), Ty::Int);
                    self.bind(item, &format!("i{n}"), Ty::ANY);
                }
                Step::Agg {
                    result,
                    agg,
                    body,
                    in_order,
                    ..
                } => self.aggregate(result, agg, body, *in_order),
            }
        }
    }

    /// Emits a negated atom.
    fn none(&mut self, source: &Source, cols: &[Col]) {
        let n = self.name();
        let (open, types, miss) = (self.open, self.types.clone(), self.miss.clone());
        self.line(&format!("let found = 'b{n}: {{"));
        self.open += 1;
        self.miss = format!("break 'b{n} false");
        match source {
            Source::Event {
                rel,
                by: Some((x, key)),
                ..
            } if self.unindexed(*rel, Some(*x), cols).is_empty() => {
                let key = self.event_key(*rel, *x, key);
                self.miss_if(&format!("!e.i{}_{x}.has({key}, t)", rel.0));
            }
            _ => self.source(source, cols),
        }
        self.line(&format!("break 'b{n} true;"));
        self.leave(open + 1);
        self.line("false");
        self.open = open;
        self.line("};");
        (self.types, self.miss) = (types, miss);
        self.miss_if("found");
    }

    /// An aggregate over a nested body.
    fn aggregate(&mut self, result: &Col, agg: &Aggregate, body: &Body, in_order: Option<usize>) {
        let n = self.name();
        let (open, types, miss) = (self.open, self.types.clone(), self.miss.clone());
        // The accumulator's type depends on the nested body, so its declaration is inserted afterward.
        let start = self.out.len();
        self.line(&format!("'b{n}: {{"));
        self.open += 1;
        self.miss = format!("break 'b{n}");
        self.body(body);
        if let Some(slot) = in_order {
            let sorted = crate::plan::is_fully_sorted(agg, body);
            self.line(&format!("if {sorted} || last{n} != Some(v{slot}) {{ if last{n}.is_some() && a{n}.is_full() {{ break 'b{n}; }} last{n} = Some(v{slot}); }}"));
        }
        let kind = self.accumulator(agg);
        self.line(&format!("a{n}.{};", kind.add));
        self.leave(open);
        let inside = self.out.split_off(start);
        if in_order.is_some() {
            self.line(&format!("let mut last{n} = None;"));
        }
        self.line(&format!("let mut a{n} = {}::default();", kind.rust));
        self.out += &inside;
        (self.types, self.miss) = (types, miss);
        let value = format!("a{n}.{}", kind.end);
        if kind.may_lack {
            let miss = self.miss.clone();
            self.line(&format!("let Some(x{n}) = {value} else {{ {miss} }};"));
            self.bind(result, &format!("x{n}"), kind.ty);
        } else {
            self.line(&format!("let x{n} = {value};"));
            self.bind(result, &format!("x{n}"), kind.ty);
        }
    }

    /// Opens a loop over the rows of a relation.
    pub(crate) fn source(&mut self, source: &Source, cols: &[Col]) {
        match source {
            Source::Tick => {
                for (c, col) in cols.iter().enumerate() {
                    self.bind(col, &format!("t.tick({c})"), Ty::Int);
                }
            }
            Source::Event { rel, by, .. } => self.event(*rel, by.as_ref(), cols),
            Source::Index {
                index,
                prefix,
                range,
                is_point,
                ..
            } => self.table(*index, prefix, range, *is_point, cols),
            Source::Lazy { rel, bound } => {
                self.catch_up();
                if self.plans.functions.contains(rel) {
                    let known: Vec<_> = bound
                        .iter()
                        .map(|operand| Some(self.operand(operand.as_ref()?)))
                        .collect();
                    let n = self.ask(*rel, &known);
                    for (c, (col, known)) in cols.iter().zip(&known).enumerate() {
                        if known.is_none() || matches!(col, Col::Bind(_)) {
                            let ty = self.plans.column(*rel, c);
                            self.bind(col, &format!("r{n}.c{c}"), ty);
                        }
                    }
                    return;
                }
                let bound: Vec<String> = bound
                    .iter()
                    .map(|operand| match operand {
                        None => "None".to_string(),
                        Some(operand) => {
                            let (value, ty) = self.operand(operand);
                            format!("Some({})", convert(value, ty, Ty::ANY))
                        }
                    })
                    .collect();
                let n = self.name();
                let bound = bound.join(", ");
                self.enter(
                    n,
                    &format!("mut p{n}"),
                    &format!("need!(t.on_demand({}, &[{bound}])).into_iter()", rel.0),
                );
                self.take(
                    n,
                    (0..cols.len())
                        .map(|c| self.plans.column(*rel, c))
                        .collect(),
                    cols,
                    None,
                );
            }
        }
    }

    fn event(&mut self, rel: RelId, by: Option<&(usize, Vec<Operand>)>, cols: &[Col]) {
        let (r, n) = (rel.0, self.name());
        let rows = match by {
            None => format!("e.r{r}.all().iter()"),
            Some((x, key)) => format!(
                "e.i{r}_{x}.find(&e.r{r}, {}, t)",
                self.event_key(rel, *x, key)
            ),
        };
        self.enter(n, &format!("r{n}"), &rows);
        for (c, col) in self.unindexed(rel, by.map(|(x, _)| *x), cols) {
            self.bind(col, &format!("r{n}.c{c}"), self.plans.column(rel, c));
        }
    }

    /// The columns of an event that remain to be bound or compared after a lookup in a hash index.
    fn unindexed<'c>(
        &self,
        rel: RelId,
        index: Option<usize>,
        cols: &'c [Col],
    ) -> Vec<(usize, &'c Col)> {
        let known = index.and_then(|x| self.plans.event_indexes(rel).get(x));
        let remains = |(c, col): &(usize, &Col)| match col {
            Col::Skip => false,
            Col::Bind(_) => true,
            Col::Check(_) => !known.is_some_and(|known| known.contains(c)),
        };
        cols.iter().enumerate().filter(remains).collect()
    }

    /// The tuple to look up in a hash index of an event.
    fn event_key(&mut self, rel: RelId, index: usize, key: &[Operand]) -> String {
        self.event_indexes.insert((rel, index));
        let columns = self
            .plans
            .event_indexes(rel)
            .get(index)
            .into_iter()
            .flatten();
        let mut values = String::new();
        for (operand, column) in key.iter().zip(columns) {
            if let Operand::Slot(slot) = operand {
                self.wants(*slot, false);
            }
            let (value, have) = self.operand(operand);
            values += &self.as_key(value, have, self.plans.column(rel, *column));
            values += ", ";
        }
        format!("({values})")
    }

    /// Converts a lookup key to a column's type. A type mismatch is a miss, not an error.
    pub(crate) fn as_key(&mut self, value: String, have: Ty, want: Ty) -> String {
        let into = match (have, want) {
            (Ty::Packed(_), Ty::Int) => "as_int",
            (Ty::Packed(_), Ty::Bool) => "as_bool",
            (Ty::Packed(_), Ty::Packed(_)) => return value,
            _ => return convert(value, have, want),
        };
        let (n, miss) = (self.name(), self.miss.clone());
        self.line(&format!(
            "let Some(k{n}) = {into}({value}) else {{ {miss} }};"
        ));
        format!("k{n}")
    }

    fn table(
        &mut self,
        index: IndexId,
        prefix: &[Operand],
        range: &Range,
        one: bool,
        cols: &[Col],
    ) {
        let plans = self.plans;
        let def = plans.indexes.get(index);
        let relation = plans.program.relation(def.rel);
        if matches!(relation.kind, RelKind::View { .. }) {
            self.catch_up();
        }
        let (n, keys) = (self.name(), def.key_columns);
        let (id, width) = (index.0, prefix.len());
        let nest = |rest, operand| format!("({}, {rest})", self.operand(operand).0);
        let prefix = prefix.iter().rfold("()".to_string(), nest);
        // The columns after the prefix start either in the key or in the value.
        let later = (width < keys).then(|| keys - width);
        let row = match later {
            _ if cols.is_empty() => "_".to_string(),
            Some(_) => format!("(mut p{n}, v{n}x)"),
            None => format!("(mut p{n}, _)"),
        };
        if one {
            let (unique, miss) = (def.unique_width, &self.miss);
            self.line(&format!(
                "let Some({row}) = t.find({id}, ({keys}, {unique}), {prefix}) else {{ {miss} }};"
            ));
        } else {
            let (low, high) = (self.bound(&range.low), self.bound(&range.high));
            self.enter(
                n,
                &row,
                &format!("t.find_all({id}, {keys}, {prefix}, &({low}, {high}))"),
            );
        }
        let types = def.order.iter().skip(width);
        let types = types.map(|c| plans.column(def.rel, *c)).collect();
        self.take(n, types, cols, later);
    }

    /// Decodes the columns of `p`, switching from the key to the value at column `later`.
    fn take(&mut self, n: usize, types: Vec<Ty>, cols: &[Col], later: Option<usize>) {
        let stays_packed = |(col, ty): (&Col, Ty)| match (col, ty) {
            (Col::Bind(slot), Ty::Int) if self.packed.contains(slot) => Ty::Packed(Type::Int),
            (Col::Skip, _) => Ty::ANY,
            _ => ty,
        };
        let last = types.len().wrapping_sub(1);
        let types = cols.iter().zip(types).map(stays_packed);
        let columns = Vec::from_iter(
            (0..)
                .zip(cols)
                .zip(types)
                .map(|((at, col), ty)| (at, col, ty)),
        );
        let is_copied = |(_, col, ty): &Column<'_>| {
            matches!((col, ty), (Col::Skip | Col::Bind(_), Ty::Packed(_)))
        };
        for run in columns.chunk_by(|a, b| is_copied(a) && is_copied(b) && later != Some(b.0)) {
            if run.first().map(|(at, ..)| *at) == later {
                self.line(&format!("p{n} = v{n}x;"));
            }
            match run {
                [(_, Col::Skip, _)] => self.line(&format!("take(&mut p{n});")),
                // Finding the end of a long list would be costly.
                [(at, col, ty @ Ty::Packed(_))] if *at == last => {
                    self.bind(col, &format!("p{n}"), *ty)
                }
                [(_, col, ty)] => self.bind(col, &format!("{}(&mut p{n})", ty.take()), *ty),
                _ => self.take_run(n, run),
            }
        }
    }

    /// Splits off adjacent columns of `p` that stay packed.
    fn take_run(&mut self, n: usize, columns: &[Column<'_>]) {
        let (run, count) = (self.name(), columns.len());
        self.line(&format!(
            "let (s{run}, m{run}) = (p{n}, take_many::<{count}>(&mut p{n}));"
        ));
        for (position, (_, col, ty)) in columns.iter().enumerate() {
            if let Col::Bind(slot) = col {
                self.set(*slot, &format!("m{run}[{position}]"), *ty);
                self.runs.insert(*slot, (run, position));
            }
        }
    }

    fn bound(&self, bound: &Option<(Operand, bool)>) -> String {
        let Some((operand, excluded)) = bound else {
            return "None".to_string();
        };
        let (value, ty) = self.operand(operand);
        format!("Some(({}, {excluded}))", convert(value, ty, Ty::ANY))
    }

    /// Brings lagging views up to date before they are read.
    fn catch_up(&mut self) {
        let tables = &self.plan.tables_behind_views;
        if !tables.is_empty() {
            let tables: Vec<String> = tables.iter().map(|t| t.0.to_string()).collect();
            self.line(&format!("t.catch_up(&[{}]);", tables.join(", ")));
        }
    }
}

/// The code fragments that compute an aggregate.
pub(crate) struct Accumulator {
    /// The Rust type.
    pub rust: String,
    /// The call that adds a contribution.
    pub add: String,
    /// The call that gives the result.
    pub end: &'static str,
    pub ty: Ty,
    /// Empty input has no result.
    pub may_lack: bool,
}

impl Function<'_> {
    /// The code that accumulates the current binding.
    pub(crate) fn accumulator(&mut self, agg: &Aggregate) -> Accumulator {
        use crate::ir::AggOp;
        let args: Vec<(String, Ty)> = agg.args.iter().map(|e| self.expr(e)).collect();
        let arg = |at: usize| {
            args.get(at)
                .cloned()
                .unwrap_or(("0_i64".to_string(), Ty::Int))
        };
        let ((x, tx), (y, ty)) = (arg(0), arg(1));
        let make = |rust: String, add: String, end, ty, may_lack| Accumulator {
            rust,
            add,
            end,
            ty,
            may_lack,
        };
        let one = |name: &str| format!("{name}::<{}>", tx.rust());
        let two = |name: &str| format!("{name}::<({}, {})>", tx.rust(), ty.rust());
        let pair = format!("add(({x}, {y}))");
        let add = format!("add({x})");
        match agg.op {
            AggOp::CountAll => make("Count".into(), "add()".into(), "end()", Ty::Int, false),
            AggOp::Count => make(one("Distinct"), add, "end()", Ty::Int, false),
            AggOp::Sum => {
                let add = format!("add({})", convert(x, tx, Ty::Int));
                make("Sum".into(), add, "end()?", Ty::Int, false)
            }
            // Floats and percentiles are left to the interpreter.
            AggOp::Avg | AggOp::Percentile => {
                let add = "add(None::<i64>?)".to_string();
                let end = "end().and(None::<B<'t>>)?";
                match agg.op {
                    AggOp::Avg => make("Sum".into(), add, end, Ty::Packed(Type::Float), false),
                    _ => make("Sum".into(), add, end, Ty::Packed(Type::Any), false),
                }
            }
            AggOp::Min | AggOp::Any => make(one("Least"), add, "end()", tx, true),
            AggOp::Max => make(one("Greatest"), add, "end()", tx, true),
            AggOp::ArgMin => make(two("Least"), pair, "end().map(|m| m.1)", ty, true),
            AggOp::ArgMax => make(two("Greatest"), pair, "end().map(|m| m.1)", ty, true),
            AggOp::List => make(one("List"), add, "end(t.arena)", Ty::LIST, false),
            AggOp::Set => make(one("Set"), add, "end(t.arena)", Ty::LIST, false),
            AggOp::Top | AggOp::Least => {
                let greatest = agg.op == AggOp::Top;
                let rust = format!("Extreme::<{}, {greatest}>", ty.rust());
                let fixed = matches!(agg.args.first(), Some(Expr::Const(_)));
                let name = if fixed { "add_fixed" } else { "add" };
                let add = format!("{name}({}, {y})", convert(x, tx, Ty::Int));
                make(rust, add, "end(t.arena)", Ty::LIST, false)
            }
        }
    }
}
