//! Diagnostics: stable codes, spans, and how they are shown.

use crate::ir::{Source, Span};
use std::fmt;

/// The codes. A code never changes its meaning; docs/OVERLOG.md explains each.
pub mod code {
    #![allow(missing_docs)] // CODES says what each is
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
}

/// Every code with a line on what it means.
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
(code::MISPLACED_AGGREGATE, "aggregate not allowed in this position"),
(code::FOREIGN_CODE, "unsupported Java import or call"),
(code::NO_SOURCE, "source file not found"),
(code::BARE_NAME, "unknown unquoted value"),
(code::DUPLICATE, "name declared twice"),
(code::RESERVED, "reserved name"),
(code::UNKNOWN_TYPE, "unknown type"),
(code::BAD_KEY, "unknown or repeated key column"),
(code::DUPLICATE_COLUMN, "duplicate column or field name"),
(code::LATTICE_COLUMNS, "key must consist of exactly the non-lattice columns"),
(code::BAD_LOCATION, "invalid location column or misplaced `@`"),
(code::BAD_REPLICATED_BY, "`replicated by` must name an ordinary event"),
(code::BAD_TIMER, "invalid timer period or option"),
(code::BAD_WATCH, "unknown watch flag"),
(code::BAD_LATTICE, "lattice column in an event or record"),
(code::BAD_MODIFIERS, "conflicting or inapplicable modifiers"),
(code::DUPLICATE_RULE, "duplicate rule name"),
(code::BAD_NAME, "invalid name for a constant, enumeration value or parameter"),
(code::CIRCULAR, "recursive constant or function"),
(code::UNKNOWN_RELATION, "unknown relation"),
(code::UNKNOWN_COLUMN, "unknown column or field"),
(code::ARITY, "wrong number of columns or fields"),
(code::ARGUMENT_TWICE, "column or field given twice"),
(code::UNKNOWN_FUNCTION, "unknown function"),
(code::FUNCTION_ARITY, "wrong number of function or aggregate arguments"),
(code::NO_EDGE, "`#insert` or `#delete` not available for this relation"),
(code::ARGUMENT_ORDER, "misplaced named or positional argument"),
(code::NO_VALUE, "predicate used as a value"),
(code::UNBOUND, "unbound variable"),
(code::WILDCARD, "wildcard or omitted column where a value is required"),
(code::TWO_LOCATIONS, "body has more than one location"),
(code::FACT_VARIABLE, "fact is incomplete or not constant"),
(code::CONSTANT_FAILS, "constant expression cannot be evaluated"),
(code::TYPE_OF_VARIABLE, "variable has conflicting types"),
(code::TYPE_OF_OPERANDS, "operand or argument has the wrong type"),
(code::TYPE_OF_ARGUMENT, "value has the wrong type for its column"),
(code::NOT_A_WORD, "value is not in the enumeration"),
(code::NOT_NAMED, "record or enumeration type cannot be inferred"),
(code::NO_POSITIVE_EVENT, "all events of a body are negated or aggregated"),
(code::VIEW_CHANGED, "view changed by an event, `delete` or `update`"),
(code::TABLE_DERIVED, "table changed by a rule without an event"),
(code::READ_ONLY, "rule or fact for a read-only relation"),
(code::REMOTE_STATE, "rule changes a table or view on another node"),
(code::BAD_NEXT, "`next` requires a local event"),
(code::BAD_UPDATE, "invalid `update` or `+=`"),
(code::NOT_REPLICATED, "replicated table depends on non-replicated input"),
(code::VIEW_READS_TICK, "`sys_tick` read by a rule without an event"),
(code::DELETE_AGGREGATE, "aggregate in the head of a `delete`"),
(code::NOT_A_TABLE, "`delete` or `update` of an event"),
(code::LAZY_READ, "lazy view used where a kept view is required"),
(code::VIEW_CYCLE, "views are recursive through negation or aggregation"),
(code::EVENT_CYCLE, "events are recursive through negation or aggregation"),
(code::NOT_MONOTONE, "non-monotone recursion through a lattice column"),
(code::QUERY, "statement not allowed in a query, or SQL syntax"),
(code::ENDLESS, "warning: recursion may not terminate"),
(code::VOLATILE_PROMISE, "warning: message reports state that a restart loses"),
(code::NEVER_READ, "warning: table is never read"),
];

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// The program cannot run.
    Error,
    /// It can, but perhaps not as meant.
    Warning,
}

/// Something wrong at a place of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    /// One of [`CODES`].
    pub code: &'static str,
    /// How bad it is.
    pub severity: Severity,
    /// Where.
    pub span: Span,
    /// What.
    pub message: String,
    /// What to do about it.
    pub hint: Option<String>,
}

/// Longest part of a source line that is shown, in characters.
const SHOWN: usize = 160;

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

    /// Shows it: message, place, the source line with a caret, hint. Ends with a line feed.
    pub fn render(&self, sources: &[Source]) -> String {
        let what = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        let mut out = format!("{what}[{}]: {}\n", self.code, self.message);
        if let Some(source) = sources.get(self.span.source as usize) {
            let place = Place::of(source, &self.span);
            let margin = " ".repeat(place.line.to_string().len());
            out.push_str(&format!(
                "{margin}--> {}:{}:{}\n",
                source.name, place.line, place.column
            ));
            out.push_str(&format!("{margin} |\n{} | {}\n", place.line, place.text));
            out.push_str(&format!(
                "{margin} | {}{}\n",
                " ".repeat(place.indent),
                "^".repeat(place.width)
            ));
            if let Some(hint) = &self.hint {
                let hint = hint.replace('\n', &format!("\n{margin}         "));
                out.push_str(&format!("{margin} = hint: {hint}\n"));
            }
        } else if let Some(hint) = &self.hint {
            out.push_str(&format!(" = hint: {hint}\n"));
        }
        out
    }
}

/// A span's first line, as it is shown.
struct Place {
    line: usize,
    column: usize,
    text: String,
    indent: usize,
    width: usize,
}

impl Place {
    fn of(source: &Source, span: &Span) -> Place {
        let text = source.text.as_str();
        let start = floor_boundary(text, span.range.start);
        let end = floor_boundary(text, span.range.end).max(start);
        let before = text.get(..start).unwrap_or_default();
        let line_start = before.rfind('\n').map_or(0, |at| at + 1);
        let rest = text.get(line_start..).unwrap_or_default();
        let line_text = rest
            .split('\n')
            .next()
            .unwrap_or_default()
            .trim_end_matches('\r');
        let column = before.get(line_start..).unwrap_or_default().chars().count();
        let covered = text
            .get(start..end)
            .unwrap_or_default()
            .split('\n')
            .next()
            .unwrap_or_default();
        let skipped = column.saturating_sub(SHOWN / 2);
        let shown: String = line_text
            .chars()
            .skip(skipped)
            .take(SHOWN)
            .map(plain)
            .collect();
        let indent = column - skipped;
        let width = covered
            .chars()
            .count()
            .min(SHOWN.saturating_sub(indent))
            .max(1);
        Place {
            line: before.matches('\n').count() + 1,
            column: column + 1,
            text: shown,
            indent,
            width,
        }
    }
}

fn plain(c: char) -> char {
    if c == '\t' {
        ' '
    } else if c.is_control() {
        '?'
    } else {
        c
    }
}

fn floor_boundary(text: &str, at: usize) -> usize {
    let mut at = at.min(text.len());
    while !text.is_char_boundary(at) {
        at -= 1;
    }
    at
}

/// All that is wrong with a program, in the order of the sources.
#[derive(Clone, Debug, Default)]
pub struct Diagnostics {
    /// Errors and warnings.
    pub list: Vec<Diagnostic>,
    /// The sources that the spans mean.
    pub sources: Vec<Source>,
}

impl Diagnostics {
    /// Shows all of it.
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

/// Sorts by place, for a reader goes through a file from its top.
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
