//! Shared test helpers: restarts, renewals, block reports, and inspection of sent messages.

use crate::driver::*;
use boomfs_namenode::{queries, rules::FILES};
use overlog::api::{Options, Time};
use overlog::ir::{Program, RelId, RelKind, TableClass};
use overlog::node::Node;
use overlog::query::{Limits, Selection, Status, Tree};
use overlog::{CompileOptions, Row, Sources, Value, compile};
use std::sync::{Arc, LazyLock};

/// A replica as a DataNode tells of it: block, generation, length.
pub(crate) type ReportedReplica = (i64, i64, i64);

/// Order to copy: where it goes to, block, generation, length, target.
pub(crate) type Copy = (String, i64, i64, i64, i64);

/// Integers in a list.
pub(crate) fn ints(value: &Value) -> Vec<i64> {
    let list = value.as_list().unwrap();
    list.iter().map(|x| x.as_int().unwrap()).collect()
}

/// The first integers of the lists in a list: nodes of `[node, address]`.
pub(crate) fn firsts(value: &Value) -> Vec<i64> {
    let list = value.as_list().unwrap();
    list.iter()
        .map(|x| x.as_list().unwrap()[0].as_int().unwrap())
        .collect()
}

/// The name of a connection.
pub(crate) fn addr(value: &Value) -> String {
    match value {
        Value::Addr(name) => String::from_utf8(name.to_vec()).unwrap(),
        other => panic!("no connection: {other}"),
    }
}

/// The answer to a command for a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    pub block: i64,
    pub offset: i64,
    pub generation: i64,
    pub length: i64,
    pub nodes: Vec<i64>,
}

impl From<&[Value]> for Block {
    fn from(payload: &[Value]) -> Block {
        let int = |at: usize| payload[at].as_int().unwrap();
        assert_eq!(payload[0], s("block"));
        Block {
            block: int(1),
            offset: int(2),
            generation: int(3),
            length: int(4),
            nodes: firsts(&payload[5]),
        }
    }
}

/// The value of a constant in the shipped rules.
pub(crate) fn limit(name: &str) -> usize {
    let declaration = format!("const {name} = ");
    let mut lines = FILES.iter().flat_map(|(_, text)| text.lines());
    let value = lines.find_map(|line| line.strip_prefix(&declaration)?.strip_suffix(';'));
    value.expect(name).parse().unwrap()
}

/// A new store for tests with thousands of commands. The invariants take most of the time of a run.
pub(crate) fn without_invariants() -> Driver {
    static PROGRAM: LazyLock<Arc<Program>> = LazyLock::new(|| {
        let sources = boomfs_namenode::rules::sources();
        Arc::new(
            compile("main.olg", &sources, &[], CompileOptions::default())
                .unwrap()
                .0,
        )
    });
    Driver::running(Arc::clone(&PROGRAM)).configured(1)
}

/// A new store and its value of a limit that takes long to reach. The limit is `low`, in an interpreted copy of the
/// rules, unless `BOOMFS_TEST_SCALE` is at least 10.
pub(crate) fn with_limit(name: &str, low: usize) -> (Driver, usize) {
    if scale() >= 10 {
        return (without_invariants(), limit(name));
    }
    (lowered("checked.olg", name, low), low)
}

/// A new store without invariants in which a limit is `low`.
pub(crate) fn with_limit_unchecked(name: &str, low: usize) -> Driver {
    lowered("main.olg", name, low)
}

fn lowered(main: &str, name: &str, low: usize) -> Driver {
    let [shipped, lowered] = [limit(name), low].map(|value| format!("const {name} = {value};"));
    let mut sources = Sources::new();
    for (file, text) in FILES {
        sources.add(*file, text.replace(&shipped, &lowered));
    }
    sources.add("invariants.olg", include_str!("invariants.olg"));
    let both = "include \"main.olg\"; include \"invariants.olg\";";
    sources.add("checked.olg", both);
    let compiled = compile(main, &sources, &[], CompileOptions::default());
    let (program, _) = compiled.unwrap_or_else(|errors| panic!("{}", errors.render()));
    Driver::running(Arc::new(program)).configured(1)
}

impl Driver {
    /// Runs commands in batches, and returns their replies. All must succeed.
    pub(crate) fn all_ok(
        &mut self,
        client: &mut Client,
        commands: impl IntoIterator<Item = Command>,
    ) -> Vec<Vec<Value>> {
        let commands = Vec::from_iter(commands);
        let replies = commands
            .chunks(100)
            .flat_map(|batch| self.batch(client, batch));
        replies.map(Result::unwrap).collect()
    }

    /// Runs commands that create files, and returns their inode numbers.
    pub(crate) fn create_all(
        &mut self,
        client: &mut Client,
        commands: impl IntoIterator<Item = Command>,
    ) -> Vec<i64> {
        let replies = self.all_ok(client, commands);
        replies
            .iter()
            .map(|reply| Attr::from(&reply[1]).ino)
            .collect()
    }

    /// A new NameNode with one client, on the connection "a".
    pub(crate) fn with_client(replication: i64) -> (Driver, Client) {
        let mut driver = Driver::new(replication);
        let client = driver.client("a");
        (driver, client)
    }

    /// Adds a block to a file, which must succeed.
    pub(crate) fn add_block(&mut self, client: &mut Client, ino: i64, offset: i64) -> Block {
        Block::from(self.ok(client, add_block(ino, offset)).as_slice())
    }

    /// The node stops and starts again with what is durable.
    pub(crate) fn restart(&mut self) {
        self.restart_with(|_, _| ());
    }

    /// The same, with rows of durable tables that are changed meanwhile.
    pub(crate) fn restart_with(&mut self, change: impl Fn(&str, &mut Vec<Row>)) {
        self.restart_within(10_000_000, change);
    }

    /// The same; from then on a tick may look at so many rows.
    pub(crate) fn restart_within(&mut self, max_rows: u64, change: impl Fn(&str, &mut Vec<Row>)) {
        let all = (0..u32::try_from(self.program.relations.len()).unwrap()).map(RelId);
        let program = Arc::clone(&self.program);
        let durable: Vec<RelId> = all
            .filter(|id| match &program.relation(*id).kind {
                RelKind::Table(class) => !matches!(class, TableClass::Volatile),
                _ => false,
            })
            .collect();
        let mut options = Options::new(Value::addr("nn"));
        options.observe = crate::driver::observed(&program);
        options.max_rows = max_rows;
        let mut node = crate::driver::new_node(Arc::clone(&program), options).unwrap();
        // A test that advances the counter makes up the blocks below it.
        let before = self.node.rows(program.find("counter").unwrap()).unwrap();
        let mut counter = before.clone();
        change("counter", &mut counter);
        for id in durable {
            let mut rows = self.node.rows(id).unwrap();
            let name = &program.relation(id).name;
            if name == "last_block" && counter != before {
                rows.fill(Row::new(&[i(counter[0].values()[0].as_int().unwrap() - 1)]));
            }
            change(name, &mut rows);
            node.restore(id, rows).unwrap();
        }
        self.node = node;
        self.sent.clear();
        let time = Time {
            wall_ns: self.wall,
            mono_ns: self.mono,
        };
        let output = self.node.start(false, time).unwrap();
        assert_eq!(output.messages, vec![], "a start says nothing by itself");
        self.activate_leader();
    }

    /// A client says that it is there, and which inodes it has open.
    pub(crate) fn renew(&mut self, client: &Client, open: &[i64]) {
        let open = list(open.iter().map(|x| i(*x)));
        self.renew_fragment(client, open, self.mono, true);
    }

    /// A part of a renewal with a number, or its last one.
    pub(crate) fn renew_fragment(&mut self, client: &Client, open: Value, number: i64, ends: bool) {
        let sender = [Value::addr(&client.conn), i(client.session)];
        let row = sender.into_iter().chain([open, i(number), b(ends)]);
        self.feed("renew", row.collect());
    }

    /// A client reports progress on recalled files.
    pub(crate) fn report_progress(&mut self, client: &Client, inodes: &[i64]) {
        let inodes = list(inodes.iter().map(|x| i(*x)));
        let row = vec![Value::addr(&client.conn), i(client.session), inodes];
        self.feed("flush_progress", row);
    }

    /// One command with this number and mark; the answer, if it came in this run.
    pub(crate) fn send(
        &mut self,
        client: &Client,
        seq: i64,
        ack: i64,
        c: &Command,
    ) -> Option<Answer> {
        let row = self.request(client, seq, ack, c);
        self.sent.clear();
        self.run(vec![row]);
        self.reply(&client.conn, seq)
    }

    /// Sends a read request as this user, in its own run.
    #[expect(clippy::too_many_arguments, reason = "the columns of the event")]
    pub(crate) fn read_by(
        &mut self,
        uid: i64,
        gid: i64,
        groups: &[i64],
        op: &str,
        base: i64,
        names: &str,
        args: Vec<Value>,
    ) -> Option<Answer> {
        self.arrival += 1;
        let req = self.arrival;
        let groups = list(groups.iter().map(|g| i(*g)));
        let row = vec![
            Value::addr("reader"),
            i(req),
            i(uid),
            i(gid),
            groups,
            s(op),
            i(base),
            path(names),
            Value::list(args),
        ];
        self.sent.clear();
        self.feed("read_request", row);
        self.answered(req).map(|answer| declared(op, answer))
    }

    /// The errors of refusals that a connection got since messages were last taken.
    pub(crate) fn refusals(&self, conn: &str) -> Vec<String> {
        let to = |(event, row): &&Sent| event == "refuse" && row[0] == Value::addr(conn);
        let errno = |(_, row): &Sent| String::from_utf8(row[1].as_bytes().unwrap().to_vec());
        self.sent
            .iter()
            .filter(to)
            .map(|sent| errno(sent).unwrap())
            .collect()
    }

    /// How often a connection got this message since messages were last taken.
    pub(crate) fn count_sent(&self, conn: &str, event: &str) -> usize {
        let to = |sent: &&Sent| sent.0 == event && sent.1[0] == Value::addr(conn);
        self.sent.iter().filter(to).count()
    }

    /// Numbers of the sessions that are there.
    pub(crate) fn sessions(&mut self) -> Vec<i64> {
        self.column("session", 0)
    }

    /// One column of a table, sorted.
    pub(crate) fn column(&mut self, table: &str, at: usize) -> Vec<i64> {
        let mut column: Vec<i64> = self
            .rows(table)
            .iter()
            .map(|row| row[at].as_int().unwrap())
            .collect();
        column.sort_unstable();
        column
    }

    /// A part of a DataNode's report.
    pub(crate) fn report(
        &mut self,
        conn: &str,
        node: i64,
        ends: (bool, bool),
        replicas: &[ReportedReplica],
    ) {
        let told = replicas
            .iter()
            .map(|(block, generation, length)| list([i(*block), i(*generation), i(*length)]));
        let row = vec![Value::addr(conn), i(node), b(ends.0), b(ends.1), list(told)];
        self.feed("report", row);
    }

    /// Orders to copy since messages were last taken, in the order of blocks.
    pub(crate) fn copies(&self) -> Vec<Copy> {
        let int = |x: &Value| x.as_int().unwrap();
        let mut copies: Vec<Copy> = self
            .sent
            .iter()
            .filter(|(event, _)| event == "order_copy")
            .map(|(_, row)| {
                (
                    addr(&row[0]),
                    int(&row[1]),
                    int(&row[2]),
                    int(&row[3]),
                    int(&row[4]),
                )
            })
            .collect();
        copies.sort_by_key(|copy| copy.1);
        copies
    }

    /// Orders to delete since messages were last taken: connection, block, generation.
    pub(crate) fn deletions(&self) -> Vec<(String, i64, i64)> {
        let mut all = vec![];
        for (event, row) in &self.sent {
            if event == "order_delete" {
                for item in row[1].as_list().unwrap() {
                    let item = ints(item);
                    all.push((addr(&row[0]), item[0], item[1]));
                }
            }
        }
        all.sort();
        all
    }
}

/// A seeded linear congruential generator.
pub(crate) struct Random(pub u64);

impl Random {
    pub(crate) fn below(&mut self, n: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 33) as usize % n
    }
}

/// Tells the query planner which relations form the directory tree, as a NameNode does.
pub(crate) fn declare_tree(node: &mut Node) {
    let find = |name: &str| node.program().find(name).unwrap();
    let (paths, entries, branches) = (find("fqpath"), find("dentry"), find("dirstat"));
    node.set_tree(Tree {
        paths,
        entries,
        branches,
        root: i(1),
    });
}

/// The sorted rows of a query, and its work in hundreds of steps.
pub(crate) fn run_query(node: &mut Node, text: &str) -> (Vec<Vec<Value>>, usize) {
    declare_tree(node);
    let query = queries::prepare(node, text, 0, &|_| None).unwrap_or_else(|why| panic!("{why}"));
    let limits = Limits {
        steps: 10_000_000,
        bytes: 64 << 20,
    };
    let mut stream = node.select(&query, &Selection::default(), limits).unwrap();
    let (mut rows, mut slices) = (Vec::new(), 0);
    loop {
        let page = node.advance(&mut stream, 100).unwrap();
        slices += 1;
        rows.extend(page.added.iter().map(Row::values));
        if page.status == Status::Finished {
            rows.sort();
            return (rows, slices);
        }
    }
}
