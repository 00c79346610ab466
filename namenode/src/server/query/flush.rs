//! The events through which the rules decide when a query may start (`rules/sessions/flush.olg`).

use crate::codec::{ConnId, event, output};
use overlog::ir::{Program, RelId, RelKind};
use overlog::plan::graph::{reads_through, through};
use overlog::{Prepared, Row, Value};

/// The events, in a program that has delegations.
#[derive(Clone, Copy)]
pub(crate) struct FlushEvents {
    reads: RelId,
    ack: RelId,
    request: RelId,
    may_start: RelId,
}

/// What the rules decided.
pub(crate) enum Decision {
    /// Ask a delegation holder to flush.
    Request { conn: ConnId, number: u64 },
    /// Start a query. `late` names the sessions that did not flush in time.
    Start { number: u64, late: Vec<String> },
}

fn int(number: u64) -> Value {
    Value::Int(number.cast_signed())
}

impl FlushEvents {
    pub(crate) fn find(program: &Program) -> Option<FlushEvents> {
        Some(FlushEvents {
            reads: event(program, "query_reads", 2).ok()?,
            ack: event(program, "flush_ack", 3).ok()?,
            request: event(program, "flush_request", 2).ok()?,
            may_start: event(program, "query_may_start", 2).ok()?,
        })
    }

    /// The events that the node must report.
    pub(crate) fn observed(self) -> [RelId; 2] {
        [self.request, self.may_start]
    }

    /// The input that names the relations a query depends on.
    pub(crate) fn reads(self, number: u64, query: &Prepared) -> (RelId, Row) {
        let program = &query.program;
        let source = |rel| match program.relation(rel).kind {
            RelKind::Edge { of, .. } => of,
            _ => rel,
        };
        let read = reads_through(program, &query.rule.body)
            .into_iter()
            .map(source);
        let name = |rel| Value::str(program.relation(rel).name.as_bytes());
        let names: Vec<Value> = through(program, read.collect())
            .into_iter()
            .map(name)
            .collect();
        (
            self.reads,
            Row::new(&[int(number), Value::List(names.into())]),
        )
    }

    /// The input for a client's acknowledgement.
    pub(crate) fn ack(self, conn: ConnId, session: u64, number: u64) -> (RelId, Row) {
        (
            self.ack,
            Row::new(&[Value::addr(conn.to_string()), int(session), int(number)]),
        )
    }

    pub(crate) fn decision(self, rel: RelId, row: &Row) -> Option<Decision> {
        match row.values().as_slice() {
            [conn, Value::Int(number)] if rel == self.request => Some(Decision::Request {
                conn: output::connection(conn)?,
                number: number.cast_unsigned(),
            }),
            [Value::Int(number), Value::List(late)] if rel == self.may_start => {
                Some(Decision::Start {
                    number: number.cast_unsigned(),
                    late: late
                        .iter()
                        .filter_map(Value::as_bytes)
                        .map(boomfs_wire::text::literal)
                        .collect(),
                })
            }
            _ => None,
        }
    }
}
