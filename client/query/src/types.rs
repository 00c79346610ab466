//! The types of the values that a checked rule derives.

use overlog::ir::{AggOp, Arg, BinaryOp, Expr, HeadArg, Program, Rule, Type, compares};
use overlog::visit::atoms;

/// The type of each column of a rule's head if it is evident, or else `Any`.
pub fn column_types(program: &Program, rule: &Rule) -> Vec<Type> {
    let of = |e: Option<&Expr>| e.map_or(Type::Any, |e| type_of(program, rule, e));
    let column = |arg: &HeadArg| match arg {
        HeadArg::Expr(e) | HeadArg::Add(e) => of(Some(e)),
        HeadArg::Any => Type::Any,
        HeadArg::Agg(agg) => match agg.op {
            AggOp::CountAll | AggOp::Count => Type::Int,
            AggOp::Avg => Type::Float,
            AggOp::Sum | AggOp::Min | AggOp::Max | AggOp::Any => of(agg.args.first()),
            AggOp::ArgMin | AggOp::ArgMax | AggOp::Percentile => of(agg.args.get(1)),
            AggOp::List | AggOp::Set | AggOp::Top | AggOp::Least => Type::List,
        },
    };
    rule.head.args.iter().map(column).collect()
}

fn type_of(program: &Program, rule: &Rule, e: &Expr) -> Type {
    let both = |a, b| Some(type_of(program, rule, a)).filter(|ty| *ty == type_of(program, rule, b));
    let known = match e {
        Expr::Const(constant) => [Type::Int, Type::Float, Type::Str, Type::Bool, Type::List]
            .into_iter()
            .find(|ty| ty.admits(constant.value())),
        Expr::Var(var) => {
            let columns = atoms(&rule.body)
                .flat_map(|atom| atom.args.iter().zip(&program.relation(atom.rel).columns));
            let own = columns.filter(|(arg, _)| matches!(arg, Arg::Var(other) if other == var));
            let declared = rule.vars.get(var.0 as usize).map(|var| var.ty);
            own.map(|(_, column)| column.ty)
                .chain(declared)
                .find(|ty| *ty != Type::Any)
        }
        Expr::Call(id, args) => {
            let function = program.functions.get(id.0 as usize);
            match (function.map(|f| f.name.as_str()), args.as_slice()) {
                (Some("min" | "max"), [a, b]) => both(a, b),
                (Some("abs"), [a]) => both(a, a),
                _ => function.map(|function| function.result),
            }
        }
        Expr::Binary(op, ..) if compares(*op) || matches!(op, BinaryOp::And | BinaryOp::Or) => {
            Some(Type::Bool)
        }
        Expr::Binary(_, a, b) | Expr::Cond(_, a, b) => both(a, b),
        Expr::Unary(_, a) => both(a, a),
        Expr::List(_) => Some(Type::List),
        Expr::Index(..) => None,
    };
    known.unwrap_or(Type::Any)
}
