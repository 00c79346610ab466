//! The catalog: relations that describe a program.

use crate::functions::{Function, builtins};
use crate::ir::{Program, RelId, RelKind, Relation, Rule, Span, TableClass, Term};
use crate::plan::graph::{event_strata, view_strata};
use crate::value::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The catalog's relations, for [`Host::sources`](crate::Host::sources).
pub const DECLARATIONS: &str = "\
view sys_relation(Name: string, Kind: string, Storage: string, Stable: bool, Description: string, Source: string);
view sys_column(Relation: string, Position: int, Name: string, Type: string, Description: string);
view sys_key(Relation: string, Position: int, Column: string);
view sys_rule(Name: string, Head: string, Action: string, Source: string, Text: string);
view sys_depends(Rule: string, Head: string, Body: string, Use: string);
view sys_stratum(Relation: string, Stratum: int, Recursive: bool);
view sys_function(Name: string, Arguments: string, Result: string);
";

/// The documentation of a relation.
#[derive(Clone, Debug, Default)]
pub struct Description {
    /// What a row means.
    pub text: &'static str,
    /// Whether later releases keep the relation and its columns.
    pub stable: bool,
    /// Descriptions by column name.
    pub columns: BTreeMap<&'static str, &'static str>,
}

/// The input from which the catalog's rows are computed.
pub struct Catalog<'a> {
    pub program: &'a Program,
    /// The program of a prepared query. The catalog lists what the host added to it, but not the query's helpers.
    pub prepared: &'a Program,
    /// The functions that the host adds for queries.
    pub host_functions: &'a [Function],
    /// Descriptions by relation name.
    pub descriptions: &'a BTreeMap<&'static str, Description>,
}

type Rows = Vec<Vec<Value>>;

impl Catalog<'_> {
    /// The rows of one of the relations in [`DECLARATIONS`].
    pub fn rows(&self, name: &str) -> Option<Rows> {
        let released = self.released_relations();
        let relations = self.prepared.relations.iter().chain(&released);
        let relations =
            relations.filter(|r| !self.is_helper(&r.span) && !r.name.contains(['$', '#']));
        let added = self.prepared.rules.iter().filter(|r| self.is_host(&r.span));
        let rules = self.program.rules.iter().chain(added);
        Some(match name {
            "sys_relation" => relations.map(|r| self.relation(r)).collect(),
            "sys_column" => relations.flat_map(|r| self.columns(r)).collect(),
            "sys_key" => relations.filter(|r| r.is_table()).flat_map(keys).collect(),
            "sys_rule" => rules.map(|rule| self.rule(rule)).collect(),
            "sys_depends" => rules.flat_map(|rule| self.dependencies(rule)).collect(),
            "sys_stratum" => self.strata(),
            "sys_function" => builtins()
                .iter()
                .chain(self.host_functions)
                .map(function)
                .collect(),
            _ => return None,
        })
    }

    /// The renamed relations, under the names that they and their columns were released with.
    fn released_relations(&self) -> Vec<Relation> {
        let aliases = self.program.aliases.iter();
        let released = aliases
            .filter(|((_, at), _)| at.is_none())
            .map(|((rel, _), alias)| {
                let mut relation = self.program.relation(*rel).clone();
                relation.name.clone_from(alias);
                for (at, column) in relation.columns.iter_mut().enumerate() {
                    if let Some(alias) = self.program.alias(*rel, Some(at)) {
                        alias.clone_into(&mut column.name);
                    }
                }
                relation
            });
        released.collect()
    }

    /// The relation itself, also if it is listed under its alias.
    fn current<'r>(&'r self, listed: &'r Relation) -> &'r Relation {
        let rel = self.program.find(&listed.name);
        rel.map_or(listed, |rel| self.program.relation(rel))
    }

    /// Whether a declaration or rule is in one of the host's sources.
    pub fn is_host(&self, span: &Span) -> bool {
        span.source as usize >= self.program.sources.len() && !self.is_helper(span)
    }

    fn is_helper(&self, span: &Span) -> bool {
        span.source as usize + 1 == self.prepared.sources.len()
    }

    fn name(&self, rel: RelId) -> Value {
        Value::str(&self.prepared.relation(rel).name)
    }

    /// `file:line`, or an empty string for what is built in.
    fn source(&self, span: &Span) -> Value {
        let location = self
            .prepared
            .location(span)
            .filter(|_| !span.range.is_empty());
        Value::str(location.unwrap_or_default())
    }

    fn relation(&self, relation: &Relation) -> Vec<Value> {
        let (kind, storage) = match relation.kind {
            RelKind::Table(TableClass::Replicated { .. }) => ("table", "replicated"),
            RelKind::Table(TableClass::Local) => ("table", "local"),
            RelKind::Table(TableClass::Volatile) => ("table", "volatile"),
            RelKind::View { kept: true, .. } => ("view", "kept"),
            RelKind::View { kept: false, .. } => ("view", "lazy"),
            RelKind::Event { .. } | RelKind::Edge { .. } | RelKind::Tick => ("event", "none"),
        };
        let current = &self.current(relation).name;
        let description = self.descriptions.get(current.as_str());
        let text = match *current == relation.name {
            true => description.map_or("", |d| d.text).to_owned(),
            false => format!("Alias of {current}."),
        };
        vec![
            Value::str(&relation.name),
            kind.into(),
            storage.into(),
            description.is_some_and(|d| d.stable).into(),
            Value::str(text),
            self.source(&relation.span),
        ]
    }

    fn columns(&self, relation: &Relation) -> Rows {
        let current = self.current(relation);
        let description = self.descriptions.get(current.name.as_str());
        let mut rows = Vec::new();
        for ((position, column), current) in (0..).zip(&relation.columns).zip(&current.columns) {
            let text = description.and_then(|d| d.columns.get(current.name.as_str()));
            rows.push(vec![
                Value::str(&relation.name),
                Value::Int(position),
                Value::str(&column.name),
                column.ty.name().into(),
                text.copied().unwrap_or_default().into(),
            ]);
        }
        rows
    }

    fn rule(&self, rule: &Rule) -> Vec<Value> {
        let source = self.prepared.sources.get(rule.span.source as usize);
        let text = source.and_then(|source| source.text.get(rule.span.range.clone()));
        let lines = text.unwrap_or_default().lines().map(str::trim);
        let lines: Vec<&str> = lines.filter(|line| !line.starts_with("//")).collect();
        vec![
            Value::str(&rule.name),
            self.name(rule.head.rel),
            rule.head.action.name().into(),
            self.source(&rule.span),
            Value::str(lines.join(" ")),
        ]
    }

    fn dependencies(&self, rule: &Rule) -> Rows {
        let mut found = BTreeSet::new();
        uses(&rule.body, "positive", &mut found);
        let (name, head) = (Value::str(&rule.name), self.name(rule.head.rel));
        let row = |(rel, how): (RelId, &str)| {
            vec![name.clone(), head.clone(), self.name(rel), how.into()]
        };
        found.into_iter().map(row).collect()
    }

    /// Views come before events, which can read them.
    fn strata(&self) -> Rows {
        let (mut rows, mut stratum) = (Vec::new(), 0);
        for strata in [view_strata(self.prepared), event_strata(self.program)] {
            for (at, component) in strata.components.iter().enumerate() {
                let recursive = strata.recursive.contains(&at);
                let row =
                    |rel: &RelId| vec![self.name(*rel), Value::Int(stratum), recursive.into()];
                let listed = |rel: &&RelId| !self.is_helper(&self.prepared.relation(**rel).span);
                rows.extend(component.iter().filter(listed).map(row));
                stratum += 1;
            }
        }
        rows
    }
}

fn keys(relation: &Relation) -> Rows {
    let columns = relation.columns.iter().enumerate();
    let keys = columns.filter(|(at, _)| relation.keys.contains(at));
    keys.map(|(at, column)| {
        vec![
            Value::str(&relation.name),
            Value::Int(at as i64),
            Value::str(&column.name),
        ]
    })
    .collect()
}

fn function(function: &Function) -> Vec<Value> {
    let args: Vec<&str> = function.args.iter().map(|ty| ty.name()).collect();
    vec![
        Value::str(&function.name),
        Value::str(args.join(", ")),
        function.result.name().into(),
    ]
}

fn uses(body: &[Term], how: &'static str, found: &mut BTreeSet<(RelId, &'static str)>) {
    for term in body {
        match term {
            Term::Atom(atom) => found.extend([(atom.rel, how)]),
            Term::Not(atom) => found.extend([(atom.rel, "negated")]),
            Term::Agg { body, .. } => uses(body, "aggregate", found),
            Term::Test(_) | Term::Assign(..) | Term::Unnest { .. } => {}
        }
    }
}
