//! Constants, functions, enumerations (`words`) and records.
//!
//! `expand` and `named_types` remove all uses of them from the rules. A [`Program`](crate::ir::Program) retains the
//! definitions so that queries can use them.

use super::Checker;
use crate::ast::{self, ColumnDecl, FunctionBody, Ident, Item};
use crate::definitions::{Definitions, Field, Function, Named, Record, WordSet};
use crate::diag::{Diagnostic, code};
use crate::ir::{Lattice, Span, Type};
use crate::parser::{is_constant, is_type};
use std::sync::Arc;

/// Lower-case names that are values or part of the syntax.
const NO_WORDS: &[&str] = &[
    "true", "false", "nan", "inf", "infinity", "null", "in", "notin",
];

impl Checker<'_> {
    /// Declares enumerations and records.
    pub(super) fn define_types(&mut self, items: &[Item]) {
        let (mut records, mut extensions) = (Vec::new(), Vec::new());
        for item in items {
            match item {
                Item::Words { name, words } => match words.as_slice() {
                    [first, added @ ..] if first.text == ast::EXISTING_WORDS => {
                        extensions.push((name, added))
                    }
                    _ => self.define_words(name, words),
                },
                Item::Record { name, fields } if self.may_name_type(name) => {
                    if self.is_function(&name.text) || name.text == "order" {
                        let message =
                            format!("cannot redefine the built-in function {}", name.text);
                        self.error(code::DUPLICATE, &name.span, message);
                    }
                    records.push(fields);
                    self.defs_mut().records.push(Record {
                        name: name.text.clone(),
                        fields: Vec::new(),
                    });
                }
                _ => {}
            }
        }
        for (name, words) in extensions {
            self.extend_words(name, words);
        }
        for (at, columns) in records.into_iter().enumerate() {
            let fields = self.fields(columns);
            if let Some(record) = self.defs_mut().records.get_mut(at) {
                record.fields = fields;
            }
        }
    }

    pub(super) fn defs_mut(&mut self) -> &mut Definitions {
        Arc::make_mut(&mut self.defs)
    }

    fn may_name_type(&mut self, name: &Ident) -> bool {
        let known = self.defs.named(&name.text).is_some();
        if known || is_type(&name.text) {
            let message = format!("type {} already exists", name.text);
            self.error(code::DUPLICATE, &name.span, message);
        }
        !known
    }

    fn define_words(&mut self, name: &Ident, words: &[Ident]) {
        if !self.may_name_type(name) {
            return;
        }
        self.defs_mut().sets.push(WordSet {
            name: name.text.clone(),
            words: Vec::new(),
        });
        self.extend_words(name, words);
    }

    fn extend_words(&mut self, name: &Ident, words: &[Ident]) {
        let Some(Named::Words(id)) = self.defs.named(&name.text) else {
            let message = format!("cannot extend unknown enumeration {}", name.text);
            let hint = format!("declare it with: words {} = ..;", name.text);
            return self.hinted(code::UNKNOWN_TYPE, &name.span, message, hint);
        };
        let mut set = self.defs.words_of(id).to_vec();
        for word in words {
            let text = word.text.as_str();
            let small = text.starts_with(|c: char| c.is_ascii_lowercase());
            if NO_WORDS.contains(&text) || !small && !is_constant(text) {
                let message = format!("`{text}` is not a valid enumeration value");
                let hint = "a value must start with a lowercase letter or be ALL_CAPS, and cannot be a keyword";
                self.hinted(code::BAD_NAME, &word.span, message, hint);
            } else if set.contains(&word.text) {
                let message = format!("{text} is listed twice in enumeration {}", name.text);
                self.error(code::DUPLICATE, &word.span, message);
            } else {
                set.push(word.text.clone());
            }
        }
        let defs = self.defs_mut();
        defs.words.extend(set.iter().cloned());
        if let Some(declared) = defs.sets.get_mut(id) {
            declared.words = set;
        }
    }

    fn fields(&mut self, columns: &[ColumnDecl]) -> Vec<Field> {
        let mut fields: Vec<Field> = Vec::new();
        for column in columns {
            let name = &column.name;
            if column.lattice.is_some() || column.location {
                let message = format!(
                    "record field {} cannot be a lattice or a location",
                    name.text
                );
                self.error(code::BAD_LATTICE, &name.span, message);
            }
            if fields.iter().any(|f| f.name == name.text) {
                let message = format!("the record has two fields named {}", name.text);
                self.error(code::DUPLICATE_COLUMN, &name.span, message);
            }
            let (ty, named) = self.type_of_column(column);
            fields.push(Field {
                name: name.text.clone(),
                ty,
                named,
            });
        }
        fields
    }

    /// A column's runtime type and named type. Reports an unknown type.
    pub(super) fn type_of_column(&mut self, column: &ColumnDecl) -> (Type, Option<Named>) {
        let Some(name) = &column.named else {
            return (column.ty, None);
        };
        let named = self.defs.named(&name.text);
        if named.is_none() && !self.broken.contains(&name.text) {
            let message = format!("unknown type {}", name.text);
            let types = self.defs.sets.iter().map(|s| s.name.as_str());
            let types = types.chain(self.defs.records.iter().map(|r| r.name.as_str()));
            let hint = match super::nearest(&name.text, types) {
                Some(near) => format!("did you mean {near}?"),
                None => {
                    "the built-in types are bool, int, float, string, bytes, addr, list and any"
                        .to_owned()
                }
            };
            self.hinted(code::UNKNOWN_TYPE, &name.span, message, hint);
        }
        if column.lattice == Some(Lattice::Set) {
            return (Type::List, None);
        }
        let ty = match named {
            Some(Named::Words(_)) => Type::Str,
            Some(Named::Record(_)) => Type::List,
            None => Type::Any,
        };
        (ty, named)
    }

    /// Reports a function or constant whose name is taken.
    pub(super) fn may_define(&mut self, name: &Ident) -> bool {
        let text = name.text.as_str();
        let message = if self.is_function(text) || text == "order" {
            format!("cannot redefine the built-in function {text}")
        } else if self.defs.records.iter().any(|r| r.name == text) {
            format!("{text} is already declared as a record")
        } else if self.defs.words.contains(text) && is_constant(text) {
            format!("{text} is already declared as an enumeration value")
        } else {
            return true;
        };
        self.error(code::DUPLICATE, &name.span, message);
        false
    }

    /// Adds the call site to errors inside inlined functions. Drops errors already reported for the definition.
    pub(super) fn add_call_sites(&mut self, before: usize, statement: &Span) {
        let here = |span: &Span| contains(statement, span);
        let new = self.diags.split_off(before.min(self.diags.len()));
        for diag in new {
            let function = self
                .defs
                .functions
                .iter()
                .find(|(_, f)| !here(&diag.span) && contains(&f.span, &diag.span));
            let Some((name, _)) = function else {
                self.diags.push(diag);
                continue;
            };
            let diagnostics_of = |d: &Diagnostic| d.code == diag.code && d.span == diag.span;
            if !self.diags.iter().any(diagnostics_of) {
                let call = self.program.location(statement).unwrap_or_default();
                let message = format!("{} (in {name}, called at {call})", diag.message);
                self.diags.push(Diagnostic { message, ..diag });
            }
        }
    }

    /// Checks each definition separately, so that unused functions are checked too.
    pub(super) fn check_functions(&mut self) {
        let functions: Vec<Arc<Function>> = self.defs.functions.values().cloned().collect();
        for function in functions {
            let mut b = super::scope::Builder::new(self);
            b.general = true;
            let body = match &function.body {
                FunctionBody::Terms(terms) => terms.clone(),
                FunctionBody::Value(e) => {
                    let name = Ident::new("_value", e.span.clone());
                    vec![ast::Term::Assign(name, e.clone())]
                }
            };
            let mut body = b.open_function(&body, &function.params);
            b.types(&mut body);
        }
    }
}

fn contains(outer: &Span, inner: &Span) -> bool {
    outer.source == inner.source
        && outer.range.start <= inner.range.start
        && inner.range.end <= outer.range.end
}
