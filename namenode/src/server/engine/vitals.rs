//! Tells the rules every second how long the disk takes (`rules/health/namenodes.olg`).

use crate::codec::event;
use crate::store::Store;
use crate::store::log::Log;
use boomfs_io::DiskProbe;
use overlog::ir::{Program, RelId};
use overlog::{Row, Value};

const SECOND_NS: i64 = 1_000_000_000;
/// The wait that is logged.
const WARNING_NS: i64 = 2 * SECOND_NS;

pub(super) struct Vitals {
    /// A server can run other rules than the filesystem's, which lack the event.
    event: Option<RelId>,
    probe: DiskProbe,
    due_ns: i64,
    /// The last durable entry while later ones are pending, and the reports since it was first seen.
    pending: Option<(u64, i64)>,
    has_warned: bool,
}

impl Vitals {
    pub(crate) fn new(program: &Program, store: &Store) -> Vitals {
        Vitals {
            event: event(program, "own_disk_vitals", 2).ok(),
            probe: store.probe_disk(),
            due_ns: 0,
            pending: None,
            has_warned: false,
        }
    }

    pub(crate) fn report(&mut self, log: &Log, mono_ns: i64) -> Option<(RelId, Row)> {
        let event = self.event.filter(|_| mono_ns >= self.due_ns)?;
        self.due_ns = mono_ns + SECOND_NS;
        let durable = log.durable();
        let unchanged = self.pending.filter(|(before, _)| *before == durable);
        let reports = unchanged.map_or(0, |(_, reports)| reports + 1);
        self.pending = (log.appended() > durable).then_some((durable, reports));
        let wait_ns = (self.probe.wait().as_nanos() as i64).max(reports * SECOND_NS);
        let had_warned = std::mem::replace(&mut self.has_warned, wait_ns >= WARNING_NS);
        if self.has_warned && !had_warned {
            tracing::warn!(
                "a write to the NameNode's disk has not completed for {} s",
                wait_ns / SECOND_NS
            );
        }
        let latency_ns = self.probe.latency().as_nanos() as i64;
        Some((event, Row::new(&[wait_ns, latency_ns].map(Value::Int))))
    }
}
