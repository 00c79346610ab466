//! The constants, functions and named types of a program, which it retains for queries.

use crate::ast::{FunctionBody, Span};
use crate::value::{Type, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A program's constants, functions and named types.
#[derive(Clone, Debug, Default)]
pub struct Definitions {
    /// The value is `None` if the definition had an error.
    pub(crate) constants: BTreeMap<String, Option<Value>>,
    pub(crate) functions: BTreeMap<String, Arc<Function>>,
    pub(crate) sets: Vec<WordSet>,
    pub(crate) records: Vec<Record>,
    pub(crate) words: BTreeSet<String>,
    /// The named type of each column, by relation.
    pub(crate) columns: Vec<Vec<Option<Named>>>,
}

/// A function or predicate whose own calls are already inlined.
#[derive(Clone, Debug)]
pub(crate) struct Function {
    pub(crate) params: Vec<String>,
    pub(crate) body: FunctionBody,
    /// The nesting depth of its aggregates.
    pub(crate) nesting: u32,
    pub(crate) span: Span,
}

/// `words name = a | b;`
#[derive(Clone, Debug)]
pub(crate) struct WordSet {
    pub(crate) name: String,
    pub(crate) words: Vec<String>,
}

/// `record name(Field: type);`
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) name: String,
    pub(crate) fields: Vec<Field>,
}

#[derive(Clone, Debug)]
pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) ty: Type,
    pub(crate) named: Option<Named>,
}

/// A user-defined type. It exists only at compile time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Named {
    /// An enumeration, represented as a string.
    Words(usize),
    /// A record, represented as a list.
    Record(usize),
}

impl Definitions {
    pub(crate) fn named(&self, name: &str) -> Option<Named> {
        let set = self.sets.iter().position(|s| s.name == name);
        let record = || self.records.iter().position(|r| r.name == name);
        set.map(Named::Words)
            .or_else(|| record().map(Named::Record))
    }

    pub(crate) fn name_of(&self, named: Named) -> &str {
        match named {
            Named::Words(at) => self.sets.get(at).map_or("", |s| s.name.as_str()),
            Named::Record(at) => self.records.get(at).map_or("", |r| r.name.as_str()),
        }
    }

    pub(crate) fn words_of(&self, set: usize) -> &[String] {
        self.sets.get(set).map_or(&[], |s| s.words.as_slice())
    }

    pub(crate) fn fields_of(&self, record: usize) -> &[Field] {
        self.records
            .get(record)
            .map_or(&[], |r| r.fields.as_slice())
    }
}
