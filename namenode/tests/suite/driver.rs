//! Runs the rules as the server does: feeds inputs, then decides each proposed batch until none is left.
//! Every run must be free of errors, conflicts and violated invariants.

#[path = "driver/commands.rs"]
mod commands;

pub(crate) use commands::*;

use crate::lockstep::{Lockstep, Plans};
use boomfs_namenode::changes::{Recorder, records_of};
use boomfs_namenode::rules;
use overlog::api::{Options, Output, RunError, Time};
use overlog::ir::{Program, RelId, RelKind, TableClass};
use overlog::{CompileOptions, Row, Sources, Value, compile};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock};

pub(crate) fn s(text: &str) -> Value {
    Value::str(text)
}

pub(crate) fn i(x: i64) -> Value {
    Value::Int(x)
}

pub(crate) fn b(x: bool) -> Value {
    Value::Bool(x)
}

pub(crate) fn list(items: impl IntoIterator<Item = Value>) -> Value {
    Value::list(items.into_iter().collect::<Vec<_>>())
}

pub(crate) fn none() -> Value {
    list([])
}

pub(crate) fn some(x: i64) -> Value {
    list([i(x)])
}

pub(crate) fn path(names: &str) -> Value {
    list(names.split('/').filter(|n| !n.is_empty()).map(s))
}

/// The rules with the invariants, compiled once.
pub(crate) fn program() -> Arc<Program> {
    static PROGRAM: OnceLock<Arc<Program>> = OnceLock::new();
    Arc::clone(PROGRAM.get_or_init(|| {
        let mut sources = match std::env::var("BOOMFS_RULES") {
            Ok(directory) => read_sources(&directory),
            Err(_) => rules::sources(),
        };
        sources.add("invariants.olg", include_str!("invariants.olg"));
        sources.add(
            "checked.olg",
            "include \"main.olg\"; include \"invariants.olg\";",
        );
        match compile("checked.olg", &sources, &[], CompileOptions::default()) {
            Ok((program, _)) => Arc::new(program),
            Err(errors) => panic!("{}", errors.render()),
        }
    }))
}

/// The rule files in a directory and its subdirectories.
pub(crate) fn read_sources(directory: &str) -> Sources {
    let (mut sources, mut directories) =
        (Sources::new(), vec![std::path::PathBuf::from(directory)]);
    while let Some(below) = directories.pop() {
        for entry in std::fs::read_dir(below).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                directories.push(path);
                continue;
            }
            let name = path.strip_prefix(directory).unwrap().to_str().unwrap();
            sources.add(name, std::fs::read_to_string(&path).unwrap());
        }
    }
    sources
}

fn setting(name: &str) -> Option<u32> {
    Some(std::env::var(name).ok()?.parse().expect(name))
}

pub(crate) fn scale() -> u32 {
    let scale = setting("BOOMFS_TEST_SCALE").unwrap_or(1);
    assert!(scale > 0, "BOOMFS_TEST_SCALE must be at least 1");
    scale
}

/// The number of cases of a property test: `BOOMFS_CASES`, or 6.4 for each unit of `BOOMFS_TEST_SCALE`.
pub(crate) fn cases() -> u32 {
    setting("BOOMFS_CASES").unwrap_or((64 * scale()).div_ceil(10))
}

/// Creates a node. Planning costs more than most tests do, so each program is planned once.
pub(crate) fn new_node(program: Arc<Program>, options: Options) -> Result<Lockstep, RunError> {
    static PLANS: Mutex<Vec<Plans>> = Mutex::new(Vec::new());
    let mut plans = PLANS.lock().unwrap();
    let is_same = |planned: &&Plans| Arc::ptr_eq(planned.program(), &program);
    let planned = match plans.iter().find(is_same) {
        Some(planned) => planned.clone(),
        None => {
            let planned = Plans::new(program)?;
            plans.push(planned.clone());
            planned
        }
    };
    drop(plans);
    Lockstep::of(&planned, options)
}

/// The result of a command or read request: the payload, or the name of the error.
pub(crate) type Answer = Result<Vec<Value>, String>;

/// Checks that a reply decodes to a variant that its operation declares. A wrapper has the reply of its command.
pub(crate) fn declared(op: &str, answer: Answer) -> Answer {
    use boomfs_namenode::codec::{operations::Operations, output};
    if let (Ok(payload), false) = (&answer, matches!(op, "dated" | "once")) {
        let reply = format!("{:?}", output::answer(&list(payload.clone())).unwrap());
        let variant = reply.split([' ', '(']).next().unwrap();
        let declarations = Operations::get().unwrap();
        assert!(declarations.may_reply(op, variant), "{op} replied {reply}");
    }
    answer
}

/// One connection of a client with its session.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub conn: String,
    pub session: i64,
    pub seq: i64,
    pub ack: i64,
}

/// A message that left: its event and columns, the location first.
pub(crate) type Sent = (String, Vec<Value>);

/// A node under test and its log.
pub(crate) struct Driver {
    pub node: Lockstep,
    pub program: Arc<Program>,
    pub slot: i64,
    pub wall: i64,
    pub mono: i64,
    /// What arrived last.
    pub arrival: i64,
    /// Batches that were decided.
    pub log: Vec<Value>,
    /// Messages since they were last taken.
    pub sent: Vec<Sent>,
    /// Ticks of the last decided batch's run.
    pub ticks: u64,
    /// Of sessions that were opened.
    pub nonces: BTreeMap<i64, i64>,
    /// The records of the change log.
    pub changes: Vec<Vec<Value>>,
}

pub(crate) const SECOND: i64 = 1_000_000_000;
pub(crate) const START: i64 = 1_700_000_000 * SECOND;

/// The events for the server that tests need. Released rules lack the second.
pub(crate) fn observed(program: &Program) -> Vec<RelId> {
    let names = ["propose", "start_backfill"];
    let known = names.iter().filter_map(|name| program.find(name));
    known.chain(Recorder::observed(program)).collect()
}

impl Driver {
    /// A new store, started and configured with this replication.
    pub(crate) fn new(replication: i64) -> Driver {
        Driver::blank().configured(replication)
    }

    /// A cluster that an earlier release has bootstrapped, and whose upgrade is not finished.
    pub(crate) fn at_level(level: i64) -> Driver {
        let mut c = Driver::blank();
        let settings = list([1, 65_536, level].map(i));
        let configure = [0; 6].map(i).into_iter();
        let configure = configure.chain([none(), s("configure"), i(0), none(), settings]);
        c.decide(list([i(c.wall), list([list(configure)])]));
        c.activate_leader();
        c
    }

    /// Bootstraps a cluster with this replication.
    pub(crate) fn configured(mut self, replication: i64) -> Driver {
        let me = Value::addr("nn");
        self.feed(
            "configure",
            vec![i(replication), i(65_536), i(1), s("nn:1"), me],
        );
        self.activate_leader();
        self
    }

    /// A new store, started.
    pub(crate) fn blank() -> Driver {
        Driver::running(program())
    }

    /// A new store with the given rules, started.
    pub(crate) fn running(program: Arc<Program>) -> Driver {
        let mut options = Options::new(Value::addr("nn"));
        options.observe = observed(&program);
        let node = new_node(Arc::clone(&program), options).unwrap();
        let mut cluster = Driver {
            node,
            program,
            slot: 0,
            wall: START,
            mono: 1_000 * SECOND,
            arrival: 0,
            log: vec![],
            sent: vec![],
            ticks: 0,
            nonces: BTreeMap::new(),
            changes: vec![],
        };
        let time = cluster.time();
        let output = cluster.node.start(true, time).unwrap();
        cluster.take(output);
        cluster
    }

    /// Makes the node the active leader. It is not the bootstrap node, which a leader would enter into the log.
    pub(crate) fn activate_leader(&mut self) {
        self.feed("becomes_leader", vec![list([i(1), i(2)])]);
    }

    fn time(&self) -> Time {
        Time {
            wall_ns: self.wall,
            mono_ns: self.mono,
        }
    }

    pub(crate) fn rel(&self, name: &str) -> RelId {
        self.program
            .find(name)
            .unwrap_or_else(|| panic!("no relation {name}"))
    }

    pub(crate) fn row(&self, event: &str, values: Vec<Value>) -> (RelId, Row) {
        (self.rel(event), Row::new(&values))
    }

    /// Feeds one event, and decides what is proposed.
    pub(crate) fn feed(&mut self, event: &str, values: Vec<Value>) {
        let row = self.row(event, values);
        self.run(vec![row]);
    }

    /// One run, and one for each batch that comes of it.
    pub(crate) fn run(&mut self, inputs: Vec<(RelId, Row)>) {
        let mut todo = VecDeque::from([inputs]);
        while let Some(inputs) = todo.pop_front() {
            let decides = inputs.iter().any(|(rel, _)| *rel == self.rel("decided"));
            let time = self.time();
            let output = self.node.run(inputs, time).unwrap();
            if decides {
                self.ticks = output.ticks;
            }
            let batches = self.take(output);
            // A decided batch takes several ticks, and each can start a background job.
            assert!(decides || batches.len() <= 1, "one batch a run");
            for batch in batches {
                self.slot += 1;
                self.log.push(batch.clone());
                todo.push_back(vec![self.row("decided", vec![i(self.slot), batch])]);
            }
        }
    }

    /// Decides a batch as given.
    pub(crate) fn decide(&mut self, batch: Value) {
        self.slot += 1;
        let row = self.row("decided", vec![i(self.slot), batch]);
        self.run(vec![row]);
    }

    fn take(&mut self, mut output: Output) -> Vec<Value> {
        self.changes
            .extend(records_of(&self.program, &output.observed));
        let recorded = Recorder::observed(&self.program);
        output.observed.retain(|(rel, _)| !recorded.contains(rel));
        assert_eq!(output.errors, vec![], "errors in rules");
        assert_eq!(output.conflicts, vec![], "conflicts");
        assert_eq!(output.violations, vec![], "violated invariants");
        for message in output.messages {
            self.sent.push((
                self.program.relation(message.rel).name.clone(),
                message.row.values(),
            ));
        }
        let (proposed, others): (Vec<_>, Vec<_>) = output
            .observed
            .into_iter()
            .partition(|(rel, _)| *rel == self.rel("propose"));
        for (rel, _) in others {
            let name = self.program.relation(rel).name.clone();
            self.sent.push((name, vec![Value::addr("server")]));
        }
        proposed
            .into_iter()
            .map(|(_, row)| row.values()[0].clone())
            .collect()
    }

    /// What these inputs make the leader propose, without deciding it: the commands.
    pub(crate) fn proposal(&mut self, inputs: Vec<(RelId, Row)>) -> Vec<Value> {
        let time = self.time();
        let output = self.node.run(inputs, time).unwrap();
        let batches = self.take(output);
        assert!(batches.len() <= 1, "one batch a run");
        batches
            .first()
            .and_then(Value::as_list)
            .map(|batch| batch[1].as_list().unwrap().to_vec())
            .unwrap_or_default()
    }

    /// Registers a DataNode that has nothing, with its first report; its number.
    pub(crate) fn datanode(&mut self, conn: &str, nonce: i64) -> i64 {
        self.datanode_at(conn, 0, nonce, &format!("{conn}:1"))
    }

    /// Registers a DataNode and, if it is accepted, sends an empty block report.
    pub(crate) fn datanode_at(&mut self, conn: &str, node: i64, nonce: i64, addr: &str) -> i64 {
        let node = self.register(conn, node, nonce, addr);
        self.feed(
            "report",
            vec![Value::addr(conn), i(node), b(true), b(true), none()],
        );
        node
    }

    /// Registers a DataNode on its own host, and returns its ID.
    pub(crate) fn register(&mut self, conn: &str, node: i64, nonce: i64, addr: &str) -> i64 {
        self.register_from((conn, "default"), conn, node, nonce, addr)
    }

    /// Registers a DataNode on a host in a rack.
    pub(crate) fn register_from(
        &mut self,
        (host, rack): (&str, &str),
        conn: &str,
        node: i64,
        nonce: i64,
        addr: &str,
    ) -> i64 {
        self.sent.clear();
        self.send_hello_from((host, rack), conn, node, nonce, addr);
        let welcome = self
            .sent
            .iter()
            .find(|(event, row)| event == "welcome_datanode" && row[0] == Value::addr(conn));
        let node = welcome.expect("welcome of a DataNode").1[1]
            .as_int()
            .unwrap();
        self.sent.clear();
        node
    }

    /// Sends the handshake of a DataNode, which may be refused.
    pub(crate) fn send_hello(&mut self, conn: &str, node: i64, nonce: i64) {
        self.send_hello_from((conn, "default"), conn, node, nonce, "host:9");
    }

    fn send_hello_from(
        &mut self,
        (host, rack): (&str, &str),
        conn: &str,
        node: i64,
        nonce: i64,
        addr: &str,
    ) {
        self.arrival += 1;
        let (room, arrival) = (i(1 << 40), i(self.arrival));
        let row = vec![
            arrival,
            Value::addr(conn),
            i(node),
            i(nonce),
            i(1),
            s(addr),
            room.clone(),
            room,
            s(host),
            s(rack),
        ];
        self.feed("hello_datanode", row);
    }

    /// A DataNode's sign of life.
    pub(crate) fn beat(&mut self, conn: &str, node: i64) {
        self.feed(
            "heartbeat",
            vec![Value::addr(conn), i(node), i(1 << 40), i(1 << 40)],
        );
    }

    /// A DataNode says what came and what is gone: block, generation, length.
    pub(crate) fn received(
        &mut self,
        conn: &str,
        node: i64,
        came: &[(i64, i64, i64)],
        gone: &[i64],
    ) {
        let came = list(
            came.iter()
                .map(|(block, generation, length)| list([i(*block), i(*generation), i(*length)])),
        );
        self.feed(
            "incremental_report",
            vec![
                Value::addr(conn),
                i(node),
                came,
                list(gone.iter().map(|x| i(*x))),
            ],
        );
    }

    pub(crate) fn taken(&mut self) -> Vec<Sent> {
        std::mem::take(&mut self.sent)
    }

    /// Lets time pass and fires all timers once a second.
    pub(crate) fn pass(&mut self, seconds: i64) {
        for _ in 0..seconds {
            self.wall += SECOND;
            self.mono += SECOND;
            self.fire();
        }
    }

    /// Fires all timers.
    pub(crate) fn fire(&mut self) {
        let timers: Vec<RelId> = (0..u32::try_from(self.program.relations.len()).unwrap())
            .map(RelId)
            .filter(|id| {
                matches!(
                    self.program.relation(*id).kind,
                    RelKind::Event { timer_ns: Some(_) }
                )
            })
            .collect();
        let row = Row::new(&[i(self.wall)]);
        self.run(timers.into_iter().map(|id| (id, row.clone())).collect());
    }

    /// Opens a session.
    pub(crate) fn client(&mut self, name: &str) -> Client {
        let nonce = 1_000
            + i64::try_from(name.len()).unwrap() * 1_000
            + i64::from(name.bytes().last().unwrap_or(0));
        self.sent.clear();
        self.hello(name, 0, nonce);
        let session = self
            .sent
            .iter()
            .find(|(event, _)| event == "welcome_client")
            .unwrap_or_else(|| panic!("no welcome for {name}: {:?}", self.sent))
            .1[1]
            .as_int()
            .unwrap();
        self.sent.clear();
        self.nonces.insert(session, nonce);
        Client {
            conn: name.to_owned(),
            session,
            seq: 0,
            ack: 0,
        }
    }

    pub(crate) fn hello(&mut self, conn: &str, session: i64, nonce: i64) {
        self.arrival += 1;
        let nonce = self.nonces.get(&session).copied().unwrap_or(nonce);
        let row = vec![
            i(self.arrival),
            Value::addr(conn),
            i(session),
            i(nonce),
            s(conn),
            i(0),
        ];
        self.feed("hello_client", row);
    }

    /// The `request` event of a command with this number.
    pub(crate) fn request(
        &mut self,
        client: &Client,
        seq: i64,
        ack: i64,
        c: &Command,
    ) -> (RelId, Row) {
        self.arrival += 1;
        let values = vec![
            i(self.arrival),
            Value::addr(&client.conn),
            i(client.session),
            i(seq),
            i(ack),
            i(c.uid),
            i(c.gid),
            list(c.groups.iter().map(|g| i(*g))),
            s(c.op),
            i(c.base),
            c.path.clone(),
            Value::list(c.args.clone()),
        ];
        self.row("request", values)
    }

    /// Runs commands of one client in one batch; answers in their order.
    pub(crate) fn batch(&mut self, client: &mut Client, commands: &[Command]) -> Vec<Answer> {
        let first = client.seq + 1;
        let mut inputs = vec![];
        for c in commands {
            client.seq += 1;
            inputs.push(self.request(client, client.seq, client.ack, c));
        }
        client.ack = client.seq;
        self.sent.clear();
        self.run(inputs);
        (first..=client.seq)
            .map(|seq| {
                self.reply(&client.conn, seq)
                    .unwrap_or_else(|| panic!("no reply to {seq}"))
            })
            .collect()
    }

    /// The reply that a connection got to a command; it must be the only one.
    pub(crate) fn reply(&self, conn: &str, seq: i64) -> Option<Answer> {
        let mut found = self.sent.iter().filter(|(event, row)| {
            event == "reply" && row[0] == Value::addr(conn) && row[1] == i(seq)
        });
        let answer = found.next().map(|(_, row)| answer(&row[2], &row[3]));
        assert!(
            found.next().is_none(),
            "two replies to command {seq} of {conn}"
        );
        answer
    }

    /// Runs one command in a batch of its own, a millisecond after the last.
    pub(crate) fn run_one(&mut self, client: &mut Client, c: Command) -> Answer {
        self.wall += 1_000_000;
        self.mono += 1_000_000;
        let op = c.op;
        declared(op, self.batch(client, &[c]).remove(0))
    }

    /// A command that must succeed; the attributes that it gives.
    pub(crate) fn attr(&mut self, client: &mut Client, c: Command) -> Attr {
        let text = format!("{c:?}");
        let payload = self
            .run_one(client, c)
            .unwrap_or_else(|e| panic!("{e}: {text}"));
        assert_eq!(payload[0], s("attr"), "{text}");
        let shown = Attr::from(&payload[1]);
        if shown.nlink > 0 {
            let looked = self.attr_of(shown.ino).unwrap();
            assert_eq!(
                shown, looked,
                "the answer shows what a lookup shows: {text}"
            );
        }
        shown
    }

    pub(crate) fn ok(&mut self, client: &mut Client, c: Command) -> Vec<Value> {
        let text = format!("{c:?}");
        self.run_one(client, c)
            .unwrap_or_else(|e| panic!("{e}: {text}"))
    }

    /// The error that a command gives.
    pub(crate) fn err(&mut self, client: &mut Client, c: Command) -> String {
        let text = format!("{c:?}");
        match self.run_one(client, c) {
            Err(errno) => errno,
            Ok(payload) => panic!("{text} gave {payload:?}"),
        }
    }

    /// Sends a read request as root; `None` if it is not answered in the run.
    pub(crate) fn read_request(
        &mut self,
        op: &str,
        base: i64,
        names: &str,
        args: Vec<Value>,
    ) -> Option<Answer> {
        self.read_as(0, op, base, names, args)
    }

    pub(crate) fn read_as(
        &mut self,
        uid: i64,
        op: &str,
        base: i64,
        names: &str,
        args: Vec<Value>,
    ) -> Option<Answer> {
        self.arrival += 1;
        let req = self.arrival;
        let row = vec![
            Value::addr("reader"),
            i(req),
            i(uid),
            i(uid),
            none(),
            s(op),
            i(base),
            path(names),
            Value::list(args),
        ];
        self.feed("read_request", row);
        self.answered(req).map(|answer| declared(op, answer))
    }

    /// The reply to the read request with this number, if it has arrived.
    pub(crate) fn answered(&self, req: i64) -> Option<Answer> {
        let mut found = self
            .sent
            .iter()
            .filter(|(event, row)| event == "read_reply" && row[1] == i(req));
        let answer = found.next().map(|(_, row)| answer(&row[2], &row[3]));
        assert!(found.next().is_none(), "two replies to read request {req}");
        answer
    }

    /// The number of the last read request.
    pub(crate) fn last_req(&self) -> i64 {
        self.arrival
    }

    /// Attributes of an inode.
    pub(crate) fn attr_of(&mut self, ino: i64) -> Result<Attr, String> {
        self.lookup(ino, "", false)
    }

    pub(crate) fn lookup(&mut self, base: i64, names: &str, follow: bool) -> Result<Attr, String> {
        let payload = self
            .read_request("lookup", base, names, vec![b(follow)])
            .expect("an answer")?;
        Ok(Attr::from(&payload[1]))
    }

    pub(crate) fn rows(&mut self, name: &str) -> Vec<Vec<Value>> {
        let rel = self.rel(name);
        self.node
            .rows(rel)
            .unwrap()
            .iter()
            .map(Row::values)
            .collect()
    }

    /// All replicated tables.
    pub(crate) fn replicated(&mut self) -> BTreeMap<String, Vec<Row>> {
        let ids: Vec<RelId> = (0..u32::try_from(self.program.relations.len()).unwrap())
            .map(RelId)
            .collect();
        let program = Arc::clone(&self.program);
        let is_replicated = |id: &RelId| {
            matches!(
                program.relation(*id).kind,
                RelKind::Table(TableClass::Replicated { .. })
            )
        };
        ids.into_iter()
            .filter(is_replicated)
            .map(|id| {
                (
                    program.relation(id).name.clone(),
                    self.node.rows(id).unwrap(),
                )
            })
            .collect()
    }
}

fn answer(errno: &Value, payload: &Value) -> Answer {
    let errno = String::from_utf8_lossy(errno.as_bytes().unwrap()).into_owned();
    let payload = payload.as_list().unwrap().to_vec();
    if errno.is_empty() {
        return Ok(payload);
    }
    assert!(
        matches!(payload.as_slice(), [Value::Str(text)] if !text.is_empty()),
        "{errno} without a message"
    );
    Err(errno)
}

/// Attributes, as an answer shows them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Attr {
    pub ino: i64,
    pub kind: String,
    pub mode: i64,
    pub uid: i64,
    pub gid: i64,
    pub size: i64,
    pub allocated: i64,
    pub nlink: i64,
    pub rdev: i64,
    pub atime: i64,
    pub mtime: i64,
    pub ctime: i64,
    pub crtime: i64,
    pub block_size: i64,
    pub replication: i64,
    pub contents: i64,
    pub extended: bool,
}

impl From<&Value> for Attr {
    fn from(value: &Value) -> Attr {
        let l = value.as_list().expect("attributes");
        let int = |at: usize| {
            l[at]
                .as_int()
                .unwrap_or_else(|| panic!("attribute {at} of {value}"))
        };
        assert_eq!(l.len(), 17);
        Attr {
            ino: int(0),
            kind: String::from_utf8(l[1].as_bytes().unwrap().to_vec()).unwrap(),
            mode: int(2),
            uid: int(3),
            gid: int(4),
            size: int(5),
            allocated: int(6),
            nlink: int(7),
            rdev: int(8),
            atime: int(9),
            mtime: int(10),
            ctime: int(11),
            crtime: int(12),
            block_size: int(13),
            replication: int(14),
            contents: int(15),
            extended: l[16] == Value::Bool(true),
        }
    }
}
