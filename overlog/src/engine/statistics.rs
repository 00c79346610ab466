//! Measures dataflows: how often they are stepped, for how long, and the size of their arrangements.

use crate::engine::spine::{Batch, RowTrace, Update};
use crate::value::Value;
use differential_dataflow::difference::Semigroup;
use differential_dataflow::lattice::Lattice;
use differential_dataflow::trace::TraceReader;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator;
use timely::dataflow::{Scope, Stream};
use timely::progress::operate::{Connectivity, FrontierInterest, SharedProgress};
use timely::progress::timestamp::Refines;
use timely::progress::{Antichain, Operate, Timestamp};
use timely::scheduling::Schedule;
use timely::worker::Worker;

/// A monotonic clock in nanoseconds, which the host supplies. Rules never see it.
pub type Clock = Rc<dyn Fn() -> u64>;

/// The cost of one dataflow since it was installed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataflowStatistics {
    /// What it computes. Mutually recursive views are separated by commas.
    pub name: String,
    /// `view` or `rule`.
    pub kind: &'static str,
    /// Its operators, including those in nested scopes.
    pub operators: usize,
    /// How often the worker has scheduled it.
    pub steps: u64,
    /// The total time of those steps. Zero without a [`Clock`].
    pub time_ns: u64,
    /// The updates in its own arrangements. Old versions count until batches are merged.
    pub rows: u64,
    /// The approximate memory of those arrangements.
    pub bytes: u64,
}

impl DataflowStatistics {
    /// The name of the catalog relation.
    pub const RELATION: &str = "sys_dataflow";

    /// Its declaration, for [`Host::sources`](crate::Host::sources).
    pub const DECLARATION: &str = "view sys_dataflow(Name: string, Kind: string, Operators: int, Steps: int, \
                                   TimeNs: int, Rows: int, Bytes: int);";

    /// Its row in that relation.
    pub fn row(&self) -> Vec<Value> {
        let operators = self.operators as u64;
        let numbers = [operators, self.steps, self.time_ns, self.rows, self.bytes];
        let numbers = numbers.map(|n| Value::Int(i64::try_from(n).unwrap_or(i64::MAX)));
        let texts = [Value::str(&self.name), Value::str(self.kind)];
        texts.into_iter().chain(numbers).collect()
    }
}

/// The totals of one operator of the event rules' dataflow.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OperatorStatistics {
    pub id: usize,
    pub name: String,
    /// The operators that have a channel to it.
    pub inputs: Vec<usize>,
    /// The events that a region receives.
    pub events: Vec<String>,
    /// The ticks in which it had input.
    pub steps: u64,
    pub rows_in: u64,
    pub rows_out: u64,
    /// This includes the views that it has stepped. Zero without a [`Clock`].
    pub time_ns: u64,
}

impl OperatorStatistics {
    /// The name of the catalog relation.
    pub const RELATION: &str = "sys_operator";

    /// Its declaration, for [`Host::sources`](crate::Host::sources).
    pub const DECLARATION: &str = "view sys_operator(Id: int, Name: string, Steps: int, RowsIn: int, RowsOut: int, \
                                   TimeNs: int, Inputs: list, Events: list);";

    /// Its row in that relation.
    pub fn row(&self) -> Vec<Value> {
        let int = |n: u64| Value::Int(n.cast_signed());
        let mut row = vec![int(self.id as u64), Value::str(&self.name)];
        row.extend([self.steps, self.rows_in, self.rows_out, self.time_ns].map(int));
        row.push(Value::list(Vec::from_iter(
            self.inputs.iter().map(|id| int(*id as u64)),
        )));
        row.push(Value::list(Vec::from_iter(
            self.events.iter().map(Value::str),
        )));
        row
    }
}

/// Returns the rows and bytes that an operator stores.
type Gauge = Box<dyn Fn() -> (usize, usize)>;

thread_local! {
    /// The gauges of the dataflow that is being built. Its operators are made by functions that see only their inputs.
    static GAUGES: RefCell<Option<Vec<Gauge>>> = const { RefCell::new(None) };
    static HAS_BUDGET: Cell<bool> = const { Cell::new(false) };
}

/// Counts an operator's state, as rows and bytes, toward the measured dataflow that is being built.
pub(crate) fn count_state(gauge: impl Fn() -> (usize, usize) + 'static) {
    GAUGES.with_borrow_mut(|gauges| {
        if let Some(gauges) = gauges {
            gauges.push(Box::new(gauge));
        }
    });
}

/// Whether the dataflow that is being built has a memory budget.
pub(crate) fn has_budget() -> bool {
    HAS_BUDGET.get()
}

/// Counts the updates that wait for their arrangement's next batch. A runaway join never completes one.
pub(crate) fn count_pending<'scope, T: Timestamp, R: Clone + 'static>(
    updates: Stream<'scope, T, Vec<Update<T, R>>>,
) -> Stream<'scope, T, Vec<Update<T, R>>> {
    /// What the allocator adds to the two rows of an update.
    const OVERHEAD: usize = 16;
    let pending = Rc::new(Cell::new(0));
    let gauge = Rc::clone(&pending);
    count_state(move || (0, gauge.get()));
    let mut previous = Antichain::new();
    updates.unary_frontier::<CapacityContainerBuilder<_>, _, _, _>(Pipeline, "Count", |_, _| {
        move |(input, frontier), output| {
            input.for_each(|capability, updates| {
                let size = |((key, val), ..): &Update<T, R>| {
                    key.as_bytes().len() + val.as_bytes().len() + OVERHEAD
                };
                let bytes = updates.iter().map(size).sum::<usize>() + size_of_val(&updates[..]);
                pending.set(pending.get() + bytes);
                output.session(&capability).give_container(updates);
            });
            if previous.borrow() != frontier.frontier() {
                previous = frontier.frontier().to_owned();
                pending.set(0);
            }
        }
    })
}

/// Counts an arrangement toward the measured dataflow that is being built.
pub(crate) fn count_trace<T: Timestamp + Lattice, R: Semigroup + Ord + 'static>(
    trace: &RowTrace<T, R>,
) {
    // Another reader would hold back compaction, and keep a trace that no operator reads.
    let trace = Rc::downgrade(&trace.trace_box_unstable());
    count_state(move || {
        let (mut rows, mut bytes) = (0, 0);
        if let Some(trace) = trace.upgrade() {
            trace.borrow().trace().map_spans(|span| {
                if let Some(batch) = &span.inner {
                    rows += batch.updates;
                    bytes += batch_bytes::<T, R>(batch);
                }
            });
        }
        (rows, bytes)
    });
}

fn batch_bytes<T: Timestamp + Lattice, R: Semigroup + Ord + 'static>(batch: &Batch<T, R>) -> usize {
    let (storage, updates) = (&batch.storage, &batch.storage.upds);
    storage.keys.size()
        + storage.vals.vals.size()
        + size_of_val(updates.times.as_slice())
        + size_of_val(updates.diffs.as_slice())
}

/// The counters of one dataflow.
#[derive(Default)]
pub(crate) struct DataflowMeter {
    clock: RefCell<Option<Clock>>,
    steps: Cell<u64>,
    time_ns: Cell<u64>,
    gauges: RefCell<Vec<Gauge>>,
    has_budget: bool,
}

impl DataflowMeter {
    /// A meter that also counts updates that are not arranged yet, which takes an operator for each arrangement.
    pub(crate) fn for_budget() -> Rc<DataflowMeter> {
        Rc::new(DataflowMeter {
            has_budget: true,
            ..DataflowMeter::default()
        })
    }

    /// The memory of the operators. Must not be called during a step.
    pub(crate) fn bytes(&self) -> u64 {
        self.gauges
            .borrow()
            .iter()
            .map(|gauge| gauge().1 as u64)
            .sum()
    }

    /// Installs a measured dataflow.
    ///
    /// One step of a worker runs all its active dataflows, and timely's own log has no place for the host's clock. The
    /// operators are therefore in a scope whose calls are measured. It has no inputs or outputs, so it reports no progress.
    pub(crate) fn install<T: Timestamp + Refines<()>, R>(
        self: &Rc<Self>,
        worker: &mut Worker,
        name: &str,
        build: impl FnOnce(Scope<'_, T>) -> R,
    ) -> R {
        let enclosing = GAUGES.replace(Some(Vec::new()));
        HAS_BUDGET.set(self.has_budget);
        let result = worker.dataflow_named::<(), _, _>(name, |outer| {
            let (result, scope, slot) = outer.scoped_raw::<T, _, _>(name, build);
            slot.install(Box::new(Measured::<dyn Operate<()>> {
                scope: Box::new(scope),
                meter: Rc::clone(self),
            }));
            result
        });
        HAS_BUDGET.set(false);
        *self.gauges.borrow_mut() = GAUGES.replace(enclosing).unwrap_or_default();
        result
    }

    pub(crate) fn set_clock(&self, clock: &Clock) {
        *self.clock.borrow_mut() = Some(Rc::clone(clock));
    }

    /// Counts and times one step.
    pub(crate) fn measure<R>(&self, step: impl FnOnce() -> R) -> R {
        let now = || self.clock.borrow().as_ref().map_or(0, |clock| clock());
        let start = now();
        let result = step();
        self.time_ns
            .set(self.time_ns.get() + now().saturating_sub(start));
        self.steps.set(self.steps.get() + 1);
        result
    }

    /// The present values. Must not be called during a step.
    pub(crate) fn read(
        &self,
        name: String,
        kind: &'static str,
        operators: usize,
    ) -> DataflowStatistics {
        let sizes: Vec<_> = self.gauges.borrow().iter().map(|gauge| gauge()).collect();
        DataflowStatistics {
            name,
            kind,
            operators,
            steps: self.steps.get(),
            time_ns: self.time_ns.get(),
            rows: sizes.iter().map(|(rows, _)| *rows as u64).sum(),
            bytes: sizes.iter().map(|(_, bytes)| *bytes as u64).sum(),
        }
    }
}

/// A scope whose steps are measured.
struct Measured<S: ?Sized> {
    scope: Box<S>,
    meter: Rc<DataflowMeter>,
}

impl Operate<()> for Measured<dyn Operate<()>> {
    fn local(&self) -> bool {
        self.scope.local()
    }

    fn inputs(&self) -> usize {
        self.scope.inputs()
    }

    fn outputs(&self) -> usize {
        self.scope.outputs()
    }

    fn notify_me(&self) -> &[FrontierInterest] {
        self.scope.notify_me()
    }

    fn initialize(
        self: Box<Self>,
    ) -> (
        Connectivity<()>,
        Rc<RefCell<SharedProgress<()>>>,
        Box<dyn Schedule>,
    ) {
        let Measured { scope, meter } = *self;
        let (connectivity, progress, scope) = scope.initialize();
        (connectivity, progress, Box::new(Measured { scope, meter }))
    }
}

impl Schedule for Measured<dyn Schedule> {
    fn name(&self) -> &str {
        self.scope.name()
    }

    fn path(&self) -> &[usize] {
        self.scope.path()
    }

    fn schedule(&mut self) -> bool {
        self.meter.measure(|| self.scope.schedule())
    }
}
