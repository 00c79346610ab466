//! `boomfs olg serve`: runs one node of a program on real sockets.
//!
//! The node keeps the simulator's contract. Each input line, timer and batch of messages is one run. What a run sends
//! and prints waits until its changes and all earlier ones are on disk, unless it is `eager`.

mod lines;
mod members;
mod network;
mod stdout;
mod storage;

use crate::errors::{from_analysis, usage};
use crate::log::{self, note};
use crate::output;
use anyhow::Context;
use boomfs_io::Io;
use lines::Request;
use members::Members;
use network::{Network, Rows};
use overlog::api::{Options, Output, RunError, Time};
use overlog::ir::{Program, RelId, RelKind};
use overlog::node::Node;
use overlog::{Row, Value};
use overlog_analysis::{DISK, Setup, files};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use stdout::Stdout;
use storage::Storage;
use tokio::signal::unix::{SignalKind, signal};

/// The node takes no input while this many runs wait for the disk.
const MAX_WAITING_RUNS: usize = 4_096;
/// With the rows before it, a row must fit into a record of a checkpoint, which has 16 MiB.
const MAX_ROW_BYTES: usize = 15 << 20;
const CONGESTION_PAUSE: Duration = Duration::from_millis(2);
/// How long a node that stops waits for the reader of its stdout.
const LAST_OUTPUT: Duration = Duration::from_secs(5);
const MIN_PERIOD_NS: u64 = 1_000_000;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Overlog files, which form one program. Script lines are ignored.
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// The name of this node
    #[arg(long, value_name = "NAME")]
    node: String,
    /// A file with a line `NAME HOST:PORT` for each node, including this one
    #[arg(long, value_name = "FILE")]
    peers: PathBuf,
    /// The directory of this node's durable tables; it is created if needed
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The secret that all nodes share; it is created if needed [default: the name of --peers with .key added]
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Where to listen [default: this node's address in --peers]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
}

/// What a run does once a log entry is on disk.
#[derive(Default)]
struct Effects {
    entry: u64,
    /// By the index of the receiver.
    messages: BTreeMap<usize, Rows>,
    to_disk: Rows,
    printed: String,
}

struct Timer {
    rel: RelId,
    period_ns: u64,
    due_ns: u64,
}

struct Server {
    io: Io,
    members: Arc<Members>,
    program: Arc<Program>,
    node: Node,
    storage: Storage,
    network: Network,
    stdout: Stdout,
    timers: Vec<Timer>,
    waiting: VecDeque<Effects>,
    /// Messages that have returned from the disk.
    returned: VecDeque<Rows>,
}

fn time(io: &Io) -> Time {
    Time {
        wall_ns: io.now_ns(),
        mono_ns: io.mono_ns().cast_signed(),
    }
}

impl Server {
    /// Logs the changes of a run, and sends its eager messages.
    fn take(&mut self, output: Output) -> Effects {
        let mut effects = Effects {
            entry: self.storage.append(&self.program, output.changes),
            ..Effects::default()
        };
        let mut printed = output.observed;
        for message in output.messages {
            let name = message.to.as_bytes().unwrap_or_default();
            let rows = match self.members.index(name) {
                Some(peer) => effects.messages.entry(peer).or_default(),
                None if name == DISK.as_bytes() => &mut effects.to_disk,
                None => &mut printed,
            };
            rows.push((message.rel, message.row));
        }
        // The rows for one node must stay together.
        let is_eager = |_: &usize, rows: &mut Rows| {
            rows.iter()
                .all(|(rel, _)| self.program.relation(*rel).eager)
        };
        for (peer, rows) in effects.messages.extract_if(.., is_eager) {
            self.network.send(peer, &rows);
        }
        for (rel, row) in &printed {
            effects.printed += &lines::row("relation", &self.program.relation(*rel).name, row);
        }
        for (name, row) in &output.violations {
            effects.printed += &lines::row("violation", name, row);
        }
        for (rule, why) in &output.errors {
            log::queue_line(format!(
                "boomfs: warning: rule {rule} failed: {}",
                output::plain(why)
            ));
        }
        output
            .watch
            .iter()
            .for_each(|line| log::queue_line(output::plain(line)));
        effects
    }

    fn run(&mut self, events: Rows) -> Result<Effects, RunError> {
        let output = self.node.run(events, time(&self.io))?;
        Ok(self.take(output))
    }

    /// Runs events that are not from an input line.
    fn deliver(&mut self, events: Rows) {
        match self.run(events) {
            Ok(effects) => self.waiting.push_back(effects),
            Err(why) => log::queue_line(format!(
                "boomfs: warning: messages or timers had no effect: {why}"
            )),
        }
    }

    fn perform(&mut self, request: Request) -> Result<Effects, String> {
        match request {
            Request::Events(events) => self.run(events).map_err(|why| why.to_string()),
            Request::Dump(rel) => {
                let (name, rows) = (&self.program.relation(rel).name, self.node.rows(rel)?);
                rows.iter().try_for_each(Row::check_depth)?;
                let printed = rows
                    .iter()
                    .map(|row| lines::row("relation", name, row))
                    .collect();
                Ok(Effects {
                    printed,
                    ..Effects::default()
                })
            }
        }
    }

    fn answer(&mut self, number: u64, line: &[u8]) {
        let (id, request) = lines::parse(&self.program, &self.members.address(), line);
        let (mut effects, last) = match request.and_then(|request| self.perform(request)) {
            Ok(effects) => (effects, id.map(|id| json!({ "done": id }))),
            Err(why) => (
                Effects::default(),
                Some(json!({ "error": why, "line": number, "id": id })),
            ),
        };
        effects.printed.extend(last.map(|last| format!("{last}\n")));
        self.waiting.push_back(effects);
    }

    fn fire_timers(&mut self) {
        let (now_ns, row) = (self.io.mono_ns(), Row::new(&[Value::Int(self.io.now_ns())]));
        let mut events = Vec::new();
        for timer in self.timers.iter().filter(|timer| timer.due_ns <= now_ns) {
            events.push((timer.rel, row.clone()));
        }
        self.deliver(events);
        // The period starts after the run, so that slow timers leave time for other work.
        for timer in self
            .timers
            .iter_mut()
            .filter(|timer| timer.due_ns <= now_ns)
        {
            timer.due_ns = self.io.mono_ns().saturating_add(timer.period_ns);
        }
    }

    /// Carries out the effects whose changes are on disk.
    fn release(&mut self) {
        let (durable, mut printed) = (self.storage.durable(), String::new());
        while let Some(effects) = self
            .waiting
            .pop_front_if(|effects| effects.entry <= durable)
        {
            for (peer, rows) in &effects.messages {
                self.network.send(*peer, rows);
            }
            self.returned
                .extend(Some(effects.to_disk).filter(|rows| !rows.is_empty()));
            printed += &effects.printed;
        }
        self.stdout.print(&printed);
    }

    /// Runs until a signal arrives or stdout is closed.
    async fn serve(&mut self) -> anyhow::Result<()> {
        let listen = |kind| signal(kind).context("cannot install signal handlers");
        let (mut terminate, mut interrupt) = (
            listen(SignalKind::terminate())?,
            listen(SignalKind::interrupt())?,
        );
        let mut input = lines::read_stdin()?;
        loop {
            // A checkpoint may be all that stores the last run.
            self.storage.checkpoint_if_due(&mut self.node).await?;
            self.release();
            let next_entry = self
                .waiting
                .front()
                .map_or(u64::MAX, |effects| effects.entry);
            let has_room = self.waiting.len() < MAX_WAITING_RUNS
                && !self.storage.is_behind()
                && !self.stdout.is_behind();
            let due_ns = self.timers.iter().map(|timer| timer.due_ns).min();
            let pause = Duration::from_nanos(due_ns.unwrap_or(0).saturating_sub(self.io.mono_ns()));
            // A branch that is always ready would otherwise keep a sleep from ever completing.
            if has_room && due_ns.is_some() && pause.is_zero() {
                self.fire_timers();
                continue;
            }
            let is_congested = self.network.is_congested();
            tokio::select! {
                stored = self.storage.wait_durable(next_entry) => stored?,
                has_reader = self.stdout.written(), if self.stdout.is_writing() => if !has_reader? {
                    break;
                },
                () = self.io.sleep(pause), if has_room && due_ns.is_some() => {}
                () = async {}, if has_room && !self.returned.is_empty() => {
                    let rows = self.returned.pop_front().unwrap_or_default();
                    self.deliver(rows);
                }
                Some(rows) = self.network.receive(), if has_room => self.deliver(rows),
                Some((number, line)) = input.recv(), if has_room && !is_congested => self.answer(number, &line),
                () = self.io.sleep(CONGESTION_PAUSE), if is_congested => {}
                _ = terminate.recv() => break,
                _ = interrupt.recv() => break,
            }
        }
        self.storage.close().await?;
        self.release();
        let flushed = tokio::time::timeout(LAST_OUTPUT, self.stdout.flush()).await;
        flushed.ok().context(
            "the last output is lost because stdout is not being read; the tables are stored",
        )?
    }
}

async fn start(args: &Args) -> anyhow::Result<Server> {
    let members = Arc::new(Members::read(&args.peers, &args.node)?);
    let mut setup = Setup::default();
    setup.nodes = members.all.iter().map(|(name, _)| name.clone()).collect();
    for path in &args.files {
        setup.files.push(files::read(path)?);
    }
    if let Some(file) = setup.files.iter().find(|file| files::is_dedalus(file)) {
        return Err(usage(format!(
            "cannot serve {}: the engine runs only Overlog programs",
            file.name
        )));
    }
    let own = setup.node_program(members.me).map_err(from_analysis)?;
    own.warnings.iter().for_each(|warning| note!("{warning}"));
    let program = Arc::new(own.program);
    let mut options = Options::new(members.address());
    options.observe = own.outputs;
    options.max_row_bytes = Some(MAX_ROW_BYTES);
    let mut node = Node::new(Arc::clone(&program), options)?;

    let io = Io::real();
    let (storage, is_new) = Storage::open(&io, &args.data, &args.node, &mut node).await?;
    let key = args
        .key
        .clone()
        .unwrap_or_else(|| args.peers.with_added_extension("key"));
    let network = Network::start(
        &members,
        &program,
        &own.canonical,
        &key,
        args.listen.as_deref(),
    )
    .await?;
    let all = (0..).map(RelId).zip(&program.relations);
    let timers = all.filter_map(|(rel, relation)| match relation.kind {
        RelKind::Event { timer_ns: Some(ns) } => Some(Timer {
            rel,
            period_ns: ns.unsigned_abs().max(MIN_PERIOD_NS),
            due_ns: io.mono_ns().saturating_add(ns.unsigned_abs()),
        }),
        _ => None,
    });
    let started = node.start(is_new, time(&io))?;
    let mut server = Server {
        timers: timers.collect(),
        waiting: VecDeque::new(),
        returned: VecDeque::new(),
        stdout: Stdout::default(),
        io,
        members,
        program,
        node,
        storage,
        network,
    };
    let effects = server.take(started);
    // From here on, the stored rows take the place of the facts.
    server.storage.checkpoint(&mut server.node).await?;
    output::json(&json!({ "ready": args.node, "address": server.network.address }))?;
    server.waiting.push_back(effects);
    Ok(server)
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new().context("cannot start threads")?;
    log::write_in_background();
    let served = runtime.block_on(async { start(args).await?.serve().await });
    // A thread that is blocked on stdout must not delay the exit.
    runtime.shutdown_background();
    served
}
