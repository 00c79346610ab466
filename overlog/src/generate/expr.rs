//! Generates code for expressions. An evaluation error bails out with `need!`.

use super::function::Function;
use super::types::{Ty, constant, convert, equal, literal};
use crate::ir::{BinaryOp, Expr, Type, UnaryOp};
use crate::packed;

/// The maximum number of list elements that are split off in one pass.
const MAX_PARTS: usize = 32;

const FLOAT: Ty = Ty::Packed(Type::Float);

impl Function<'_> {
    /// The code for an expression, and its natural representation.
    pub(crate) fn expr(&mut self, e: &Expr) -> (String, Ty) {
        match e {
            Expr::Const(c) => constant(c.packed()),
            Expr::Var(v) => {
                self.wants(v.0 as usize, false);
                (format!("v{}", v.0), self.type_of(v.0 as usize))
            }
            Expr::Unary(UnaryOp::Not, a) => (format!("!{}", self.expr_as(a, Ty::Bool)), Ty::Bool),
            Expr::Unary(UnaryOp::Neg, a) => {
                let a = self.expr_as(a, Ty::Int);
                (format!("need!(i64::checked_neg({a}))"), Ty::Int)
            }
            Expr::Binary(op, a, b) => self.binary(*op, a, b),
            Expr::Cond(c, a, b) => {
                let want = match (self.expr(a).1, self.expr(b).1) {
                    (x, y) if x == y => x,
                    _ => Ty::ANY,
                };
                (self.choice(c, a, b, want), want)
            }
            Expr::List(items) => self.list(items),
            Expr::Index(list, at) => {
                if let (Expr::Var(v), Expr::Const(at)) = (&**list, &**at)
                    && let Some(at) = packed::unpack_int(at.packed())
                    && let Ok(at @ ..MAX_PARTS) = usize::try_from(at)
                    && matches!(self.type_of(v.0 as usize), Ty::Packed(_))
                    && self.has_parts(v.0 as usize, at + 1)
                {
                    return (format!("element!(l{}, {at})", v.0), Ty::ANY);
                }
                let (list, at) = (self.expr_as(list, Ty::LIST), self.expr_as(at, Ty::Int));
                (format!("need!(nth({list}, {at}))"), Ty::ANY)
            }
            Expr::Call(id, args) => self.call(id.0 as usize, args),
        }
    }

    /// The code for an expression in a given representation, with a runtime type check if necessary.
    pub(crate) fn expr_as(&mut self, e: &Expr, want: Ty) -> String {
        if let (Expr::Cond(c, a, b), Ty::Packed(_)) = (e, want) {
            return self.choice(c, a, b, want);
        }
        if let (Expr::Const(c), Ty::Packed(_)) = (e, want) {
            let have = packed::type_of(c.packed()).unwrap_or(Type::Any);
            return convert(literal(c.packed()), Ty::Packed(have), want);
        }
        if let (Expr::Var(v), Ty::ANY) = (e, want) {
            self.wants(v.0 as usize, true);
            return convert(format!("v{}", v.0), self.type_of(v.0 as usize), want);
        }
        let (value, have) = self.expr(e);
        convert(value, have, want)
    }

    fn choice(&mut self, c: &Expr, a: &Expr, b: &Expr, want: Ty) -> String {
        let c = self.expr_as(c, Ty::Bool);
        let (a, b) = (self.expr_as(a, want), self.expr_as(b, want));
        format!("(if {c} {{ {a} }} else {{ {b} }})")
    }

    fn binary(&mut self, op: BinaryOp, a: &Expr, b: &Expr) -> (String, Ty) {
        let sign = match op {
            BinaryOp::And | BinaryOp::Or => {
                let sign = if op == BinaryOp::And { "&&" } else { "||" };
                let (a, b) = (self.expr_as(a, Ty::Bool), self.expr_as(b, Ty::Bool));
                return (format!("({a} {sign} {b})"), Ty::Bool);
            }
            BinaryOp::Eq | BinaryOp::Ne => {
                let ((a, ta), (b, tb)) = (self.expr(a), self.expr(b));
                let equal = equal(&a, ta, &b, tb);
                let not = if op == BinaryOp::Ne { "!" } else { "" };
                return (format!("{not}({equal})"), Ty::Bool);
            }
            BinaryOp::Lt => "<",
            BinaryOp::Le => "<=",
            BinaryOp::Gt => ">",
            BinaryOp::Ge => ">=",
            _ => return self.arithmetic(op, a, b),
        };
        let ((x, tx), (y, ty)) = (self.expr(a), self.expr(b));
        if tx == ty && !matches!(tx, Ty::Packed(_)) {
            return (format!("({x} {sign} {y})"), Ty::Bool);
        }
        let (x, y) = (convert(x, tx, Ty::ANY), convert(y, ty, Ty::ANY));
        (format!("({x} {sign} {y})"), Ty::Bool)
    }

    fn arithmetic(&mut self, op: BinaryOp, a: &Expr, b: &Expr) -> (String, Ty) {
        let ((x, tx), (y, ty)) = (self.expr(a), self.expr(b));
        if [tx, ty].contains(&FLOAT) {
            let (x, y) = (convert(x, tx, Ty::ANY), convert(y, ty, Ty::ANY));
            let value = format!("need!(t.arithmetic(overlog::ir::BinaryOp::{op:?}, {x}, {y}))");
            return (convert(value, Ty::ANY, FLOAT), FLOAT);
        }
        if op == BinaryOp::Add && tx != Ty::Int && ty != Ty::Int {
            let known = match (tx, ty) {
                (Ty::Packed(Type::Any), t) | (t, _) => t,
            };
            let (x, y) = (convert(x, tx, Ty::ANY), convert(y, ty, Ty::ANY));
            return (format!("need!(t.add({x}, {y}))"), known);
        }
        let (x, y) = (convert(x, tx, Ty::Int), convert(y, ty, Ty::Int));
        let name = match op {
            BinaryOp::Add => "add",
            BinaryOp::Sub => "sub",
            BinaryOp::Mul => "mul",
            BinaryOp::Div => "div",
            _ => "rem",
        };
        (format!("need!(i64::checked_{name}({x}, {y}))"), Ty::Int)
    }

    fn list(&mut self, items: &[Expr]) -> (String, Ty) {
        let mut out = format!("{{ let mut w = t.list({}); ", 10 * items.len() + 16);
        let items = Vec::from_iter(items.iter().map(|item| (item, self.run_of(item))));
        // Adjacent columns of a row are copied at once.
        for adjacent in
            items.chunk_by(|(_, a), (_, b)| a.is_some_and(|(run, at)| *b == Some((run, at + 1))))
        {
            for (item, _) in adjacent {
                if let Expr::Var(v) = item {
                    self.wants(v.0 as usize, true);
                }
            }
            let value = match adjacent {
                [(_, Some((run, from))), _, ..] => {
                    let to = from + adjacent.len() - 1;
                    format!("adjacent(s{run}, m{run}[{from}], m{run}[{to}])")
                }
                [(Expr::Var(v), _)] => format!("v{}", v.0),
                [(item, _), ..] => self.expr(item).0,
                [] => continue,
            };
            out += &format!("w.pack({value}); ");
        }
        (out + "w.end_list(); w.end() }", Ty::LIST)
    }

    fn call(&mut self, id: usize, args: &[Expr]) -> (String, Ty) {
        let Some(function) = self.plans.program.functions.get(id) else {
            return ("return None".to_string(), Ty::ANY);
        };
        let result = Ty::of(function.result);
        match (function.name.as_str(), args) {
            ("size", [Expr::Var(v)])
                if matches!(self.type_of(v.0 as usize), Ty::Packed(_))
                    && self.has_parts(v.0 as usize, 0) =>
            {
                (format!("need!(l{}.size())", v.0), Ty::Int)
            }
            ("size", [a]) => (
                format!("need!(size({}))", self.expr_as(a, Ty::ANY)),
                Ty::Int,
            ),
            ("contains", [Expr::List(items), x]) if items.iter().all(is_constant) => {
                self.one_of(items.iter().filter_map(packed_constant), x)
            }
            ("contains", [Expr::Const(c), x]) if packed::is_list(c.packed()) => {
                self.one_of(packed::list_items(c.packed()), x)
            }
            ("contains", [a, b]) => {
                let (a, b) = (self.expr_as(a, Ty::ANY), self.expr_as(b, Ty::ANY));
                (format!("need!(contains({a}, {b}))"), Ty::Bool)
            }
            ("head", [a]) => (
                format!("need!(head({}))", self.expr_as(a, Ty::ANY)),
                Ty::ANY,
            ),
            ("tail", [a]) => {
                let a = self.expr_as(a, Ty::ANY);
                (format!("need!(tail(t.arena, {a}))"), Ty::LIST)
            }
            ("band" | "bor" | "bxor", [a, b]) => {
                let sign = match function.name.as_str() {
                    "band" => "&",
                    "bor" => "|",
                    _ => "^",
                };
                let (a, b) = (self.expr_as(a, Ty::Int), self.expr_as(b, Ty::Int));
                (format!("({a} {sign} {b})"), Ty::Int)
            }
            (name @ ("shl" | "shr"), [a, b]) => {
                let (a, b) = (self.expr_as(a, Ty::Int), self.expr_as(b, Ty::Int));
                (format!("need!({name}({a}, {b}))"), Ty::Int)
            }
            ("min" | "max", [a, b]) => {
                let ((x, tx), (y, ty)) = (self.expr(a), self.expr(b));
                let want = if tx == ty { tx } else { Ty::ANY };
                let (x, y) = (convert(x, tx, want), convert(y, ty, want));
                (format!("Ord::{}({x}, {y})", function.name), want)
            }
            _ => {
                let args: Vec<String> = args.iter().map(|a| self.expr_as(a, Ty::ANY)).collect();
                let value = format!("need!(t.call({id}, &[{}]))", args.join(", "));
                (convert(value, Ty::ANY, result), result)
            }
        }
    }

    /// `contains` of a constant list.
    fn one_of<'b>(&mut self, items: impl Iterator<Item = &'b [u8]>, x: &Expr) -> (String, Ty) {
        let (value, ty) = self.expr(x);
        let tests: Vec<String> = items
            .map(|item| {
                let (item, of) = constant(item);
                equal("x", ty, &item, of)
            })
            .collect();
        if tests.is_empty() {
            return ("false".to_string(), Ty::Bool);
        }
        let tests = tests.join(" || ");
        (format!("{{ let x = {value}; {tests} }}"), Ty::Bool)
    }
}

fn is_constant(e: &Expr) -> bool {
    matches!(e, Expr::Const(_))
}

fn packed_constant(e: &Expr) -> Option<&[u8]> {
    match e {
        Expr::Const(c) => Some(c.packed()),
        _ => None,
    }
}
