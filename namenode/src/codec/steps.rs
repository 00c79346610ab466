//! Estimated request costs, in steps of the rules. They keep a run short, because other clients wait for it.

use super::operations::Call;
use boomfs_wire::{Op, ReadOp};

/// The declared cost of a command.
#[must_use]
pub fn of_command(op: &Op) -> usize {
    Call::command(op, None).map_or(0, |call| call.cost())
}

/// The declared cost of a read request.
#[must_use]
pub fn of_read(op: &ReadOp) -> usize {
    Call::read(op, None).map_or(0, |call| call.cost())
}
