//! The syntax tree, before name resolution and lowering.

use crate::value::{Type, Value};
use std::ops::Range;

/// A name and its source location.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Ident {
    pub text: String,
    pub span: Span,
}

impl Ident {
    pub(crate) fn new(text: impl Into<String>, span: Span) -> Ident {
        let text = text.into();
        Ident { text, span }
    }
}

/// Stands for the values that an extended enumeration already has. It is not a valid identifier.
pub(crate) const EXISTING_WORDS: &str = "+=";

#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Item {
    Include {
        path: Vec<u8>,
        /// `as p`: includes another copy, with the prefix `p_`.
        prefix: Option<Ident>,
        span: Span,
    },
    Relation(Decl),
    Watch {
        rel: Ident,
        flags: Option<Ident>,
    },
    Rule(Rule),
    Invariant {
        name: Ident,
        args: Vec<Arg>,
        body: Vec<Term>,
        span: Span,
    },
    Fact(Atom),
    /// `const NAME = value;`
    Const {
        name: Ident,
        value: Expr,
    },
    Function(Function),
    /// `words name = a | b;`. In the extension `words name += a | b;`, `words` starts with [`EXISTING_WORDS`].
    Words {
        name: Ident,
        words: Vec<Ident>,
    },
    /// `alias name = rel;` or `alias Name = rel.Column;`
    Alias {
        name: Ident,
        rel: Ident,
        column: Option<Ident>,
    },
    /// `record name(Field: type);`
    Record {
        name: Ident,
        fields: Vec<ColumnDecl>,
    },
}

/// `fn f(A, B) = ..;` or `fn f(A, B) :- ..;`
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Function {
    pub name: Ident,
    pub params: Vec<Ident>,
    pub body: FunctionBody,
    pub span: Span,
}

/// The definition that replaces a call.
#[derive(Clone, Debug)]
pub enum FunctionBody {
    /// An expression.
    Value(Expr),
    /// The body of a predicate.
    Terms(Vec<Term>),
}

/// The kind of relation.
#[derive(Clone, Debug, PartialEq)]
pub enum DeclKind {
    Table,
    View,
    Event,
    /// `timer`, with the period in ns.
    Timer(i64),
    /// The legacy `define(...)`. Its kind depends on its keys, its rules and the dialect.
    Define,
}

#[derive(Clone, Debug)]
pub struct Decl {
    /// The kind of relation.
    pub kind: DeclKind,
    pub name: Ident,
    pub columns: Vec<ColumnDecl>,
    pub keys: Option<Vec<Key>>,
    /// The columns of each `index(..)`.
    pub indexes: Vec<Vec<Key>>,
    /// `replicated by E`.
    pub replicated_by: Option<Ident>,
    /// The modifiers `volatile`, `kept`, `lazy` and `eager`.
    pub flags: Vec<Ident>,
    /// Declared in legacy syntax: strings can be addresses, and `@` in an atom can mark the location column.
    pub original: bool,
    /// The whole statement.
    pub span: Span,
}

#[derive(Clone, Debug)]
pub enum Key {
    /// By name.
    Name(Ident),
    /// By position from 0.
    Position(u64, Span),
}

/// A column as declared.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct ColumnDecl {
    pub name: Ident,
    pub ty: Type,
    /// The type's name, unless it is built in.
    pub named: Option<Ident>,
    pub lattice: Option<Lattice>,
    pub location: bool,
}

/// The keyword before a head.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Modifier {
    None,
    Delete,
    Update,
    Next,
}

#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Rule {
    pub name: Option<Ident>,
    /// The name has no colon, as in legacy syntax.
    pub bare_name: bool,
    pub modifier: Modifier,
    pub head: Atom,
    pub body: Vec<Term>,
    pub span: Span,
}

impl Rule {
    /// A rule without a name or a modifier.
    pub(crate) fn plain(head: Atom, body: Vec<Term>, span: &Span) -> Rule {
        Rule {
            name: None,
            bare_name: false,
            modifier: Modifier::None,
            head,
            body,
            span: span.clone(),
        }
    }
}

/// A relation with arguments.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Atom {
    pub rel: Ident,
    /// `#insert` is `Some(true)`, `#delete` is `Some(false)`.
    pub edge: Option<bool>,
    pub args: Vec<Arg>,
    pub span: Span,
}

impl Atom {
    pub(crate) fn new(rel: Ident, args: Vec<Arg>, span: &Span) -> Atom {
        Atom {
            rel,
            edge: None,
            args,
            span: span.clone(),
        }
    }

    /// The arguments that are expressions.
    pub(crate) fn exprs(&self) -> impl Iterator<Item = &Expr> {
        self.args.iter().filter_map(Arg::expr)
    }
}

#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Arg {
    pub name: Option<Ident>,
    /// It was marked with `@`.
    pub at: bool,
    pub value: ArgValue,
    pub span: Span,
}

impl Arg {
    /// An argument without a name or an `@`.
    pub(crate) fn plain(value: ArgValue, span: &Span) -> Arg {
        Arg {
            name: None,
            at: false,
            value,
            span: span.clone(),
        }
    }

    pub(crate) fn expr(&self) -> Option<&Expr> {
        match &self.value {
            ArgValue::Expr(e) => Some(e),
            _ => None,
        }
    }

    /// The name of the variable, if the argument is just that.
    pub(crate) fn variable(&self) -> Option<&str> {
        self.expr()?.variable()
    }

    /// Copies the argument, transforming each of its expressions.
    pub(crate) fn map(&self, mut part: impl FnMut(&Expr) -> Expr) -> Arg {
        let value = match &self.value {
            ArgValue::Expr(e) => ArgValue::Expr(part(e)),
            ArgValue::Add(e) => ArgValue::Add(part(e)),
            ArgValue::Agg(agg) => ArgValue::Agg(agg.map(part)),
        };
        Arg {
            value,
            ..self.clone()
        }
    }
}

#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum ArgValue {
    Expr(Expr),
    Agg(Agg),
    /// `Col += e`.
    Add(Expr),
}

#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub struct Agg {
    pub op: AggOp,
    pub args: Vec<Expr>,
    pub span: Span,
}

impl Agg {
    /// Copies the aggregate, transforming each argument.
    pub(crate) fn map(&self, part: impl FnMut(&Expr) -> Expr) -> Agg {
        let args = self.args.iter().map(part).collect();
        Agg {
            args,
            ..self.clone()
        }
    }
}

#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Term {
    Atom(Atom),
    Not(Atom),
    Test(Expr),
    Assign(Ident, Expr),
    /// `[A, B] := e`
    Match(Expr, Expr),
    Unnest {
        pos: Option<Ident>,
        item: Expr,
        list: Expr,
    },
    Agg {
        var: Ident,
        agg: Agg,
        body: Vec<Term>,
    },
}

#[derive(Clone, Debug)]
pub struct Expr {
    /// The kind of expression and its operands.
    pub kind: ExprKind,
    pub span: Span,
    /// The height of the tree, which the parser limits.
    pub depth: u32,
}

/// The kind of expression and its operands.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum ExprKind {
    Const(Value),
    Var(String),
    /// `_`.
    Any,
    Unary(UnaryOp, Box<Expr>),
    Binary(BinaryOp, Box<Expr>, Box<Expr>),
    Cond(Box<Expr>, Box<Expr>, Box<Expr>),
    List(Vec<Expr>),
    Index(Box<Expr>, Box<Expr>),
    /// A call `f(a, b)` or a record constructor `r(A: a)`.
    Call(Ident, Vec<(Option<Ident>, Expr)>),
    /// An aggregate without braces inside an expression. Only the head of a query or helper can have one.
    Aggregate(AggOp, Vec<Expr>),
    /// `[a, b, ..]`: matches lists with this prefix.
    Open(Vec<Expr>),
    /// An unquoted lowercase name, which must be an enumeration value.
    Word(String),
    /// `e.Field`
    Field(Box<Expr>, Ident),
    /// `e with { Field: a }`
    With(Box<Expr>, Vec<(Ident, Expr)>),
    /// A record with its fields in order and `_` for omitted ones. Created by the checker.
    Record(usize, Vec<Expr>),
    /// A list or record that the checker identified as a pattern. The flag is set if all its variables are bound
    /// elsewhere, so that the planner may also use it as a value.
    Pattern(Box<Expr>, bool),
    /// A placeholder for an expression whose error was already reported.
    Bad,
}

impl Expr {
    /// The name of the variable, if the expression is just that.
    pub(crate) fn variable(&self) -> Option<&str> {
        match &self.kind {
            ExprKind::Var(name) => Some(name),
            _ => None,
        }
    }

    pub fn children(&self) -> Vec<&Expr> {
        use ExprKind as K;
        match &self.kind {
            K::Const(_) | K::Var(_) | K::Any | K::Word(_) | K::Bad => Vec::new(),
            K::Unary(_, x) | K::Field(x, _) | K::Pattern(x, _) => vec![x],
            K::Binary(_, x, y) | K::Index(x, y) => vec![x, y],
            K::Cond(c, x, y) => vec![c, x, y],
            K::List(items) | K::Open(items) | K::Record(_, items) | K::Aggregate(_, items) => {
                items.iter().collect()
            }
            K::Call(_, args) => args.iter().map(|(_, x)| x).collect(),
            K::With(x, fields) => {
                let fields = fields.iter().map(|(_, x)| x);
                std::iter::once(&**x).chain(fields).collect()
            }
        }
    }

    /// Copies the expression, transforming each direct subexpression.
    pub fn map(&self, mut part: impl FnMut(&Expr) -> Expr) -> Expr {
        use ExprKind as K;
        let mut boxed = |x: &Expr| Box::new(part(x));
        let kind = match &self.kind {
            K::Const(_) | K::Var(_) | K::Any | K::Word(_) | K::Bad => self.kind.clone(),
            K::Unary(op, x) => K::Unary(*op, boxed(x)),
            K::Field(x, name) => K::Field(boxed(x), name.clone()),
            K::Pattern(x, both) => K::Pattern(boxed(x), *both),
            K::Binary(op, x, y) => K::Binary(*op, boxed(x), boxed(y)),
            K::Index(x, y) => K::Index(boxed(x), boxed(y)),
            K::Cond(c, x, y) => K::Cond(boxed(c), boxed(x), boxed(y)),
            K::List(items) => K::List(items.iter().map(part).collect()),
            K::Aggregate(op, args) => K::Aggregate(*op, args.iter().map(part).collect()),
            K::Open(items) => K::Open(items.iter().map(part).collect()),
            K::Record(id, items) => K::Record(*id, items.iter().map(part).collect()),
            K::Call(name, args) => {
                let args = args.iter().map(|(name, x)| (name.clone(), part(x)));
                K::Call(name.clone(), args.collect())
            }
            K::With(x, fields) => {
                let x = boxed(x);
                let fields = fields.iter().map(|(name, x)| (name.clone(), part(x)));
                K::With(x, fields.collect())
            }
        };
        Expr::new(kind, &self.span)
    }

    /// Creates an expression and computes its depth.
    pub fn new(kind: ExprKind, span: &Span) -> Expr {
        let mut e = Expr {
            kind,
            span: span.clone(),
            depth: 1,
        };
        e.depth += e.children().iter().map(|x| x.depth).max().unwrap_or(0);
        e
    }
}

/// A source location.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// Index into the sources of the program.
    pub source: u32,
    /// Byte range in its text.
    pub range: Range<usize>,
}

/// How a lattice column merges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lattice {
    Max,
    Min,
    Or,
    And,
    /// Union of sorted lists without repeats.
    Set,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AggOp {
    /// `count<*>`: one for each distinct combination of body rows.
    CountAll,
    /// `count<X>`: distinct values.
    Count,
    /// One contribution from each distinct combination of body rows.
    Sum,
    /// Mean as a float; one contribution from each distinct combination of body rows.
    Avg,
    /// The least value.
    Min,
    Max,
    /// Sorted; one contribution from each distinct combination of body rows.
    List,
    /// Sorted, without repeats.
    Set,
    /// The least value.
    Any,
    /// Least Y of the least X.
    ArgMin,
    /// Greatest Y of the greatest X.
    ArgMax,
    /// The N greatest X, ascending, without repeats.
    Top,
    /// The N least X, ascending, without repeats.
    Least,
    /// The least X that at least P percent of the matches do not exceed. P is a literal.
    Percentile,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum UnaryOp {
    Not,
    Neg,
}

/// An operator. Comparisons use the total order of values; `Add` is for ints, floats, strings and lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum BinaryOp {
    Add,
    Sub,
    Mul,
    Div,
    Rem,
    Eq,
    Ne,
    Lt,
    Le,
    Gt,
    Ge,
    And,
    Or,
}
