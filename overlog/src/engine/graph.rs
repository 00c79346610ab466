//! The operators and channels of dataflows, as timely logs them while they are built.

use crate::diag::plural;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Instant;
use timely::WorkerConfig;
use timely::communication::allocator::Allocator;
use timely::logging::{TimelyEvent, TimelyEventBuilder};
use timely::worker::Worker;

/// The position of an operator in its dataflow: its number in each scope, from the outermost.
pub type Address = Vec<usize>;

/// Some dataflows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Graph {
    /// In the order in which they were built.
    pub dataflows: Vec<Dataflow>,
}

/// One dataflow.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dataflow {
    /// What it computes.
    pub name: String,
    /// `view` or `rule`.
    pub kind: &'static str,
    /// The operators of its outermost scope.
    pub operators: Vec<Operator>,
    /// Sorted by target, and then by the target's input.
    pub edges: Vec<Edge>,
}

/// An operator or a nested scope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    /// Its position.
    pub address: Address,
    /// The name that it was built with.
    pub name: String,
    /// The operators of a nested scope.
    pub children: Vec<Operator>,
}

/// A stream between two operators. One that enters or leaves a scope connects the operators on both sides.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edge {
    /// The producer.
    pub source: Address,
    /// The consumer.
    pub target: Address,
}

impl Graph {
    /// A line for each operator, with its address, its name and the addresses of its inputs.
    pub fn text(&self) -> String {
        let (mut lines, mut total) = (Vec::new(), 0);
        for dataflow in &self.dataflows {
            let operators = dataflow.operator_count();
            total += operators;
            let (kind, name) = (dataflow.kind, printable(&dataflow.name));
            lines.push(format!("{kind} {name}: {}", plural(operators, "operator")));
            dataflow.write_text(&dataflow.operators, &mut lines);
            lines.push(String::new());
        }
        let dataflows = plural(self.dataflows.len(), "dataflow");
        lines.push(format!("{dataflows}, {}", plural(total, "operator")));
        lines.join("\n")
    }

    /// A Graphviz graph with a cluster for each dataflow and nested scope.
    pub fn dot(&self) -> String {
        let mut lines = vec![
            "digraph dataflows {".to_owned(),
            "  node [shape=box];".to_owned(),
        ];
        for (at, dataflow) in self.dataflows.iter().enumerate() {
            let id = |address: &[usize]| format!("{at}:{}", dotted(address));
            let label = format!("{} {}", dataflow.kind, dataflow.name);
            write_cluster((&[], &label), &dataflow.operators, &id, &mut lines);
            for Edge { source, target } in &dataflow.edges {
                lines.push(format!("  \"{}\" -> \"{}\";", id(source), id(target)));
            }
        }
        lines.push("}".to_owned());
        lines.join("\n")
    }
}

impl Dataflow {
    /// The number of its operators. A nested scope counts as the operators in it.
    pub fn operator_count(&self) -> usize {
        fn count(operators: &[Operator]) -> usize {
            operators.iter().map(|o| count(&o.children).max(1)).sum()
        }
        count(&self.operators)
    }

    fn write_text(&self, operators: &[Operator], lines: &mut Vec<String>) {
        for operator in operators {
            let address = &operator.address;
            let inputs = self.edges.iter().filter(|edge| edge.target == *address);
            let inputs: Vec<_> = inputs.map(|edge| dotted(&edge.source)).collect();
            lines.push(format!(
                "{}{} {}{}{}",
                "  ".repeat(address.len()),
                dotted(address),
                printable(&operator.name),
                if inputs.is_empty() { "" } else { " <- " },
                inputs.join(", ")
            ));
            self.write_text(&operator.children, lines);
        }
    }
}

fn write_cluster(
    (address, label): (&[usize], &str),
    operators: &[Operator],
    id: &dyn Fn(&[usize]) -> String,
    lines: &mut Vec<String>,
) {
    let indent = "  ".repeat(address.len() + 1);
    lines.push(format!("{indent}subgraph \"cluster {}\" {{", id(address)));
    lines.push(format!("{indent}  label={};", quoted(label)));
    for Operator {
        address,
        name,
        children,
    } in operators
    {
        match children.is_empty() {
            true => lines.push(format!(
                "{indent}  \"{}\" [label={}];",
                id(address),
                quoted(name)
            )),
            false => write_cluster((address, name), children, id, lines),
        }
    }
    lines.push(format!("{indent}}}"));
}

fn dotted(address: &[usize]) -> String {
    Vec::from_iter(address.iter().map(usize::to_string)).join(".")
}

/// A name on one line.
fn printable(name: &str) -> String {
    let shown = |c: char| match c.is_control() {
        true => c.escape_default().to_string(),
        false => c.to_string(),
    };
    name.chars().map(shown).collect()
}

/// A name as a string of the DOT language, in which `&` starts an entity.
fn quoted(name: &str) -> String {
    let escaped = printable(name).replace('\\', "\\\\").replace('"', "\\\"");
    format!("\"{}\"", escaped.replace('&', "&amp;"))
}

/// An input or output of an operator, whose address starts with the number of its dataflow. In a scope, operator 0
/// stands for the scope's own inputs and outputs.
type Port = (Address, usize);

#[derive(Default)]
struct Log {
    names: BTreeMap<Address, String>,
    /// The outputs that feed each input.
    sources: BTreeMap<Port, Vec<Port>>,
}

/// Records the dataflows that are built on one worker.
pub(crate) struct Recorder(Rc<RefCell<Log>>);

impl Recorder {
    /// A recorder and its worker. Logging slows down every step, so the worker is for building dataflows only.
    pub(crate) fn new(config: WorkerConfig, allocator: Allocator) -> (Recorder, Worker) {
        #[expect(
            clippy::disallowed_methods,
            reason = "timely logs only with a start time; its timestamps are discarded"
        )]
        let worker = Worker::new(config, allocator, Some(Instant::now()));
        let recorder = Recorder(Rc::default());
        if let Some(mut loggers) = worker.log_register() {
            let log = Rc::clone(&recorder.0);
            loggers.insert::<TimelyEventBuilder, _>("timely", move |_, events| {
                for (_, event) in events.iter_mut().flat_map(|events| events.drain(..)) {
                    log.borrow_mut().add(event);
                }
            });
        }
        (recorder, worker)
    }

    /// The dataflows that have been built, under the names that they were built with.
    pub(crate) fn dataflows(&self, kind: &'static str) -> Vec<Dataflow> {
        let log = self.0.borrow();
        let all = log.children(&[]);
        all.map(|(address, name)| log.dataflow(address, name, kind))
            .collect()
    }
}

impl Log {
    fn add(&mut self, event: TimelyEvent) {
        match event {
            TimelyEvent::Operates(operator) => _ = self.names.insert(operator.addr, operator.name),
            TimelyEvent::Channels(channel) => {
                let port =
                    |(operator, port): (usize, usize)| (child(&channel.scope_addr, operator), port);
                let sources = self.sources.entry(port(channel.target)).or_default();
                sources.push(port(channel.source));
            }
            _ => {}
        }
    }

    fn children<'a>(
        &'a self,
        scope: &'a [usize],
    ) -> impl Iterator<Item = (&'a Address, &'a String)> {
        let after = self.names.range(child(scope, 0)..);
        let inside = after.take_while(|(address, _)| address.starts_with(scope));
        inside.filter(|(address, _)| address.len() == scope.len() + 1)
    }

    fn is_scope(&self, address: &[usize]) -> bool {
        self.children(address).next().is_some()
    }

    fn dataflow(&self, address: &[usize], name: &str, kind: &'static str) -> Dataflow {
        // A scope that is the whole dataflow only serves to measure it.
        let root = match Vec::from_iter(self.children(address)).as_slice() {
            [(only, _)] if self.is_scope(only) => only.to_vec(),
            _ => address.to_vec(),
        };
        let relative = |address: &[usize]| address.get(root.len()..).unwrap_or_default().to_vec();
        let mut edges = Vec::new();
        let inputs = self
            .sources
            .range((root.clone(), 0)..)
            .map(|(input, _)| input);
        for input in inputs.take_while(|(target, _)| target.starts_with(&root)) {
            if self.names.contains_key(&input.0) && !self.is_scope(&input.0) {
                edges.extend(self.producers(input).iter().map(|source| Edge {
                    source: relative(source),
                    target: relative(&input.0),
                }));
            }
        }
        Dataflow {
            name: name.to_owned(),
            kind,
            operators: self.operators(&root, &relative),
            edges,
        }
    }

    fn operators(&self, scope: &[usize], relative: &dyn Fn(&[usize]) -> Address) -> Vec<Operator> {
        let operator = |(address, name): (&Address, &String)| Operator {
            address: relative(address),
            name: name.clone(),
            children: self.operators(address, relative),
        };
        self.children(scope).map(operator).collect()
    }

    /// The operators that feed an input, through the boundaries of scopes.
    fn producers(&self, input: &Port) -> Vec<Address> {
        let resolve = |(source, port): &Port| match source.split_last() {
            Some((0, scope)) => self.producers(&(scope.to_vec(), *port)),
            _ if self.is_scope(source) => self.producers(&(child(source, 0), *port)),
            _ => vec![source.clone()],
        };
        let sources = self.sources.get(input).into_iter().flatten();
        sources.flat_map(resolve).collect()
    }
}

fn child(scope: &[usize], number: usize) -> Address {
    [scope, &[number]].concat()
}
