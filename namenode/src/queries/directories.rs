//! Makes `inode` show a directory's Nlink, Mtime and Ctime as stat(2) does, and its Size as 0.
//!
//! The table does not maintain these for directories, because creates in one directory would conflict. A query's atom that
//! uses them reads a view instead, which takes them from `dirstat`.

use overlog::ir::{
    Action, AggOp, Aggregate, Arg, Atom, BinaryOp, Expr, Head, HeadArg, Program, RelId, RelKind,
    Relation, Rule, Span, Term, Type, Var, VarId,
};
use overlog::visit::{Vars, atoms, new_var, visit_atoms};
use overlog::{Prepared, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Columns of `inode`, each with the column of `dirstat` that it depends on, if any.
const DERIVED: [(&str, &str); 4] = [
    ("Size", ""),
    ("Nlink", "Subdirs"),
    ("Mtime", "Mtime"),
    ("Ctime", "Ctime"),
];

/// Relations whose column Ino is never a directory.
const OF_FILES: [&str; 5] = ["file", "block", "fileblock", "missing", "lease"];

/// Redirects the atoms of a query and its helpers to views that are also named `inode`.
pub fn read_current_attributes(query: &mut Prepared) {
    let (Some(inode), Some(dirstat)) = (query.program.find("inode"), query.program.find("dirstat"))
    else {
        return;
    };
    let own = query.rule.span.source;
    let program = Arc::make_mut(&mut query.program);
    let mut rules = std::mem::take(&mut program.rules);
    let mut views = Views {
        program,
        inode,
        dirstat,
        added: BTreeMap::new(),
    };
    let helpers = rules.iter_mut().filter(|rule| rule.span.source == own);
    for Rule { body, vars, .. } in helpers.chain([&mut query.rule]) {
        views.exclude_directories_by_size(body, vars);
        let files = views.files(body, own);
        visit_atoms(body, &mut |atom| views.redirect(atom, &files));
    }
    rules.extend(views.added.into_values());
    program.rules = rules;
}

/// The variable that a condition requires to be above 0.
fn positive_var(term: &Term) -> Option<VarId> {
    use BinaryOp::{Eq, Ge, Gt, Le, Lt};
    let Term::Test(Expr::Binary(op, a, b)) = term else {
        return None;
    };
    let (var, bound, is_strict) = match (&**a, op, &**b) {
        (Expr::Var(var), Gt | Ge | Eq, Expr::Const(bound)) => (var, bound, *op == Gt),
        (Expr::Const(bound), Lt | Le | Eq, Expr::Var(var)) => (var, bound, *op == Lt),
        _ => return None,
    };
    (bound.value().as_int()? >= i64::from(!is_strict)).then_some(*var)
}

struct Views<'p> {
    program: &'p mut Program,
    inode: RelId,
    dirstat: RelId,
    /// The rule of a view for each set of derived columns, so that a query pays only for those that it uses.
    added: BTreeMap<Vec<(&'static str, &'static str)>, Rule>,
}

impl Views<'_> {
    /// Adds `Kind != dir` where a size must be positive. The atom then reads the table instead of a view.
    fn exclude_directories_by_size(&self, body: &mut Vec<Term>, vars: &mut Vec<Var>) {
        let positive = Vars::from_iter(body.iter().filter_map(positive_var));
        let size = self.program.find_column(self.inode, "Size");
        let mut tests = Vec::new();
        for term in body.iter_mut() {
            if let Term::Atom(Atom { rel, args, .. }) = term
                && *rel == self.inode
                && matches!(size.and_then(|at| args.get(at)), Some(Arg::Var(var)) if positive.contains(var))
                && let Some(kind) = args.get_mut(1)
            {
                if matches!(kind, Arg::Any) {
                    *kind = Arg::Var(new_var(vars, Type::Str));
                }
                if let Arg::Var(kind) = kind {
                    let (kind, dir) = (Expr::Var(*kind), Expr::Const(Value::str("dir").into()));
                    tests.push(Term::Test(Expr::Binary(
                        BinaryOp::Ne,
                        kind.into(),
                        dir.into(),
                    )));
                }
            }
        }
        body.extend(tests);
    }

    /// The variables of inodes and kinds that cannot be those of a directory.
    fn files(&self, body: &[Term], own: u32) -> Vars {
        let file = |atom: &Atom| {
            let Relation { name, span, .. } = self.program.relation(atom.rel);
            match atom.args.get(self.program.find_column(atom.rel, "Ino")?)? {
                Arg::Var(var) if span.source != own && OF_FILES.contains(&name.as_str()) => {
                    Some(*var)
                }
                _ => None,
            }
        };
        let kind = |term: &Term| {
            let Term::Test(Expr::Binary(op, a, b)) = term else {
                return None;
            };
            let (Expr::Var(var), Expr::Const(kind)) = (&**a, &**b) else {
                return None;
            };
            let excludes = match *kind.value() == Value::str("dir") {
                true => *op == BinaryOp::Ne,
                false => *op == BinaryOp::Eq && kind.value().as_int().is_none(),
            };
            excludes.then_some(*var)
        };
        let kinds = body.iter().filter_map(kind);
        atoms(body).filter_map(file).chain(kinds).collect()
    }

    fn redirect(&mut self, atom: &mut Atom, files: &Vars) {
        let is_file = match atom.args.as_slice() {
            [_, Arg::Const(kind), ..] => *kind != Value::str("dir"),
            args => {
                (args.iter().take(2)).any(|arg| matches!(arg, Arg::Var(var) if files.contains(var)))
            }
        };
        if atom.rel != self.inode || is_file {
            return;
        }
        let is_used = |(name, _): &(&str, &str)| {
            let arg = self
                .program
                .find_column(self.inode, name)
                .and_then(|at| atom.args.get(at));
            match arg {
                // This asks for inodes without a name, which the table marks.
                Some(Arg::Const(Value::Int(0))) if *name == "Nlink" => false,
                arg => matches!(arg, Some(Arg::Var(_) | Arg::Const(_))),
            }
        };
        let used = Vec::from_iter(DERIVED.into_iter().filter(is_used));
        if !used.is_empty() {
            let rule = self
                .added
                .remove(&used)
                .unwrap_or_else(|| self.view(&used, &atom.span));
            atom.rel = rule.head.rel;
            self.added.insert(used, rule);
        }
    }

    fn view(&mut self, derived: &[(&str, &str)], span: &Span) -> Rule {
        let mut table = self.program.relation(self.inode).clone();
        let column = |column: &overlog::ir::Column| Var {
            name: column.name.clone(),
            ty: column.ty,
        };
        let mut vars = Vec::from_iter(table.columns.iter().map(column));
        let all = (0..).map(VarId).take(vars.len());
        let mut head = Vec::from_iter(all.clone().map(Expr::Var));
        let atom = |rel, args| {
            Term::Atom(Atom {
                rel,
                args,
                span: span.clone(),
            })
        };
        let mut body = vec![atom(self.inode, all.map(Arg::Var).collect())];
        let (ino, kind) = (VarId(0), Expr::Var(VarId(1)));
        let binary = |op, a, b| Expr::Binary(op, Box::new(a), Box::new(b));
        let cond = |c, a, b| Expr::Cond(Box::new(c), Box::new(a), Box::new(b));
        for (name, from) in derived {
            let Some(stored) = self
                .program
                .find_column(self.inode, name)
                .and_then(|at| head.get_mut(at))
            else {
                continue;
            };
            let is_directory = binary(
                BinaryOp::Eq,
                kind.clone(),
                Expr::Const(Value::str("dir").into()),
            );
            if from.is_empty() {
                *stored = cond(
                    is_directory,
                    Expr::Const(Value::Int(0).into()),
                    stored.clone(),
                );
                continue;
            }
            let (value, found) = (new_var(&mut vars, Type::Int), new_var(&mut vars, Type::Int));
            let columns = self.program.relation(self.dirstat).columns.iter();
            let args = columns.map(|column| match column.name.as_str() {
                "Dir" => Arg::Var(ino),
                name if name == *from => Arg::Var(value),
                _ => Arg::Any,
            });
            // A sum is 0 for the inodes that have no row.
            body.push(Term::Agg {
                var: found,
                agg: Aggregate {
                    op: AggOp::Sum,
                    args: vec![Expr::Var(value)],
                },
                body: vec![atom(self.dirstat, args.collect())],
                outer: vec![ino],
            });
            let found = Expr::Var(found);
            let current = match *name {
                "Nlink" => binary(BinaryOp::Add, found, Expr::Const(Value::Int(2).into())),
                "Ctime" => cond(
                    binary(BinaryOp::Gt, found.clone(), stored.clone()),
                    found,
                    stored.clone(),
                ),
                _ => found,
            };
            *stored = cond(is_directory, current, stored.clone());
        }
        // This spares each row a check of the type.
        let is_derived = |name: &str| derived.iter().any(|(own, _)| *own == name);
        for column in table
            .columns
            .iter_mut()
            .filter(|column| is_derived(&column.name))
        {
            column.ty = Type::Any;
        }
        let kind = RelKind::View {
            kept: false,
            invariant: false,
        };
        let rel = self.program.add_relation(Relation { kind, ..table });
        Rule {
            name: "directory_attributes_come_from_dirstat".to_owned(),
            head: Head::new(
                rel,
                Action::Derive,
                head.into_iter().map(HeadArg::Expr).collect(),
            ),
            body,
            vars,
            span: span.clone(),
        }
    }
}
