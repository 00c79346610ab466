//! Finds values in a query that have the right type, but the wrong unit or form.
//!
//! Sizes, times, durations and modes are all integers, so the type checker cannot tell them apart. Their units follow from
//! the suffixes of literals and the names of documented columns.

use super::finding::Finding;
use crate::queries::checks::Check;
use crate::queries::descriptions;
use overlog::ast::{
    AggOp, ArgValue, Atom, BinaryOp, Expr, ExprKind, FunctionBody, Item, Rule, Term,
};
use overlog::ir::{Column, Program, Type};
use overlog::parser::{Query, Script};
use overlog::{Function, Value, functions, lexer};
use std::collections::BTreeMap;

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
    /// The name of a `user` or a `group`.
    Account(&'static str),
    /// A size, time or duration as a string.
    Digits,
}

/// `mounts` are the client's mount points that are not also paths of the filesystem.
pub(crate) fn find(
    program: &Program,
    source: u32,
    script: &Script,
    functions: &[Function],
    mounts: &[Vec<u8>],
) -> Vec<Finding> {
    let text = program.sources.get(source as usize);
    let text = text.map_or("", |source| &source.text);
    let in_octal = |zero: overlog::Diagnostic| {
        let digits = text.get(zero.span.range.clone()).unwrap_or_default();
        Finding {
            check: Check::Mode,
            edits: vec![(zero.span.range.clone(), digits.replacen('0', "0o", 1))],
            span: zero.span,
            message: zero.message,
            hint: zero.hint.unwrap_or_default(),
            fact: String::new(),
        }
    };
    let zeros = lexer::leading_zeros(source, text);
    let mut linter = Linter {
        program,
        text,
        functions,
        mounts,
        units: BTreeMap::new(),
        shared: BTreeMap::new(),
        atimes: BTreeMap::new(),
        helpers: BTreeMap::new(),
        found: zeros.into_iter().map(in_octal).collect(),
    };
    // A helper may be used before it is defined.
    for item in script.helpers.iter().chain(&script.helpers) {
        linter.item(item);
    }
    linter.forget_variables();
    match &script.query {
        Query::Atom(atom) => linter.atom(atom),
        Query::Rule(rule) => linter.rule(rule),
        Query::Body(body) => linter.body(body),
    }
    linter.found
}

/// A column's name and unit, and the atom whose `Atime` it depends on.
type ColumnInfo<'a> = (&'a str, Option<Unit>, Option<&'a Atom>);

struct Linter<'a> {
    program: &'a Program,
    text: &'a str,
    functions: &'a [Function],
    mounts: &'a [Vec<u8>],
    /// The variables of the current rule, and `shared`.
    units: BTreeMap<&'a str, Unit>,
    /// Constants and functions.
    shared: BTreeMap<&'a str, Unit>,
    /// The variables of the current rule that depend on the `Atime` of an atom.
    atimes: BTreeMap<&'a str, &'a Atom>,
    helpers: BTreeMap<&'a str, Vec<ColumnInfo<'a>>>,
    found: Vec<Finding>,
}

fn unit_of_column(relation: &str, column: &Column) -> Option<Unit> {
    Some(match column.name.as_str() {
        // The change log also has users that no longer exist.
        "User" if relation == "entry" => Unit::Account("user"),
        "Group" if relation == "entry" => Unit::Account("group"),
        "Size" | "Allocated" | "Bytes" | "HasBytes" | "Length" | "Offset" | "BlockSize"
        | "Capacity" | "Used" | "Free" => Unit::Size,
        "Atime" | "Mtime" | "Ctime" | "Crtime" | "Contents" | "Deleted" | "Since" | "At"
        | "Time" | "Renewed" | "ReadTime" | "LastUse" => Unit::Time,
        "Mode" => Unit::Mode,
        "Path" | "NewPath" => Unit::Path,
        "Parent" | "Resolved" if column.ty == Type::Str => Unit::Path,
        "Target" if column.ty == Type::Str => Unit::LinkTarget,
        _ => return None,
    })
}

impl<'a> Linter<'a> {
    fn forget_variables(&mut self) {
        self.units = self.shared.clone();
        self.atimes.clear();
    }

    fn item(&mut self, item: &'a Item) {
        self.forget_variables();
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
            let (name, unit, value) = match &arg.value {
                ArgValue::Expr(e) | ArgValue::Add(e) => (self.written(e), self.expr(e), Some(e)),
                ArgValue::Agg(agg) => ("", self.aggregate(agg.op, &agg.args), agg.args.last()),
            };
            let atime = unit.and(value).and_then(|e| self.atime_in(e));
            (
                arg.name.as_ref().map_or(name, |name| &name.text),
                unit,
                atime,
            )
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
        let (var, unit, value) = match term {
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
            Term::Assign(var, e) => (var, self.expr(e), Some(e)),
            Term::Agg { var, agg, body } => {
                body.iter().for_each(|term| self.term(term));
                let unit = self.aggregate(agg.op, &agg.args);
                (var, unit, unit.and(agg.args.last()))
            }
        };
        if let Some(atom) = value.and_then(|e| self.atime_in(e)) {
            self.atimes.insert(&var.text, atom);
        }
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
            self.check_path(pattern, name == "glob");
        }
        let columns = self.helpers.get(name).cloned().unwrap_or_else(|| {
            let is_documented = descriptions::all().get(name).is_some_and(|d| d.stable)
                || name.starts_with("trace_");
            let relation = self.program.find(name).filter(|_| is_documented);
            let columns = relation
                .into_iter()
                .flat_map(|rel| &self.program.relation(rel).columns);
            let info = |column: &'a Column| {
                let atime = (column.name == "Atime").then_some(atom);
                (column.name.as_str(), unit_of_column(name, column), atime)
            };
            columns.map(info).collect()
        });
        for (at, arg) in atom.args.iter().enumerate() {
            let column = match &arg.name {
                Some(name) => columns.iter().find(|(column, ..)| *column == name.text),
                None => columns.get(at),
            };
            let ArgValue::Expr(e) = &arg.value else {
                continue;
            };
            let (_, unit, atime) = column.copied().unwrap_or_default();
            if let (ExprKind::Var(var), Some(unit)) = (&e.kind, unit) {
                self.units.entry(var).or_insert(unit);
                self.atimes.extend(atime.map(|atom| (var.as_str(), atom)));
            }
            self.compare(unit, e);
        }
    }

    fn aggregate(&mut self, op: AggOp, args: &'a [Expr]) -> Option<Unit> {
        let unit = args.iter().map(|e| self.expr(e)).fold(None, |_, last| last);
        let keeps_unit = matches!(
            op,
            AggOp::Sum | AggOp::Avg | AggOp::Min | AggOp::Max | AggOp::Any | AggOp::Percentile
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
                    ("now", ..) => {
                        let hint = "add --observer, so that rows come and go as time passes";
                        let problem = "keeps the time at which this subscription started";
                        self.report(Check::Clock, e, problem, hint, None);
                        Some(Unit::Time)
                    }
                    ("date", ..) => Some(Unit::Time),
                    ("user_name", ..) => Some(Unit::Account("user")),
                    ("group_name", ..) => Some(Unit::Account("group")),
                    ("str", _, [Some(Unit::Size | Unit::Time | Unit::Duration)])
                    | ("format_size", ..) => Some(Unit::Digits),
                    ("normalize_path", _, [Some(Unit::LinkTarget)]) => {
                        let hint = "link_target(Path, Target, State, Resolved) tells where each link leads";
                        let problem = "resolves neither .. nor further symbolic links";
                        self.report(Check::Link, e, problem, hint, None);
                        None
                    }
                    (name, [_, (_, pattern)], [Some(Unit::Path), _])
                        if MATCHERS.contains(&name) =>
                    {
                        self.check_path(pattern, name == "glob");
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
        let is_equality = matches!(op, BinaryOp::Eq | BinaryOp::Ne);
        match op {
            BinaryOp::Lt | BinaryOp::Le => self.check_order((a, left), (b, right)),
            BinaryOp::Gt | BinaryOp::Ge => self.check_order((b, right), (a, left)),
            _ => {}
        }
        if is_sum || overlog::ir::compares(op) {
            // What is added to a time is a duration.
            let like = |unit| match unit {
                Some(Time) if is_sum => Some(Duration),
                Some(Path | Unit::Account(_)) if !is_equality => None,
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
            // A finding stops the query, so it must be certain. The other operand may be a time, or a day since 1970.
            (BinaryOp::Sub, Some(Time), None) if self.plain(b).is_none() => None,
            (_, None, Some(Duration)) if self.plain(a).is_none() => None,
            (_, Some(Duration), None) if self.plain(b).is_none() => None,
            (BinaryOp::Add | BinaryOp::Sub, ..) => {
                let is_text = |unit: &Unit| matches!(unit, Path | Unit::Account(_) | Unit::Digits);
                left.or(right).filter(|unit| !is_text(unit))
            }
            // A plain divisor usually converts to another unit.
            (BinaryOp::Mul, None, unit) | (BinaryOp::Mul, unit, None) => unit,
            _ => None,
        }
    }

    fn compare(&mut self, expected: Option<Unit>, e: &'a Expr) {
        let unit = self.expr(e);
        self.check(expected, e, unit);
    }

    fn atime_in(&self, e: &Expr) -> Option<&'a Atom> {
        match &e.kind {
            ExprKind::Var(var) => self.atimes.get(var.as_str()).copied(),
            _ => e.children().into_iter().find_map(|e| self.atime_in(e)),
        }
    }

    /// Checks the operands of `<` and its like.
    fn check_order(&mut self, less: (&Expr, Option<Unit>), greater: (&Expr, Option<Unit>)) {
        for ((e, unit), (other, _)) in [(less, greater), (greater, less)] {
            if let (Some(Unit::Digits), ExprKind::Call(_, args)) = (unit, &e.kind)
                && let [(_, number)] = args.as_slice()
            {
                let value = string(other).map(|text| match is_date(text) {
                    true => format!("date({})", self.written(other)),
                    false => String::from_utf8_lossy(text).replace(' ', ""),
                });
                let problem = "is compared as text, in which \"9\" is greater than \"10\"";
                let hint = "compare the number with a value such as 100MB or date(\"2026-01-31\")";
                let number = value.as_ref().map(|_| self.written(number).to_owned());
                let edits = &mut self.report(Check::Unit, e, problem, hint, number).edits;
                edits.extend(value.map(|value| (other.span.range.clone(), value)));
            }
        }
        let (e, atom, column) = match (self.atime_in(less.0), self.atime_in(greater.0)) {
            (None, Some(atom)) if greater.1 == Some(Unit::Time) => (greater.0, atom, "ReadTime"),
            // A new file has no ReadTime, and must not count as unused.
            (None, Some(atom)) => (greater.0, atom, "LastUse"),
            (Some(atom), None) => (less.0, atom, "LastUse"),
            _ => return,
        };
        let hint =
            "entry has ReadTime, the day of the last read, and LastUse, which also covers changes";
        let problem = "depends on Atime, which most reads do not change";
        let labels = atom.args.iter().filter_map(|arg| arg.name.as_ref());
        let labels = labels.filter(|label| label.text == "Atime" && atom.rel.text == "entry");
        let edits = &mut self.report(Check::Atime, e, problem, hint, None).edits;
        edits.extend(labels.map(|label| (label.span.range.clone(), column.to_owned())));
    }

    /// Reports `e`, whose unit is `unit`, if it does not suit the expected one. Returns whether it did.
    fn check(&mut self, expected: Option<Unit>, e: &Expr, unit: Option<Unit>) -> bool {
        use Unit::{Duration, Mode, Size, Time};
        let text = self.written(e);
        let number = |suffix| text.strip_suffix(suffix)?.parse::<u32>().ok();
        let (problem, hint, fix) = match (expected, unit, self.plain(e)) {
            (Some(Unit::Path), ..) => return self.check_path(e, false),
            (Some(Unit::Account(kind)), ..) => return self.check_account(e, kind),
            (Some(Time), ..) if is_date(text.as_bytes()) => (
                "is a subtraction, not a date",
                "a date needs quotes and date(..)".to_owned(),
                Some(format!("date(\"{text}\")")),
            ),
            (Some(Time | Duration), Some(Size), _) => (
                "is a size, but is used with a time",
                DURATIONS.to_owned(),
                (number("M").filter(|_| expected == Some(Duration)))
                    .map(|months| format!("{}d", u64::from(months) * 30)),
            ),
            (Some(Size), Some(Time | Duration), _) => (
                "is a time or duration, but is used with a size",
                "sizes are written as 500KB, 100MB or 2GB; m stands for minutes".to_owned(),
                number("m").map(|megabytes| format!("{megabytes}MB")),
            ),
            // Seconds or smaller units since 1970.
            (Some(Time), Some(Duration), _)
                if text.ends_with('s')
                    && matches!(e.kind, ExprKind::Const(Value::Int(EARLIEST_TIME..))) =>
            {
                return false;
            }
            (Some(Time), Some(Duration), _) => (
                "is a duration, but is compared with a time",
                "times count from 1970; subtract it from now()".to_owned(),
                Some(match text.contains(['+', '-']) {
                    true => format!("now() - ({text})"),
                    false => format!("now() - {text}"),
                }),
            ),
            (Some(Time), _, Some(time @ 1..EARLIEST_TIME)) => (
                "is compared with a time, which is in nanoseconds since 1970",
                "write a time as date(\"2026-01-31\") or now() - 30d".to_owned(),
                intended_time(time),
            ),
            (Some(Duration), _, Some(seconds @ 2..SHORTEST_DURATION)) => (
                "counts nanoseconds",
                DURATIONS.to_owned(),
                Some(format!("{seconds}s")),
            ),
            (Some(Mode), _, Some(mode @ 100..=7777))
                if !mode.to_string().contains(['8', '9']) && mode.count_ones() > 1 =>
            {
                let problem = format!("is a decimal number, the mode {mode:04o}");
                let hint = format!("write 0o{mode} or 0o{mode:o}");
                self.report(Check::Mode, e, &problem, &hint, Some(format!("0o{mode}")));
                return true;
            }
            _ => return false,
        };
        self.report(Check::Unit, e, problem, &hint, fix);
        true
    }

    fn check_path(&mut self, e: &Expr, is_pattern: bool) -> bool {
        let Some(path) = string(e).filter(|path| !path.is_empty()) else {
            return false;
        };
        let literal = |names: &[&[u8]]| match names {
            [] | [[]] => "\"/\"".to_owned(),
            _ => Value::str(names.join(&b'/')).to_string(),
        };
        let names = Vec::from_iter(path.split(|byte| *byte == b'/'));
        let on_mount = |mount: &Vec<u8>| {
            let rest = path.strip_prefix(mount.as_slice())?;
            matches!(rest, [] | [b'/', ..]).then(|| literal(&[rest]))
        };
        let from_root = "paths start with / at the root of the filesystem, not at the mount point";
        if let Some(fix) = self.mounts.iter().find_map(on_mount) {
            let problem = "starts with a mount point";
            self.report(Check::Path, e, problem, from_root, Some(fix));
        } else if let Some(at) = names.iter().position(|name| *name == b".snapshot") {
            let problem = "leads into a snapshot, but queries see only one tree";
            let hint = "use --at DIR/.snapshot/NAME, and write paths without .snapshot/NAME";
            let parts = names.split_at_checked(at + 2);
            let parts =
                parts.filter(|(top, _)| path.starts_with(b"/") && top.last() != Some(&&[][..]));
            let fix = parts.map(|(top, rest)| literal(&[top.split_at(at).0, rest].concat()));
            let fact = parts.map(|(top, _)| format!("at_snapshot({}); ", literal(top)));
            self.report(Check::Path, e, problem, hint, fix).fact = fact.unwrap_or_default();
        } else if match path {
            [b'/', ..] => false,
            [b'*' | b'?' | b'[' | b'\\', ..] => !is_pattern,
            // The change log shortens long paths.
            _ => !path.starts_with(b"..."),
        } {
            let rest = path.strip_prefix(b"./").unwrap_or(path);
            let fix = literal(&[if is_pattern { b"*" } else { b"" }, rest]);
            self.report(
                Check::Path,
                e,
                "is not an absolute path",
                from_root,
                Some(fix),
            );
        } else {
            return false;
        }
        true
    }

    fn check_account(&mut self, e: &Expr, kind: &str) -> bool {
        let Some(name) = string(e) else {
            return false;
        };
        let call = |suffix: &str, value: Value| {
            let name = format!("{kind}_{suffix}");
            let function = self
                .functions
                .iter()
                .find(|function| function.name == name)?;
            functions::call(function, &[value]).ok()
        };
        let id = str::from_utf8(name).ok().and_then(|id| id.parse().ok());
        let shown = id.and_then(|id| call("name", Value::Int(id)));
        if call("id", Value::str(name)).is_some() || shown == Some(Value::str(name)) {
            return false;
        }
        let lowercase = Value::str(name.to_ascii_lowercase());
        let fix = shown.or_else(|| call("id", lowercase.clone()).map(|_| lowercase));
        let problem = format!("is not the name of a {kind} that the cluster knows");
        let hint =
            format!("`? sys_{kind}(Name);` lists the names; for other {kind}s, use the numeric ID");
        self.report(
            Check::User,
            e,
            &problem,
            &hint,
            fix.map(|name| name.to_string()),
        );
        true
    }

    /// `fix` replaces the expression.
    fn report(
        &mut self,
        check: Check,
        e: &Expr,
        problem: &str,
        hint: &str,
        fix: Option<String>,
    ) -> &mut Finding {
        let message = format!("`{}` {problem}", self.written(e));
        self.found.push_mut(Finding {
            check,
            span: e.span.clone(),
            message,
            hint: hint.to_owned(),
            edits: Vec::from_iter(fix.map(|fix| (e.span.range.clone(), fix))),
            fact: String::new(),
        })
    }
}

fn string(e: &Expr) -> Option<&[u8]> {
    match &e.kind {
        ExprKind::Const(Value::Str(text)) => Some(text),
        _ => None,
    }
}

/// Whether a text starts like `2026-01-31`.
fn is_date(text: &[u8]) -> bool {
    matches!(
        text,
        [
            b'1' | b'2',
            b'0'..=b'9',
            _,
            _,
            b'-',
            b'0' | b'1',
            _,
            b'-',
            ..
        ]
    )
}

/// The time that a year, a date without hyphens, or a count of seconds or smaller units since 1970 stands for.
fn intended_time(number: i64) -> Option<String> {
    Some(match number {
        1970..2262 => format!("date(\"{number}-01-01\")"),
        19_700_101..22_620_101 => format!("date(\"{number}\")"),
        100_000_000..9_000_000_000 => format!("{number}s"),
        100_000_000_000..9_000_000_000_000 => format!("{number}ms"),
        100_000_000_000_000..9_000_000_000_000_000 => format!("{number}us"),
        _ => return None,
    })
}
