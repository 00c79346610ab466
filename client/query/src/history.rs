//! The rows of the relation `change`, which the client reads from the change log.

use crate::names;
use boomfs_client::{ChangeFilter, ChangeReader, ChangeRecord, ChangeStart, Client, Error};
use boomfs_namenode::queries::library;
use overlog::expr::{NoVars, eval};
use overlog::ir::{Arg, Atom, BinaryOp, Expr, Program, Rule, Term, VarId};
use overlog::visit::visit_atoms;
use overlog::{Prepared, Row, Value};
use std::collections::HashMap;

/// The bits of `Sequence` that number the changes of a slot.
const INDEX_BITS: u32 = 20;

/// The names of the users, by UID.
pub async fn user_names(client: &Client) -> Result<HashMap<u32, String>, Error> {
    let rows = names::plain_rows(&client.select(0).await?, "? sys_user(Name, Id);").await?;
    let entry = |row: Vec<Value>| match row.as_slice() {
        [name, Value::Int(uid)] => {
            let name = String::from_utf8_lossy(name.as_bytes()?).into_owned();
            Some((u32::try_from(*uid).ok()?, name))
        }
        _ => None,
    };
    // The first name of an ID is shown.
    Ok(rows.into_iter().rev().filter_map(entry).collect())
}

/// The name of a record's kind.
pub fn kind_name(record: &ChangeRecord) -> String {
    format!("{:?}", record.kind).to_lowercase()
}

pub(crate) struct History {
    reader: ChangeReader,
    users: HashMap<u32, String>,
}

impl History {
    pub(crate) async fn open(client: &Client, query: &Prepared) -> Result<History, Error> {
        Ok(History {
            reader: client.changes(&ChangeStart::Oldest, filter(query)).await?,
            users: user_names(client).await?,
        })
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Row>, Error> {
        let row = |record: ChangeRecord| {
            let user = self.users.get(&record.uid).cloned();
            let sequence = record.position.slot << INDEX_BITS | u64::from(record.position.index);
            Row::new(&[
                Value::Int(record.time_ns),
                Value::str(&record.action),
                Value::str(&record.path),
                Value::str(&record.new_path),
                Value::str(kind_name(&record)),
                Value::str(user.unwrap_or_else(|| record.uid.to_string())),
                Value::str(&record.client),
                Value::Int(record.uid.into()),
                Value::Int(record.certificate.cast_signed()),
                Value::Int(record.ino.0.cast_signed()),
                Value::Int(sequence.cast_signed()),
            ])
        };
        Ok(self.reader.next().await?.map(row))
    }
}

/// What the NameNodes may leave out. It is derived only if a single atom reads the relation.
fn filter(query: &Prepared) -> ChangeFilter {
    let (program, rel) = (&*query.program, library::changes(&query.program));
    let own = program
        .rules
        .iter()
        .filter(|rule| rule.span.source == query.rule.span.source);
    let (mut uses, mut filter) = (0, ChangeFilter::default());
    for rule in own.chain([&query.rule]) {
        visit_atoms(&mut rule.body.clone(), &mut |atom| {
            uses += usize::from(Some(atom.rel) == rel)
        });
        for term in &rule.body {
            if let Term::Atom(atom) = term
                && Some(atom.rel) == rel
            {
                filter = filter_of(program, rule, atom);
            }
        }
    }
    if uses == 1 {
        filter
    } else {
        ChangeFilter::default()
    }
}

fn filter_of(program: &Program, rule: &Rule, atom: &Atom) -> ChangeFilter {
    let arg = |name| atom.args.get(program.find_column(atom.rel, name)?);
    let is = |name, var: &VarId| matches!(arg(name), Some(Arg::Var(own)) if own == var);
    let constant = |e: &Expr| eval(e, &NoVars, &program.functions).ok();
    let bytes = |value: &Value| value.as_bytes().unwrap_or_default().to_vec();
    let mut filter = ChangeFilter::default();
    if let Some(Arg::Const(ino)) = arg("Ino") {
        filter.ino = ino.as_int().map(i64::cast_unsigned);
    }
    if let Some(Arg::Const(path)) = arg("Path")
        .filter(|arg| matches!(arg, Arg::Const(_)))
        .or(arg("NewPath"))
    {
        filter.prefix = bytes(path);
    }
    for term in &rule.body {
        match term {
            Term::Test(
                Expr::Binary(BinaryOp::Gt | BinaryOp::Ge, time, bound)
                | Expr::Binary(BinaryOp::Lt | BinaryOp::Le, bound, time),
            ) if matches!(&**time, Expr::Var(var) if is("Time", var)) => {
                let bound = constant(bound).and_then(|bound| bound.as_int());
                filter.from_ns = filter.from_ns.max(bound.unwrap_or(0));
            }
            Term::Test(Expr::Call(id, args)) => {
                let function = program.functions.get(id.0 as usize);
                let prefix = match (function.map(|f| f.name.as_str()), args.as_slice()) {
                    (Some("starts_with"), [Expr::Var(var), prefix])
                        if is("Path", var) || is("NewPath", var) =>
                    {
                        constant(prefix).map(|prefix| bytes(&prefix))
                    }
                    (
                        Some("change_affects"),
                        [Expr::Var(action), Expr::Var(old), Expr::Var(new), top],
                    ) if is("Action", action) && is("Path", old) && is("NewPath", new) => {
                        let top = constant(top).map(|top| bytes(&top));
                        top.map(|top| top.strip_suffix(b"/").unwrap_or(&top).to_vec())
                    }
                    _ => None,
                };
                filter.prefix = prefix.unwrap_or(filter.prefix);
            }
            _ => {}
        }
    }
    filter
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_namenode::queries::{self, Accounts};

    #[test]
    fn only_conditions_that_hold_for_every_use_become_a_filter() {
        let functions = queries::functions(100, &Accounts::default());
        let of = |text| {
            let query = queries::check_for_client(names::rules().unwrap(), text, &functions, &[]);
            let ChangeFilter {
                prefix,
                ino,
                from_ns,
            } = filter(&query.unwrap());
            (String::from_utf8(prefix).unwrap(), ino, from_ns)
        };
        let all = (String::new(), None, 0);
        assert_eq!(of("? change(Ino: 7);"), (String::new(), Some(7), 0));
        assert_eq!(of("? change(Path: \"/a\");"), ("/a".to_owned(), None, 0));
        let recent =
            "h(P) :- change(T, Path: P), T > now() - 30ns, starts_with(P, \"/b/\"); ? h(P);";
        assert_eq!(of(recent), ("/b/".to_owned(), None, 70));
        let tree = "? r(T) :- change(T, A, P, N), change_affects(A, P, N, \"/c/\");";
        assert_eq!(of(tree), ("/c".to_owned(), None, 0));
        assert_eq!(of("? r(T) :- change(T), T < 5;"), all);
        assert_eq!(
            of("? r(P) :- change(Path: P), !starts_with(P, \"/b\");"),
            all
        );
        assert_eq!(
            of("? r(P) :- change(Path: P, Ino: 7), notin change(Path: P, Ino: 8);"),
            all
        );
        assert_eq!(
            of("h(P) :- change(Path: P); ? r(P) :- h(P), change(Ino: 7);"),
            all
        );
    }
}
