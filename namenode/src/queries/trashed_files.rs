//! Refuses totals over `inode`, which also has the files in the trash.

use super::checks::Check;
use overlog::ir::{Arg, Atom, Program, Term, VarId};
use overlog::visit::{atom_vars, atoms};
use overlog::{Node, Prepared, Value};

const PROBLEM: &str =
    "totals over inode include the files in the trash; use entry, or add the condition Nlink > 0";

/// Fails if a query would count such files and the trash has entries.
pub(crate) fn refuse_totals_with_trash(
    node: &mut Node,
    query: &Prepared,
    text: &str,
) -> Result<(), String> {
    let (program, own) = (&*query.program, query.rule.span.source);
    let helpers = program.rules.iter().filter(|rule| rule.span.source == own);
    let counts = helpers.chain([&query.rule]).any(|rule| {
        rule.head.is_grouped() && reads_all_inodes(program, &rule.body, &[])
            || rule.body.iter().any(|term| {
                matches!(term, Term::Agg { body, outer, .. } if reads_all_inodes(program, body, outer))
            })
    });
    match node.program().find("trashed") {
        Some(trashed) if counts && node.estimated_rows(trashed) > 0 => {
            Check::Trash.refuse(text, PROBLEM)
        }
        _ => Ok(()),
    }
}

/// Whether a body has an atom of `inode` whose rows nothing requires to have a name.
fn reads_all_inodes(program: &Program, body: &[Term], outer: &[VarId]) -> bool {
    let orphan = program.find("orphan");
    if body
        .iter()
        .any(|term| matches!(term, Term::Not(atom) if Some(atom.rel) == orphan))
    {
        return false;
    }
    atoms(body).any(|atom: &Atom| {
        let arg = |name| atom.args.get(program.find_column(atom.rel, name)?);
        let others = atoms(body).filter(|other| !std::ptr::eq(*other, atom));
        let mut joined = others.flat_map(atom_vars).chain(outer.iter().copied());
        // A bare count asks for inodes, not for files.
        program.relation(atom.rel).name == "inode"
            && atom.args.iter().skip(1).any(|arg| !matches!(arg, Arg::Any))
            && matches!(arg("Nlink"), Some(Arg::Any))
            && !matches!(arg("Kind"), Some(Arg::Const(kind)) if *kind == Value::str("dir"))
            && match arg("Ino") {
                Some(Arg::Var(ino)) => !joined.any(|var| var == *ino),
                other => matches!(other, Some(Arg::Any)),
            }
    })
}
