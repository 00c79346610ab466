//! Checks rule heads and determines each rule's action.

use super::scope::{Builder, RAgg, RArg, RExpr, RKind};
use super::types::{column_mismatch, conversion, named};
use super::{Checker, RelationInfo, join};
use crate::ast::{self, ArgValue, ExprKind, Modifier};
use crate::diag::{Diagnostic, code};
use crate::ir::{Action, Column, Head, HeadArg, RelId, RelKind, Relation, Span, Term, Type, Var};

/// The events that a body reads.
#[derive(Default)]
pub(super) struct Found {
    /// Events that can trigger the rule.
    pub(super) positive: Vec<RelId>,
    /// An event occurs under `notin` or in an aggregate.
    pub(super) hidden_event: bool,
    /// `sys_tick` is read.
    pub(super) tick: bool,
}

pub(super) enum RHead {
    Expr(RExpr),
    Agg(RAgg),
    Add(RExpr),
    Any,
}

/// A head with its names resolved and its action decided.
pub(super) struct RuleHead {
    rel: RelId,
    action: Action,
    args: Vec<RHead>,
    /// The head is a legacy table on another node, so the row is sent as an event.
    remote_row: bool,
}

impl RHead {
    pub(super) fn lower(&self) -> HeadArg {
        match self {
            RHead::Expr(e) => HeadArg::Expr(e.lower()),
            RHead::Agg(agg) => HeadArg::Agg(agg.lower()),
            RHead::Add(e) => HeadArg::Add(e.lower()),
            RHead::Any => HeadArg::Any,
        }
    }
}

impl Builder<'_, '_> {
    /// Resolves a head and its action. Returns `None` after reporting an error.
    pub(super) fn head(&mut self, rel: RelId, rule: &ast::Rule, found: &Found) -> Option<RuleHead> {
        let args = self.head_args(rel, rule);
        let relation = self.c.relation(rel).clone();
        let info = self.c.info(rel);
        let span = &rule.head.span;
        if info.read_only || matches!(relation.kind, RelKind::Tick | RelKind::Edge { .. }) {
            let message = format!(
                "cannot derive rows of {}: the relation is read-only",
                relation.name
            );
            self.c.error(code::READ_ONLY, span, message);
            return None;
        }
        let args = args?;
        let remote = self.is_remote(&relation, &args);
        let action = self.action(rel, rule.modifier, remote, found, span)?;
        if rule.modifier == Modifier::Update && !self.update_fits(&relation, &args, span) {
            return None;
        }
        let remote_row = remote && relation.is_table();
        Some(RuleHead {
            rel,
            action,
            args,
            remote_row,
        })
    }

    fn action(
        &mut self,
        rel: RelId,
        modifier: Modifier,
        remote: bool,
        found: &Found,
        span: &Span,
    ) -> Option<Action> {
        let relation = self.c.relation(rel).clone();
        let name = &relation.name;
        let event_free = found.positive.is_empty();
        let c = &mut *self.c;
        match modifier {
            Modifier::Delete | Modifier::Update if !relation.is_table() => {
                let code = if relation.is_view() {
                    code::VIEW_CHANGED
                } else {
                    code::NOT_A_TABLE
                };
                let what = if relation.is_view() {
                    "a view"
                } else {
                    "an event"
                };
                c.hinted(
                    code,
                    span,
                    format!("delete and update require a table, but {name} is {what}"),
                    format!("declare it as a table: table {name}(..)"),
                );
                None
            }
            Modifier::Next if !relation.is_event() => {
                c.error(
                    code::BAD_NEXT,
                    span,
                    format!("`next` requires an event, but {name} is not an event"),
                );
                None
            }
            Modifier::Next if remote => {
                c.hinted(
                    code::BAD_NEXT,
                    span,
                    format!("`next` cannot be used because this rule sends {name} as a message"),
                    "remove `next`; a message always arrives in a later tick",
                );
                None
            }
            _ if event_free
                && (found.hidden_event
                    || found.tick
                    || relation.is_table() && !(remote && c.info(rel).original)) =>
            {
                c.no_event(rel, span, found);
                None
            }
            Modifier::Delete | Modifier::Update | Modifier::None
                if remote && !relation.is_event() =>
            {
                if modifier == Modifier::None && relation.is_table() && c.info(rel).original {
                    return Some(Action::Send);
                }
                let message = format!("a rule cannot change {name} on another node");
                let hint =
                    "send an event to that node, or use the body's location variable in the head";
                c.hinted(code::REMOTE_STATE, span, message, hint);
                None
            }
            Modifier::Delete => Some(Action::Delete),
            Modifier::Update => Some(Action::Update),
            Modifier::Next => Some(Action::Next),
            Modifier::None if relation.is_view() => {
                if let Some(event) = found.positive.first() {
                    let event = c.relation(*event).name.clone();
                    let message = format!("view {name} cannot depend on the event {event}");
                    let hint = match c.query {
                        true => "helper rules cannot read events; move the event to the query"
                            .to_owned(),
                        false => {
                            format!("to store data from events, declare a table: table {name}(..)")
                        }
                    };
                    c.hinted(code::VIEW_CHANGED, span, message, hint);
                    return None;
                }
                Some(Action::Derive)
            }
            Modifier::None if relation.is_table() => Some(Action::Insert),
            Modifier::None => Some(if remote { Action::Send } else { Action::Emit }),
        }
    }

    /// Whether the head has a location that is not the body's.
    fn is_remote(&self, relation: &Relation, args: &[RHead]) -> bool {
        let Some(arg) = relation.location.and_then(|at| args.get(at)) else {
            return false;
        };
        match (arg, &self.location) {
            (
                RHead::Expr(RExpr {
                    kind: RKind::Var(v),
                    ..
                }),
                Some(RArg::Var(here)),
            ) => v != here,
            (
                RHead::Expr(RExpr {
                    kind: RKind::Const(v),
                    ..
                }),
                Some(RArg::Const(here)),
            ) => v != here,
            _ => true,
        }
    }

    pub(super) fn head_args(&mut self, rel: RelId, rule: &ast::Rule) -> Option<Vec<RHead>> {
        let open = matches!(rule.modifier, Modifier::Delete | Modifier::Update);
        let columns = self.columns(rel, &rule.head, open)?;
        let names: Vec<String> = self
            .c
            .relation(rel)
            .columns
            .iter()
            .map(|c| c.name.clone())
            .collect();
        let mut out = Vec::new();
        for (at, (arg, name)) in columns.into_iter().zip(names).enumerate() {
            let value = match arg.map(|a| &a.value) {
                None if open => RHead::Any,
                None => {
                    self.c.hinted(
                        code::WILDCARD,
                        &rule.head.span,
                        format!("the head gives no value for column {name}"),
                        format!("add {name}: .."),
                    );
                    RHead::Any
                }
                Some(ArgValue::Expr(ast::Expr {
                    kind: ExprKind::Any,
                    ..
                })) if open => RHead::Any,
                Some(ArgValue::Expr(e)) => {
                    let e = self.expr(e);
                    RHead::Expr(self.coerced(rel, at, e))
                }
                Some(ArgValue::Agg(agg)) if rule.modifier == Modifier::Delete => {
                    self.c.hinted(
                        code::DELETE_AGGREGATE,
                        &agg.span,
                        "the head of a delete rule cannot contain an aggregate",
                        "compute it in the body: N := max<X> { terms }",
                    );
                    RHead::Any
                }
                Some(ArgValue::Agg(agg)) => RHead::Agg(self.agg(agg)),
                Some(ArgValue::Add(e)) if rule.modifier == Modifier::Update => {
                    RHead::Add(self.expr(e))
                }
                Some(ArgValue::Add(e)) => {
                    self.c.hinted(
                        code::BAD_UPDATE,
                        &e.span,
                        "`+=` is allowed only in the head of an update rule",
                        "update rel(Key: K, Col += 1) :- ..",
                    );
                    RHead::Any
                }
            };
            out.push(value);
        }
        Some(out)
    }

    fn coerced(&self, rel: RelId, at: usize, e: RExpr) -> RExpr {
        match e.kind {
            RKind::Const(value) => RExpr {
                kind: RKind::Const(self.c.coerce(rel, at, value)),
                span: e.span,
            },
            kind => RExpr { kind, span: e.span },
        }
    }

    /// Checks that an update specifies the whole key and changes another column.
    fn update_fits(&mut self, relation: &Relation, args: &[RHead], span: &Span) -> bool {
        let mut changes = false;
        let before = self.c.diags.len();
        for (at, (arg, column)) in args.iter().zip(&relation.columns).enumerate() {
            let key = relation.keys.contains(&at);
            let (table, name) = (&relation.name, &column.name);
            match arg {
                RHead::Expr(_) if key => {}
                _ if key => {
                    let message =
                        format!("an update of {table} must specify the key column {name}");
                    let hint = "the key selects the row; to change a key, delete the row and insert a new one";
                    self.c.hinted(code::BAD_UPDATE, span, message, hint);
                }
                RHead::Any => {}
                RHead::Add(e)
                    if column.lattice.is_some()
                        || !matches!(column.ty, Type::Int | Type::Float | Type::Any) =>
                {
                    let message = format!(
                        "`+=` requires an int or float column, but {name} of {table} is {}",
                        if column.lattice.is_some() {
                            "a lattice column"
                        } else {
                            column.ty.name()
                        }
                    );
                    let at = e.span.clone();
                    self.c.error(code::BAD_UPDATE, &at, message);
                }
                _ => changes = true,
            }
        }
        if !changes && self.c.diags.len() == before {
            let hint = "assign at least one non-key column";
            self.c.hinted(
                code::BAD_UPDATE,
                span,
                format!("this update of {} changes nothing", relation.name),
                hint,
            );
        }
        self.c.diags.len() == before
    }

    /// The type of a head argument. The body's types must already be inferred.
    pub(super) fn type_of_head(&mut self, arg: &mut RHead) -> Type {
        let ty = match &*arg {
            RHead::Expr(e) | RHead::Add(e) => {
                self.check_named(e);
                self.type_of(e, true)
            }
            RHead::Agg(agg) => {
                agg.args.iter().for_each(|e| self.check_named(e));
                self.type_of_agg(agg, true)
            }
            RHead::Any => Type::Any,
        };
        match arg {
            RHead::Expr(e) | RHead::Add(e) => self.erase_named(e),
            RHead::Agg(agg) => agg.args.iter_mut().for_each(|e| self.erase_named(e)),
            RHead::Any => {}
        }
        ty
    }

    /// Checks the head's arguments against the column types.
    pub(super) fn head_types(&mut self, head: &mut RuleHead) {
        let relation = self.c.relation(head.rel).clone();
        for (at, (arg, column)) in head.args.iter_mut().zip(&relation.columns).enumerate() {
            if let (RHead::Expr(e), Some(named)) = (&*arg, self.named_column(head.rel, at)) {
                self.fit(e, named);
            }
            let declared = match &*arg {
                RHead::Expr(e) => self.named_of(e),
                _ => None,
            };
            let ty = self.type_of_head(arg);
            self.c.note_type(head.rel, at, ty, declared);
            if join(ty, column.ty).is_some() {
                continue;
            }
            let (span, what) = match &*arg {
                RHead::Expr(RExpr {
                    kind: RKind::Const(value),
                    span,
                }) => (span, named(value)),
                RHead::Expr(e) | RHead::Add(e) => (&e.span, ty.name().to_owned()),
                RHead::Agg(agg) => (&agg.span, ty.name().to_owned()),
                RHead::Any => continue,
            };
            let message = column_mismatch(&relation, column, &what);
            let mut diag = Diagnostic::error(code::TYPE_OF_ARGUMENT, span, message);
            diag.hint = conversion(ty, column.ty).map(str::to_owned);
            self.c.report(diag);
        }
    }
}

impl Checker<'_> {
    /// Adds a checked rule to the program. An edge-triggered rule becomes a hidden view and a rule on its insertions.
    pub(super) fn place(
        &mut self,
        name: String,
        rule: &ast::Rule,
        head: RuleHead,
        body: Vec<Term>,
        vars: Vec<Var>,
        found: &Found,
    ) {
        let args: Vec<HeadArg> = head.args.iter().map(RHead::lower).collect();
        let rel = if head.remote_row {
            self.remote_row(head.rel, &rule.span)
        } else {
            head.rel
        };
        let edge = found.positive.is_empty()
            && matches!(head.action, Action::Emit | Action::Next | Action::Send);
        if !edge {
            return self.push(
                name,
                Head::new(rel, head.action, args),
                body,
                vars,
                &rule.span,
            );
        }
        let hidden = self.hidden_view(rel, &rule.span);
        let view_rule = Head::new(hidden, Action::Derive, args);
        self.push(name.clone(), view_rule, body, vars, &rule.span);
        let Some(fired) = self.edge(hidden, true, &rule.span) else {
            return;
        };
        self.forward(format!("{name}#insert"), fired, &rule.span, |row| {
            Head::of_exprs(rel, head.action, row)
        });
    }

    /// A kept view with the columns of an event.
    fn hidden_view(&mut self, rel: RelId, span: &Span) -> RelId {
        let number = self
            .names
            .keys()
            .filter(|n| n.starts_with("$edge_") && !n.contains('#'))
            .count()
            + 1;
        let columns: Vec<Column> = self.relation(rel).columns.clone();
        let kind = RelKind::view(true);
        let name = format!("$edge_{number}");
        let relation = Relation::local(name, kind, columns, span.clone());
        self.add_relation(relation, RelationInfo::read_only().kept())
    }

    /// Creates the event that carries a legacy table's rows to other nodes, and the rule that inserts them there.
    fn remote_row(&mut self, table: RelId, span: &Span) -> RelId {
        let relation = self.relation(table).clone();
        let name = format!("$remote_{}", relation.name);
        if let Some(id) = self.names.get(&name) {
            return *id;
        }
        let keys = (0..relation.columns.len()).collect();
        let kind = RelKind::Event { timer_ns: None };
        let event = Relation {
            name: name.clone(),
            kind,
            keys,
            span: span.clone(),
            ..relation
        };
        let id = self.add_relation(event, RelationInfo::read_only());
        self.forward(name, id, span, |row| {
            Head::of_exprs(table, Action::Insert, row)
        });
        id
    }
}
