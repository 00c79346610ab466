//! Compiler errors and warnings, with stable codes.

use crate::ir::{Source, Span};
use annotate_snippets::{Annotation, AnnotationKind, Level, Renderer, Snippet};
use std::fmt;

/// Diagnostic codes. A code never changes its meaning; docs/OVERLOG.md explains each.
pub mod code {
    #![allow(missing_docs)] // described in CODES
    pub const BAD_CHAR: &str = "OLG0001";
    pub const OPEN_STRING: &str = "OLG0002";
    pub const BAD_ESCAPE: &str = "OLG0003";
    pub const BAD_NUMBER: &str = "OLG0004";
    pub const OPEN_COMMENT: &str = "OLG0005";
    pub const BAD_BYTES: &str = "OLG0006";
    pub const BAD_UNIT: &str = "OLG0007";
    pub const SYNTAX: &str = "OLG0010";
    pub const TOO_DEEP: &str = "OLG0011";
    pub const SINGLE_EQUALS: &str = "OLG0012";
    pub const MISPLACED_AGGREGATE: &str = "OLG0013";
    pub const FOREIGN_CODE: &str = "OLG0014";
    pub const NO_SOURCE: &str = "OLG0015";
    pub const BARE_NAME: &str = "OLG0016";
    pub const DUPLICATE: &str = "OLG0101";
    pub const RESERVED: &str = "OLG0102";
    pub const UNKNOWN_TYPE: &str = "OLG0103";
    pub const BAD_KEY: &str = "OLG0104";
    pub const DUPLICATE_COLUMN: &str = "OLG0105";
    pub const LATTICE_COLUMNS: &str = "OLG0106";
    pub const BAD_LOCATION: &str = "OLG0107";
    pub const BAD_REPLICATED_BY: &str = "OLG0108";
    pub const BAD_TIMER: &str = "OLG0109";
    pub const BAD_WATCH: &str = "OLG0110";
    pub const BAD_LATTICE: &str = "OLG0111";
    pub const BAD_MODIFIERS: &str = "OLG0112";
    pub const DUPLICATE_RULE: &str = "OLG0113";
    pub const BAD_NAME: &str = "OLG0114";
    pub const CIRCULAR: &str = "OLG0115";
    pub const UNKNOWN_RELATION: &str = "OLG0201";
    pub const UNKNOWN_COLUMN: &str = "OLG0202";
    pub const ARITY: &str = "OLG0203";
    pub const ARGUMENT_TWICE: &str = "OLG0204";
    pub const UNKNOWN_FUNCTION: &str = "OLG0205";
    pub const FUNCTION_ARITY: &str = "OLG0206";
    pub const NO_EDGE: &str = "OLG0207";
    pub const ARGUMENT_ORDER: &str = "OLG0208";
    pub const NO_VALUE: &str = "OLG0209";
    pub const UNBOUND: &str = "OLG0301";
    pub const WILDCARD: &str = "OLG0302";
    pub const TWO_LOCATIONS: &str = "OLG0303";
    pub const FACT_VARIABLE: &str = "OLG0304";
    pub const CONSTANT_FAILS: &str = "OLG0305";
    pub const TYPE_OF_VARIABLE: &str = "OLG0401";
    pub const TYPE_OF_OPERANDS: &str = "OLG0402";
    pub const TYPE_OF_ARGUMENT: &str = "OLG0403";
    pub const NOT_A_WORD: &str = "OLG0404";
    pub const NOT_NAMED: &str = "OLG0405";
    pub const NO_POSITIVE_EVENT: &str = "OLG0501";
    pub const VIEW_CHANGED: &str = "OLG0502";
    pub const TABLE_DERIVED: &str = "OLG0503";
    pub const READ_ONLY: &str = "OLG0504";
    pub const REMOTE_STATE: &str = "OLG0505";
    pub const BAD_NEXT: &str = "OLG0506";
    pub const BAD_UPDATE: &str = "OLG0507";
    pub const NOT_REPLICATED: &str = "OLG0508";
    pub const VIEW_READS_TICK: &str = "OLG0509";
    pub const DELETE_AGGREGATE: &str = "OLG0510";
    pub const NOT_A_TABLE: &str = "OLG0511";
    pub const LAZY_READ: &str = "OLG0512";
    pub const VIEW_CYCLE: &str = "OLG0601";
    pub const EVENT_CYCLE: &str = "OLG0602";
    pub const NOT_MONOTONE: &str = "OLG0603";
    pub const QUERY: &str = "OLG0701";
    pub const ENDLESS: &str = "OLG0901";
    pub const VOLATILE_PROMISE: &str = "OLG0902";
    pub const NEVER_READ: &str = "OLG0903";
    pub const LEADING_ZERO: &str = "OLG0904";
    pub const DOUBTFUL_VALUE: &str = "OLG0905";
}

/// Every code with a one-line description.
pub const CODES: &[(&str, &str)] = &[
    (code::BAD_CHAR, "unexpected character"),
    (code::OPEN_STRING, "unterminated string"),
    (code::BAD_ESCAPE, "unknown escape sequence"),
    (code::BAD_NUMBER, "malformed or out-of-range number"),
    (code::OPEN_COMMENT, "unterminated `/*` comment"),
    (code::BAD_BYTES, "malformed bytes literal"),
    (code::BAD_UNIT, "invalid unit after a number"),
    (code::SYNTAX, "syntax error"),
    (code::TOO_DEEP, "size or nesting limit exceeded"),
    (code::SINGLE_EQUALS, "`=` used instead of `==` or `:=`"),
    (
        code::MISPLACED_AGGREGATE,
        "aggregate not allowed in this position",
    ),
    (code::FOREIGN_CODE, "unsupported Java import or call"),
    (code::NO_SOURCE, "source file not found"),
    (code::BARE_NAME, "unknown unquoted value"),
    (code::DUPLICATE, "name declared twice"),
    (code::RESERVED, "reserved name"),
    (code::UNKNOWN_TYPE, "unknown type"),
    (code::BAD_KEY, "unknown or repeated key column"),
    (code::DUPLICATE_COLUMN, "duplicate column or field name"),
    (
        code::LATTICE_COLUMNS,
        "key must consist of exactly the non-lattice columns",
    ),
    (
        code::BAD_LOCATION,
        "invalid location column or misplaced `@`",
    ),
    (
        code::BAD_REPLICATED_BY,
        "`replicated by` must name an ordinary event",
    ),
    (code::BAD_TIMER, "invalid timer period or option"),
    (code::BAD_WATCH, "unknown watch flag"),
    (code::BAD_LATTICE, "lattice column in an event or record"),
    (code::BAD_MODIFIERS, "conflicting or inapplicable modifiers"),
    (code::DUPLICATE_RULE, "duplicate rule name"),
    (
        code::BAD_NAME,
        "invalid name for a constant, enumeration value or parameter",
    ),
    (code::CIRCULAR, "recursive constant or function"),
    (code::UNKNOWN_RELATION, "unknown relation"),
    (code::UNKNOWN_COLUMN, "unknown column or field"),
    (code::ARITY, "wrong number of columns or fields"),
    (code::ARGUMENT_TWICE, "column or field given twice"),
    (code::UNKNOWN_FUNCTION, "unknown function"),
    (
        code::FUNCTION_ARITY,
        "wrong number of function or aggregate arguments",
    ),
    (
        code::NO_EDGE,
        "`#insert` or `#delete` not available for this relation",
    ),
    (
        code::ARGUMENT_ORDER,
        "misplaced named or positional argument",
    ),
    (code::NO_VALUE, "predicate used as a value"),
    (code::UNBOUND, "unbound variable"),
    (
        code::WILDCARD,
        "wildcard or omitted column where a value is required",
    ),
    (code::TWO_LOCATIONS, "body has more than one location"),
    (code::FACT_VARIABLE, "fact is incomplete or not constant"),
    (
        code::CONSTANT_FAILS,
        "constant expression cannot be evaluated",
    ),
    (code::TYPE_OF_VARIABLE, "variable has conflicting types"),
    (
        code::TYPE_OF_OPERANDS,
        "operand or argument has the wrong type",
    ),
    (
        code::TYPE_OF_ARGUMENT,
        "value has the wrong type for its column",
    ),
    (code::NOT_A_WORD, "value is not in the enumeration"),
    (
        code::NOT_NAMED,
        "record or enumeration type cannot be inferred",
    ),
    (
        code::NO_POSITIVE_EVENT,
        "all events of a body are negated or aggregated",
    ),
    (
        code::VIEW_CHANGED,
        "view changed by an event, `delete` or `update`",
    ),
    (
        code::TABLE_DERIVED,
        "table changed by a rule without an event",
    ),
    (code::READ_ONLY, "rule or fact for a read-only relation"),
    (
        code::REMOTE_STATE,
        "rule changes a table or view on another node",
    ),
    (code::BAD_NEXT, "`next` requires a local event"),
    (code::BAD_UPDATE, "invalid `update` or `+=`"),
    (
        code::NOT_REPLICATED,
        "replicated table depends on non-replicated input",
    ),
    (
        code::VIEW_READS_TICK,
        "`sys_tick` read by a rule without an event",
    ),
    (
        code::DELETE_AGGREGATE,
        "aggregate in the head of a `delete`",
    ),
    (code::NOT_A_TABLE, "`delete` or `update` of an event"),
    (
        code::LAZY_READ,
        "lazy view used where a kept view is required",
    ),
    (
        code::VIEW_CYCLE,
        "views are recursive through negation or aggregation",
    ),
    (
        code::EVENT_CYCLE,
        "events are recursive through negation or aggregation",
    ),
    (
        code::NOT_MONOTONE,
        "non-monotone recursion through a lattice column",
    ),
    (
        code::QUERY,
        "statement not allowed in a query, or SQL syntax",
    ),
    (code::ENDLESS, "warning: recursion may not terminate"),
    (
        code::VOLATILE_PROMISE,
        "warning: message reports state that a restart loses",
    ),
    (code::NEVER_READ, "warning: table is never read"),
    (
        code::LEADING_ZERO,
        "warning: decimal number with a leading zero",
    ),
    (
        code::DOUBTFUL_VALUE,
        "warning: value has the wrong unit or form for its use",
    ),
];

/// Whether compilation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// The program cannot run.
    Error,
    /// The program can run, but may contain a mistake.
    Warning,
}

/// An error or warning at a source location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// A stable code, such as `OLG0201`.
    pub code: &'static str,
    /// Whether compilation fails.
    pub severity: Severity,
    /// The offending text.
    pub span: Span,
    /// The problem.
    pub message: String,
    /// A suggested fix.
    pub hint: Option<String>,
}

/// Bytes of a source line that are shown on each side of a span's start.
const MAX_CONTEXT: usize = 160;

/// Bytes that are shown of a message or hint, which can quote arbitrarily long input.
const MAX_MESSAGE: usize = 2048;

impl Diagnostic {
    /// Formats the diagnostic as plain text that ends with a newline. The output's size is bounded.
    pub fn render(&self, sources: &[Source]) -> String {
        let level = match self.severity {
            Severity::Error => Level::ERROR,
            Severity::Warning => Level::WARNING,
        };
        let source = sources.get(self.span.source as usize);
        let hint = |text| {
            Level::HELP
                .with_name("hint")
                .message(printable(text, MAX_MESSAGE))
        };
        let report = level
            .primary_title(printable(&self.message, MAX_MESSAGE))
            .id(self.code)
            .elements(source.map(|source| snippet(source, &self.span)))
            .elements(self.hint.as_deref().map(hint));
        Renderer::plain().render(&[report]) + "\n"
    }
}

#[doc(hidden)]
impl Diagnostic {
    /// An error.
    pub fn error(code: &'static str, span: &Span, message: impl Into<String>) -> Diagnostic {
        Diagnostic {
            code,
            severity: Severity::Error,
            span: span.clone(),
            message: message.into(),
            hint: None,
        }
    }

    /// A warning.
    pub fn warning(code: &'static str, span: &Span, message: impl Into<String>) -> Diagnostic {
        Diagnostic {
            severity: Severity::Warning,
            ..Diagnostic::error(code, span, message)
        }
    }

    /// Adds a hint.
    pub fn hint(mut self, hint: impl Into<String>) -> Diagnostic {
        self.hint = Some(hint.into());
        self
    }
}

/// The first line of a span. The renderer panics on invalid offsets and trims lines only by display width, so this
/// clamps the span and limits the text around it.
fn snippet<'a>(source: &'a Source, span: &Span) -> Snippet<'a, Annotation<'a>> {
    let text = &source.text;
    let (before, rest) = text.split_at(text.floor_char_boundary(span.range.start));
    let left = before.rsplit('\n').next().unwrap_or_default();
    let (hidden, left) =
        left.split_at(left.floor_char_boundary(left.len().saturating_sub(MAX_CONTEXT)));
    // The padding preserves the column number. The renderer replaces it with an ellipsis.
    let left = " ".repeat(hidden.chars().count()) + &printable(left, usize::MAX);
    let right = printable(rest.lines().next().unwrap_or_default(), MAX_CONTEXT);
    let marked = left.len()..left.len() + right.floor_char_boundary(span.range.len());
    Snippet::source(left + &right)
        .path(&source.name)
        .line_start(before.matches('\n').count() + 1)
        .annotation(AnnotationKind::Primary.span(marked))
}

/// Truncates text to `max` bytes and replaces characters that could control a terminal.
fn printable(text: &str, max: usize) -> String {
    let (shown, rest) = text.split_at(text.floor_char_boundary(max));
    let is_unsafe = |c: char| c.is_control() && !matches!(c, '\n' | '\t');
    shown.replace(is_unsafe, "?") + if rest.is_empty() { "" } else { "..." }
}

/// A program's diagnostics, in source order.
#[derive(Clone, Debug, Default)]
pub struct Diagnostics {
    /// Errors and warnings.
    pub list: Vec<Diagnostic>,
    /// The sources that the spans refer to.
    pub sources: Vec<Source>,
}

impl Diagnostics {
    /// Formats all diagnostics, separated by blank lines.
    pub fn render(&self) -> String {
        self.list
            .iter()
            .map(|d| d.render(&self.sources))
            .collect::<Vec<_>>()
            .join("\n")
    }

    /// The errors, without the warnings.
    pub fn errors(&self) -> impl Iterator<Item = &Diagnostic> {
        self.list.iter().filter(|d| d.severity == Severity::Error)
    }
}

impl fmt::Display for Diagnostics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.render())
    }
}

impl std::error::Error for Diagnostics {}

/// Sorts by source location and removes duplicates.
pub(crate) fn sort(list: &mut Vec<Diagnostic>) {
    list.sort_by(|a, b| {
        (a.span.source, a.span.range.start, a.code).cmp(&(
            b.span.source,
            b.span.range.start,
            b.code,
        ))
    });
    list.dedup();
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::ops::Range;

    fn render(text: &str, range: Range<usize>, message: &str) -> String {
        let (name, text) = ("t.olg".to_owned(), text.to_owned());
        Diagnostic::error(code::SYNTAX, &Span { source: 0, range }, message)
            .hint(message)
            .render(&[Source { name, text }])
    }

    #[test]
    fn carets_align_with_wide_characters() {
        assert_eq!(
            render("a\r\n\u{65e5} bc\r\nd", 7..12, "m"),
            "error[OLG0010]: m\n --> t.olg:2:3\n  |\n2 | \u{65e5} bc\n  |    ^^\n  |\n  = hint: m\n"
        );
    }

    #[test]
    fn the_end_of_the_input_has_a_location() {
        let long = "\u{e9}".repeat(100_000);
        for (text, location) in [
            ("", "1:1"),
            ("ab", "1:3"),
            ("ab\n", "2:1"),
            (&long, "1:100001"),
        ] {
            let out = render(text, text.len()..text.len(), "m");
            assert!(out.contains(&format!("t.olg:{location}\n")), "{out}");
            assert!(out.contains(" ^\n") && out.len() < 600, "{out}");
        }
    }

    /// Control, zero-width, wide and ligature-forming characters.
    const AWKWARD: &str = "[a \t\r\n\u{1b}\u{9b}\u{301}\u{200d}\u{202e}\u{3000}\u{65e5}\u{644}\u{627}\u{2764}\u{fe0f}]{1,2}";

    proptest! {
        #[test]
        fn any_span_renders_briefly_and_without_control_characters(
            runs in prop::collection::vec(
                (AWKWARD, 0..12_u32),
                0..6,
            ),
            (start, end) in (0..110_usize, 0..110_usize),
        ) {
            let text: String = runs.iter().map(|(run, n)| run.repeat(1 << n)).collect();
            let range = start * text.len() / 100..end * text.len() / 100;
            let out = render(&text, range, &"m\u{1b}".repeat(MAX_MESSAGE));
            prop_assert!(out.len() < 3 * MAX_MESSAGE, "{out}");
            prop_assert!(out.chars().all(|c| c == '\n' || !c.is_control()), "{out:?}");
        }
    }
}
