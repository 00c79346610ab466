//! Compiles event rules to Rust, for use in a build script: a module for each region, with a function for each stage.
//! The generated code uses the `compiled` module. Events become typed rows in an arena that lasts for a region's step.

mod expr;
mod function;
mod head;
mod on_demand;
mod plans;
mod regions;
mod stages;
mod types;

use crate::api::RunError;
use crate::ir::{FnId, Program, RelId, Relation};
use crate::plan::regions::Regions;
use crate::plan::{Schedule, fingerprint};
use plans::Plans;
use std::cell::RefCell;
use std::collections::BTreeSet;
use types::{Ty, row_type, shape_name, shape_type};

/// Generates a Rust module that exports `RULES` for `overlog::node::Planned::compiled`.
///
/// # Errors
/// A rule cannot be planned.
pub fn rust(program: &Program) -> Result<String, RunError> {
    let (schedule, indexes) = Schedule::new(program)?;
    let mut plans = Plans {
        program,
        schedule: &schedule,
        indexes: &indexes,
        functions: BTreeSet::new(),
        asked: RefCell::default(),
        shared: RefCell::default(),
        event_indexes_used: RefCell::default(),
    };
    plans.functions = plans.functions_of();
    let mut out = String::from(HEAD);
    let mut regions = String::new();
    for (number, region) in Regions::new(program, &schedule).all.iter().enumerate() {
        plans.region(number, region, &mut out);
        regions += &format!("{number} => Some(start::<g{number}::Events>(t)), ");
    }
    plans.on_demand(&mut out)?;
    let print = fingerprint(program);
    out.push_str(
        &TAIL
            .replace("REGIONS", &regions)
            .replace("FINGERPRINT", &format!("{print:#x}")),
    );
    Ok(out)
}

const HEAD: &str = "use overlog::compiled::*;
use overlog::ir::Type;

type Run = Option<()>;

// `?` would compile several times more slowly.
macro_rules! need { ($value:expr) => { match $value { Some(value) => value, None => return None } } }
macro_rules! element { ($list:ident, $at:literal) => { match $list.first[$at] { &[] => return None, value => value } } }
";

const TAIL: &str = "
#[inline(never)]
fn start<'t, T: Default>(t: &'t Tables<'_>) -> &'t mut T { t.arena.alloc_with(T::default) }

pub static RULES: Compiled = Compiled;

/// The event rules of a program.
pub struct Compiled;

impl Rules for Compiled {
    fn fingerprint(&self) -> u64 { FINGERPRINT }

    fn region<'t>(&self, number: usize, t: &'t Tables<'_>) -> Option<&'t mut dyn Region<'t>> {
        match number { REGIONS_ => None }
    }
}
";

impl<'p> Plans<'p> {
    fn relations(&self) -> impl Iterator<Item = (RelId, &'p Relation)> {
        (0..).map(RelId).zip(&self.program.relations)
    }

    /// The hash indexes of an event: the columns of each.
    fn event_indexes(&self, rel: RelId) -> &'p [Vec<usize>] {
        self.schedule
            .event_indexes
            .get(&rel)
            .map_or(&[], Vec::as_slice)
    }

    fn is_range(&self, id: FnId) -> bool {
        let function = self.program.functions.get(id.0 as usize);
        function.is_some_and(|f| f.name == "range")
    }

    fn column(&self, rel: RelId, column: usize) -> Ty {
        let column = self.program.relation(rel).columns.get(column);
        column.map_or(Ty::ANY, |c| Ty::of(c.ty))
    }

    /// Emits an item unless an identical one exists.
    fn once(&self, item: String, out: &mut String) {
        if self.shared.borrow_mut().insert(item.clone()) {
            out.push_str(&item);
        }
    }

    /// Emits a relation's row type. Relations with the same column types share a struct, and so the code generic over it.
    fn row(&self, rel: RelId, out: &mut String) {
        let relation = self.program.relation(rel);
        let columns = (0..relation.columns.len()).map(|c| (c, self.column(rel, c)));
        let declared: String = columns
            .map(|(c, ty)| format!("c{c}: {}, ", ty.rust()))
            .collect();
        let (row, shape, name) = (
            row_type(rel, relation),
            shape_type(relation),
            &relation.name,
        );
        self.once(
            format!(
                "\n#[derive(Clone, Copy, PartialEq, Eq, Hash)]\nstruct {shape} {{ {declared}}}\n"
            ),
            out,
        );
        self.once(format!("\n/// {name}\ntype {row} = {shape};\n"), out);
    }

    /// The name of the function that extracts the key of an event's hash index.
    fn key_function(&self, rel: RelId, index: usize) -> String {
        let columns = self.event_indexes(rel).get(index).into_iter().flatten();
        let columns: String = columns.map(|c| format!("_{c}")).collect();
        format!("key_{}{columns}", shape_name(self.program.relation(rel)))
    }
}
