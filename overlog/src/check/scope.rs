//! Resolves the variables, columns and functions of a rule.
//!
//! A variable belongs to the outermost body that binds it with a positive term or `:=`. If no body binds it, it is
//! existential under `notin` and an error elsewhere.

use super::Checker;
use crate::ast::{self, ArgValue, Expr, ExprKind, Ident, Term};
use crate::definitions::Named;
use crate::diag::{Diagnostic, code};
use crate::expr::{NoVars, eval};
use crate::ir::{AggOp, BinaryOp, FnId, RelId, Span, Type, UnaryOp, VarId};
use crate::parser::is_variable;
use crate::value::Value;
use std::collections::{BTreeMap, BTreeSet};

/// An expression with its names resolved.
#[derive(Clone)]
pub(super) struct RExpr {
    pub(super) kind: RKind,
    pub(super) span: Span,
}

#[derive(Clone)]
pub(super) enum RKind {
    Const(Value),
    Var(VarId),
    Unary(UnaryOp, Box<RExpr>),
    Binary(BinaryOp, Box<RExpr>, Box<RExpr>),
    Cond(Box<RExpr>, Box<RExpr>, Box<RExpr>),
    List(Vec<RExpr>),
    Index(Box<RExpr>, Box<RExpr>),
    Call(FnId, Vec<RExpr>),
    // `named` lowers the next four variants after type inference.
    Record(usize, Vec<RExpr>),
    Field(Box<RExpr>, Ident),
    With(Box<RExpr>, Vec<(Ident, RExpr)>),
    /// `order(W)`
    Order(Box<RExpr>),
    /// A placeholder for an expression whose error was already reported.
    Bad,
}

impl RExpr {
    pub(super) fn new(kind: RKind, span: &Span) -> RExpr {
        RExpr {
            kind,
            span: span.clone(),
        }
    }

    pub(super) fn children(&self) -> Vec<&RExpr> {
        use RKind as K;
        match &self.kind {
            K::Const(_) | K::Var(_) | K::Bad => Vec::new(),
            K::Unary(_, x) | K::Field(x, _) | K::Order(x) => vec![x],
            K::Binary(_, x, y) | K::Index(x, y) => vec![x, y],
            K::Cond(c, x, y) => vec![c, x, y],
            K::List(items) | K::Call(_, items) | K::Record(_, items) => items.iter().collect(),
            K::With(x, fields) => {
                let fields = fields.iter().map(|(_, x)| x);
                std::iter::once(&**x).chain(fields).collect()
            }
        }
    }

    pub(super) fn children_mut(&mut self) -> Vec<&mut RExpr> {
        use RKind as K;
        match &mut self.kind {
            K::Const(_) | K::Var(_) | K::Bad => Vec::new(),
            K::Unary(_, x) | K::Field(x, _) | K::Order(x) => vec![x],
            K::Binary(_, x, y) | K::Index(x, y) => vec![x, y],
            K::Cond(c, x, y) => vec![c, x, y],
            K::List(items) | K::Call(_, items) | K::Record(_, items) => items.iter_mut().collect(),
            K::With(x, fields) => {
                let fields = fields.iter_mut().map(|(_, x)| x);
                std::iter::once(&mut **x).chain(fields).collect()
            }
        }
    }

    pub(super) fn calls(&self) -> bool {
        matches!(self.kind, RKind::Call(..)) || self.children().into_iter().any(RExpr::calls)
    }

    pub(super) fn is_constant(&self) -> bool {
        match &self.kind {
            RKind::Var(_) | RKind::Bad => false,
            _ => self.children().into_iter().all(RExpr::is_constant),
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum RArg {
    Var(VarId),
    Const(Value),
    Any,
}

pub(super) struct RAtom {
    pub(super) rel: RelId,
    pub(super) args: Vec<(RArg, Span)>,
    pub(super) span: Span,
}

pub(super) struct RAgg {
    pub(super) op: AggOp,
    pub(super) args: Vec<RExpr>,
    pub(super) span: Span,
}

pub(super) enum RTerm {
    Atom(RAtom),
    Not(RAtom),
    Test(RExpr),
    Assign(VarId, RExpr),
    Unnest {
        pos: Option<VarId>,
        item: VarId,
        list: RExpr,
    },
    Agg {
        var: VarId,
        agg: RAgg,
        body: Vec<RTerm>,
    },
}

pub(super) struct RVar {
    pub(super) name: String,
    pub(super) ty: Type,
    /// Its enumeration or record type.
    pub(super) named: Option<Named>,
    pub(super) depth: usize,
    /// Its first use.
    pub(super) span: Span,
    /// A conflict of types was reported.
    pub(super) conflict: bool,
}

impl RVar {
    /// Its name in a message.
    pub(super) fn shown(&self) -> &str {
        if self.name.starts_with('_') {
            "this value"
        } else {
            &self.name
        }
    }
}

#[derive(Default)]
struct Scope {
    binders: BTreeSet<String>,
    vars: BTreeMap<String, VarId>,
}

pub(super) struct Builder<'c, 'a> {
    pub(super) c: &'c mut Checker<'a>,
    pub(super) vars: Vec<RVar>,
    scopes: Vec<Scope>,
    /// The one location of the body's located terms.
    pub(super) location: Option<RArg>,
    unbound: BTreeSet<String>,
    /// Names that only nested bodies bind, for a hint.
    inner: BTreeSet<String>,
    /// A function is being checked without a call, so its parameter types are unknown.
    pub(super) general: bool,
}

impl<'c, 'a> Builder<'c, 'a> {
    pub(super) fn new(c: &'c mut Checker<'a>) -> Builder<'c, 'a> {
        let (unbound, inner) = (BTreeSet::new(), BTreeSet::new());
        Builder {
            c,
            vars: Vec::new(),
            scopes: Vec::new(),
            location: None,
            unbound,
            inner,
            general: false,
        }
    }

    /// Opens a body's scope and resolves its terms. The caller closes it.
    pub(super) fn open_body(&mut self, terms: &[Term]) -> Vec<RTerm> {
        self.open_function(terms, &[])
    }

    /// Like `open_body`, with `params` already bound.
    pub(super) fn open_function(&mut self, terms: &[Term], params: &[String]) -> Vec<RTerm> {
        let mut scope = Scope::default();
        scope.binders.extend(params.iter().cloned());
        for term in terms {
            self.binders(term, &mut scope.binders);
        }
        let terms = self.mark_patterns(terms, &mut scope.binders);
        self.scopes.push(scope);
        let mut out = Vec::new();
        for term in &terms {
            self.term(term, &mut out);
        }
        out
    }

    fn close_body(&mut self) {
        if let Some(scope) = self.scopes.pop() {
            self.inner.extend(scope.binders);
        }
    }

    /// Names that a term binds in its own body.
    fn binders(&self, term: &Term, out: &mut BTreeSet<String>) {
        let mut add = |e: &ast::Expr| out.extend(e.variable().map(str::to_owned));
        match term {
            Term::Atom(atom) if self.as_test(atom).is_none() => atom.exprs().for_each(add),
            Term::Assign(var, _) | Term::Agg { var, .. } => {
                out.insert(var.text.clone());
            }
            Term::Unnest { pos, item, .. } => {
                add(item);
                out.extend(pos.iter().map(|p| p.text.clone()));
            }
            // A match without a pattern binds an inlined parameter.
            Term::Match(pattern, e) if !is_list(pattern) => add(e),
            Term::Atom(_) | Term::Not(_) | Term::Test(_) | Term::Match(..) => {}
        }
    }

    /// Whether an enclosing body binds this name.
    pub(super) fn bound_outside(&self, name: &str) -> bool {
        self.scopes.iter().any(|s| s.binders.contains(name))
    }

    /// Reinterprets an atom such as `starts_with(P, "/a")` as a function call.
    pub(super) fn as_test(&self, atom: &ast::Atom) -> Option<ast::Expr> {
        let name = &atom.rel.text;
        if atom.edge.is_some() || self.c.names.contains_key(name) || !self.c.is_function(name) {
            return None;
        }
        let args: Option<Vec<_>> = atom
            .args
            .iter()
            .map(|arg| match &arg.value {
                ArgValue::Expr(e) if arg.name.is_none() && !arg.at => Some((None, e.clone())),
                _ => None,
            })
            .collect();
        let call = ExprKind::Call(atom.rel.clone(), args?);
        Some(ast::Expr::new(call, &atom.span))
    }

    fn new_var(&mut self, name: String, depth: usize, span: &Span) -> VarId {
        let id = VarId(u32::try_from(self.vars.len()).unwrap_or(u32::MAX));
        self.vars.push(RVar {
            // Inlining renamed `M` to `M.3`.
            name: plain(&name).to_owned(),
            ty: Type::Any,
            named: None,
            depth,
            span: span.clone(),
            conflict: false,
        });
        id
    }

    fn depth(&self) -> usize {
        self.scopes.len().saturating_sub(1)
    }

    /// Creates an anonymous variable in the innermost scope.
    pub(super) fn fresh(&mut self, span: &Span) -> VarId {
        let name = format!("_{}", self.vars.len());
        self.new_var(name, self.depth(), span)
    }

    pub(super) fn lookup(&mut self, name: &str, span: &Span) -> Option<VarId> {
        let depth = self.scopes.iter().position(|s| s.binders.contains(name))?;
        if let Some(id) = self.scopes.get(depth).and_then(|s| s.vars.get(name)) {
            return Some(*id);
        }
        let id = self.new_var(name.to_owned(), depth, span);
        if let Some(scope) = self.scopes.get_mut(depth) {
            scope.vars.insert(name.to_owned(), id);
        }
        Some(id)
    }

    pub(super) fn report_unbound(&mut self, name: &str, span: &Span) {
        if !self.unbound.insert(name.to_owned()) {
            return;
        }
        let inside = self.inner.contains(name);
        let name = plain(name);
        let hint = if inside {
            format!(
                "{name} is bound only inside an aggregate's braces and is not visible outside them"
            )
        } else {
            format!(
                "use it as an argument of a relation that is not negated, or assign it: {name} := .."
            )
        };
        self.c.hinted(
            code::UNBOUND,
            span,
            format!("variable {name} is not bound"),
            hint,
        );
    }

    /// The variable that a term assigns.
    fn target(&mut self, name: &Ident) -> VarId {
        if name.text == "_" {
            self.c.error(
                code::WILDCARD,
                &name.span,
                "cannot assign to the wildcard `_`",
            );
        } else if !is_variable(&name.text) {
            let message = format!("`{}` is not a variable", name.text);
            self.c.hinted(
                code::BARE_NAME,
                &name.span,
                message,
                "a variable must start with an uppercase letter or _",
            );
        }
        match self.lookup(&name.text, &name.span) {
            Some(id) => id,
            None => self.fresh(&name.span),
        }
    }

    fn term(&mut self, term: &Term, out: &mut Vec<RTerm>) {
        match term {
            Term::Atom(atom) => match self.as_test(atom) {
                Some(test) => {
                    let test = self.expr(&test);
                    out.push(RTerm::Test(test));
                }
                None => {
                    if let Some(atom) = self.atom(atom, false, out) {
                        out.push(RTerm::Atom(atom));
                    }
                }
            },
            Term::Not(atom) if self.as_test(atom).is_some() => {
                let test = self.as_test(atom).map(|test| self.expr(&test));
                let not = |test| RKind::Unary(UnaryOp::Not, Box::new(test));
                out.extend(test.map(|test| RTerm::Test(RExpr::new(not(test), &atom.span))));
            }
            Term::Not(atom) if atom.exprs().any(is_pattern) || self.repeats_existential(atom) => {
                self.not_as_count(atom, out);
            }
            Term::Not(atom) => {
                if let Some(atom) = self.atom(atom, true, out) {
                    out.push(RTerm::Not(atom));
                }
            }
            Term::Test(e) => {
                let e = self.expr(e);
                out.push(RTerm::Test(e));
            }
            Term::Assign(var, e) => {
                let var = self.target(var);
                let e = self.expr(e);
                out.push(RTerm::Assign(var, e));
            }
            Term::Match(pattern, e) => self.matching(pattern, e, out),
            Term::Unnest { pos, item, list } => {
                let pos = pos
                    .as_ref()
                    .filter(|p| p.text != "_")
                    .map(|p| self.target(p));
                let item = self.item(item, out);
                let list = self.expr(list);
                out.push(RTerm::Unnest { pos, item, list });
            }
            Term::Agg { var, agg, body } => {
                let var = self.target(var);
                self.aggregate(var, agg, body, out);
            }
        }
    }

    fn aggregate(&mut self, var: VarId, agg: &ast::Agg, body: &[Term], out: &mut Vec<RTerm>) {
        let body = self.open_body(body);
        let agg = self.agg(agg);
        self.close_body();
        out.push(RTerm::Agg { var, agg, body });
    }

    /// The element of an unnested list: a variable, or an expression that it must equal.
    fn item(&mut self, item: &ast::Expr, out: &mut Vec<RTerm>) -> VarId {
        match &item.kind {
            ExprKind::Any => self.fresh(&item.span),
            ExprKind::Var(name) => match self.lookup(name, &item.span) {
                Some(id) => id,
                None => self.fresh(&item.span),
            },
            ExprKind::Pattern(pattern, _) => {
                let var = self.fresh(&item.span);
                self.destructure(var, pattern, false, out);
                var
            }
            _ => {
                let e = self.expr(item);
                let var = self.fresh(&item.span);
                out.push(RTerm::Assign(var, e));
                var
            }
        }
    }

    /// Detects `notin p(X, X)` with an existential `X`, which wildcards cannot express.
    fn repeats_existential(&mut self, atom: &ast::Atom) -> bool {
        let mut seen = BTreeSet::new();
        let mut names = atom.exprs().filter_map(Expr::variable);
        names.any(|name| !self.bound_outside(name) && !seen.insert(name))
    }

    /// Lowers `notin p(X, X)` to `N := count<*> { p(X, X) }, N == 0`.
    fn not_as_count(&mut self, atom: &ast::Atom, out: &mut Vec<RTerm>) {
        let span = &atom.span;
        let var = self.fresh(span);
        let agg = ast::Agg {
            op: AggOp::CountAll,
            args: Vec::new(),
            span: span.clone(),
        };
        self.aggregate(var, &agg, &[Term::Atom(atom.clone())], out);
        let side = |kind| Box::new(RExpr::new(kind, span));
        let kind = RKind::Binary(
            BinaryOp::Eq,
            side(RKind::Var(var)),
            side(RKind::Const(Value::Int(0))),
        );
        out.push(RTerm::Test(RExpr::new(kind, span)));
    }

    fn atom(&mut self, atom: &ast::Atom, negated: bool, out: &mut Vec<RTerm>) -> Option<RAtom> {
        let Some(rel) = self.c.resolve(atom) else {
            // Check the arguments anyway, to report their errors too.
            for e in atom.exprs().filter(|_| !negated) {
                self.argument(e, None, negated, out);
            }
            return None;
        };
        let by_column = self.columns(rel, atom, true)?;
        let mut args = Vec::new();
        for (at, arg) in by_column.into_iter().enumerate() {
            let Some(arg) = arg else {
                args.push((RArg::Any, atom.span.clone()));
                continue;
            };
            let value = match &arg.value {
                ArgValue::Expr(e) => self.argument(e, Some((rel, at)), negated, out),
                ArgValue::Agg(agg) => {
                    let hint = "put the aggregate in the head, or write N := count<X> { terms }";
                    self.c.hinted(
                        code::MISPLACED_AGGREGATE,
                        &agg.span,
                        "an aggregate cannot be an argument of a relation in the body",
                        hint,
                    );
                    RArg::Any
                }
                ArgValue::Add(_) => {
                    self.c.error(
                        code::BAD_UPDATE,
                        &arg.span,
                        "`+=` is allowed only in the head of an update rule",
                    );
                    RArg::Any
                }
            };
            args.push((value, arg.span.clone()));
        }
        let resolved = RAtom {
            rel,
            args,
            span: atom.span.clone(),
        };
        self.locate(&resolved);
        Some(resolved)
    }

    /// Checks that all located terms of a body have the same location.
    fn locate(&mut self, atom: &RAtom) {
        let Some(at) = self.c.relation(atom.rel).location else {
            return;
        };
        let Some((arg, span)) = atom.args.get(at).filter(|(arg, _)| *arg != RArg::Any) else {
            return;
        };
        match &self.location {
            None => self.location = Some(arg.clone()),
            Some(first) if first == arg => {}
            Some(_) => {
                let hint =
                    "a body is evaluated on one node; use a message to get data from another";
                self.c.hinted(
                    code::TWO_LOCATIONS,
                    span,
                    "this term has a different location than the preceding terms",
                    hint,
                );
            }
        }
    }

    fn argument(
        &mut self,
        e: &ast::Expr,
        column: Option<(RelId, usize)>,
        negated: bool,
        out: &mut Vec<RTerm>,
    ) -> RArg {
        match &e.kind {
            ExprKind::Any => return RArg::Any,
            ExprKind::Var(name) => {
                return match self.lookup(name, &e.span) {
                    Some(id) => RArg::Var(id),
                    None if negated => RArg::Any,
                    None => {
                        self.report_unbound(name, &e.span);
                        RArg::Any
                    }
                };
            }
            ExprKind::Pattern(pattern, both) => {
                let var = self.pattern_argument(pattern, column, out);
                if let (RArg::Var(var), true) = (&var, both) {
                    let value = self.expr(pattern);
                    out.push(RTerm::Assign(*var, value));
                }
                return var;
            }
            _ => {}
        }
        let resolved = self.expr(e);
        // A query's calls are deferred to run time, where they count against its budget.
        if resolved.is_constant() && !(self.c.query && resolved.calls()) {
            return match (self.constant(&resolved), column) {
                (Some(value), Some((rel, at))) => RArg::Const(self.c.coerce(rel, at, value)),
                (Some(value), None) => RArg::Const(value),
                (None, _) => RArg::Any,
            };
        }
        if matches!(resolved.kind, RKind::Bad) {
            return RArg::Any;
        }
        let var = self.fresh(&e.span);
        out.push(RTerm::Assign(var, resolved));
        RArg::Var(var)
    }

    /// Evaluates a constant expression, or reports why it fails.
    pub(super) fn constant(&mut self, e: &RExpr) -> Option<Value> {
        if let RKind::Const(value) = &e.kind {
            return Some(value.clone());
        }
        let mut e = e.clone();
        self.check_named(&e);
        self.erase_named(&mut e);
        self.evaluate_calls(&mut e)?;
        match eval(&e.lower(), &NoVars, &self.c.program.functions) {
            Ok(value) => Some(value),
            Err(why) => {
                self.c.error(
                    code::CONSTANT_FAILS,
                    &e.span,
                    format!("cannot evaluate constant: {why}"),
                );
                None
            }
        }
    }

    pub(super) fn agg(&mut self, agg: &ast::Agg) -> RAgg {
        let args = agg.args.iter().map(|e| self.expr(e)).collect();
        RAgg {
            op: agg.op,
            args,
            span: agg.span.clone(),
        }
    }

    pub(super) fn expr(&mut self, e: &ast::Expr) -> RExpr {
        let kind = match &e.kind {
            ExprKind::Const(value) => RKind::Const(value.clone()),
            ExprKind::Any => {
                self.c.hinted(
                    code::WILDCARD,
                    &e.span,
                    "the wildcard `_` cannot be used as a value",
                    "use a named variable",
                );
                RKind::Bad
            }
            ExprKind::Var(name) => match self.lookup(name, &e.span) {
                Some(id) => RKind::Var(id),
                None => {
                    self.report_unbound(name, &e.span);
                    RKind::Bad
                }
            },
            ExprKind::Unary(op, x) => RKind::Unary(*op, Box::new(self.expr(x))),
            ExprKind::Binary(op, x, y) => {
                RKind::Binary(*op, Box::new(self.expr(x)), Box::new(self.expr(y)))
            }
            ExprKind::Cond(c, x, y) => RKind::Cond(
                Box::new(self.expr(c)),
                Box::new(self.expr(x)),
                Box::new(self.expr(y)),
            ),
            ExprKind::List(items) => RKind::List(items.iter().map(|x| self.expr(x)).collect()),
            ExprKind::Index(list, at) => {
                RKind::Index(Box::new(self.expr(list)), Box::new(self.expr(at)))
            }
            ExprKind::Call(name, args) => self.call(name, args, &e.span),
            ExprKind::Record(id, items) => self.record(*id, items, &e.span),
            ExprKind::Field(x, name) => RKind::Field(Box::new(self.expr(x)), name.clone()),
            ExprKind::With(x, fields) => {
                let x = Box::new(self.expr(x));
                let fields = fields.iter().map(|(n, x)| (n.clone(), self.expr(x)));
                RKind::With(x, fields.collect())
            }
            ExprKind::Pattern(x, _) => return self.expr(x),
            ExprKind::Open(_) => {
                let hint = "`..` is allowed only in a pattern, such as t([A, ..]) or [A, ..] in L";
                let message = "a list that ends with `..` cannot be used as a value";
                self.c.hinted(code::WILDCARD, &e.span, message, hint);
                RKind::Bad
            }
            ExprKind::Aggregate(..) => {
                let hint =
                    "make it a whole argument of the head, or give it terms: count<X> { terms }";
                let message = "an aggregate without terms cannot be part of this expression";
                self.c
                    .hinted(code::MISPLACED_AGGREGATE, &e.span, message, hint);
                RKind::Bad
            }
            ExprKind::Word(_) | ExprKind::Bad => RKind::Bad,
        };
        RExpr::new(kind, &e.span)
    }

    fn call(&mut self, name: &Ident, args: &[(Option<Ident>, ast::Expr)], span: &Span) -> RKind {
        if let Some((Some(given), _)) = args.iter().find(|(given, _)| given.is_some()) {
            let message = format!("{} does not take named arguments", name.text);
            let hint = "only records and relations do; pass function arguments by position";
            self.c
                .hinted(code::ARGUMENT_ORDER, &given.span, message, hint);
            return RKind::Bad;
        }
        let mut args: Vec<RExpr> = args.iter().map(|(_, x)| self.expr(x)).collect();
        if name.text == "order" && args.len() == 1 {
            return args.pop().map_or(RKind::Bad, |x| RKind::Order(Box::new(x)));
        }
        match self.c.function(name, args.len(), span) {
            Some(id) => self.fold(name, RExpr::new(RKind::Call(id, args), span)),
            None => RKind::Bad,
        }
    }

    /// Maps arguments to columns. `open` allows trailing columns to be omitted.
    pub(super) fn columns<'t>(
        &mut self,
        rel: RelId,
        atom: &'t ast::Atom,
        open: bool,
    ) -> Option<Vec<Option<&'t ast::Arg>>> {
        let relation = self.c.relation(rel).clone();
        let names: Vec<&str> = relation.columns.iter().map(|c| c.name.as_str()).collect();
        let mut out: Vec<Option<&ast::Arg>> = vec![None; names.len()];
        let positional = atom.args.iter().take_while(|a| a.name.is_none()).count();
        let by_name = positional < atom.args.len();
        let missing = !open && positional < names.len() && !by_name && !self.c.info(rel).original;
        if positional > names.len() || missing {
            let message = format!(
                "{} has {}, not {positional}",
                relation.name,
                super::plural(names.len(), "column")
            );
            let mut diag = Diagnostic::error(code::ARITY, &atom.span, message);
            if missing {
                let left = names.get(positional..).unwrap_or_default().join(", ");
                diag = diag.hint(format!(
                    "a new row must have a value for every column; add {left}"
                ));
            }
            self.c.report(diag);
            return None;
        }
        let mut ok = true;
        for (i, arg) in atom.args.iter().enumerate() {
            let at = match &arg.name {
                None if i < positional => i,
                None => {
                    let hint = "put positional arguments first";
                    self.c.hinted(
                        code::ARGUMENT_ORDER,
                        &arg.span,
                        "a positional argument cannot follow a named argument",
                        hint,
                    );
                    ok = false;
                    continue;
                }
                Some(name) => match self.c.program.find_column(rel, &name.text) {
                    Some(at) => at,
                    None => {
                        let message = format!("{} has no column {}", relation.name, name.text);
                        let hint = format!("its columns are {}", names.join(", "));
                        self.c
                            .hinted(code::UNKNOWN_COLUMN, &name.span, message, hint);
                        ok = false;
                        continue;
                    }
                },
            };
            if arg.at && relation.location != Some(at) {
                let message = format!(
                    "column {} of {} is not a location column",
                    names.get(at).unwrap_or(&""),
                    relation.name
                );
                self.c.hinted(
                    code::BAD_LOCATION,
                    &arg.span,
                    message,
                    "remove the @, or add it to the column's declaration",
                );
            }
            match out.get_mut(at) {
                Some(slot @ None) => *slot = Some(arg),
                _ => {
                    let message = format!("column {} is given twice", names.get(at).unwrap_or(&""));
                    self.c.error(code::ARGUMENT_TWICE, &arg.span, message);
                    ok = false;
                }
            }
        }
        ok.then_some(out)
    }
}

/// A variable's name without the suffix that inlining added.
fn plain(name: &str) -> &str {
    name.split('.').next().unwrap_or_default()
}

/// Whether the expression is a list or record constructor.
pub(super) fn is_list(e: &Expr) -> bool {
    matches!(
        e.kind,
        ExprKind::List(_) | ExprKind::Record(..) | ExprKind::Open(_)
    )
}

pub(super) fn is_pattern(e: &Expr) -> bool {
    matches!(e.kind, ExprKind::Pattern(..))
}
