//! The analysis as text, JSON and a Graphviz graph.

use super::flow::{Flow, atoms};
use super::points::{Kind, Label, Point};
use crate::error::count;
use overlog::ir::{Action, RelKind};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The result of the analysis.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Analysis {
    /// The points of order, in source order.
    pub points: Vec<Point>,
    /// The label of each relation that depends on messages or inputs.
    pub labels: BTreeMap<String, Label>,
    pub(super) edges: BTreeSet<Edge>,
}

/// A dependency between two relations.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Edge {
    from: String,
    to: String,
    /// Whether it crosses the network.
    sent: bool,
    /// The points of order on it.
    kinds: BTreeSet<Kind>,
}

pub(super) fn edges(flow: &Flow<'_>, points: &[Point]) -> BTreeSet<Edge> {
    let program = flow.program;
    let mut all: BTreeMap<(&str, &str), (bool, BTreeSet<Kind>)> = BTreeMap::new();
    for rule in &program.rules {
        for atom in atoms(&rule.body) {
            let from = program.relation(atom.rel);
            if let RelKind::Edge { of, .. } = from.kind {
                all.entry((&program.relation(of).name, &from.name))
                    .or_default();
            }
            all.entry((&from.name, &program.relation(rule.head.rel).name))
                .or_default()
                .0 |= rule.head.action == Action::Send;
        }
    }
    for point in points.iter().filter(|point| !point.sealed) {
        if let [.., from, to] = point.path.as_slice() {
            all.entry((from, to)).or_default().1.insert(point.kind);
        }
    }
    let edge = |((from, to), (sent, kinds)): ((&str, &str), _)| Edge {
        from: from.to_owned(),
        to: to.to_owned(),
        sent,
        kinds,
    };
    all.into_iter().map(edge).collect()
}

impl Kind {
    /// The name in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Negation => "negation",
            Kind::Aggregation => "aggregation",
            Kind::Deletion => "deletion",
            Kind::Overwrite => "overwrite",
            Kind::Increment => "increment",
            Kind::Clock => "clock",
            Kind::Join => "join",
        }
    }
}

impl Point {
    pub(super) fn problem(&self) -> String {
        let relation = &self.relation;
        match self.kind {
            Kind::Negation => format!("negates {relation}, whose rows may arrive later"),
            Kind::Aggregation => format!("aggregates {relation}, whose rows may arrive later"),
            Kind::Deletion => format!("deletes from {relation}, which races with insertions"),
            Kind::Overwrite => format!("overwrites {relation}, so the last arrival wins"),
            Kind::Increment => format!("adds to {relation}, so a duplicate counts twice"),
            Kind::Clock => "reads the time of arrival".to_owned(),
            Kind::Join => format!("joins an event with {relation} as it is on arrival"),
        }
    }

    fn keys(&self) -> Vec<String> {
        self.seals
            .iter()
            .map(|(event, column)| format!("{event}.{column}"))
            .collect()
    }
}

impl Analysis {
    /// Whether every point of order is resolved by a declared seal.
    pub fn is_confluent(&self) -> bool {
        self.points.iter().all(|point| point.sealed)
    }

    /// One paragraph for each point, then the labels and a summary.
    pub fn text(&self) -> String {
        let mut lines = Vec::new();
        for point in &self.points {
            let keys = point.keys().join(", ");
            lines.push(format!(
                "{}:{}: {} {} [{:?}]",
                point.file,
                point.line,
                point.rule,
                point.problem(),
                point.label
            ));
            lines.push(format!("  path: {}", point.path.join(" -> ")));
            lines.push(match point.sealed {
                true => format!("  resolved by the declared seal on {keys}"),
                false if keys.is_empty() => "  ordering is needed".to_owned(),
                false => format!("  sealing on {keys} suffices"),
            });
        }
        for label in [Label::Async, Label::Run, Label::Inst, Label::Diverge] {
            let names = self
                .labels
                .iter()
                .filter(|(_, own)| **own == label)
                .map(|(name, _)| &**name);
            let names = Vec::from_iter(names).join(", ");
            lines.extend((!names.is_empty()).then(|| format!("{label:?}: {names}")));
        }
        let open = || self.points.iter().filter(|point| !point.sealed);
        let ordering = open().filter(|point| point.seals.is_empty()).count();
        lines.push(match open().count() {
            0 if self.points.is_empty() => "confluent: no points of order".to_owned(),
            0 => "confluent if the declared seals hold".to_owned(),
            n => format!(
                "{} of order: ordering is needed for {ordering}, sealing suffices for {}",
                count(n, "point"),
                n - ordering
            ),
        });
        lines.join("\n")
    }

    /// The analysis as a JSON object.
    pub fn json(&self) -> serde_json::Value {
        let point = |point: &Point| {
            json!({
                "rule": point.rule,
                "file": point.file,
                "line": point.line,
                "kind": point.kind.name(),
                "relation": point.relation,
                "path": point.path,
                "label": format!("{:?}", point.label),
                "coordination": if point.seals.is_empty() { "ordering" } else { "sealing" },
                "seals": point.keys(),
                "sealed": point.sealed,
            })
        };
        let labels = self
            .labels
            .iter()
            .map(|(name, label)| (name.clone(), json!(format!("{label:?}"))));
        json!({
            "confluent": self.is_confluent(),
            "points": Vec::from_iter(self.points.iter().map(point)),
            "labels": serde_json::Map::from_iter(labels),
        })
    }

    /// The dataflow in the DOT language. Messages are dashed, and points of order are red.
    pub fn graph(&self) -> String {
        let mut lines = vec!["digraph order {\n  node [shape=box];".to_owned()];
        for (name, label) in &self.labels {
            let color = match label {
                Label::Async => "white",
                Label::Run => "lightyellow",
                Label::Inst => "orange",
                Label::Diverge => "salmon",
            };
            lines.push(format!(
                "  \"{name}\" [label=\"{name}\\n{label:?}\", style=filled, fillcolor={color}];"
            ));
        }
        for Edge {
            from,
            to,
            sent,
            kinds,
        } in &self.edges
        {
            let kinds = Vec::from_iter(kinds.iter().map(|kind| kind.name())).join(", ");
            let (style, color) = (
                if *sent { "dashed" } else { "solid" },
                if kinds.is_empty() { "black" } else { "red" },
            );
            lines.push(format!(
                "  \"{from}\" -> \"{to}\" [style={style}, color={color}, label=\"{kinds}\"];"
            ));
        }
        lines.join("\n") + "\n}"
    }
}
