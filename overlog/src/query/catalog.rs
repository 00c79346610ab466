//! The definitions of the views that a query evaluates itself, and what is known about their keys.

use super::clause::{Clause, Vars, atom_vars, atoms, can_run, exposed, is_known, size};
use super::hints::ViewHint;
use crate::functions::{EvalError, Function};
use crate::ir::{Expr, FnId, HeadArg, Lattice, Program, RelId, Rule, Term, Type};
use crate::packed::Row;
use crate::plan::demand::passes_on;
use crate::plan::graph::{Strata, reads, view_strata};
use crate::plan::order::binds;
use crate::prepared::QUERY_PART;
use crate::value::{Value, abbreviated};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// The most terms in a rule. Planning a rule is not interruptible.
pub(super) const MAX_TERMS: usize = 256;

/// The longest chain of views that read one another. Planning and evaluation recurse along it.
const MAX_DEPTH: usize = 64;

const TYPES: [Type; 7] = [
    Type::Bool,
    Type::Int,
    Type::Float,
    Type::Str,
    Type::Bytes,
    Type::Addr,
    Type::List,
];

/// A view that the node does not keep.
#[derive(Default)]
pub(super) struct View {
    pub name: String,
    pub clauses: Vec<Rc<Clause>>,
    pub facts: Vec<Row>,
    /// The type of each column. Empty if rows need no check.
    pub types: Vec<Type>,
    /// How each column merges. Empty if none does.
    pub merges: Vec<Option<Lattice>>,
    /// The views that are evaluated together with this one, itself included.
    pub component: Vec<RelId>,
    pub recursive: bool,
    /// Columns for whose values the view can be evaluated separately.
    pub demandable: Vec<usize>,
    /// A group whose aggregate fails gets the value `false` instead of having no row.
    pub marks_failure: bool,
}

pub(super) struct Catalog {
    pub program: Arc<Program>,
    /// The program's functions, followed by a test for each of [`TYPES`].
    pub functions: Vec<Function>,
    /// The view that the path access method serves.
    pub paths: Option<RelId>,
    /// Whether results are maintained under changes.
    pub incremental: bool,
    strata: Strata,
    views: RefCell<BTreeMap<RelId, Rc<View>>>,
    next_id: Cell<u32>,
}

impl Catalog {
    pub(crate) fn new(
        program: &Arc<Program>,
        paths: Option<RelId>,
        incremental: bool,
    ) -> Result<Catalog, String> {
        let tests = TYPES.map(|ty| {
            Function::new(
                format!("is_{}", ty.name()),
                &[Type::Any],
                Type::Bool,
                move |args| match args.iter().find(|value| !ty.admits(value)) {
                    Some(value) => Err(EvalError(type_mismatch(ty, value))),
                    None => Ok(Value::Bool(true)),
                },
            )
        });
        let catalog = Catalog {
            functions: program.functions.iter().cloned().chain(tests).collect(),
            paths,
            incremental,
            strata: view_strata(program),
            views: RefCell::default(),
            next_id: Cell::new(program.relations.len() as u32),
            program: Arc::clone(program),
        };
        catalog.check_depth()?;
        Ok(catalog)
    }

    fn check_depth(&self) -> Result<(), String> {
        let component = |rel: &RelId| self.strata.of.get(rel).copied();
        let rules = self.program.view_rules();
        let mut rules: Vec<_> = rules
            .map(|rule| (component(&rule.head.rel), rule))
            .collect();
        rules.sort_by_key(|(own, _)| *own);
        let mut depths = BTreeMap::new();
        for (own, rule) in rules {
            check_size(rule)?;
            let below = relations(&rule.body)
                .into_iter()
                .map(|rel| component(&rel))
                .filter(|c| *c != own);
            let depth = 1 + below.filter_map(|c| depths.get(&c)).max().unwrap_or(&0);
            if depth > MAX_DEPTH {
                let name = self.name(rule.head.rel);
                return Err(format!(
                    "{name} is defined through more than {MAX_DEPTH} levels of views; combine some of them"
                ));
            }
            depths
                .entry(own)
                .and_modify(|d| *d = depth.max(*d))
                .or_insert(depth);
        }
        Ok(())
    }

    pub(crate) fn name(&self, rel: RelId) -> String {
        match self.program.relations.get(rel.0 as usize) {
            Some(relation) => relation.name.clone(),
            None => "subquery".to_owned(),
        }
    }

    /// A term that fails unless a value has a type. `None` for `any`.
    pub(crate) fn type_test(&self, ty: Type, value: Expr) -> Option<Term> {
        let at = self.program.functions.len() + TYPES.iter().position(|t| *t == ty)?;
        Some(Term::Test(Expr::Call(FnId(at as u32), vec![value])))
    }

    /// Rewrites a rule for planning. If `strict`, its own failing expressions fail the query.
    pub(crate) fn clause(&self, rule: &Rule, strict: bool) -> Rc<Clause> {
        Rc::new(self.rewrite(Clause {
            head: rule.head.args.clone(),
            body: rule.body.clone(),
            names: Rc::new(rule.vars.iter().map(|var| var.name.clone()).collect()),
            strict: strict.then_some(rule.body.len()),
            rule: rule.name.as_str().into(),
            is_case: false,
        }))
    }

    /// The definition of a relation, unless it is stored, an event or the view of paths.
    pub(crate) fn view(&self, rel: RelId) -> Option<Rc<View>> {
        if let Some(view) = self.views.borrow().get(&rel) {
            return Some(Rc::clone(view));
        }
        let relation = self.program.relations.get(rel.0 as usize)?;
        if !relation.is_lazy() || self.paths == Some(rel) {
            return None;
        }
        let rules = self.program.rules_of(rel);
        let facts = self.program.facts.iter().filter(|fact| fact.rel == rel);
        let is_strict = relation.name.starts_with(QUERY_PART);
        let mut view = View {
            name: relation.name.clone(),
            clauses: rules.map(|rule| self.clause(rule, is_strict)).collect(),
            facts: facts.map(|fact| Row::new(&fact.row)).collect(),
            types: relation.columns.iter().map(|c| c.ty).collect(),
            component: self
                .strata
                .components
                .get(*self.strata.of.get(&rel)?)?
                .clone(),
            recursive: self.is_recursive(rel),
            ..View::default()
        };
        if relation.has_lattice() {
            view.merges = relation.columns.iter().map(|c| c.lattice).collect();
        }
        view.demandable = (0..view.types.len())
            .filter(|c| is_demandable(rel, &view, *c))
            .collect();
        let view = Rc::new(view);
        self.views.borrow_mut().insert(rel, Rc::clone(&view));
        Some(view)
    }

    pub(crate) fn is_recursive(&self, rel: RelId) -> bool {
        self.strata
            .of
            .get(&rel)
            .is_some_and(|c| self.strata.recursive.contains(c))
    }

    /// Defines an internal view by a rewritten clause.
    pub(crate) fn define(&self, clause: Rc<Clause>, marks_failure: bool) -> RelId {
        let rel = RelId(self.next_id.replace(self.next_id.get() + 1));
        let view = View {
            name: self.name(rel),
            clauses: vec![clause],
            component: vec![rel],
            marks_failure,
            ..View::default()
        };
        self.views.borrow_mut().insert(rel, Rc::new(view));
        rel
    }

    /// Columns that identify a row. The declared keys of a view are only an invariant, so they are not relied on
    /// without a hint.
    pub(crate) fn key(&self, rel: RelId, columns: usize) -> Vec<usize> {
        if self.paths == Some(rel) {
            return vec![0];
        }
        if let Some(table) = self
            .program
            .relations
            .get(rel.0 as usize)
            .filter(|r| r.is_table() || ViewHint::Cases.is_on(&self.program, rel))
        {
            return table.keys.clone();
        }
        let only = self.only_clause(rel);
        let is_aggregate = |c: usize| {
            matches!(
                only.as_ref().and_then(|only| only.head.get(c)),
                Some(HeadArg::Agg(_))
            )
        };
        (0..columns).filter(|c| !is_aggregate(*c)).collect()
    }

    /// The clause of a view that consists of one non-recursive rule and nothing else.
    pub(crate) fn only_clause(&self, rel: RelId) -> Option<Rc<Clause>> {
        let view = (!self.is_recursive(rel)).then(|| self.view(rel))??;
        match view.clauses.as_slice() {
            [only] if view.facts.is_empty() && view.merges.is_empty() => Some(Rc::clone(only)),
            _ => None,
        }
    }

    /// Whether a body has at most one binding for any values of the `known` variables.
    pub(crate) fn determines(&self, body: &[Term], mut known: Vars) -> bool {
        let mut left: Vec<&Term> = body.iter().collect();
        loop {
            let before = left.len();
            left.retain(|term| {
                let fixed = match term {
                    Term::Atom(atom) => {
                        let key = self.key(atom.rel, atom.args.len());
                        key.iter()
                            .filter_map(|c| atom.args.get(*c))
                            .all(|arg| is_known(arg, &known))
                    }
                    Term::Unnest { pos, .. } => {
                        pos.is_some_and(|p| known.contains(&p)) && can_run(term, &known)
                    }
                    _ => can_run(term, &known),
                };
                if fixed {
                    binds(term, &mut known);
                }
                !fixed
            });
            if left.len() == before {
                return left.is_empty();
            }
        }
    }

    /// Whether each binding of a clause's body gives a different row.
    pub(crate) fn is_distinct(&self, clause: &Clause) -> bool {
        !clause.is_grouped() && self.determines(&clause.body, exposed(clause.plain()))
    }
}

/// The message for a value that does not fit its column.
pub(super) fn type_mismatch(ty: Type, value: &Value) -> String {
    let (ty, value) = (ty.name(), abbreviated(value));
    format!("a view's column expects {ty}, found {value}")
}

pub(super) fn check_size(rule: &Rule) -> Result<(), String> {
    match size(&rule.body) > MAX_TERMS {
        true => Err(format!(
            "rule {} has more than {MAX_TERMS} terms; split it into helper rules",
            rule.name
        )),
        false => Ok(()),
    }
}

/// The relations that a body reads directly.
pub(super) fn relations(body: &[Term]) -> BTreeSet<RelId> {
    let mut read = BTreeSet::new();
    reads(body, &mut read);
    read
}

/// A value for the column must narrow a lookup in every rule, and recursion must pass it through unchanged.
fn is_demandable(rel: RelId, view: &View, column: usize) -> bool {
    let narrows = |clause: &Rc<Clause>| passes_on(rel, &clause.head, &clause.body, column);
    let merges = view.merges.get(column).is_some_and(Option::is_some);
    view.component.len() == 1
        && !merges
        && !view.clauses.is_empty()
        && view.clauses.iter().all(narrows)
}

/// The variables that the positive atoms of a body bind.
pub(super) fn joined(body: &[Term]) -> Vars {
    atoms(body).flat_map(atom_vars).collect()
}
