//! Compiler errors and warnings, with stable codes.

use crate::ir::{Source, Span};
use annotate_snippets::{Annotation, AnnotationKind, Level, Renderer, Snippet};
use std::fmt;

macro_rules! codes {
    ($($name:ident = $code:literal, $description:literal;)*) => {
        /// Diagnostic codes. A code never changes its meaning; docs/overlog/OVERLOG.md explains each.
        pub mod code {
            $(#[doc = $description] pub const $name: &str = $code;)*
        }

        /// Every code with a one-line description.
        pub const CODES: &[(&str, &str)] = &[$(($code, $description)),*];
    };
}

codes! {
    BAD_CHAR = "OLG0001", "unexpected character";
    OPEN_STRING = "OLG0002", "unterminated string";
    BAD_ESCAPE = "OLG0003", "unknown escape sequence";
    BAD_NUMBER = "OLG0004", "malformed or out-of-range number";
    OPEN_COMMENT = "OLG0005", "unterminated `/*` comment";
    BAD_BYTES = "OLG0006", "malformed bytes literal";
    BAD_UNIT = "OLG0007", "invalid unit after a number";
    SYNTAX = "OLG0010", "syntax error";
    TOO_DEEP = "OLG0011", "size or nesting limit exceeded";
    SINGLE_EQUALS = "OLG0012", "`=` used instead of `==` or `:=`";
    MISPLACED_AGGREGATE = "OLG0013", "aggregate not allowed in this position";
    FOREIGN_CODE = "OLG0014", "unsupported Java import or call";
    NO_SOURCE = "OLG0015", "source file not found";
    BARE_NAME = "OLG0016", "unknown unquoted value";
    DUPLICATE = "OLG0101", "name declared twice";
    RESERVED = "OLG0102", "reserved name";
    UNKNOWN_TYPE = "OLG0103", "unknown type";
    BAD_KEY = "OLG0104", "unknown or repeated key column";
    DUPLICATE_COLUMN = "OLG0105", "duplicate column or field name";
    LATTICE_COLUMNS = "OLG0106", "key must consist of exactly the non-lattice columns";
    BAD_LOCATION = "OLG0107", "invalid location column or misplaced `@`";
    BAD_REPLICATED_BY = "OLG0108", "`replicated by` must name an ordinary event";
    BAD_TIMER = "OLG0109", "invalid timer period or option";
    BAD_WATCH = "OLG0110", "unknown watch flag";
    BAD_LATTICE = "OLG0111", "lattice column in an event or record";
    BAD_MODIFIERS = "OLG0112", "conflicting or inapplicable modifiers";
    DUPLICATE_RULE = "OLG0113", "duplicate rule name";
    BAD_NAME = "OLG0114", "invalid name for a constant, enumeration value or parameter";
    CIRCULAR = "OLG0115", "recursive constant or function";
    UNKNOWN_RELATION = "OLG0201", "unknown relation";
    UNKNOWN_COLUMN = "OLG0202", "unknown column or field";
    ARITY = "OLG0203", "wrong number of columns or fields";
    ARGUMENT_TWICE = "OLG0204", "column or field given twice";
    UNKNOWN_FUNCTION = "OLG0205", "unknown function";
    FUNCTION_ARITY = "OLG0206", "wrong number of function or aggregate arguments";
    NO_EDGE = "OLG0207", "`#insert` or `#delete` not available for this relation";
    ARGUMENT_ORDER = "OLG0208", "misplaced named or positional argument";
    NO_VALUE = "OLG0209", "predicate used as a value";
    UNBOUND = "OLG0301", "unbound variable";
    WILDCARD = "OLG0302", "wildcard or omitted column where a value is required";
    TWO_LOCATIONS = "OLG0303", "body has more than one location";
    FACT_VARIABLE = "OLG0304", "fact is incomplete or not constant";
    CONSTANT_FAILS = "OLG0305", "constant expression cannot be evaluated";
    TYPE_OF_VARIABLE = "OLG0401", "variable has conflicting types";
    TYPE_OF_OPERANDS = "OLG0402", "operand or argument has the wrong type";
    TYPE_OF_ARGUMENT = "OLG0403", "value has the wrong type for its column";
    NOT_A_WORD = "OLG0404", "value is not in the enumeration";
    NOT_NAMED = "OLG0405", "record or enumeration type cannot be inferred";
    NO_POSITIVE_EVENT = "OLG0501", "all events of a body are negated or aggregated";
    VIEW_CHANGED = "OLG0502", "view changed by an event, `delete` or `update`";
    TABLE_DERIVED = "OLG0503", "table changed by a rule without an event";
    READ_ONLY = "OLG0504", "rule or fact for a read-only relation";
    REMOTE_STATE = "OLG0505", "rule changes a table or view on another node";
    BAD_NEXT = "OLG0506", "`next` requires a local event";
    BAD_UPDATE = "OLG0507", "invalid `update` or `+=`";
    NOT_REPLICATED = "OLG0508", "replicated table depends on non-replicated input";
    VIEW_READS_TICK = "OLG0509", "`sys_tick` read by a rule without an event";
    DELETE_AGGREGATE = "OLG0510", "aggregate in the head of a `delete`";
    NOT_A_TABLE = "OLG0511", "`delete` or `update` of an event";
    LAZY_READ = "OLG0512", "lazy view used where a kept view is required";
    VIEW_CYCLE = "OLG0601", "views are recursive through negation or aggregation";
    EVENT_CYCLE = "OLG0602", "events are recursive through negation or aggregation";
    NOT_MONOTONE = "OLG0603", "non-monotone recursion through a lattice column";
    QUERY = "OLG0701", "statement not allowed in a query, or SQL syntax";
    WRONG_RESULT = "OLG0702", "query would give a wrong result";
    ENDLESS = "OLG0901", "warning: recursion may not terminate";
    VOLATILE_PROMISE = "OLG0902", "warning: message reports state that a restart loses";
    NEVER_READ = "OLG0903", "warning: table is never read";
    LEADING_ZERO = "OLG0904", "warning: decimal number with a leading zero";
}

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

/// `1 column`, `2 columns`
pub(crate) fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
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
