//! Renders rows as a table, JSON lines or CSV, a batch at a time.

use crate::cell::{Cell, Unit, cells};
use crate::text;
use boomfs_client::QueryPage;
use rustyline::GraphemeClusterMode;
use serde_json::json;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::IsTerminal;

/// An output format.
#[derive(clap::ValueEnum, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Aligned columns
    #[default]
    Table,
    /// One JSON object per line
    Json,
    /// Comma-separated values with a header
    Csv,
}

/// The rendering of one result.
pub struct Layout {
    format: Format,
    columns: Vec<String>,
    units: Vec<Option<Unit>>,
    widths: Vec<usize>,
    /// JSON keys in alphabetical order, quoted, with the positions of their columns.
    keys: Vec<(String, usize)>,
    terminal: bool,
}

impl Layout {
    pub fn new(format: Format, human: bool, columns: &[String]) -> Layout {
        let mut keys = BTreeMap::new();
        for (at, name) in columns.iter().enumerate() {
            let taken = name.is_empty() || keys.contains_key(name);
            keys.insert(
                if taken {
                    format!("{name}_{at}")
                } else {
                    name.clone()
                },
                at,
            );
        }
        let columns: Vec<String> = columns.iter().map(|name| text::plain(name)).collect();
        Layout {
            format,
            units: columns
                .iter()
                .map(|name| Unit::of(name).filter(|_| human))
                .collect(),
            widths: columns.iter().map(|name| width(name)).collect(),
            keys: keys
                .into_iter()
                .map(|(key, at)| (json!(key).to_string(), at))
                .collect(),
            columns,
            terminal: std::io::stdout().is_terminal(),
        }
    }

    /// The header. A table's columns fit `first`; a longer value in a later row shifts the rest of that row.
    pub fn header(&mut self, first: &[&str]) -> anyhow::Result<String> {
        match self.format {
            Format::Json => Ok(String::new()),
            Format::Csv => self.csv_header(&[]),
            Format::Table => {
                for row in first {
                    for ((cell, unit), widest) in
                        cells(row)?.iter().zip(&self.units).zip(&mut self.widths)
                    {
                        *widest = width(&cell.shown(*unit)).max(*widest);
                    }
                }
                let mut out = self.border("┌", "─", "┬", "┐");
                self.table_row(self.columns.iter().map(Cow::from), &mut out);
                Ok(out + &self.border("╞", "═", "╪", "╡"))
            }
        }
    }

    pub fn rows(&self, rows: &[&str]) -> anyhow::Result<String> {
        if self.format == Format::Csv {
            return self.csv_rows(&[], rows);
        }
        let mut out = String::new();
        for row in rows {
            let cells = cells(row)?;
            if self.format == Format::Json {
                self.object(&cells, &mut out);
                out.push('\n');
            } else {
                self.table_row(self.shown(&cells), &mut out);
            }
        }
        Ok(out)
    }

    /// The end of a table. The row count is only for terminals.
    pub fn footer(&self, count: u64, limit: Option<u64>) -> String {
        if self.format != Format::Table {
            return String::new();
        }
        let border = self.border("└", "─", "┴", "┘");
        let plural = if count == 1 { "" } else { "s" };
        match self.terminal {
            false => border,
            true if limit == Some(count) => {
                format!("{border}{count} row{plural} (there may be more: see --limit)\n")
            }
            true => format!("{border}{count} row{plural}\n"),
        }
    }

    /// A page of a subscription.
    pub fn changes(&self, page: &QueryPage, first: bool) -> anyhow::Result<String> {
        let run = page.run.to_string();
        let mut out = match self.format {
            _ if !page.restarted => String::new(),
            Format::Table => format!("= {}\n", self.columns.join(", ")),
            Format::Json => format!(
                "{}\n",
                json!({"change": "start", "run": page.run, "columns": page.columns})
            ),
            Format::Csv if first => self.csv_header(&["change", "run"])?,
            Format::Csv => format!("start,{run}{}\n", ",".repeat(self.columns.len())),
        };
        for (change, sign, rows) in [
            ("removed", "- ", &page.removed),
            ("added", "+ ", &page.added),
        ] {
            if self.format == Format::Csv {
                out += &self.csv_rows(&[change, &run], rows)?;
                continue;
            }
            for row in rows {
                let cells = cells(row)?;
                if self.format == Format::Json {
                    out.extend([r#"{"change":""#, change, r#"","row":"#]);
                    self.object(&cells, &mut out);
                    out.extend([r#","run":"#, &run, "}\n"]);
                } else {
                    out.extend([
                        sign,
                        &self.shown(&cells).collect::<Vec<_>>().join(", "),
                        "\n",
                    ]);
                }
            }
        }
        Ok(out)
    }

    fn shown<'a>(&self, cells: &[Cell<'a>]) -> impl Iterator<Item = Cow<'a, str>> {
        cells
            .iter()
            .zip(&self.units)
            .map(|(cell, unit)| cell.shown(*unit))
    }

    fn border(&self, left: &str, line: &str, cross: &str, right: &str) -> String {
        let lines: Vec<String> = self
            .widths
            .iter()
            .map(|width| line.repeat(width + 2))
            .collect();
        format!("{left}{}{right}\n", lines.join(cross))
    }

    fn table_row<'a>(&self, texts: impl Iterator<Item = Cow<'a, str>>, out: &mut String) {
        if self.widths.is_empty() {
            return;
        }
        out.push('│');
        for (at, (text, widest)) in texts.zip(&self.widths).enumerate() {
            out.push_str(if at == 0 { " " } else { "┆ " });
            out.push_str(&text);
            out.extend(std::iter::repeat_n(
                ' ',
                widest.saturating_sub(width(&text)) + 1,
            ));
        }
        out.push_str("│\n");
    }

    fn object(&self, cells: &[Cell<'_>], out: &mut String) {
        out.push('{');
        for (written, (key, at)) in self.keys.iter().enumerate() {
            let comma = if written == 0 { "" } else { "," };
            out.extend([
                comma,
                key,
                ":",
                cells.get(*at).map_or("null", |cell| cell.0),
            ]);
        }
        out.push('}');
    }

    fn csv_header(&self, leading: &[&str]) -> anyhow::Result<String> {
        self.csv_rows(leading, &[json!(self.columns).to_string()])
    }

    fn csv_rows(&self, leading: &[&str], rows: &[impl AsRef<str>]) -> anyhow::Result<String> {
        let mut csv = csv::Writer::from_writer(Vec::new());
        for row in rows {
            leading
                .iter()
                .try_for_each(|field| csv.write_field(field))?;
            for cell in cells(row.as_ref())? {
                let mut text = if self.terminal {
                    cell.shown(None)
                } else {
                    cell.text()
                };
                if cell.is_string() {
                    text = text::spreadsheet_text(text);
                }
                csv.write_field(text.as_bytes())?;
            }
            csv.write_record(None::<&[u8]>)?;
        }
        Ok(String::from_utf8(csv.into_inner()?)?)
    }
}

/// The number of terminal columns that a text takes.
fn width(text: &str) -> usize {
    // rustyline counts in 16 bits.
    if text.is_ascii() || text.len() > usize::from(u16::MAX) {
        return text.len();
    }
    GraphemeClusterMode::Unicode.width(text).into()
}
