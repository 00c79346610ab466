//! Replaces atoms of a query on a snapshot by cheaper ones, where the rest of the rule implies part of their meaning.

use overlog::ir::{Arg, Atom, Program, RelId, Rule, Term, VarId};
use overlog::visit::{atom_vars, atoms};

/// Views of `past.olg`.
pub(crate) struct Shortcuts {
    inode: RelId,
    dentry: RelId,
    dirstat: RelId,
    path: RelId,
    file: Option<RelId>,
    /// For an inode with an entry or a path, which shows that it is in the snapshot.
    named_inode: RelId,
    /// For an inode that no other atom reads.
    scanned_inode: RelId,
    dir: RelId,
    dir_path: RelId,
}

fn var_at(atom: &Atom, column: usize) -> Option<VarId> {
    match atom.args.get(column)? {
        Arg::Var(var) => Some(*var),
        _ => None,
    }
}

impl Shortcuts {
    /// `file` is the snapshot's copy of that view.
    pub(crate) fn find(program: &Program, file: Option<RelId>) -> Option<Shortcuts> {
        Some(Shortcuts {
            inode: program.find("past_view_inode")?,
            dentry: program.find("past_view_dentry")?,
            dirstat: program.find("past_view_dirstat")?,
            path: program.find("past_view_fqpath")?,
            file,
            named_inode: program.find("viewed_inode")?,
            scanned_inode: program.find("scanned_inode")?,
            dir: program.find("viewed_dir")?,
            dir_path: program.find("viewed_dir_path")?,
        })
    }

    pub(crate) fn apply(&self, rule: &mut Rule) {
        let body = rule.body.clone();
        let occurs = |var: Option<VarId>, places: &[(Option<RelId>, usize)]| {
            let is_at = |atom: &Atom, (rel, column): &(Option<RelId>, usize)| {
                Some(atom.rel) == *rel && var_at(atom, *column) == var
            };
            var.is_some() && atoms(&body).any(|atom| places.iter().any(|at| is_at(atom, at)))
        };
        let names = [(Some(self.dentry), 2), (Some(self.path), 1), (self.file, 1)];
        let dirs = [(Some(self.dentry), 0), (Some(self.dirstat), 0)];
        for term in &mut rule.body {
            let Term::Atom(atom) = term else { continue };
            let first = var_at(atom, 0);
            if atom.rel == self.inode {
                let readers = atoms(&body).filter(|a| atom_vars(a).any(|var| Some(var) == first));
                if occurs(first, &names) {
                    atom.rel = self.named_inode;
                } else if readers.count() <= 1 && !matches!(atom.args.first(), Some(Arg::Const(_)))
                {
                    atom.rel = self.scanned_inode;
                }
            } else if atom.rel == self.path && occurs(var_at(atom, 1), &dirs) {
                atom.rel = self.dir_path;
            } else if atom.rel == self.dirstat
                && atom.args.iter().skip(1).all(|arg| matches!(arg, Arg::Any))
            {
                atom.rel = self.dir;
                atom.args.truncate(1);
            }
        }
    }
}
