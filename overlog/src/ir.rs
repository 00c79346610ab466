//! The intermediate representation: a program after name resolution, type inference and lowering. It is the only input
//! of the planner, the engine and the oracle.

use crate::definitions::Definitions;
use crate::functions::Function;
use crate::packed;
use crate::value::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use crate::ast::{AggOp, BinaryOp, Lattice, Span, UnaryOp};
pub use crate::value::Type;

/// Index of a relation in [`Program::relations`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RelId(pub u32);

/// Index of a rule in [`Program::rules`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RuleId(pub u32);

/// Index of a variable in [`Rule::vars`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VarId(pub u32);

/// Index of a function in [`Program::functions`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FnId(pub u32);

/// A checked program.
#[derive(Clone, Debug, Default)]
pub struct Program {
    /// All relations, the built-in ones (`sys_tick`, `sys_start`, `sys_error`, `sys_conflict`, `sys_violation`) first.
    #[doc(hidden)]
    pub relations: Vec<Relation>,
    /// All rules. A rule `e(X) :- body` whose body has no event and whose head is an event is already
    /// split into a hidden kept view and a rule on that view's `#insert` edge.
    #[doc(hidden)]
    pub rules: Vec<Rule>,
    /// Facts, in the order of the source; expressions are evaluated.
    #[doc(hidden)]
    pub facts: Vec<Fact>,
    /// `watch` declarations.
    #[doc(hidden)]
    pub watches: Vec<Watch>,
    /// The functions that rules call.
    #[doc(hidden)]
    pub functions: Vec<Function>,
    /// The sources, for diagnostics and `why`.
    pub sources: Vec<Source>,
    /// Constants, functions and named types, for use in queries. The rules no longer refer to them.
    #[doc(hidden)]
    pub definitions: Arc<Definitions>,
    /// The released names of renamed relations, and of renamed columns by position.
    #[doc(hidden)]
    pub aliases: BTreeMap<(RelId, Option<usize>), String>,
    /// The declared indexes of tables: the columns of each, in their order.
    #[doc(hidden)]
    pub indexes: BTreeMap<RelId, Vec<Vec<usize>>>,
}

/// A source text.
#[derive(Clone, Debug)]
pub struct Source {
    /// File name or the name that the host registered.
    pub name: String,
    /// The text.
    pub text: String,
}

#[derive(Clone, Debug)]
pub struct Relation {
    /// Its name. Change events are named `t#insert` and `t#delete`. Hidden relations start with `$`.
    pub name: String,
    pub kind: RelKind,
    pub columns: Vec<Column>,
    /// Key columns, ascending. All columns where none were declared; empty for `keys()`.
    pub keys: Vec<usize>,
    /// The location column of a located event or relation.
    pub location: Option<usize>,
    /// The host may send this message before the changes of the current and earlier runs are stored.
    pub eager: bool,
    pub span: Span,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RelKind {
    /// Stored rows.
    Table(TableClass),
    /// Derived rows.
    View {
        /// Materialized, as opposed to evaluated on demand. The checker decides this from the modifiers and the view's
        /// readers.
        kept: bool,
        /// An `invariant`: a violation per row.
        invariant: bool,
    },
    Event {
        /// Period of a `timer`, ns; its one column is the wall time in ns.
        timer_ns: Option<i64>,
    },
    /// The read-only change event `t#insert` or `t#delete`: the rows added to or removed from `of` by the previous
    /// tick.
    Edge {
        /// The table or kept view.
        of: RelId,
        /// True for insertions, false for deletions.
        insert: bool,
    },
    /// `sys_tick(Tick, Wall, Mono)`: one row in each tick; triggers nothing.
    Tick,
}

impl RelKind {
    /// A view that is not an invariant.
    pub(crate) fn view(kept: bool) -> RelKind {
        let invariant = false;
        RelKind::View { kept, invariant }
    }
}

/// A table's durability and replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableClass {
    /// Durable and local to this node.
    Local,
    /// In memory only.
    Volatile,
    /// Durable; changed only by the event `by`, events derived from it and replicated state.
    Replicated { by: RelId },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// Its name. Unnamed legacy columns are called `c0`, `c1` and so on.
    pub name: String,
    pub ty: Type,
    /// Merge instead of replace.
    pub lattice: Option<Lattice>,
}

impl Column {
    /// A column that does not merge.
    pub(crate) fn new(name: impl Into<String>, ty: Type) -> Column {
        let (name, lattice) = (name.into(), None);
        Column { name, ty, lattice }
    }
}

#[derive(Clone, Debug)]
pub struct Rule {
    /// Its name; generated (`head_3`) where the source gives none.
    pub name: String,
    pub head: Head,
    /// Its terms, in the order of the source. The order never matters for the meaning.
    pub body: Vec<Term>,
    /// Its variables, those of nested bodies included (a nested body shares what is bound outside).
    pub vars: Vec<Var>,
    pub span: Span,
}

#[derive(Clone, Debug)]
pub struct Var {
    /// Its name; `_` and variables made by the checker have a name that starts with `_`.
    pub name: String,
    /// Its type, `Any` where it is not known.
    pub ty: Type,
}

#[derive(Clone, Debug)]
pub struct Head {
    pub rel: RelId,
    /// The effect on the relation.
    pub action: Action,
    /// One for each column.
    pub args: Vec<HeadArg>,
}

/// What a rule's head does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// A row of a view.
    Derive,
    /// An event of this tick.
    Emit,
    /// An event of the next tick.
    Next,
    /// A message to the node in the location column: an event of a later tick there.
    Send,
    /// A row of a table, at the end of the tick.
    Insert,
    /// Deletes matching rows of a table at the end of the tick. Wildcards are allowed.
    Delete,
    /// Changes columns of the stored row with the key.
    Update,
}

impl Action {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Action::Derive => "derive",
            Action::Emit => "emit",
            Action::Next => "next",
            Action::Send => "send",
            Action::Insert => "insert",
            Action::Delete => "delete",
            Action::Update => "update",
        }
    }
}

/// One column of a head.
#[derive(Clone, Debug)]
pub enum HeadArg {
    /// A value. If the head has aggregates, it is part of the group key.
    Expr(Expr),
    Agg(Aggregate),
    /// `_` in a `delete`: any value. In an `update`: the column stays as it is.
    Any,
    /// `+=` of an `update`: all contributions of a tick are added up.
    Add(Expr),
}

#[derive(Clone, Debug)]
pub struct Aggregate {
    pub op: AggOp,
    /// Its arguments: none for `count<*>`; two for `argmin`, `argmax`, `top`, `least` (N, X), `percentile` (P, X);
    /// else one.
    pub args: Vec<Expr>,
}

#[derive(Clone, Debug)]
pub enum Term {
    /// A row of a relation.
    Atom(Atom),
    /// `notin`: no such row. A variable that occurs nowhere else is existential and is already `Arg::Any`.
    Not(Atom),
    Test(Expr),
    /// `V := expr`. If V is bound elsewhere it must be equal. An expression as an argument of an atom is
    /// lowered to a fresh variable and this.
    Assign(VarId, Expr),
    /// `I, X in L`: each element of the list with its position from 0.
    Unnest {
        /// The position.
        pos: Option<VarId>,
        /// The element; must be equal if bound elsewhere.
        item: VarId,
        list: Expr,
    },
    /// `N := agg { body }`, for each binding of what is bound outside.
    Agg {
        var: VarId,
        agg: Aggregate,
        /// The nested body. Its variables that also occur outside (in a positive term or `:=`) are shared; others are local.
        body: Vec<Term>,
        /// The shared variables: they must be bound before this is evaluated.
        outer: Vec<VarId>,
    },
}

/// A relation with arguments.
#[derive(Clone, Debug)]
pub struct Atom {
    pub rel: RelId,
    /// One for each column.
    pub args: Vec<Arg>,
    pub span: Span,
}

#[derive(Clone, Debug)]
pub enum Arg {
    Var(VarId),
    Const(Value),
    /// `_`.
    Any,
}

/// A constant with its cached packed form.
#[derive(Clone, Debug)]
pub struct Constant {
    value: Value,
    packed: Arc<[u8]>,
}

impl Constant {
    pub fn value(&self) -> &Value {
        &self.value
    }

    pub fn packed(&self) -> &[u8] {
        &self.packed
    }
}

impl From<Value> for Constant {
    fn from(value: Value) -> Constant {
        let mut packed = Vec::new();
        packed::pack(&value, &mut packed);
        Constant {
            value,
            packed: packed.into(),
        }
    }
}

#[derive(Clone, Debug)]
pub enum Expr {
    Const(Constant),
    Var(VarId),
    /// `!x`, `-x`.
    Unary(UnaryOp, Box<Expr>),
    /// `x op y`. `&&` and `||` evaluate the right side only if needed.
    Binary(BinaryOp, Box<Expr>, Box<Expr>),
    /// `c ? a : b`.
    Cond(Box<Expr>, Box<Expr>, Box<Expr>),
    /// `[a, b, c]`.
    List(Vec<Expr>),
    /// `l[i]`, with a zero-based index. An index out of range is an error.
    Index(Box<Expr>, Box<Expr>),
    Call(FnId, Vec<Expr>),
}

/// An initial row. It is inserted when the store is created or, for a volatile table, at every startup.
#[derive(Clone, Debug)]
pub struct Fact {
    /// The table, event or view.
    pub rel: RelId,
    pub row: Vec<Value>,
}

#[derive(Clone, Debug)]
pub struct Watch {
    pub rel: RelId,
    /// A subset of `adisr`. Empty means all.
    pub flags: String,
}

impl Program {
    /// Finds a relation by its name or alias.
    pub fn find(&self, name: &str) -> Option<RelId> {
        let ids = || (0..).map(RelId).take(self.relations.len());
        let named = ids().find(|rel| self.relation(*rel).name == name);
        named.or_else(|| ids().find(|rel| self.alias(*rel, None) == Some(name)))
    }
}

#[doc(hidden)]
impl Program {
    pub fn relation(&self, id: RelId) -> &Relation {
        #[allow(clippy::indexing_slicing)] // ids come from the checker that built the table
        &self.relations[id.0 as usize]
    }

    /// All relations, with their ids.
    pub(crate) fn all_relations(&self) -> impl Iterator<Item = (RelId, &Relation)> {
        (0..).map(RelId).zip(&self.relations)
    }

    /// The rules of all views.
    pub(crate) fn view_rules(&self) -> impl Iterator<Item = &Rule> {
        self.rules
            .iter()
            .filter(|r| r.head.action == Action::Derive)
    }

    /// The rules of a view.
    pub(crate) fn rules_of(&self, view: RelId) -> impl Iterator<Item = &Rule> {
        self.view_rules().filter(move |rule| rule.head.rel == view)
    }

    /// Appends a relation.
    pub fn add_relation(&mut self, relation: Relation) -> RelId {
        self.relations.push(relation);
        RelId(u32::try_from(self.relations.len() - 1).unwrap_or(u32::MAX))
    }

    /// The position of a column, by its name or alias.
    pub fn find_column(&self, rel: RelId, name: &str) -> Option<usize> {
        let mut columns = self.relation(rel).columns.iter().enumerate();
        columns.position(|(at, c)| c.name == name || self.alias(rel, Some(at)) == Some(name))
    }

    /// The alias of a relation, or of one of its columns. `t#insert` and `t#delete` have the aliases of `t`.
    pub fn alias(&self, rel: RelId, column: Option<usize>) -> Option<&str> {
        let rel = match self.relation(rel).kind {
            RelKind::Edge { of, .. } => of,
            _ => rel,
        };
        self.aliases.get(&(rel, column)).map(String::as_str)
    }

    /// The name of a relation in files, messages and digests. Renaming a relation does not change it.
    pub fn stored_name(&self, rel: RelId) -> &str {
        self.alias(rel, None).unwrap_or(&self.relation(rel).name)
    }

    /// `file:line` of the start of a span.
    pub(crate) fn location(&self, span: &Span) -> Option<String> {
        let source = self.sources.get(span.source as usize)?;
        let before = source.text.get(..span.range.start).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        Some(format!("{}:{line}", source.name))
    }
}

/// Whether the operator is a comparison, which is defined for any two values.
pub fn compares(op: BinaryOp) -> bool {
    matches!(
        op,
        BinaryOp::Eq | BinaryOp::Ne | BinaryOp::Lt | BinaryOp::Le | BinaryOp::Gt | BinaryOp::Ge
    )
}

pub(crate) fn expr_vars(e: &Expr, out: &mut BTreeSet<VarId>) {
    match e {
        Expr::Const(_) => {}
        Expr::Var(v) => {
            out.insert(*v);
        }
        Expr::Unary(_, a) => expr_vars(a, out),
        Expr::Binary(_, a, b) | Expr::Index(a, b) => {
            expr_vars(a, out);
            expr_vars(b, out);
        }
        Expr::Cond(a, b, c) => {
            expr_vars(a, out);
            expr_vars(b, out);
            expr_vars(c, out);
        }
        Expr::List(items) | Expr::Call(_, items) => items.iter().for_each(|x| expr_vars(x, out)),
    }
}

impl Head {
    /// Whether a column is an aggregate.
    pub fn is_grouped(&self) -> bool {
        self.args.iter().any(|arg| matches!(arg, HeadArg::Agg(_)))
    }

    /// A head with these parts.
    pub fn new(rel: RelId, action: Action, args: Vec<HeadArg>) -> Head {
        Head { rel, action, args }
    }

    /// A head without aggregates or wildcards.
    pub(crate) fn of_exprs(
        rel: RelId,
        action: Action,
        exprs: impl IntoIterator<Item = Expr>,
    ) -> Head {
        Head::new(rel, action, exprs.into_iter().map(HeadArg::Expr).collect())
    }
}

impl Relation {
    /// A relation without a location, keyed by all of its columns.
    pub(crate) fn local(name: String, kind: RelKind, columns: Vec<Column>, span: Span) -> Relation {
        Relation {
            name,
            kind,
            keys: (0..columns.len()).collect(),
            columns,
            location: None,
            eager: false,
            span,
        }
    }

    /// A view that a rewrite adds, with columns of type `any`.
    pub fn untyped_view(name: String, columns: usize, kept: bool, span: &Span) -> Relation {
        let columns = (0..columns).map(|at| Column::new(format!("c{at}"), Type::Any));
        Relation::local(name, RelKind::view(kept), columns.collect(), span.clone())
    }

    /// Rows are derived, and maintained by the node.
    pub fn is_kept(&self) -> bool {
        matches!(self.kind, RelKind::View { kept: true, .. })
    }

    /// Rows are derived on demand.
    pub(crate) fn is_lazy(&self) -> bool {
        matches!(self.kind, RelKind::View { kept: false, .. })
    }

    /// Rows are in arrangements.
    pub(crate) fn is_arranged(&self) -> bool {
        self.is_table() || self.is_kept()
    }

    /// Rows last for one tick only.
    pub fn is_event(&self) -> bool {
        matches!(self.kind, RelKind::Event { .. } | RelKind::Edge { .. })
    }

    /// Rows are stored.
    pub fn is_table(&self) -> bool {
        matches!(self.kind, RelKind::Table(_))
    }

    /// Rows are derived.
    pub fn is_view(&self) -> bool {
        matches!(self.kind, RelKind::View { .. })
    }

    /// Has a column that merges.
    pub fn has_lattice(&self) -> bool {
        self.columns.iter().any(|c| c.lattice.is_some())
    }
}
