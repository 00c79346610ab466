//! The passes that check a whole program.

use super::load::{self, Sources};
use super::{Checker, CompileOptions, expand};
use crate::ast::Item;
use crate::diag::{Diagnostic, Diagnostics, sort};
use crate::functions::Function;
use crate::ir::Program;

/// Compiles the source `main` and its includes, and returns the program and its warnings. `functions` supplements the
/// built-in functions.
///
/// # Errors
/// Returns all errors and warnings, sorted by location.
pub fn compile(
    main: &str,
    sources: &Sources,
    functions: &[Function],
    options: CompileOptions,
) -> Result<(Program, Vec<Diagnostic>), Diagnostics> {
    let loaded = load::load(main, sources);
    let mut checker = Checker::new(functions, options);
    checker.program.sources = loaded.sources;
    // Queries may call host functions that no rule uses.
    checker.program.functions = functions.to_vec();
    checker.diags = loaded.diags;
    checker.broken = loaded.broken;
    checker.items(loaded.items);
    checker.finish()
}

impl<'a> Checker<'a> {
    /// Syntax is freed as early as possible. It is several times the size of the program, and the allocator seldom
    /// returns a peak to the system.
    fn items(&mut self, parsed: Vec<Item>) {
        self.declare_system();
        let items = expand::Expander::program(self, parsed);
        self.declare_all(&items);
        self.declare_aliases(&items);
        self.check_functions();
        self.name_rules(&items);
        for item in &items {
            let before = self.diags.len();
            if let Item::Invariant {
                name,
                args,
                body,
                span,
            } = item
            {
                self.invariant(name, args, body, span);
                self.add_call_sites(before, span);
            }
        }
        for item in items {
            let before = self.diags.len();
            match &item {
                Item::Rule(rule) => {
                    self.rule(rule);
                    self.add_call_sites(before, &rule.span);
                }
                Item::Fact(atom) => self.fact(atom),
                Item::Watch { rel, flags } => self.watch(rel, flags.as_ref()),
                _ => {}
            }
        }
        self.keep_views();
        self.key_invariants();
        self.check_strata();
        self.check_replicated();
        // Rejected rules are missing from the program, which would cause spurious warnings.
        if !self.failed() {
            self.warn();
        }
    }

    fn finish(mut self) -> Result<(Program, Vec<Diagnostic>), Diagnostics> {
        let columns = self.infos.iter().map(|info| info.named.clone()).collect();
        self.defs_mut().columns = columns;
        self.program.definitions = self.defs.clone();
        sort(&mut self.diags);
        if self.failed() {
            return Err(Diagnostics {
                list: self.diags,
                sources: self.program.sources,
            });
        }
        Ok((self.program, self.diags))
    }
}
