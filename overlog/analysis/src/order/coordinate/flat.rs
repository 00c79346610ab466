//! Joins the files of a program into one text that can be edited.

use crate::error::{Result, invalid};
use crate::files;
use overlog::ast::{self, Item};
use overlog::ir::{Program, Source};
use std::ops::Range;

/// A program as one text.
pub(super) struct Flat {
    pub(super) text: String,
    pub(super) items: Vec<Item>,
    pub(super) program: Program,
}

/// Replaces ranges of a text, which must not overlap.
pub(super) fn edited(text: &str, mut edits: Vec<(Range<usize>, String)>) -> String {
    let mut text = text.to_owned();
    edits.sort_by_key(|(range, _)| range.start);
    for (range, new) in edits.into_iter().rev() {
        text.replace_range(range, &new);
    }
    text
}

pub(super) fn source(text: &str) -> Source {
    Source {
        name: "(the program with its added rules)".to_owned(),
        text: text.to_owned(),
    }
}

impl Flat {
    pub(super) fn new(sources: &[Source]) -> Result<Flat> {
        let mut parts = Vec::new();
        for text in files::gather(sources)?.1 {
            let mut edits = Vec::new();
            for item in overlog::parser::parse(0, &text).items {
                match item {
                    Item::Include {
                        prefix: Some(prefix),
                        ..
                    } => {
                        return invalid(format!(
                            "cannot rewrite the copy that is included as {}; coordinate the included file instead",
                            prefix.text
                        ));
                    }
                    Item::Include { span, .. } => edits.push((span.range, String::new())),
                    _ => {}
                }
            }
            parts.push(edited(&text, edits));
        }
        let text = parts.join("\n");
        Ok(Flat {
            items: overlog::parser::parse(0, &text).items,
            program: files::compile(&[source(&text)])?,
            text,
        })
    }

    pub(super) fn rules(&self) -> impl Iterator<Item = &ast::Rule> {
        self.items.iter().filter_map(|item| match item {
            Item::Rule(rule) => Some(rule),
            _ => None,
        })
    }
}
