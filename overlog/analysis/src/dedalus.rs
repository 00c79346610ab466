//! Reads the Dedalus dialect of Molly (Alvaro et al., SIGMOD 2015) into the intermediate representation.
//!
//! All nodes share one database, because a rule may join rows of different nodes. Every relation is an event, and a
//! round is one tick. The head of an `@async` rule has the sender as an extra, last argument.

mod lower;
mod parser;

pub(crate) use lower::{Dedalus, TIME};

use crate::error::{Result, located};
use crate::files;
use overlog::diag::code;
use overlog::ir::{Program, Source};
use parser::Statement;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Reads files and their includes as one program. Each file is read once.
pub(crate) fn load(roots: &[Source]) -> Result<Dedalus> {
    let identity = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let mut seen = BTreeSet::new();
    let mut sources: Vec<Source> = roots.to_vec();
    sources.retain(|root| seen.insert(identity(Path::new(&root.name))));
    let mut clauses = Vec::new();
    for id in 0.. {
        let Some(includer) = sources.get(id as usize).map(|source| source.name.clone()) else {
            break;
        };
        for statement in parser::parse(&sources, id)? {
            let (path, span) = match statement {
                Statement::Include(path, span) => (path, span),
                Statement::Clause(clause) => {
                    clauses.push(clause);
                    continue;
                }
            };
            // Molly resolves every include against the directory of a file on the command line.
            let beside = |file: &String| Path::new(file).with_file_name(&path);
            let bases = std::iter::once(&includer).chain(roots.iter().map(|root| &root.name));
            let Some(found): Option<PathBuf> = bases.map(beside).find(|path| path.is_file()) else {
                let message = format!("included file {path} was not found");
                let hint = format!("the path resolves to {}", beside(&includer).display());
                return Err(located(&sources, (code::NO_SOURCE, &span), message, hint));
            };
            if seen.insert(identity(&found)) {
                sources.push(files::read(&found)?);
            }
        }
    }
    lower::lower(sources, &clauses)
}

/// Compiles Dedalus files as one program, without its facts.
///
/// # Errors
/// The program is invalid.
pub fn compile_dedalus(files: &[Source]) -> Result<Program> {
    let program = load(files)?.program;
    Ok(crate::eval::Rules::new(program, &BTreeSet::new())?.program)
}
