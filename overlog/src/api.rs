//! The inputs and outputs of a node, shared by the engine and the oracle.

use crate::ir::{Program, RelId, Relation, Type};
use crate::packed::{self, Row};
use crate::value::Value;

/// The time of a run, given by the host; the same in all its ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Time {
    /// Wall clock, ns since the epoch.
    pub wall_ns: i64,
    /// Monotonic clock, ns.
    pub mono_ns: i64,
}

/// A node's configuration.
#[derive(Clone, Debug)]
pub struct Options {
    /// This node's address in location columns.
    pub me: Value,
    /// Events whose rows the host wants in [`Output::observed`].
    pub observe: Vec<RelId>,
    /// Whether [`Output::changes`] includes replicated tables. A host that replays a log does not need them.
    pub replicated_changes: bool,
    /// The maximum number of ticks in a run.
    pub max_ticks: u64,
    /// The maximum number of rows that event rules may read or derive in a tick. If all inputs of a run are events by
    /// which tables are replicated, it limits only the distinct rows of each recursion.
    pub max_rows: u64,
    /// The iteration limit for recursive kept views.
    pub max_rounds: u64,
    /// With a limit, a run is rolled back if it stores or emits a larger row, or one whose lists are nested too deeply
    /// to be decoded.
    pub max_row_bytes: Option<usize>,
    /// The number of table changes to buffer before building an arrangement batch. Affects only performance.
    pub recent_rows: usize,
}

impl Options {
    /// Defaults: 1,000 ticks, 10 million rows, 10,000 iterations and 1,536 buffered changes.
    pub fn new(me: Value) -> Options {
        Options {
            me,
            observe: Vec::new(),
            replicated_changes: true,
            max_ticks: 1_000,
            max_rows: 10_000_000,
            max_rounds: 10_000,
            max_row_bytes: None,
            recent_rows: 1_536,
        }
    }
}

/// A net insertion or deletion that a run made in a durable table.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Change {
    /// The table: local or replicated, never volatile.
    pub rel: RelId,
    /// The row.
    pub row: Row,
    /// True for an insertion, false for a deletion.
    pub insert: bool,
}

/// A message to another node (one to this node is delivered in the next tick and not shown here).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Message {
    /// The address in the location column.
    pub to: Value,
    /// The event.
    pub rel: RelId,
    /// The row, location column included.
    pub row: Row,
}

/// The result of a run. `changes` is sorted; the other lists are in tick order and sorted within each tick.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// The run's number since startup, from 1.
    pub run: u64,
    /// The number of ticks in the run.
    pub ticks: u64,
    /// Net changes of durable tables. The host must store them before it sends replies or non-eager messages.
    pub changes: Vec<Change>,
    /// Messages.
    pub messages: Vec<Message>,
    /// Rows of the events in [`Options::observe`], by tick.
    pub observed: Vec<(RelId, Row)>,
    /// Lines of `watch`.
    pub watch: Vec<String>,
    /// Rows of `sys_error(Rule, Message)`.
    pub errors: Vec<(String, String)>,
    /// Rows of `sys_conflict`: table, winner, loser.
    pub conflicts: Vec<(String, Row, Row)>,
    /// Invariant names and violating rows. An invariant without events reports only rows that are new.
    pub violations: Vec<(String, Row)>,
}

/// Why a run was rolled back, or a node could not be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// An input row does not match its relation's schema.
    #[error("invalid input for {event}: {reason}")]
    Input {
        /// The event.
        event: String,
        /// The mismatch.
        reason: String,
    },
    /// A limit in [`Options`] was exceeded.
    #[error("run rolled back: exceeded the limit of {limit} (active rules: {rules})")]
    Limit {
        /// Which limit.
        limit: String,
        /// Names of rules.
        rules: String,
    },
    /// A rule read a view that is unavailable because it exceeded a limit.
    #[error("run rolled back: rule {rule} reads an unavailable view: {reason}")]
    View {
        /// The rule.
        rule: String,
        /// The view and the limit that it exceeded.
        reason: String,
    },
    /// A row does not meet [`Options::max_row_bytes`].
    #[error("run rolled back: cannot store or send a row of {relation}: {reason}")]
    Row {
        /// Its relation.
        relation: String,
        /// The limit that it exceeds.
        reason: String,
    },
    /// The program uses something that cannot be planned.
    #[error("cannot plan rule {rule}: {reason}")]
    Plan {
        /// The rule.
        rule: String,
        /// The cause.
        reason: String,
    },
}

impl RunError {
    #[doc(hidden)]
    pub fn input(relation: &Relation, reason: impl Into<String>) -> RunError {
        let (event, reason) = (relation.name.clone(), reason.into());
        RunError::Input { event, reason }
    }

    /// The rules and the message to report for a run that has succeeded without its local rules.
    #[cfg(feature = "engine")]
    #[doc(hidden)]
    pub fn into_local_failure(self) -> (String, String) {
        let (rules, cause) = match self {
            RunError::Limit { limit, rules } => (rules, format!("exceeded the limit of {limit}")),
            RunError::View { rule, reason } | RunError::Plan { rule, reason } => (rule, reason),
            RunError::Input { event, reason } => (event, reason),
            RunError::Row { relation, reason } => (relation, reason),
        };
        (
            rules,
            format!("{cause}; the run has changed only replicated tables"),
        )
    }

    #[doc(hidden)]
    pub fn plan(rule: &str, reason: impl Into<String>) -> RunError {
        let (rule, reason) = (rule.to_owned(), reason.into());
        RunError::Plan { rule, reason }
    }
}

/// Checks a row from the host against a relation.
pub fn check_input(program: &Program, rel: RelId, row: &Row) -> Result<(), RunError> {
    let relation = program.relation(rel);
    if fits(relation, row) {
        return Ok(());
    }
    let values = row.values();
    let fail = |reason: String| Err(RunError::input(relation, reason));
    if values.len() != relation.columns.len() {
        return fail(format!(
            "the row has {} values, but the relation has {} columns",
            values.len(),
            relation.columns.len()
        ));
    }
    for (v, c) in values.iter().zip(&relation.columns) {
        if !c.ty.admits(v) {
            return fail(format!(
                "column {} expects {}, found {v}",
                c.name,
                c.ty.name()
            ));
        }
    }
    Ok(())
}

/// Whether the row has one value of the right type per column.
fn fits(relation: &Relation, row: &Row) -> bool {
    let mut rest = row.as_bytes();
    let all = relation.columns.iter().all(|column| {
        let (value, after) = packed::split_first(rest);
        rest = after;
        let ty = packed::type_of(value);
        ty.is_some() && (column.ty == Type::Any || ty == Some(column.ty))
    });
    all && rest.is_empty()
}
