//! `boomfs olg serve` (docs/overlog/SERVING.md).

mod faults;

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Port, TestEnv, eventually};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};

const GUIDE: &str = include_str!("../../docs/overlog/SERVING.md");
const WORD_COUNT: &str = include_str!("../../examples/word_count/count.olg");
const REGISTER: &str = r#"
event put(@Node: addr, Value: int);
event write(@To: addr, Value: int);
table replica(Node: addr);
table history(Values: list) keys();
replica(@"b"); replica(@"r"); history([]);
write(@To, Value) :- put(_, Value), replica(To);
history(Old + [Value]) :- write(_, Value), history(Old);
"#;

/// A served node, which is killed when it is dropped.
struct Node {
    child: Child,
    lines: Receiver<Value>,
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn arguments(program: &str, name: &str, more: &str) -> Vec<String> {
    let text = format!("olg serve {program} --node {name} --peers peers {more}");
    text.split_whitespace().map(str::to_owned).collect()
}

impl Node {
    fn start_with(env: &TestEnv, program: &str, name: &str, more: &str) -> Result<Node> {
        let mut command = env.command(&arguments(program, name, &format!("--data {name} {more}")));
        let stderr = std::fs::File::create(env.path(&format!("{name}.err")))?;
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr);
        let (mut child, (sender, lines)) = (command.spawn()?, channel());
        let stdout = BufReader::new(child.stdout.take().context("no stdout")?);
        std::thread::spawn(move || {
            let mut lines = stdout
                .lines()
                .map_while(|line| serde_json::from_str(&line.ok()?).ok());
            lines.try_for_each(|line| sender.send(line))
        });
        let node = Node { child, lines };
        ensure!(node.next()?.get("ready") == Some(&json!(name)));
        Ok(node)
    }

    fn start(env: &TestEnv, name: &str) -> Result<Node> {
        Node::start_with(env, "p.olg", name, "")
    }

    fn next(&self) -> Result<Value> {
        Ok(self.lines.recv_timeout(MINUTE)?)
    }

    fn write(&mut self, line: &[u8]) -> Result<()> {
        let stdin = self.child.stdin.as_mut().context("no stdin")?;
        Ok(stdin.write_all(&[line, b"\n"].concat())?)
    }

    /// Waits until a line is done, and returns the values that were printed before.
    fn ask(&mut self, mut line: Value) -> Result<Vec<Value>> {
        line.as_object_mut()
            .context("no object")?
            .insert("id".to_owned(), 1.into());
        self.write(line.to_string().as_bytes())?;
        let mut rows = Vec::new();
        loop {
            let line = self.next()?;
            if line.get("done").is_some() {
                return Ok(rows);
            }
            ensure!(line.get("relation").is_some(), "{line}");
            rows.extend(line.get("values").cloned());
        }
    }

    fn give(&mut self, relation: &str, values: Value) -> Result<Vec<Value>> {
        self.ask(json!({ "relation": relation, "values": values }))
    }

    fn dump(&mut self, relation: &str) -> Result<Vec<Value>> {
        self.ask(json!({ "dump": relation }))
    }
}

/// Writes the list of the nodes a, b and r, and the program `p.olg`, coordinated with these options if there are any.
fn prepare(env: &TestEnv, program: &str, options: Option<&str>) -> Result<[Port; 3]> {
    let ports = [Port::take()?, Port::take()?, Port::take()?];
    let lines = ["a", "b", "r"]
        .iter()
        .zip(&ports)
        .map(|(name, port)| format!("{name} {}\r\n", port.addr()));
    std::fs::write(
        env.path("peers"),
        format!("\u{feff}# nodes\r\n{}", String::from_iter(lines)),
    )?;
    std::fs::write(env.path("p.olg"), program)?;
    if let Some(options) = options {
        env.script(&format!(
            "\"$BOOMFS\" olg coordinate p.olg {options} >q.olg; mv q.olg p.olg"
        ))?
        .ok()?;
    }
    Ok(ports)
}

fn start_all(env: &TestEnv) -> Result<BTreeMap<&'static str, Node>> {
    ["a", "b", "r"]
        .into_iter()
        .map(|name| Ok((name, Node::start(env, name)?)))
        .collect()
}

fn kill_and_start(
    env: &TestEnv,
    nodes: &mut BTreeMap<&'static str, Node>,
    name: &'static str,
) -> Result<()> {
    nodes.remove(name);
    nodes.insert(name, Node::start(env, name)?);
    Ok(())
}

fn warns(env: &TestEnv, name: &str, text: &str) -> Result<()> {
    eventually(MINUTE, text, || {
        let stderr = std::fs::read_to_string(env.path(&format!("{name}.err")))?;
        ensure!(stderr.contains(text), "{stderr}");
        Ok(())
    })
}

#[test]
fn the_example_of_the_manual_works() -> Result<()> {
    let env = test_env()?;
    let _ports = prepare(&env, WORD_COUNT, Some("--producers a,b --close end.Batch"))?;
    let mut blocks = GUIDE
        .split("```json\n")
        .skip(1)
        .filter_map(|block| block.split("```").next());
    let (typed, printed) = blocks.next().zip(blocks.next()).context("no example")?;
    let [mut a, mut b, r] = [
        Node::start(&env, "a")?,
        Node::start(&env, "b")?,
        Node::start(&env, "r")?,
    ];
    a.write(typed.as_bytes())?;
    b.write(
        typed
            .lines()
            .last()
            .context("no line")?
            .replace("\"a\"", "\"b\"")
            .as_bytes(),
    )?;
    for line in printed.lines() {
        assert_eq!(r.next()?.to_string(), line);
    }
    Ok(())
}

#[test]
fn a_value_that_cannot_be_stored_fails_only_its_line() -> Result<()> {
    let env = test_env()?;
    let program = "table t(K: int, V: list) keys(K); event e(K: int, V: list); event wrap(K: int); event twice(K: int);
        t(K, V) :- e(K, V); t(K, [V]) :- wrap(K), t(K, V); t(K, [V, V]) :- twice(K), t(K, V);";
    let _ports = prepare(&env, program, None)?;
    let nested = |depth| (0..depth).fold(json!(1), |inner, _| json!([inner]));
    let text = |kib: usize| json!(["x".repeat(kib << 10)]);
    let mut node = Node::start(&env, "a")?;
    node.give("e", json!([1, nested(64)]))?;
    node.give("e", json!([2, text(7_800)]))?;
    for (relation, values, cause) in [
        ("e", json!([3, nested(70)]), "nested more than 64"),
        ("wrap", json!([1]), "nested more than 64"),
        ("e", json!([3, text(17_000)]), "the limit is"),
        ("twice", json!([2]), "the limit is"),
        ("e", json!([3, text(66_000)]), "64 MiB"),
    ] {
        let error = node
            .give(relation, values)
            .err()
            .context(cause)?
            .to_string();
        ensure!(error.contains(cause), "{error}");
    }
    drop(node);
    let rows = Node::start(&env, "a")?.dump("t")?;
    ensure!(rows == [json!([1, nested(64)]), json!([2, text(7_800)])]);
    Ok(())
}

#[test]
fn a_sealed_word_count_survives_kills() -> Result<()> {
    let env = test_env()?;
    let _ports = prepare(&env, WORD_COUNT, Some("--producers a,b --close end.Batch"))?;
    let (mut nodes, mut expected) = (start_all(&env)?, BTreeMap::<String, u64>::new());
    for number in 0..60 {
        let name = if number % 2 == 0 { "a" } else { "b" };
        let words = Vec::from_iter((0..20).map(|at| format!("w{}", (number * at + at) % 37)));
        words
            .iter()
            .for_each(|word| *expected.entry(word.clone()).or_default() += 1);
        nodes
            .get_mut(name)
            .context(name)?
            .give("line", json!([name, 1, number, words]))?;
        match number % 10 {
            3 | 6 => kill_and_start(&env, &mut nodes, name)?,
            9 => kill_and_start(&env, &mut nodes, "r")?,
            _ => {}
        }
    }
    // The producers die after they have stored the end, and before they can send it.
    nodes.remove("r");
    for name in ["a", "b"] {
        nodes
            .get_mut(name)
            .context(name)?
            .give("end", json!([name, 1]))?;
        kill_and_start(&env, &mut nodes, name)?;
    }
    let mut reducer = Node::start(&env, "r")?;
    reducer.write(br#"{"relation": "report", "values": ["r", 1]}"#)?;
    for (word, count) in expected {
        assert_eq!(reducer.next()?["values"], json!([1, word, count]));
    }
    Ok(())
}

#[test]
fn ordered_replicas_agree_despite_kills() -> Result<()> {
    let env = test_env()?;
    let _ports = prepare(&env, REGISTER, Some(""))?;
    let (mut nodes, names) = (start_all(&env)?, ["a", "b", "r"]);
    for (value, name) in (0..90).zip(names.into_iter().cycle()) {
        nodes
            .get_mut(name)
            .context(name)?
            .give("put", json!([name, value]))?;
        if value % 7 == 0 {
            kill_and_start(&env, &mut nodes, name)?;
        }
    }
    let mut history = |name| {
        eventually(MINUTE, "all values", || {
            let rows = nodes.get_mut(name).context("no node")?.dump("history")?;
            let [[values]]: [[Vec<u64>; 1]; 1] = serde_json::from_value(rows.into())?;
            ensure!(values.len() >= 90, "{values:?}");
            Ok(values)
        })
    };
    let values = history("b")?;
    assert_eq!(values, history("r")?);
    for sender in 0..3 {
        let own = values.iter().copied().filter(|value| value % 3 == sender);
        assert!(own.eq((sender..90).step_by(3)), "{values:?}");
    }
    Ok(())
}

#[test]
fn a_malformed_line_fails_alone() -> Result<()> {
    let env = test_env()?;
    let looping = "event spin(N: int); next spin(N + 1) :- spin(N); history([0]) :- spin(_);";
    let _ports = prepare(&env, &format!("{REGISTER}{looping}"), None)?;
    let mut node = Node::start(&env, "b")?;
    let cases: [(&[u8], &str); 11] = [
        (b"put(1)", "invalid JSON"),
        (b"\"\xff\"", "invalid JSON"),
        (br#"{"relation": "put", "value": []}"#, "a line must have"),
        (br#"{"relation": "get", "values": []}"#, "no relation get"),
        (br#"{"relation": "put", "values": ["b"]}"#, "columns: Node, Value"),
        (br#"{"relation": "put", "values": ["b", 1.5]}"#, "put.Value must be of type int"),
        (br#"{"relation": "put", "values": ["a", 1]}"#, "give it to that node"),
        (br#"{"relation": "history", "values": [[]]}"#, "not an event"),
        (br#"{"events": [{"relation": "put", "values": ["b", 1]}, {"relation": "put", "values": []}]}"#, "columns"),
        (br#"{"dump": "put"}"#, "name a table or view"),
        (br#"{"relation": "spin", "values": [0]}"#, "rolled back"),
    ];
    for (number, (line, error)) in (1..).zip(cases) {
        node.write(line)?;
        let answer = node.next()?;
        ensure!(
            answer["line"] == number && answer["error"].to_string().contains(error),
            "{answer}"
        );
    }
    node.give("put", json!(["b", 7]))?;
    assert_eq!(node.dump("history")?, [json!([[7]])]);
    Ok(())
}

#[test]
fn a_peer_with_another_program_or_key_is_refused() -> Result<()> {
    let env = test_env()?;
    let _ports = prepare(&env, REGISTER, None)?;
    std::fs::write(
        env.path("other.olg"),
        REGISTER.replace("Old + [Value]", "[Value] + Old"),
    )?;
    std::fs::write(
        env.path("same.olg"),
        format!("// A comment\n{}", REGISTER.replace("; ", ";\n")),
    )?;
    let mut a = Node::start(&env, "a")?;
    a.give("put", json!(["a", 1]))?;
    for (program, more, warning) in [
        ("other.olg", "", "has another program"),
        ("p.olg", "--key other.key", "authentication failed"),
    ] {
        let mut b = Node::start_with(&env, program, "b", more)?;
        warns(&env, "a", warning)?;
        warns(&env, "b", warning)?;
        assert_eq!(b.dump("history")?, [json!([[]])]);
    }
    let mut b = Node::start_with(&env, "same.olg", "b", "")?;
    eventually(MINUTE, "the message", || {
        ensure!(b.dump("history")? == [json!([[1]])]);
        Ok(())
    })
}

#[test]
fn tables_survive_large_runs_checkpoints_and_new_programs() -> Result<()> {
    let env = test_env()?;
    let program = "event fill(Count: int, Text: string); table t(N: int, Text: string) keys(N);
        table fact(N: int); fact(1); view total(Bytes: int);
        t(N, Text) :- fill(Count, Text), N in range(0, Count); delete fact(_) :- fill(_);
        total(sum<size(Text)>) :- t(_, Text);";
    let _ports = prepare(&env, program, None)?;
    let mut node = Node::start(&env, "a")?;
    node.give("fill", json!([2_000, "x".repeat(10_000)]))?;
    drop(node);
    let mut node = Node::start(&env, "a")?;
    assert_eq!(node.dump("total")?, [json!([20_000_000])]);
    for length in 10_001..=10_060 {
        node.give("fill", json!([100, "y".repeat(length)]))?;
    }
    let logs = std::fs::read_dir(env.path("a/log"))?.count();
    ensure!(logs < 7, "120 MB of changes have left {logs} segments");

    let refusal = |text: &str, name: &str, data: &str| {
        std::fs::write(env.path("new.olg"), text)?;
        let ran = env.boomfs(&arguments("new.olg", name, &format!("--data {data}")))?;
        ensure!(ran.code != Some(0), "{ran}");
        Ok(ran.stderr)
    };
    ensure!(refusal(program, "a", "a")?.contains("in use"));
    drop(node);
    for (text, name, data, message) in [
        (program, "b", "a", "does not belong to node b"),
        (program, "c", "c", "has no node c"),
        (program, "a", ".", "use an empty directory"),
        ("table u(N: int);", "a", "a", "has rows of t"),
        (
            "table t(N: int, Text: int) keys(N);",
            "a",
            "a",
            "do not fit",
        ),
    ] {
        let stderr = refusal(text, name, data)?;
        ensure!(stderr.contains(message), "{stderr}");
    }
    std::fs::write(
        env.path("new.olg"),
        format!("{program} table added(N: int); added(5);"),
    )?;
    let mut node = Node::start_with(&env, "new.olg", "a", "")?;
    assert_eq!(node.dump("total")?, [json!([20_006_000])]);
    assert_eq!(
        (node.dump("fact")?, node.dump("added")?),
        (vec![], vec![json!([5])])
    );
    Ok(())
}
