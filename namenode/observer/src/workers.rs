//! The worker threads of one process. The first worker of the cluster passes the coordinator's commands on to all others,
//! and their reports back.

use crate::compile::Source;
use crate::link::Pipe;
use overlog::Row;
use overlog::continuous::{Dataflows, Options, Plan, Report};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use timely::communication::allocator::ProcessBuilder;
use timely::communication::allocator::zero_copy::initialize::initialize_networking_from_sockets;
use timely::communication::{Allocator, Hooks, Pull, Push};
use timely::worker::Worker;
use timely::{Bincode, WorkerConfig};
use tokio::sync::mpsc::UnboundedSender;

/// Planning recurses through a query's helpers.
const STACK_BYTES: usize = 16 << 20;
/// A worker steps its dataflows after it has inserted this many rows.
pub(crate) const ROWS_PER_STEP: usize = 100_000;

/// Changes of the tables, each with the number of its table.
pub(crate) type Changes = Vec<(usize, Row, isize)>;

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    /// Adds the table with the next number.
    AddTable(String),
    /// Deletes the rows that a partition had before the current time.
    Clear(u32),
    /// Only the first worker gets these. The dataflows distribute them.
    Update(u32, Changes),
    Advance(u64),
    Install {
        id: u64,
        options: Options,
        source: Source,
        /// Other processes compile the source.
        #[serde(skip)]
        plan: Option<Arc<Plan>>,
    },
    Remove(u64),
}

impl Command {
    fn for_peer(&self) -> Option<Command> {
        Some(match self {
            Command::AddTable(name) => Command::AddTable(name.clone()),
            Command::Clear(partition) => Command::Clear(*partition),
            Command::Update(..) => return None,
            Command::Advance(time) => Command::Advance(*time),
            Command::Install {
                id,
                options,
                source,
                plan,
            } => Command::Install {
                id: *id,
                options: options.clone(),
                source: source.clone(),
                plan: plan.clone(),
            },
            Command::Remove(id) => Command::Remove(*id),
        })
    }
}

/// A worker's number, and its reports by the ID of their dataflow.
pub(crate) type Reports = (usize, Vec<(u64, Report)>);

/// Sends commands to all workers.
pub(crate) struct Commander {
    commands: mpsc::Sender<Command>,
    first: Option<Thread>,
    /// The number of workers in all processes.
    pub workers: usize,
}

impl Commander {
    pub(crate) fn send(&self, command: Command) {
        // If the worker has ended, the cluster is about to be formed again.
        _ = self.commands.send(command);
        self.first.iter().for_each(Thread::unpark);
    }
}

/// Dropping it stops the threads.
pub(crate) struct Workers {
    threads: Vec<Thread>,
    stop: Arc<AtomicBool>,
    /// Closed when all threads have ended. Before that, it has the error of each that fails.
    ended: tokio::sync::mpsc::UnboundedReceiver<String>,
}

/// The channels between the coordinator and the first worker.
type Control = (mpsc::Receiver<Command>, UnboundedSender<Reports>);

impl Workers {
    /// Starts `threads` workers. `pipes` has one place for each process, which is empty for this one. `bytes` gets the
    /// memory of their arrangements.
    pub(crate) fn start(
        pipes: Vec<Option<Pipe>>,
        threads: usize,
        reports: UnboundedSender<Reports>,
        bytes: &Arc<AtomicU64>,
    ) -> std::io::Result<(Workers, Commander)> {
        let (process, total, hooks) = (
            pipes.iter().take_while(|pipe| pipe.is_some()).count(),
            pipes.len() * threads,
            Hooks::default(),
        );
        let local = ProcessBuilder::new_typed_vector(threads, hooks.refill.clone(), None);
        let (builders, guard) =
            initialize_networking_from_sockets(local, pipes, process, threads, hooks)?;
        let ((sender, commands), (failures, ended)) =
            (mpsc::channel(), tokio::sync::mpsc::unbounded_channel());
        let mut control = (process == 0).then_some((commands, reports));
        let mut workers = Workers {
            threads: Vec::new(),
            stop: Arc::default(),
            ended,
        };
        // The last worker waits for timely's network threads.
        let guard = Arc::new(guard);
        for builder in builders {
            let (control, stop, bytes) =
                (control.take(), Arc::clone(&workers.stop), Arc::clone(bytes));
            let (failures, guard) = (failures.clone(), Arc::clone(&guard));
            let work = move || {
                let run =
                    || Runner::new(Allocator::Tcp(builder.build()), control, bytes).run(&stop);
                let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
                if let Err(why) = outcome.unwrap_or_else(|_| Err("it has panicked".to_owned())) {
                    _ = failures.send(why);
                }
                drop(guard);
            };
            let builder = thread::Builder::new()
                .name("observer".to_owned())
                .stack_size(STACK_BYTES);
            workers.threads.push(builder.spawn(work)?.thread().clone());
        }
        let commander = Commander {
            commands: sender,
            first: workers.threads.first().cloned(),
            workers: total,
        };
        Ok((workers, commander))
    }

    pub(crate) async fn failure(&mut self) -> String {
        format!(
            "a worker has failed: {}",
            self.ended.recv().await.unwrap_or_default()
        )
    }

    /// Stops the threads, and waits until they have freed their memory. The links must have been dropped.
    pub(crate) async fn join(mut self) {
        self.signal();
        while self.ended.recv().await.is_some() {}
    }

    fn signal(&self) {
        self.stop.store(true, Relaxed);
        self.threads.iter().for_each(Thread::unpark);
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.signal();
    }
}

type Channel<T> = (Vec<Box<dyn Push<Bincode<T>>>>, Box<dyn Pull<Bincode<T>>>);

struct Runner {
    dataflows: Dataflows,
    commands: Channel<Command>,
    reports: Channel<Reports>,
    worker: Worker,
    control: Option<Control>,
    queue: VecDeque<Command>,
    tables: Vec<String>,
    /// The memory of the process, and this worker's part of it.
    bytes: (Arc<AtomicU64>, u64),
}

fn push<T>(to: &mut Box<dyn Push<Bincode<T>>>, payload: T) {
    to.send(Bincode { payload });
    to.done();
}

impl Runner {
    fn new(allocator: Allocator, control: Option<Control>, bytes: Arc<AtomicU64>) -> Runner {
        // Without a clock, a worker never parks.
        let worker = Worker::new(WorkerConfig::default(), allocator, Some(Instant::now()));
        // A message for this address, which is no dataflow, only keeps the worker from parking.
        let address = || Rc::from([usize::MAX]);
        Runner {
            dataflows: Dataflows::default(),
            commands: worker.allocate(worker.new_identifier(), address()),
            reports: worker.allocate(worker.new_identifier(), address()),
            worker,
            control,
            queue: VecDeque::new(),
            tables: Vec::new(),
            bytes: (bytes, 0),
        }
    }

    fn run(mut self, stop: &AtomicBool) -> Result<(), String> {
        while !stop.load(Relaxed) {
            self.receive_commands();
            let has_worked = self.apply_commands()? | self.report();
            self.worker
                .step_or_park(has_worked.then_some(Duration::ZERO));
        }
        Ok(())
    }

    fn receive_commands(&mut self) {
        for command in self
            .control
            .iter()
            .flat_map(|(commands, _)| commands.try_iter())
        {
            for peer in self.commands.0.iter_mut().skip(1) {
                command
                    .for_peer()
                    .into_iter()
                    .for_each(|copy| push(peer, copy));
            }
            self.queue.push_back(command);
        }
        while let Some(message) = self.commands.1.recv() {
            self.queue.push_back(message.payload);
        }
    }

    /// Returns whether any was applied.
    fn apply_commands(&mut self) -> Result<bool, String> {
        let (before, mut rows) = (self.queue.len(), 0);
        while let Some(command) = self.queue.pop_front() {
            match command {
                Command::AddTable(name) => {
                    self.dataflows.add_table(&mut self.worker, &name);
                    self.tables.push(name);
                }
                Command::Clear(partition) if self.dataflows.clear(partition) => {}
                Command::Update(partition, changes) if rows < ROWS_PER_STEP => {
                    rows += changes.len();
                    for (table, row, diff) in changes {
                        let table = self.tables.get(table).ok_or("a table is missing")?;
                        self.dataflows.update(table, partition, [(row, diff)]);
                    }
                }
                Command::Clear(_) | Command::Update(..) => {
                    self.queue.push_front(command);
                    break;
                }
                Command::Advance(time) => self.dataflows.advance(time),
                Command::Install {
                    id,
                    options,
                    source,
                    plan,
                } => {
                    let plan =
                        plan.map_or_else(|| source.compile().map(|compiled| compiled.plan), Ok)?;
                    self.dataflows.install(&mut self.worker, id, plan, options);
                }
                Command::Remove(id) => self.dataflows.remove(&mut self.worker, id),
            }
        }
        Ok(self.queue.len() < before)
    }

    /// Returns whether this worker has sent anything.
    fn report(&mut self) -> bool {
        let own = self.dataflows.reports(&mut self.worker);
        let has_own = !own.is_empty();
        if let Some(first) = self.reports.0.first_mut().filter(|_| has_own) {
            push(first, (self.worker.index(), own));
        }
        while let Some((message, (_, reports))) = self.reports.1.recv().zip(self.control.as_ref()) {
            _ = reports.send(message.payload);
        }
        self.count_bytes(self.dataflows.bytes());
        has_own
    }

    fn count_bytes(&mut self, now: u64) {
        let (total, own) = &mut self.bytes;
        total.fetch_add(now.wrapping_sub(std::mem::replace(own, now)), Relaxed);
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        self.count_bytes(0);
    }
}
