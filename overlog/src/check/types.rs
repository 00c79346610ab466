//! Infers the types of variables from their columns and assignments.

use super::join;
use super::scope::{Builder, RAgg, RArg, RAtom, RExpr, RKind, RTerm};
use crate::diag::{Diagnostic, code};
use crate::ir::{self, AggOp, BinaryOp, Column, Expr, Relation, Span, Type, UnaryOp, VarId};
use crate::value::Value;

impl Builder<'_, '_> {
    /// Infers all variable types and reports mismatches.
    pub(super) fn types(&mut self, body: &mut [RTerm]) {
        self.find_named(body);
        self.types_of_atoms(body);
        // Types only narrow, so this converges, usually in a few passes.
        for _ in 0..=self.vars.len() {
            let before: Vec<Type> = self.vars.iter().map(|v| v.ty).collect();
            self.types_of_values(body);
            if self.vars.iter().map(|v| v.ty).eq(before) {
                break;
            }
        }
        self.check_terms(body);
        self.erase_named_in_body(body);
    }

    fn types_of_atoms(&mut self, body: &[RTerm]) {
        for term in body {
            match term {
                RTerm::Atom(atom) | RTerm::Not(atom) => self.types_of_atom(atom),
                RTerm::Agg { body, .. } => self.types_of_atoms(body),
                _ => {}
            }
        }
    }

    fn types_of_atom(&mut self, atom: &RAtom) {
        let relation = self.c.relation(atom.rel).clone();
        for ((arg, span), column) in atom.args.iter().zip(&relation.columns) {
            match arg {
                RArg::Var(var) => self.narrow(*var, column.ty, span),
                RArg::Const(value) if !column.ty.admits(value) => {
                    let message = column_mismatch(&relation, column, &named(value));
                    let mut diag = Diagnostic::error(code::TYPE_OF_ARGUMENT, span, message);
                    diag.hint = self.number_for(value).filter(|_| column.ty == Type::Int);
                    self.c.report(diag);
                }
                _ => {}
            }
        }
    }

    fn types_of_values(&mut self, body: &[RTerm]) {
        for term in body {
            match term {
                RTerm::Assign(var, e) => {
                    let ty = self.type_of(e, false);
                    self.narrow(*var, ty, &e.span);
                }
                RTerm::Unnest {
                    pos: Some(pos),
                    list,
                    ..
                } => self.narrow(*pos, Type::Int, &list.span),
                RTerm::Agg { var, agg, body } => {
                    self.types_of_values(body);
                    let ty = self.type_of_agg(agg, false);
                    self.narrow(*var, ty, &agg.span);
                }
                _ => {}
            }
        }
    }

    fn check_terms(&mut self, body: &[RTerm]) {
        for term in body {
            self.check_named_term(term);
            match term {
                RTerm::Test(e) => self.demand(e, Type::Bool, "a condition"),
                RTerm::Assign(_, e) => {
                    self.type_of(e, true);
                }
                RTerm::Unnest { list, .. } => {
                    self.demand(list, Type::List, "the right side of `in`")
                }
                RTerm::Agg { agg, body, .. } => {
                    self.check_terms(body);
                    self.type_of_agg(agg, true);
                }
                RTerm::Atom(_) | RTerm::Not(_) => {}
            }
        }
    }

    fn demand(&mut self, e: &RExpr, wanted: Type, what: &str) {
        let ty = self.type_of(e, true);
        if join(ty, wanted).is_none() {
            let message = format!("{what} must have type {}, not {}", wanted.name(), ty.name());
            self.c.error(code::TYPE_OF_OPERANDS, &e.span, message);
        }
    }

    /// Unifies a variable's type with `ty`.
    fn narrow(&mut self, var: VarId, ty: Type, span: &Span) {
        let Some(v) = self.vars.get_mut(var.0 as usize) else {
            return;
        };
        match join(v.ty, ty) {
            Some(joined) => v.ty = joined,
            None if v.conflict => {}
            None => {
                v.conflict = true;
                let name = v.shown();
                let message = format!(
                    "{name} has type {} here, but type {} elsewhere in the rule",
                    ty.name(),
                    v.ty.name()
                );
                let mut diag = Diagnostic::error(code::TYPE_OF_VARIABLE, span, message);
                diag.hint = conversion(v.ty, ty).map(str::to_owned);
                self.c.report(diag);
            }
        }
    }

    /// The type of an expression whose operands do not fit.
    fn mismatch(&mut self, report: bool, span: &Span, message: String) -> Type {
        if report {
            self.c.error(code::TYPE_OF_OPERANDS, span, message);
        }
        Type::Any
    }

    /// The type of an expression, `Any` where it is not known.
    pub(super) fn type_of(&mut self, e: &RExpr, report: bool) -> Type {
        match &e.kind {
            RKind::Const(value) => value.ty(),
            RKind::Var(v) => self.vars.get(v.0 as usize).map_or(Type::Any, |v| v.ty),
            RKind::Bad => Type::Any,
            RKind::Unary(op, x) => {
                let ty = self.type_of(x, report);
                match (op, ty) {
                    (UnaryOp::Not, Type::Any | Type::Bool) => Type::Bool,
                    (UnaryOp::Neg, Type::Any | Type::Int | Type::Float) => ty,
                    _ => {
                        let sign = if *op == UnaryOp::Not { '!' } else { '-' };
                        let message = format!("cannot apply `{sign}` to {}", ty.name());
                        self.mismatch(report, &e.span, message)
                    }
                }
            }
            RKind::Binary(op, x, y) => {
                let (a, b) = (self.type_of(x, report), self.type_of(y, report));
                let number = match (&x.kind, &y.kind, a, b) {
                    (RKind::Const(text), _, _, Type::Int)
                    | (_, RKind::Const(text), Type::Int, _) => self.number_for(text),
                    _ => None,
                };
                self.type_of_binary(*op, (a, b), number, &e.span, report)
            }
            RKind::Cond(c, x, y) => {
                let condition = self.type_of(c, report);
                if join(condition, Type::Bool).is_none() {
                    let message =
                        format!("a condition must have type bool, not {}", condition.name());
                    self.mismatch(report, &c.span, message);
                }
                let (a, b) = (self.type_of(x, report), self.type_of(y, report));
                match join(a, b) {
                    // If either branch is `any`, so is the result.
                    Some(_) if a == Type::Any || b == Type::Any => Type::Any,
                    Some(ty) => ty,
                    None => {
                        let message = format!(
                            "the branches of `?` have different types: {} and {}",
                            a.name(),
                            b.name()
                        );
                        self.mismatch(report, &e.span, message)
                    }
                }
            }
            RKind::List(items) => {
                for item in items {
                    self.type_of(item, report);
                }
                Type::List
            }
            RKind::Index(list, at) => {
                let (list_ty, at_ty) = (self.type_of(list, report), self.type_of(at, report));
                if join(list_ty, Type::List).is_none() || join(at_ty, Type::Int).is_none() {
                    let message = format!(
                        "indexing requires a list and an int, not {} and {}",
                        list_ty.name(),
                        at_ty.name()
                    );
                    self.mismatch(report, &e.span, message);
                }
                Type::Any
            }
            RKind::Call(id, args) => self.type_of_call(*id, args, e, report),
            RKind::Record(..) | RKind::Field(..) | RKind::With(..) | RKind::Order(_) => {
                self.type_of_named(e, report)
            }
        }
    }

    /// A hint for a string that stands where an int is needed.
    fn number_for(&self, value: &Value) -> Option<String> {
        let Value::Str(text) = value else {
            return None;
        };
        let has = |name: &str| self.c.host.iter().any(|function| function.name == name);
        let value = crate::value::abbreviated(value);
        match **text {
            [b'0'..=b'9', _, _, _, b'-' | b'/', ..]
            | [_, _, b'.' | b'/', _, _, b'.' | b'/', ..]
                if has("date") =>
            {
                let is_iso = text.len() >= 10 && text.get(4) == Some(&b'-');
                let example = if is_iso { &value } else { "\"2026-01-31\"" };
                Some(format!("a time is an int; write date({example})"))
            }
            [b'0'..=b'9', ..] => Some(
                "write a number without quotes and spaces, as in 100MB, 30d or 0o644".to_owned(),
            ),
            [b'a'..=b'z', ..] if has("user_id") => Some(format!(
                "a user or group is user_id({value}) or group_id({value}); a time is now() - 1d or date(\"2026-01-31\")"
            )),
            _ => None,
        }
    }

    /// `number` is the hint for a comparison with a string.
    fn type_of_binary(
        &mut self,
        op: BinaryOp,
        (a, b): (Type, Type),
        number: Option<String>,
        span: &Span,
        report: bool,
    ) -> Type {
        let joined = join(a, b);
        let fits = match op {
            _ if ir::compares(op) => joined.is_some(),
            BinaryOp::And | BinaryOp::Or => matches!(joined, Some(Type::Bool | Type::Any)),
            BinaryOp::Add => {
                matches!(
                    joined,
                    Some(
                        Type::Any | Type::Int | Type::Float | Type::Str | Type::Bytes | Type::List
                    )
                )
            }
            _ => matches!(joined, Some(Type::Any | Type::Int | Type::Float)),
        };
        if !fits && report {
            let (sign, left, right) = (crate::expr::symbol(op), a.name(), b.name());
            let message = format!("cannot apply `{sign}` to {left} and {right}");
            let mut diag = Diagnostic::error(code::TYPE_OF_OPERANDS, span, message);
            // Strings of digits are not ordered like their numbers, and only `+` applies to strings.
            let is_arithmetic = op != BinaryOp::Add && [a, b].contains(&Type::Int);
            diag.hint = match is_arithmetic && [a, b].contains(&Type::Str) {
                true => number.or_else(|| Some("int(..) converts a string of digits".to_owned())),
                false => conversion(a, b).map(str::to_owned),
            };
            self.c.report(diag);
        }
        match op {
            BinaryOp::Add | BinaryOp::Sub | BinaryOp::Mul | BinaryOp::Div | BinaryOp::Rem => {
                // If one operand is `any`, a successful result has the other operand's type.
                joined.unwrap_or(Type::Any)
            }
            _ => Type::Bool,
        }
    }

    fn type_of_call(&mut self, id: ir::FnId, args: &[RExpr], e: &RExpr, report: bool) -> Type {
        let types: Vec<Type> = args.iter().map(|x| self.type_of(x, report)).collect();
        let Some(function) = self.c.program.functions.get(id.0 as usize).cloned() else {
            return Type::Any;
        };
        for ((wanted, found), arg) in function.args.iter().zip(&types).zip(args) {
            if join(*wanted, *found).is_none() {
                let message = format!(
                    "function {} expects {} here, found {}",
                    function.name,
                    wanted.name(),
                    found.name()
                );
                self.mismatch(report, &arg.span, message);
            }
        }
        match (function.name.as_str(), types.as_slice(), function.result) {
            ("min" | "max", [a, b], Type::Any) => match join(*a, *b) {
                Some(_) if *a == Type::Any || *b == Type::Any => Type::Any,
                Some(ty) => ty,
                None => {
                    let message = format!(
                        "cannot apply {} to {} and {}",
                        function.name,
                        a.name(),
                        b.name()
                    );
                    self.mismatch(report, &e.span, message)
                }
            },
            ("abs", [a], Type::Any) => match a {
                Type::Any | Type::Int | Type::Float => *a,
                _ => {
                    let message = format!("abs expects a number, found {}", a.name());
                    self.mismatch(report, &e.span, message)
                }
            },
            ("size", [a], _) if matches!(a, Type::Bool | Type::Int | Type::Float | Type::Addr) => {
                let message = format!("size expects a list, string or bytes, found {}", a.name());
                self.mismatch(report, &e.span, message);
                Type::Int
            }
            (_, _, result) => result,
        }
    }

    pub(super) fn type_of_agg(&mut self, agg: &RAgg, report: bool) -> Type {
        let types: Vec<Type> = agg.args.iter().map(|x| self.type_of(x, report)).collect();
        let first = types.first().copied().unwrap_or(Type::Any);
        let number = matches!(first, Type::Any | Type::Int | Type::Float);
        match agg.op {
            AggOp::CountAll | AggOp::Count => Type::Int,
            AggOp::Sum | AggOp::Avg if !number => {
                let message = format!("sum and avg expect a number, found {}", first.name());
                self.mismatch(report, &agg.span, message)
            }
            AggOp::Avg => Type::Float,
            AggOp::Sum | AggOp::Min | AggOp::Max | AggOp::Any => first,
            AggOp::ArgMin | AggOp::ArgMax | AggOp::Percentile => {
                types.get(1).copied().unwrap_or(Type::Any)
            }
            AggOp::Top | AggOp::Least if join(first, Type::Int).is_none() => {
                let message = format!(
                    "the first argument of top or least must be an int, not {}",
                    first.name()
                );
                self.mismatch(report, &agg.span, message);
                Type::List
            }
            AggOp::List | AggOp::Set | AggOp::Top | AggOp::Least => Type::List,
        }
    }
}

impl RAgg {
    pub(super) fn lower(&self) -> ir::Aggregate {
        let args = self.args.iter().map(RExpr::lower).collect();
        ir::Aggregate { op: self.op, args }
    }
}

impl RExpr {
    pub(super) fn lower(&self) -> Expr {
        let boxed = |e: &RExpr| Box::new(e.lower());
        match &self.kind {
            RKind::Const(value) => Expr::Const(value.clone().into()),
            RKind::Var(v) => Expr::Var(*v),
            RKind::Unary(op, x) => Expr::Unary(*op, boxed(x)),
            RKind::Binary(op, x, y) => Expr::Binary(*op, boxed(x), boxed(y)),
            RKind::Cond(c, x, y) => Expr::Cond(boxed(c), boxed(x), boxed(y)),
            RKind::List(items) => Expr::List(items.iter().map(RExpr::lower).collect()),
            RKind::Index(list, at) => Expr::Index(boxed(list), boxed(at)),
            RKind::Call(id, args) => Expr::Call(*id, args.iter().map(RExpr::lower).collect()),
            RKind::Record(_, items) => Expr::List(items.iter().map(RExpr::lower).collect()),
            // An error was reported, so nothing ever evaluates this.
            RKind::Bad | RKind::Field(..) | RKind::With(..) | RKind::Order(_) => {
                Expr::Const(Value::Bool(false).into())
            }
        }
    }
}

/// A value with its type, for messages.
pub(super) fn named(value: &Value) -> String {
    format!("{} {}", value.ty().name(), crate::value::abbreviated(value))
}

/// The message for a value that does not fit its column.
pub(super) fn column_mismatch(relation: &Relation, column: &Column, found: &str) -> String {
    let (name, ty) = (&column.name, column.ty.name());
    format!(
        "column {name} of {} expects {ty}, found {found}",
        relation.name
    )
}

/// A hint on converting between two types.
pub(super) fn conversion(a: Type, b: Type) -> Option<&'static str> {
    match (a, b) {
        (Type::Int, Type::Float) | (Type::Float, Type::Int) => Some(
            "numbers are not converted implicitly; use float(..), int(..) or a literal such as 1.0",
        ),
        (Type::Str, Type::Addr) | (Type::Addr, Type::Str) => {
            Some("write an address as @\"host:port\", or convert a string with addr(..)")
        }
        (Type::Str, other) | (other, Type::Str) if other != Type::Str => {
            Some("str(..) converts any value to a string")
        }
        _ => None,
    }
}
