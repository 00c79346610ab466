//! An evaluator that annotates each row with its lineage.
//!
//! The annotation is a [`Bit`]: a Boolean formula over faults that says when the row exists. Besides the rows of the
//! current execution, a relation holds *hypothetical* rows, which other faults would create. They make the lineage of
//! negation, aggregation and deletion exact. In a plain execution every formula is a constant.

mod body;
mod fold;
mod logic;
mod rows;
mod rules;
mod tables;
mod tick;

pub(crate) use body::persists;
pub(crate) use logic::{Bit, Gate, Label, Logic, Mode};
pub(crate) use rows::{Batch, Found, Rel, Row, Shared, World, digest};
pub(crate) use rules::{Rules, arguments, variables};
pub(crate) use tick::{Host, RunOutput};
