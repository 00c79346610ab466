//! Draws the rows of `--why` and `--why-not`, which are a tree in preorder.

use anyhow::Context;
use std::collections::BTreeSet;

struct Step<'a> {
    depth: usize,
    kind: &'a str,
    text: &'a str,
    rule: &'a str,
    source: &'a str,
    detail: &'a str,
    query: &'a str,
    /// No sibling follows.
    last: bool,
}

impl<'a> Step<'a> {
    fn parse(row: &'a [String]) -> Option<Step<'a>> {
        let [depth, kind, text, rule, source, detail, query, ..] = row else {
            return None;
        };
        Some(Step {
            depth: depth.parse().ok()?,
            kind,
            text,
            rule,
            source,
            detail,
            query,
            last: true,
        })
    }

    fn label(&self) -> String {
        let origin = [self.kind, self.rule, self.source];
        let origin: Vec<&str> = origin.into_iter().filter(|part| !part.is_empty()).collect();
        format!("{}  [{}]", self.text, origin.join(", "))
    }
}

/// The lines of the drawing. The text of a rule appears at its first use only.
pub(crate) fn tree(rows: &[Vec<String>]) -> anyhow::Result<Vec<String>> {
    let steps: Option<Vec<Step>> = rows.iter().map(|row| Step::parse(row)).collect();
    let mut steps = steps.context("the NameNode sent a malformed proof")?;
    if steps.is_empty() {
        return Ok(vec![
            "The query has no rows; --why-not shows the reason.".to_owned(),
        ]);
    }
    let mut open_depths = BTreeSet::new();
    for step in steps.iter_mut().rev() {
        open_depths.retain(|depth| *depth <= step.depth);
        step.last = open_depths.insert(step.depth);
    }
    let (mut lines, mut margin, mut printed) = (Vec::new(), Vec::<&str>::new(), BTreeSet::new());
    for (at, step) in steps.iter().enumerate() {
        let (branch, below) = match (step.depth, step.last) {
            (0, _) => ("", ""),
            (_, true) => ("└─ ", "   "),
            (_, false) => ("├─ ", "│  "),
        };
        if step.depth == 0 && at > 0 {
            lines.push(String::new());
        }
        margin.truncate(step.depth);
        lines.push(format!("{}{branch}{}", margin.concat(), step.label()));
        margin.push(below);
        let has_children = steps
            .get(at + 1)
            .is_some_and(|next| next.depth > step.depth);
        let indent = margin.concat() + if has_children { "│  " } else { "   " };
        if step.source.is_empty() || printed.insert((step.source, step.detail)) {
            lines.extend(step.detail.lines().map(|line| format!("{indent}{line}")));
        }
        if step.kind == "omitted" {
            lines.extend(step.query.lines().map(|line| format!("{indent}{line}")));
        }
    }
    Ok(lines)
}
