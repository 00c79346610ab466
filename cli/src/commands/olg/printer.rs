//! Prints the lines of a session as facts, JSON or CSV.

use crate::log::note;
use crate::output;
use boomfs_cli_support::facts::{csv_record, json_object};
use overlog::Value;
use overlog_analysis::Line;
use serde_json::json;

/// Output is written when this many bytes have accumulated, and before a message.
const BUFFERED_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Overlog facts
    #[default]
    Facts,
    /// One object per row
    Json,
    /// A header and the rows of each relation, with an empty line between two relations
    Csv,
}

#[derive(Default)]
pub(crate) struct Printer {
    format: Format,
    /// The number of violated invariants so far.
    pub violations: usize,
    /// Whether CSV rows end with their node, once a header was printed.
    has_nodes: Option<bool>,
    buffer: String,
    failure: Option<anyhow::Error>,
}

impl Printer {
    pub(crate) fn new(format: Format) -> Printer {
        Printer {
            format,
            ..Printer::default()
        }
    }

    pub(crate) fn print(&mut self, line: Line) {
        let text = match (&line, self.format) {
            (
                Line::Row {
                    round,
                    node,
                    relation,
                    values,
                },
                Format::Json,
            ) => json_object(*round, node.as_deref(), relation, values),
            (Line::Trace(text), Format::Json) => json!({ "trace": text }).to_string(),
            (Line::Header { columns, has_nodes }, _) => {
                if self.has_nodes.replace(*has_nodes).is_some() {
                    self.buffer.push('\n');
                }
                let names = Vec::from_iter(columns.iter().map(Value::str));
                csv_record(&names, has_nodes.then_some("Node"))
            }
            (Line::Row { node, values, .. }, Format::Csv) => {
                let node =
                    (self.has_nodes == Some(true)).then(|| node.as_deref().unwrap_or_default());
                csv_record(values, node)
            }
            (Line::Row { .. } | Line::Trace(_), Format::Facts) => output::plain(&line.to_string()),
            _ => {
                self.violations += usize::from(matches!(line, Line::Violation(_)));
                self.write();
                let lines = Vec::from_iter(line.to_string().lines().map(output::plain));
                return note!("boomfs: {}", lines.join("\n"));
            }
        };
        self.buffer.extend([&text, "\n"]);
        if self.buffer.len() >= BUFFERED_BYTES || matches!(line, Line::Trace(_)) {
            self.write();
        }
    }

    fn write(&mut self) {
        let written = output::raw(std::mem::take(&mut self.buffer).as_bytes());
        self.failure = self.failure.take().or(written.err());
    }

    /// Writes what is buffered. Fails if a line could not be printed.
    pub(crate) fn flush(&mut self) -> anyhow::Result<()> {
        self.write();
        self.failure.take().map_or(Ok(()), Err)
    }
}
