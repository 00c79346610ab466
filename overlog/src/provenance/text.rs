//! Formats rows, terms and rules as Overlog.

use super::body::{Body, Goal};
use crate::Prepared;
use crate::expr::{Env, symbol};
use crate::ir::{
    AggOp, Aggregate, Arg, Atom, BinaryOp, Expr, HeadArg, Program, RelId, Rule, Span, Term,
    UnaryOp, VarId,
};

/// Relations with more columns are written with column names.
pub(super) const MAX_POSITIONAL: usize = 4;

pub(super) fn join(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}

/// `file:line` of a statement, and its text preceded by the comment lines directly above it.
pub(super) fn source(program: &Program, span: &Span) -> Option<(String, String)> {
    let source = program.sources.get(span.source as usize)?;
    let before = source.text.get(..span.range.start)?;
    let above = before.rsplit('\n').skip(1).map(str::trim);
    // The comment on a view's declaration also describes the rule that follows it.
    let above = above.skip_while(|line| line.starts_with("view "));
    let mut lines: Vec<_> = above.take_while(|line| line.starts_with("//")).collect();
    lines.reverse();
    lines.push(source.text.get(span.range.clone())?);
    Some((program.location(span)?, lines.join("\n")))
}

/// A query for one atom. If the original query defines the relation, this repeats its definitions.
pub(super) fn query(original: &Prepared, rel: RelId, atom: &str) -> String {
    let (program, span) = (&original.program, &original.rule.span);
    let source = program.sources.get(span.source as usize);
    let source = source.filter(|_| program.relation(rel).span.source == span.source);
    let helpers = source.and_then(|source| source.text.get(..span.range.start));
    format!("{}? {atom};", helpers.unwrap_or_default())
}

pub(super) fn goal(program: &Program, goal: &Goal) -> String {
    let values = goal
        .columns
        .iter()
        .map(|value| Some(value.as_ref()?.to_string()));
    relation(program, goal.rel, values.collect())
}

fn relation(program: &Program, rel: RelId, args: Vec<Option<String>>) -> String {
    let relation = program.relation(rel);
    let args = if args.len() > MAX_POSITIONAL && args.iter().any(Option::is_some) {
        let columns = relation.columns.iter().zip(args);
        join(columns.filter_map(|(column, arg)| Some(format!("{}: {}", column.name, arg?))))
    } else {
        join(
            args.into_iter()
                .map(|arg| arg.unwrap_or_else(|| "_".to_owned())),
        )
    };
    format!("{}({args})", relation.name)
}

pub(super) fn head(program: &Program, rule: &Rule) -> String {
    relation(program, rule.head.rel, head_args(program, rule))
}

fn head_args(program: &Program, rule: &Rule) -> Vec<Option<String>> {
    let unbound = Body::new(rule, &[]);
    let args = rule.head.args.iter().map(|arg| match arg {
        HeadArg::Expr(e) | HeadArg::Add(e) => Some(expr(program, &unbound, e)),
        HeadArg::Agg(agg) => Some(aggregate(program, &unbound, agg)),
        HeadArg::Any => None,
    });
    args.collect()
}

/// The arguments of a rule's head, and its body, as source text with the same meaning.
pub fn rule_parts(program: &Program, rule: &Rule) -> (Vec<String>, String) {
    let mut rule = rule.clone();
    // Inlining repeats names, and the position of an element is printed only if it has one.
    let mut taken = std::collections::BTreeSet::new();
    for (at, var) in rule.vars.iter_mut().enumerate() {
        if var.name.starts_with(['_', '$']) {
            var.name = format!("V{at}");
        }
        while !taken.insert(var.name.clone()) {
            var.name += &format!("_{at}");
        }
    }
    let unbound = Body::new(&rule, &[]);
    let terms = join(rule.body.iter().map(|t| term(program, &unbound, t)));
    let args = head_args(program, &rule).into_iter().flatten();
    (args.collect(), terms)
}

/// Whether a variable was introduced by the checker or stands for a wildcard.
pub(super) fn is_generated(rule: &Rule, var: VarId) -> bool {
    let var = rule.vars.get(var.0 as usize);
    var.is_none_or(|var| var.name.starts_with(['_', '$']))
}

fn name(rule: &Rule, var: VarId) -> String {
    match rule.vars.get(var.0 as usize) {
        None => "_".to_owned(),
        Some(_) if is_generated(rule, var) => format!("V_{}", var.0),
        Some(var) => var.name.replace('.', "_"),
    }
}

fn variable(body: &Body<'_>, var: VarId) -> String {
    body.get(var)
        .map_or_else(|| name(body.rule, var), |value| value.to_string())
}

pub(super) fn bindings(body: &Body<'_>) -> String {
    let vars = (0..).map(VarId).take(body.rule.vars.len());
    let vars = vars.filter(|var| !is_generated(body.rule, *var));
    join(vars.filter_map(|var| Some(format!("{} = {}", name(body.rule, var), body.get(var)?))))
}

pub(super) fn term(program: &Program, scope: &Body<'_>, written: &Term) -> String {
    let assign = |var: VarId| match scope.get(var) {
        Some(value) => format!("{value} =="),
        None => format!("{} :=", name(scope.rule, var)),
    };
    match written {
        Term::Atom(a) => atom(program, scope, a),
        Term::Not(a) => format!("notin {}", atom(program, scope, a)),
        // `Flag, X in L` would be read as a position and an element.
        Term::Test(e @ Expr::Var(var)) if scope.get(*var).is_none() => {
            format!("{} == true", expr(program, scope, e))
        }
        Term::Test(e) => expr(program, scope, e),
        Term::Assign(var, e) => format!("{} {}", assign(*var), operand(program, scope, e, SUM)),
        Term::Unnest { pos, item, list } => {
            let pos = pos.filter(|pos| !is_generated(scope.rule, *pos));
            let vars = pos
                .into_iter()
                .chain([*item])
                .map(|var| variable(scope, var));
            format!("{} in {}", join(vars), expr(program, scope, list))
        }
        Term::Agg {
            var,
            agg,
            body,
            outer,
        } => {
            let inner = scope.nested(&[], outer);
            let terms = join(body.iter().map(|t| term(program, &inner, t)));
            format!(
                "{} {} {{ {terms} }}",
                assign(*var),
                aggregate(program, &inner, agg)
            )
        }
    }
}

fn atom(program: &Program, body: &Body<'_>, atom: &Atom) -> String {
    let args = atom.args.iter().map(|arg| match arg {
        Arg::Var(var) => Some(variable(body, *var)),
        Arg::Const(value) => Some(value.to_string()),
        Arg::Any => None,
    });
    relation(program, atom.rel, args.collect())
}

pub(super) fn aggregate(program: &Program, body: &Body<'_>, agg: &Aggregate) -> String {
    if agg.op == AggOp::CountAll {
        return "count<*>".to_owned();
    }
    let args = join(agg.args.iter().map(|arg| operand(program, body, arg, SUM)));
    format!("{}<{args}>", format!("{:?}", agg.op).to_lowercase())
}

const COMPARISON: u8 = 3;
const SUM: u8 = 4;
const PRIMARY: u8 = 7;

fn precedence(e: &Expr) -> u8 {
    match e {
        Expr::Cond(..) => 0,
        Expr::Binary(BinaryOp::Or, ..) => 1,
        Expr::Binary(BinaryOp::And, ..) => 2,
        Expr::Binary(BinaryOp::Add | BinaryOp::Sub, ..) => SUM,
        Expr::Binary(BinaryOp::Mul | BinaryOp::Div | BinaryOp::Rem, ..) => 5,
        Expr::Binary(..) => COMPARISON,
        Expr::Unary(..) => 6,
        _ => PRIMARY,
    }
}

/// An expression, in parentheses if its precedence is below `least`.
fn operand(program: &Program, body: &Body<'_>, e: &Expr, least: u8) -> String {
    let text = expr(program, body, e);
    if precedence(e) < least {
        format!("({text})")
    } else {
        text
    }
}

fn expr(program: &Program, body: &Body<'_>, e: &Expr) -> String {
    let part = |e, least| operand(program, body, e, least);
    let all = |items: &[Expr]| join(items.iter().map(|item| expr(program, body, item)));
    match e {
        Expr::Const(constant) => constant.value().to_string(),
        Expr::Var(var) => variable(body, *var),
        Expr::Unary(UnaryOp::Not, a) => format!("!{}", part(a, PRIMARY)),
        Expr::Unary(UnaryOp::Neg, a) => format!("-{}", part(a, PRIMARY)),
        Expr::Binary(op, a, b) => {
            let own = precedence(e);
            let left = part(a, own + u8::from(own == COMPARISON));
            format!("{left} {} {}", symbol(*op), part(b, own + 1))
        }
        Expr::Cond(a, b, c) => format!("{} ? {} : {}", part(a, 1), part(b, 1), part(c, 0)),
        Expr::List(items) => format!("[{}]", all(items)),
        Expr::Index(a, b) => format!("{}[{}]", part(a, PRIMARY), part(b, 0)),
        Expr::Call(function, args) => {
            let function = program.functions.get(function.0 as usize);
            format!("{}({})", function.map_or("", |f| &f.name), all(args))
        }
    }
}
