//! User and group names for queries.

use super::library;
use overlog::functions::{EvalError, Function};
use overlog::ir::Type::{Int, Str};
use overlog::ir::{Expr, HeadArg, Program, Rule, Term};
use overlog::node::Node;
use overlog::plan::graph::reads_through;
use overlog::{Prepared, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

type Rows = Vec<Vec<Value>>;

/// The rows of `sys_user` and `sys_group` when a query starts. If an ID has several names, the first is shown.
#[derive(Default)]
pub struct Accounts {
    /// Name and UID.
    pub users: Rows,
    /// Name and GID.
    pub groups: Rows,
}

impl Accounts {
    /// The functions whose results depend on the accounts.
    pub const FUNCTIONS: [&str; 4] = ["user_name", "user_id", "group_name", "group_id"];

    /// Whether a query may need them.
    pub fn are_used_by(text: &str) -> bool {
        Self::are_named_in(text) || library::is_used_by(text)
    }

    /// Whether the result of a checked query may depend on them.
    pub fn are_read_by(query: &Prepared) -> bool {
        let program = &*query.program;
        let own = program.sources.get(query.rule.span.source as usize);
        let read = reads_through(program, &query.rule.body);
        let views = (program.rules.iter()).filter(|rule| read.contains(&rule.head.rel));
        // A call with constant arguments shows only in the text.
        own.is_some_and(|source| Self::are_named_in(&source.text))
            || views
                .chain([&query.rule])
                .any(|rule| calls_lookup(program, rule))
    }

    fn are_named_in(text: &str) -> bool {
        let mut names = Self::FUNCTIONS.iter().chain(&["sys_user", "sys_group"]);
        names.any(|name| text.contains(name))
    }

    /// The cluster's own accounts hide those of the machine that have the same name or ID.
    pub(super) fn read(
        node: &mut Node,
        local: &dyn Fn(&str) -> Option<Rows>,
    ) -> Result<Accounts, String> {
        let mut merge = |table: &str, relation: &str| {
            let stored = node.program().find(table).map(|rel| node.rows(rel));
            let stored = stored.transpose()?.unwrap_or_default();
            let name_and_id = |row: &overlog::Row| row.values().into_iter().take(2).collect();
            let mut rows: Rows = stored.iter().map(name_and_id).collect();
            let taken: std::collections::BTreeSet<_> = rows.concat().into_iter().collect();
            let others = local(relation).into_iter().flatten();
            rows.extend(others.filter(|row| !row.iter().any(|value| taken.contains(value))));
            rows.sort();
            rows.dedup();
            Ok::<_, String>(rows)
        };
        Ok(Accounts {
            users: merge("account", "sys_user")?,
            groups: merge("account_group", "sys_group")?,
        })
    }

    pub(super) fn rows(&self, relation: &str) -> Option<Rows> {
        match relation {
            "sys_user" => Some(self.users.clone()),
            "sys_group" => Some(self.groups.clone()),
            _ => None,
        }
    }

    pub(super) fn functions(&self) -> Vec<Function> {
        [lookups("user", &self.users), lookups("group", &self.groups)].concat()
    }
}

/// The library calls these functions only as the whole value of an assignment or a column.
fn calls_lookup(program: &Program, rule: &Rule) -> bool {
    fn is_lookup(program: &Program, e: &Expr) -> bool {
        let function = |at: u32| program.functions.get(at as usize);
        matches!(e, Expr::Call(id, _) if function(id.0).is_some_and(|f| Accounts::FUNCTIONS.contains(&f.name.as_str())))
    }
    fn in_body(program: &Program, body: &[Term]) -> bool {
        body.iter().any(|term| match term {
            Term::Assign(_, e) => is_lookup(program, e),
            Term::Agg { body, .. } => in_body(program, body),
            _ => false,
        })
    }
    let mut head = rule.head.args.iter();
    in_body(program, &rule.body)
        || head.any(|arg| matches!(arg, HeadArg::Expr(e) if is_lookup(program, e)))
}

fn lookups(kind: &'static str, rows: &Rows) -> [Function; 2] {
    // Names and IDs differ in type, so one map serves both directions.
    let mut other = BTreeMap::new();
    for row in rows.iter().rev() {
        if let [name, id] = row.as_slice() {
            other.extend([(name.clone(), id.clone()), (id.clone(), name.clone())]);
        }
    }
    let (names, ids) = (Arc::new(other.clone()), other);
    let name = move |args: &[Value]| {
        let id = args.first().unwrap_or(&Value::Int(0));
        Ok(names
            .get(id)
            .cloned()
            .unwrap_or_else(|| Value::str(id.to_string())))
    };
    let id = move |args: &[Value]| {
        let name = args.first().unwrap_or(&Value::Int(0));
        let unknown = || {
            EvalError(format!(
                "there is no {kind} {name}; sys_{kind} lists the known names"
            ))
        };
        ids.get(name).cloned().ok_or_else(unknown)
    };
    [
        Function::new(format!("{kind}_name"), &[Int], Str, name),
        Function::new(format!("{kind}_id"), &[Str], Int, id),
    ]
}
