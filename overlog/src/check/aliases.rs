//! `alias`: the names that relations and columns had in earlier releases.

use super::Checker;
use crate::ast::{Ident, Item};
use crate::diag::code;
use crate::ir::RelId;

impl Checker<'_> {
    pub(super) fn declare_aliases(&mut self, items: &[Item]) {
        for item in items {
            if let Item::Alias { name, rel, column } = item
                && let Some(id) = self.resolve_name(rel)
            {
                self.declare_alias(name, id, column.as_ref());
            }
        }
    }

    fn declare_alias(&mut self, name: &Ident, rel: RelId, column: Option<&Ident>) {
        let relation = self.relation(rel).clone();
        let at = column.map(|column| (column, self.program.find_column(rel, &column.text)));
        let at = match at {
            Some((column, None)) => {
                let message = format!("{} has no column {}", relation.name, column.text);
                return self.error(code::UNKNOWN_COLUMN, &column.span, message);
            }
            Some((_, at)) => at,
            None => None,
        };
        if let Some(first) = self.program.alias(rel, at) {
            let message = format!("cannot add the alias {}: {first} is one", name.text);
            let hint =
                "a relation or column has at most one alias, the name that it was released with";
            return self.hinted(code::DUPLICATE, &name.span, message, hint);
        }
        if at.is_none() {
            if !self.may_declare(name) {
                return;
            }
            self.names.insert(name.text.clone(), rel);
        } else if self.program.find_column(rel, &name.text).is_some() {
            let message = format!(
                "relation {} has two columns named {}",
                relation.name, name.text
            );
            return self.error(code::DUPLICATE_COLUMN, &name.span, message);
        }
        self.program.aliases.insert((rel, at), name.text.clone());
    }
}
