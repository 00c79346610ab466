//! The query that asks a partition for its fragments, and the rows of the reply.

use crate::types::column_types;
use overlog::ir::{Program, RelId, Rule, Type};
use overlog::provenance::rule_parts;
use overlog::{Row, Selection, Value};
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::fmt::Write;

/// A rule that partitions evaluate.
#[derive(PartialEq, Eq)]
pub(crate) struct Fragment {
    head: Vec<String>,
    body: String,
    /// For each column, whether its JSON form tells its value exactly.
    is_plain: Vec<bool>,
    pub at_root: bool,
    /// Its errors are those of the query, and its columns those of the result or of partial aggregates.
    is_whole_query: bool,
}

impl Fragment {
    pub(crate) fn new(
        program: &Program,
        rule: &Rule,
        at_root: bool,
        is_whole_query: bool,
    ) -> Fragment {
        let (head, body) = rule_parts(program, rule);
        let is_plain = |ty| matches!(ty, Type::Int | Type::Str | Type::Bool);
        let is_plain = column_types(program, rule)
            .into_iter()
            .map(is_plain)
            .collect();
        Fragment {
            head,
            body,
            is_plain,
            at_root,
            is_whole_query,
        }
    }
}

/// The fragments of a plan, each with the client's table for its rows.
#[derive(Default)]
pub(crate) struct Fragments {
    pub all: Vec<(Fragment, RelId)>,
    helpers: String,
}

impl Fragments {
    /// Adds the helpers that fragments read.
    pub(crate) fn define(
        &mut self,
        program: &Program,
        helpers: &BTreeMap<RelId, Vec<Rule>>,
        facts: &[overlog::ir::Fact],
    ) {
        for (rel, rules) in helpers {
            let (name, out) = (&program.relation(*rel).name, &mut self.helpers);
            let columns = program.relation(*rel).columns.iter();
            let columns = Vec::from_iter(columns.map(|column| format!("{}: any", column.name)));
            _ = writeln!(out, "view {name}({});", columns.join(", "));
            for (head, body) in rules.iter().map(|rule| rule_parts(program, rule)) {
                _ = writeln!(out, "{name}({}) :- {body};", head.join(", "));
            }
            for fact in facts.iter().filter(|fact| fact.rel == *rel) {
                let row = Vec::from_iter(fact.row.iter().map(Value::to_string));
                _ = writeln!(out, "{name}({});", row.join(", "));
            }
        }
    }

    /// The fragment that can be sent as the query itself, so that the NameNode streams its rows.
    fn direct(&self) -> Option<&Fragment> {
        match self.all.as_slice() {
            [(only, _)] if only.is_whole_query && !only.is_plain.contains(&false) => Some(only),
            _ => None,
        }
    }

    /// The sort keys and limit that a partition may apply, given that the rows of the only fragment are the result.
    pub(crate) fn selection(&self, selection: &Selection) -> (Vec<(String, bool)>, Option<u64>) {
        let limit = selection.limit.filter(|_| self.direct().is_some());
        let keys = selection.order.iter().filter(|_| limit.is_some());
        (
            keys.map(|(at, descends)| ((at + 2).to_string(), *descends))
                .collect(),
            limit,
        )
    }

    /// One query for all of a partition's fragments, so that they see one snapshot. Each row starts with the number of
    /// its fragment.
    pub(crate) fn text(&self, is_root: bool) -> Option<String> {
        let own = self.all.iter().map(|(fragment, _)| fragment).enumerate();
        let own = Vec::from_iter(own.filter(|(_, fragment)| is_root || !fragment.at_root));
        own.first()?;
        let list = |first: String, rest: &[String]| [&[first], rest].concat().join(", ");
        let mut text = self.helpers.clone();
        if let Some(Fragment { head, body, .. }) = self.direct() {
            return Some(format!(
                "{text}? rows({}) :- {body};",
                list("0".to_owned(), head)
            ));
        }
        for (
            number,
            Fragment {
                head,
                body,
                is_plain,
                ..
            },
        ) in own
        {
            let names = Vec::from_iter((0..head.len()).map(|at| format!("Column{at}")));
            let value = |(name, is_plain): (&String, &bool)| match is_plain {
                true => name.clone(),
                false => format!("[str([{name}])]"),
            };
            let values = Vec::from_iter(names.iter().zip(is_plain).map(value));
            let [head, names, values] =
                [head, &names, &values].map(|rest| list(number.to_string(), rest));
            _ = writeln!(text, "fragment{number}({head}) :- {body};");
            _ = writeln!(text, "rows([{values}]) :- fragment{number}({names});");
        }
        Some(text + "? rows(Row);")
    }

    /// The table and row for a row of a reply. The last column tells the partitions' rows apart.
    pub(crate) fn decode(&self, json: &str, partition: usize) -> Option<(RelId, Row)> {
        let row: Vec<Json> = serde_json::from_str(json).ok()?;
        let row = match row.as_slice() {
            [Json::Array(inner)] => inner,
            _ => &row,
        };
        let (number, values) = row.split_first()?;
        let (_, table) = self.all.get(number.as_u64()? as usize)?;
        let values = values
            .iter()
            .map(value)
            .chain([Some(Value::Int(partition as i64))]);
        Some((*table, Row::new(&values.collect::<Option<Vec<_>>>()?)))
    }
}

/// A plain value, or a list with the literal of a list with the value.
pub(crate) fn value(json: &Json) -> Option<Value> {
    match json {
        Json::Bool(truth) => Some(Value::Bool(*truth)),
        Json::Number(number) => number.as_i64().map(Value::Int),
        Json::String(text) => Some(Value::str(boomfs_wire::text::unescape(text))),
        Json::Array(wrapped) => {
            let literal =
                String::from_utf8(boomfs_wire::text::unescape(wrapped.first()?.as_str()?)).ok()?;
            overlog::parser::literal(&literal)?
                .as_list()?
                .first()
                .cloned()
        }
        Json::Null | Json::Object(_) => None,
    }
}
