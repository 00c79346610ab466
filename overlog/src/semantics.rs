//! Direct definitions of aggregates, lattices and strata, for the oracle and the analysis tools. The engine has its own.

mod aggregate;
mod strata;

pub use aggregate::{aggregate, merge, sum};
pub use strata::{Component, components, reads};
