//! Warns of values in a query that are valid, but unlikely to mean what the user intended.
//!
//! Sizes, times, durations and modes are all integers, so the type checker cannot tell them apart. Their units follow from
//! the suffixes of literals and the names of documented columns.

use super::descriptions;
use overlog::ast::{
    AggOp, ArgValue, Atom, BinaryOp, Expr, ExprKind, FunctionBody, Item, Rule, Term,
};
use overlog::diag::code;
use overlog::ir::{Column, Program, Type};
use overlog::parser::{Query, parse_script};
use overlog::{Diagnostic, Prepared, Value, lexer};
use std::collections::BTreeMap;

const MAX_WARNINGS: usize = 10;
/// A plain number below this is not meant as nanoseconds since 1970: it includes years, seconds and milliseconds.
const EARLIEST_TIME: i64 = 10_000_000_000_000_000;
/// Nor is one below this meant as a duration in nanoseconds.
const SHORTEST_DURATION: i64 = 1_000_000_000;

/// Functions of a text and a pattern.
const MATCHERS: [&str; 2] = ["starts_with", "glob"];

const DURATIONS: &str = "durations are written as 90s, 30m, 12h, 180d, 26w or 1y";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Size,
    Time,
    Duration,
    Mode,
    Path,
    /// The text of a symbolic link, or a string that contains it.
    LinkTarget,
}

/// The rendered warnings about a query's text.
pub fn warnings(query: &Prepared) -> Vec<String> {
    warnings_with(query, false)
}

/// Like [`warnings`]. `has_fixed_time`: the query is a subscription in which `now()` does not advance.
pub fn warnings_with(query: &Prepared, has_fixed_time: bool) -> Vec<String> {
    let (program, source) = (&*query.program, query.rule.span.source);
    let text = program
        .sources
        .get(source as usize)
        .map_or("", |source| &source.text);
    let Ok(script) = parse_script(source, text) else {
        return Vec::new();
    };
    let mut linter = Linter {
        program,
        text,
        has_fixed_time,
        units: BTreeMap::new(),
        shared: BTreeMap::new(),
        helpers: BTreeMap::new(),
        found: lexer::leading_zeros(source, text),
    };
    // A helper may be used before it is defined.
    for item in script.helpers.iter().chain(&script.helpers) {
        linter.item(item);
    }
    linter.units = linter.shared.clone();
    match &script.query {
        Query::Atom(atom) => linter.atom(atom),
        Query::Rule(rule) => linter.rule(rule),
        Query::Body(body) => linter.body(body),
    }
    let mut found = linter.found;
    found.sort_by_key(|warning| warning.span.range.start);
    found.dedup_by_key(|warning| warning.span.range.start);
    let render = |warning: &Diagnostic| warning.render(&program.sources).trim_end().to_owned();
    found.iter().take(MAX_WARNINGS).map(render).collect()
}

struct Linter<'a> {
    program: &'a Program,
    text: &'a str,
    has_fixed_time: bool,
    /// The variables of the current rule, and `shared`.
    units: BTreeMap<&'a str, Unit>,
    /// Constants and functions.
    shared: BTreeMap<&'a str, Unit>,
    /// The name and unit of each column of the helpers.
    helpers: BTreeMap<&'a str, Vec<(&'a str, Option<Unit>)>>,
    found: Vec<Diagnostic>,
}

fn unit_of_column(column: &Column) -> Option<Unit> {
    Some(match column.name.as_str() {
        "Size" | "Allocated" | "Bytes" | "HasBytes" | "Length" | "Offset" | "BlockSize"
        | "Capacity" | "Used" | "Free" => Unit::Size,
        "Atime" | "Mtime" | "Ctime" | "Crtime" | "Contents" | "Deleted" | "Since" | "At"
        | "Time" | "Renewed" | "ReadTime" | "LastUse" => Unit::Time,
        "Mode" => Unit::Mode,
        "Path" => Unit::Path,
        "Parent" | "Resolved" if column.ty == Type::Str => Unit::Path,
        "Target" if column.ty == Type::Str => Unit::LinkTarget,
        _ => return None,
    })
}

impl<'a> Linter<'a> {
    fn item(&mut self, item: &'a Item) {
        self.units = self.shared.clone();
        let (name, value) = match item {
            Item::Rule(rule) => return self.rule(rule),
            Item::Const { name, value } => (name, value),
            Item::Function(function) => match &function.body {
                FunctionBody::Value(value) => (&function.name, value),
                FunctionBody::Terms(body) => return self.body(body),
            },
            _ => return,
        };
        if let Some(unit) = self.expr(value) {
            self.shared.insert(&name.text, unit);
        }
    }

    fn rule(&mut self, rule: &'a Rule) {
        self.body(&rule.body);
        let column = |arg: &'a overlog::ast::Arg| {
            let (name, unit) = match &arg.value {
                ArgValue::Expr(e) | ArgValue::Add(e) => (self.written(e), self.expr(e)),
                ArgValue::Agg(agg) => ("", self.aggregate(agg.op, &agg.args)),
            };
            (arg.name.as_ref().map_or(name, |name| &name.text), unit)
        };
        let columns = rule.head.args.iter().map(column).collect();
        self.helpers.insert(&rule.head.rel.text, columns);
    }

    fn body(&mut self, body: &'a [Term]) {
        // A variable may be used before the term that binds it.
        for _ in 0..2 {
            body.iter().for_each(|term| self.term(term));
        }
    }

    fn term(&mut self, term: &'a Term) {
        let (var, unit) = match term {
            Term::Atom(atom) | Term::Not(atom) => return self.atom(atom),
            Term::Test(e) | Term::Match(_, e) => {
                self.expr(e);
                return;
            }
            Term::Unnest { item, list, .. } => {
                let unit = self.expr(item);
                return list
                    .children()
                    .into_iter()
                    .for_each(|e| self.compare(unit, e));
            }
            Term::Assign(var, e) => (var, self.expr(e)),
            Term::Agg { var, agg, body } => {
                body.iter().for_each(|term| self.term(term));
                (var, self.aggregate(agg.op, &agg.args))
            }
        };
        if let Some(unit) = unit {
            self.units.entry(&var.text).or_insert(unit);
        }
    }

    fn atom(&mut self, atom: &'a Atom) {
        let name = atom.rel.text.as_str();
        // A call that is a whole condition parses as an atom.
        if let [text, pattern] = atom.args.as_slice()
            && let (ArgValue::Expr(text), ArgValue::Expr(pattern)) = (&text.value, &pattern.value)
            && MATCHERS.contains(&name)
            && self.expr(text) == Some(Unit::Path)
        {
            self.check_snapshot_path(pattern);
        }
        let columns = self.helpers.get(name).cloned().unwrap_or_else(|| {
            let is_documented = descriptions::all().get(name).is_some_and(|d| d.stable)
                || name.starts_with("trace_");
            let relation = self.program.find(name).filter(|_| is_documented);
            let columns = relation
                .into_iter()
                .flat_map(|rel| &self.program.relation(rel).columns);
            columns
                .map(|column| (column.name.as_str(), unit_of_column(column)))
                .collect()
        });
        for (at, arg) in atom.args.iter().enumerate() {
            let column = match &arg.name {
                Some(name) => columns.iter().find(|(column, _)| *column == name.text),
                None => columns.get(at),
            };
            let (ArgValue::Expr(e), unit) = (&arg.value, column.and_then(|(_, unit)| *unit)) else {
                continue;
            };
            if let (ExprKind::Var(var), Some(unit)) = (&e.kind, unit) {
                self.units.entry(var).or_insert(unit);
            }
            self.compare(unit, e);
        }
    }

    fn aggregate(&mut self, op: AggOp, args: &'a [Expr]) -> Option<Unit> {
        let unit = args.iter().map(|e| self.expr(e)).fold(None, |_, last| last);
        let keeps_unit = matches!(
            op,
            AggOp::Sum | AggOp::Avg | AggOp::Min | AggOp::Max | AggOp::Any
        );
        unit.filter(|_| keeps_unit)
    }

    fn written(&self, e: &Expr) -> &'a str {
        self.text.get(e.span.range.clone()).unwrap_or_default()
    }

    /// The value of a decimal literal without a unit.
    fn plain(&self, e: &Expr) -> Option<i64> {
        self.written(e)
            .replace('_', "")
            .parse()
            .ok()
            .filter(|_| matches!(e.kind, ExprKind::Const(Value::Int(_))))
    }

    fn expr(&mut self, e: &'a Expr) -> Option<Unit> {
        match &e.kind {
            ExprKind::Const(Value::Int(_)) => {
                let suffix = self
                    .written(e)
                    .trim_start_matches(|c: char| !c.is_ascii_alphabetic());
                match suffix {
                    "ns" | "us" | "ms" | "s" | "m" | "h" | "d" | "w" | "y" => Some(Unit::Duration),
                    _ if suffix.is_empty() || suffix.starts_with(['x', 'o', 'b']) => None,
                    _ => Some(Unit::Size),
                }
            }
            ExprKind::Var(name) => self.units.get(name.as_str()).copied(),
            ExprKind::Aggregate(op, args) => self.aggregate(*op, args),
            ExprKind::Binary(op, a, b) => self.binary(*op, a, b),
            ExprKind::Call(function, args) => {
                let units = Vec::from_iter(args.iter().map(|(_, e)| self.expr(e)));
                match (function.text.as_str(), args.as_slice(), units.as_slice()) {
                    ("now", ..) if self.has_fixed_time => {
                        let hint = "add --observer, so that rows come and go as time passes";
                        self.warn(e, "keeps the time at which this subscription started", hint);
                        Some(Unit::Time)
                    }
                    ("now" | "date", ..) => Some(Unit::Time),
                    ("normalize_path", _, [Some(Unit::LinkTarget)]) => {
                        let hint = "link_target(Path, Target, State, Resolved) tells where each link leads";
                        self.warn(e, "resolves neither .. nor further symbolic links", hint);
                        None
                    }
                    (name, [_, (_, pattern)], [Some(Unit::Path), _])
                        if MATCHERS.contains(&name) =>
                    {
                        self.check_snapshot_path(pattern);
                        None
                    }
                    ("band" | "bor" | "bxor" | "min" | "max", [(_, a), (_, b)], [left, right]) => {
                        self.check(*left, b, *right);
                        self.check(*right, a, *left);
                        left.or(*right)
                    }
                    ("dirname", _, [unit]) => *unit,
                    (name, ..) => self.shared.get(name).copied(),
                }
            }
            _ => {
                e.children().into_iter().for_each(|e| _ = self.expr(e));
                None
            }
        }
    }

    fn binary(&mut self, op: BinaryOp, a: &'a Expr, b: &'a Expr) -> Option<Unit> {
        use Unit::{Duration, Path, Time};
        let (left, right) = (self.expr(a), self.expr(b));
        let is_sum = matches!(op, BinaryOp::Add | BinaryOp::Sub);
        if is_sum || overlog::ir::compares(op) {
            // What is added to a time is a duration.
            let like = |unit| match unit {
                Some(Time) if is_sum => Some(Duration),
                Some(Path) if !matches!(op, BinaryOp::Eq | BinaryOp::Ne) => None,
                other => other,
            };
            // The literal is more likely to be the mistake than a variable.
            let (first, second) = ((like(left), b, like(right)), (like(right), a, like(left)));
            let (first, second) = if matches!(a.kind, ExprKind::Const(_)) {
                (second, first)
            } else {
                (first, second)
            };
            _ = self.check(first.0, first.1, first.2) || self.check(second.0, second.1, second.2);
        }
        match (op, left, right) {
            (BinaryOp::Sub, _, Some(Time)) => Some(Duration),
            (BinaryOp::Add, _, Some(Time | Unit::LinkTarget)) => right,
            // A warning stops a policy, so it must be certain. The other operand may be a time, or a day since 1970.
            (BinaryOp::Sub, Some(Time), None) if self.plain(b).is_none() => None,
            (_, None, Some(Duration)) if self.plain(a).is_none() => None,
            (_, Some(Duration), None) if self.plain(b).is_none() => None,
            (BinaryOp::Add | BinaryOp::Sub, ..) => left.or(right).filter(|unit| *unit != Path),
            // A plain divisor usually converts to another unit.
            (BinaryOp::Mul, None, unit) | (BinaryOp::Mul, unit, None) => unit,
            _ => None,
        }
    }

    fn compare(&mut self, expected: Option<Unit>, e: &'a Expr) {
        let unit = self.expr(e);
        self.check(expected, e, unit);
    }

    /// Warns if `e`, whose unit is `unit`, does not suit the expected one. Returns whether it did.
    fn check(&mut self, expected: Option<Unit>, e: &Expr, unit: Option<Unit>) -> bool {
        use Unit::{Duration, Mode, Path, Size, Time};
        let text = self.written(e);
        if expected == Some(Path) && self.check_snapshot_path(e) {
            return true;
        }
        let (problem, hint) = match (expected, unit, self.plain(e), &e.kind) {
            (Some(Time | Duration), Some(Size), ..) => (
                "is a size, but is used with a time".to_owned(),
                DURATIONS.to_owned(),
            ),
            (Some(Size), Some(Time | Duration), ..) => (
                "is a time or duration, but is used with a size".to_owned(),
                "sizes are written as 500KB, 100MB or 2GB; m stands for minutes".to_owned(),
            ),
            (Some(Time), Some(Duration), ..) => (
                "is a duration, but is compared with a time".to_owned(),
                format!("times count from 1970; write now() - {text}"),
            ),
            (Some(Time), _, Some(1..EARLIEST_TIME), _) => (
                "is compared with a time, which is in nanoseconds since 1970".to_owned(),
                "write a time as date(\"2026-01-31\") or now() - 30d".to_owned(),
            ),
            (Some(Duration), _, Some(2..SHORTEST_DURATION), _) => {
                ("counts nanoseconds".to_owned(), DURATIONS.to_owned())
            }
            (Some(Mode), _, Some(mode @ 100..=7777), _)
                if !mode.to_string().contains(['8', '9']) && mode.count_ones() > 1 =>
            {
                (
                    format!("is a decimal number, the mode {mode:04o}"),
                    format!("write 0o{mode} or 0o{mode:o}"),
                )
            }
            (Some(Path), _, _, ExprKind::Const(Value::Str(path)))
                if path.first().is_some_and(|first| *first != b'/') =>
            {
                (
                    "is not an absolute path".to_owned(),
                    "paths start with / at the root of the filesystem, not at the mount point"
                        .to_owned(),
                )
            }
            _ => return false,
        };
        self.warn(e, &problem, &hint);
        true
    }

    fn check_snapshot_path(&mut self, e: &Expr) -> bool {
        let ExprKind::Const(Value::Str(path)) = &e.kind else {
            return false;
        };
        let is_in_snapshot = path
            .split(|byte| *byte == b'/')
            .any(|name| name == b".snapshot");
        if is_in_snapshot {
            let hint = "use --at DIR/.snapshot/NAME, and write paths without .snapshot/NAME";
            self.warn(
                e,
                "leads into a snapshot, but queries see only one tree",
                hint,
            );
        }
        is_in_snapshot
    }

    fn warn(&mut self, e: &Expr, problem: &str, hint: &str) {
        let message = format!("`{}` {problem}", self.written(e));
        let warning = Diagnostic::warning(code::DOUBTFUL_VALUE, &e.span, message);
        self.found.push(warning.hint(hint.to_owned()));
    }
}
