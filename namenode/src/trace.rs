//! The optional trace: recent removals and elections, and firing counts, kept in memory for the `trace_*` relations.

use overlog::ir::{Action, Program, RelId};
use overlog::node::Node;
use overlog::{CompileOptions, Row, Value, compile};
use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroUsize;
use std::sync::Arc;

/// A history holds fewer entries if their average size exceeds this many bytes.
const ENTRY_BYTES: usize = 1024;

/// What one NameNode has recorded.
pub struct Trace {
    program: Arc<Program>,
    capacity: usize,
    /// One per relation, so that file traffic does not evict elections.
    histories: BTreeMap<RelId, History>,
    /// Indexed by rule.
    firings: Vec<Firings>,
}

#[derive(Clone, Copy, Default)]
struct Firings {
    count: i64,
    last_ns: i64,
}

#[derive(Default)]
struct History {
    name: String,
    rows: VecDeque<Row>,
    bytes: usize,
    evicted: usize,
}

impl History {
    fn push(&mut self, row: Row, capacity: usize) {
        self.bytes += row.as_bytes().len();
        while (self.rows.len() >= capacity || self.bytes / ENTRY_BYTES >= capacity)
            && let Some(oldest) = self.rows.pop_front()
        {
            self.bytes -= oldest.as_bytes().len();
            self.evicted += 1;
        }
        self.rows.push_back(row);
    }
}

impl Trace {
    /// Starts tracing a node that runs the NameNode's rules, keeping the last `entries` rows of each history.
    ///
    /// # Errors
    /// The node runs other rules.
    pub fn start(node: &mut Node, entries: NonZeroUsize) -> Result<Trace, String> {
        let mut sources = crate::rules::sources();
        sources.add("probes.olg", include_str!("trace/probes.olg"));
        let (probes, _) = compile("probes.olg", &sources, &[], CompileOptions::default())
            .map_err(|errors| errors.render())?;
        let mut histories = BTreeMap::<RelId, History>::new();
        for (rel, relation) in (0..).map(RelId).zip(&probes.relations) {
            if relation.name.starts_with("trace_") {
                histories.entry(rel).or_default().name = relation.name.clone();
            }
        }
        node.trace(Arc::new(probes)).map_err(|e| e.to_string())?;
        Ok(Trace {
            program: Arc::clone(node.program()),
            capacity: entries.get(),
            histories,
            firings: vec![Firings::default(); node.program().rules.len()],
        })
    }

    /// Takes the node's records. Call it after every run.
    pub fn collect(&mut self, node: &mut Node, wall_ns: i64) {
        for tick in node.take_trace() {
            for (rule, rows) in tick.firings {
                if let Some(firings) = self.firings.get_mut(rule.0 as usize) {
                    firings.count = firings.count.saturating_add_unsigned(rows);
                    firings.last_ns = wall_ns;
                }
            }
            for (rel, row) in tick.rows {
                if let Some(history) = self.histories.get_mut(&rel) {
                    history.push(row, self.capacity);
                }
            }
            for error in tick.errors {
                tracing::warn!("the trace is missing entries of rule {error}");
            }
        }
    }

    /// The rows of a trace relation, or `None` for any other name.
    pub fn rows(&self, relation: &str) -> Option<Vec<Vec<Value>>> {
        let mut histories = self.histories.values();
        Some(match relation {
            "trace_firing" => {
                let rules = self.program.rules.iter().zip(&self.firings);
                rules
                    .filter(|(rule, _)| rule.head.action != Action::Derive)
                    .map(|(rule, n)| vec![Value::str(&rule.name), n.count.into(), n.last_ns.into()])
                    .collect()
            }
            "trace_buffer" => {
                let int = |n: usize| Value::Int(i64::try_from(n).unwrap_or(i64::MAX));
                histories
                    .map(|h| {
                        vec![
                            Value::str(&h.name),
                            int(h.rows.len()),
                            int(self.capacity),
                            int(h.evicted),
                        ]
                    })
                    .collect()
            }
            _ => {
                let history = histories.find(|history| history.name == relation)?;
                history.rows.iter().map(Row::values).collect()
            }
        })
    }
}
