//! Lets a query spell a path as a shell does: with a trailing slash, repeated slashes or `.` components.

use super::library;
use overlog::functions::Function;
use overlog::ir::{Arg, BinaryOp, Column, Expr, FnId, Program, RelId, Rule, Term, Type, Var};
use overlog::visit::{Vars, atoms, new_var, operands, visit_atoms};
use overlog::{Prepared, Value};
use std::sync::Arc;

const NORMALIZE: &str = "normalize_path";

pub(crate) fn function() -> Function {
    Function::new(NORMALIZE, &[Type::Str], Type::Str, |args| {
        let path = args.first().cloned().unwrap_or_else(|| Value::str(""));
        Ok(normalized(&path).unwrap_or(path))
    })
}

/// The usual spelling of an absolute path, if it differs.
fn normalized(path: &Value) -> Option<Value> {
    let Value::Str(path) = path else {
        return None;
    };
    let names = path.strip_prefix(b"/")?.split(|byte| *byte == b'/');
    let names = Vec::from_iter(names.filter(|name| !matches!(name, [] | [b'.'])));
    let usual = [b"/".to_vec(), names.join(&b'/')].concat();
    (usual != **path).then(|| Value::str(usual))
}

fn has_unusual_path(value: &Value) -> bool {
    normalized(value).is_some()
        || value
            .as_list()
            .is_some_and(|list| list.iter().any(has_unusual_path))
}

/// Normalizes the constants that the query and its helpers use as paths of the host's relations.
pub(crate) fn normalize_constants(query: &mut Prepared) {
    let own = query.rule.span.source;
    let program = Arc::make_mut(&mut query.program);
    let mut rules = std::mem::take(&mut program.rules);
    let helpers = rules.iter_mut().filter(|rule| rule.span.source == own);
    for Rule { body, vars, .. } in helpers.chain([&mut query.rule]) {
        Rewriter { program, own }.body(body, vars, Vars::new());
    }
    program.rules = rules;
}

struct Rewriter<'p> {
    program: &'p mut Program,
    /// The source of the query.
    own: u32,
}

impl Rewriter<'_> {
    fn path_columns(&self, rel: RelId) -> Vec<usize> {
        let relation = self.program.relation(rel);
        let is_path = |column: &Column| {
            let is_in_library = library::contains(self.program, &relation.span);
            column.name == "Path"
                || is_in_library && ["Parent", "Resolved"].contains(&&*column.name)
        };
        let columns = relation.columns.iter().enumerate();
        let paths =
            columns.filter(|(_, column)| relation.span.source != self.own && is_path(column));
        paths.map(|(at, _)| at).collect()
    }

    /// The variables whose values are constants with an unusual spelling.
    fn unusual(&self, body: &[Term]) -> Vars {
        fn is_unusual(e: &Expr) -> bool {
            match e {
                Expr::Const(constant) => has_unusual_path(constant.value()),
                Expr::List(items) => items.iter().any(is_unusual),
                _ => false,
            }
        }
        let mut found = Vars::from_iter(body.iter().filter_map(|term| match term {
            Term::Assign(var, e)
            | Term::Unnest {
                item: var, list: e, ..
            } if is_unusual(e) => Some(*var),
            _ => None,
        }));
        for atom in
            atoms(body).filter(|atom| self.program.relation(atom.rel).span.source == self.own)
        {
            let facts = self
                .program
                .facts
                .iter()
                .filter(|fact| fact.rel == atom.rel);
            for (arg, value) in facts.flat_map(|fact| atom.args.iter().zip(&fact.row)) {
                if let (Arg::Var(var), true) = (arg, has_unusual_path(value)) {
                    found.insert(*var);
                }
            }
        }
        found
    }

    fn body(&mut self, body: &mut Vec<Term>, vars: &mut Vec<Var>, mut unusual: Vars) {
        unusual.extend(self.unusual(body));
        let (mut paths, mut renamed) = (Vars::new(), Vec::new());
        for term in body.iter_mut() {
            if let Term::Agg { body, .. } = term {
                self.body(body, vars, unusual.clone());
                continue;
            }
            visit_atoms(std::slice::from_mut(term), &mut |atom| {
                for at in self.path_columns(atom.rel) {
                    match atom.args.get_mut(at) {
                        Some(Arg::Const(path)) => {
                            *path = normalized(path).unwrap_or_else(|| path.clone())
                        }
                        // The variable keeps its value, which the query may return.
                        Some(Arg::Var(var)) if unusual.contains(var) => {
                            let usual = new_var(vars, Type::Str);
                            renamed.push((usual, std::mem::replace(var, usual)));
                        }
                        Some(Arg::Var(var)) => _ = paths.insert(*var),
                        _ => {}
                    }
                }
            });
        }
        for term in body.iter_mut() {
            if let Term::Test(e) = term {
                self.comparisons(e, &paths);
            }
        }
        for (usual, written) in renamed {
            let call = Expr::Call(self.normalize(), vec![Expr::Var(written)]);
            body.push(Term::Assign(usual, call));
        }
    }

    fn comparisons(&self, e: &mut Expr, paths: &Vars) {
        let is_path = |e: &Expr| match e {
            Expr::Var(var) => paths.contains(var),
            Expr::Call(id, _) => self
                .program
                .functions
                .get(id.0 as usize)
                .is_some_and(|f| f.name == "dirname"),
            _ => false,
        };
        if let Expr::Binary(BinaryOp::Eq | BinaryOp::Ne, a, b) = e
            && let (Expr::Const(constant), other) | (other, Expr::Const(constant)) =
                (&mut **a, &mut **b)
            && let Some(usual) = normalized(constant.value()).filter(|_| is_path(other))
        {
            *constant = usual.into();
        }
        operands(e)
            .into_iter()
            .for_each(|e| self.comparisons(e, paths));
    }

    fn normalize(&mut self) -> FnId {
        let functions = &mut self.program.functions;
        let at = functions
            .iter()
            .position(|f| f.name == NORMALIZE)
            .unwrap_or_else(|| {
                functions.push(function());
                functions.len() - 1
            });
        FnId(at as u32)
    }
}
