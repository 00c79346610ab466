//! A mistake in the text of a query, and its message with the corrected query.

use crate::queries::checks::{Check, LOCAL_MOUNT};
use overlog::diag::code;
use overlog::parser::statements;
use overlog::{Diagnostic, Source, Span};
use std::ops::Range;

const MAX_SHOWN: usize = 10;

pub(crate) struct Finding {
    pub check: Check,
    pub span: Span,
    pub message: String,
    pub hint: String,
    /// The replacements that correct it. There are none if the text does not tell what was meant.
    pub edits: Vec<(Range<usize>, String)>,
    /// A statement that the corrected query needs.
    pub fact: String,
}

/// The diagnostics. Each shows the statements on its lines with all their mistakes corrected.
pub(crate) fn render(mut found: Vec<Finding>, text: &str, sources: &[Source]) -> String {
    found.sort_by_key(|finding| finding.span.range.start);
    found.dedup_by_key(|finding| finding.span.range.start);
    let mut edits = Vec::from_iter(found.iter().flat_map(|finding| &finding.edits));
    edits.sort_by_key(|(range, new)| (range.start, range.end, new));
    edits.dedup();
    let statements = statements(text);
    let diagnostic = |finding: &Finding| {
        let mut hint = format!("{}\n{}", finding.hint, finding.check.how_to_allow());
        let lines = Vec::from_iter(finding.edits.iter().map(|(part, _)| lines_of(text, part)));
        let edited = (statements.iter().map(|statement| &statement.range))
            .filter(|whole| (lines.iter()).any(|l| l.start < whole.end && whole.start < l.end))
            .filter(|whole| !apply(text, whole, &[]).starts_with(LOCAL_MOUNT));
        let corrected = Vec::from_iter(edited.map(|whole| apply(text, whole, &edits)));
        if !corrected.is_empty() {
            hint += &format!("\ncorrected: {}{}", finding.fact, corrected.join(" "));
        }
        let error = Diagnostic::error(code::WRONG_RESULT, &finding.span, &finding.message);
        error.hint(hint).render(sources)
    };
    Vec::from_iter(found.iter().take(MAX_SHOWN).map(diagnostic)).join("\n")
}

/// Extends a part of the text to whole lines.
fn lines_of(text: &str, part: &Range<usize>) -> Range<usize> {
    let start = text.get(..part.start).and_then(|before| before.rfind('\n'));
    let end = text.get(part.end..).and_then(|after| after.find('\n'));
    start.unwrap_or(0)..end.map_or(text.len(), |end| part.end + end)
}

/// A part of the text after the sorted edits. One that overlaps an earlier one is left out.
fn apply(text: &str, part: &Range<usize>, edits: &[&(Range<usize>, String)]) -> String {
    let (mut out, mut at) = (String::new(), part.start);
    for (range, new) in edits {
        if let Some(kept) = text.get(at..range.start).filter(|_| range.end <= part.end) {
            out.extend([kept, new]);
            at = range.end;
        }
    }
    out + text.get(at..part.end).unwrap_or_default()
}
