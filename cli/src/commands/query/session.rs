//! Splits input into commands, helpers and queries, and keeps the state between them.

use super::execute::{self, Options, Quit};
use crate::host::Signals;
use crate::log::note;
use boomfs_client::{Client, QueryMode};
use overlog::parser::{StatementKind, statements};
use std::time::Instant;

/// Blank lines stand in for a script's earlier queries, so that diagnostics have its line numbers, up to this size.
const MAX_PADDED: usize = 64 << 10;

/// A connection with its settings.
pub(crate) struct Session<'a> {
    pub client: &'a Client,
    pub options: Options,
    pub timing: bool,
    pub interactive: bool,
    /// Helper statements, which are sent before each query.
    pub helpers: String,
    /// The previous query with its helpers.
    pub last: Option<String>,
}

/// Whether a line is a backslash command.
pub(crate) fn is_command(line: &str) -> bool {
    line.trim_start().starts_with('\\')
}

fn pad(helpers: &mut String, skipped: &str) {
    if helpers.len() < MAX_PADDED {
        helpers.extend(skipped.matches('\n'));
    }
}

impl<'a> Session<'a> {
    pub(crate) fn new(client: &'a Client, options: Options) -> Session<'a> {
        Session {
            client,
            options,
            timing: false,
            interactive: false,
            helpers: String::new(),
            last: None,
        }
    }

    /// Runs the command line's query, which is a script only if it has commands or several queries.
    pub(crate) async fn argument(&mut self, text: &str) -> anyhow::Result<()> {
        let queries = statements(text)
            .into_iter()
            .filter(|s| s.kind == StatementKind::Query);
        match is_command(text) || queries.count() > 1 {
            true => self.script(text).await,
            false => self.query(text.to_owned(), self.options.mode).await,
        }
    }

    /// Runs statements and commands until one fails.
    pub(crate) async fn script(&mut self, text: &str) -> anyhow::Result<()> {
        let mut pending = String::new();
        for line in text.split_inclusive('\n') {
            if is_command(line) {
                self.statements(&std::mem::take(&mut pending), false)
                    .await?;
                self.command(line.trim()).await?;
                pending.push('\n');
            } else {
                pending += line;
            }
        }
        self.statements(&pending, true).await
    }

    /// `at_end`: no input follows, so the last statement of a script is a query even without `?`.
    async fn statements(&mut self, text: &str, at_end: bool) -> anyhow::Result<()> {
        let all = statements(text);
        let (mut helpers, mut from) = (self.helpers.clone(), 0);
        let mut defines = false;
        for (at, statement) in all.iter().enumerate() {
            let part = text.get(from..statement.range.end).unwrap_or_default();
            from = statement.range.end;
            let is_final = at_end && !self.interactive && at + 1 == all.len();
            defines =
                statement.kind == StatementKind::Definition && statement.terminated && !is_final;
            if defines {
                helpers += part;
            } else {
                self.query(helpers.clone() + part, self.options.mode)
                    .await?;
                pad(&mut helpers, part);
            }
        }
        // At the prompt, helpers that come with a query are not kept, so that the entry can be edited and run again.
        if !self.interactive {
            pad(&mut helpers, text.get(from..).unwrap_or_default());
            self.helpers = helpers;
        } else if defines {
            self.define(helpers).await?;
        }
        Ok(())
    }

    /// Checks helpers that were entered without a query, and keeps them for later queries.
    async fn define(&mut self, helpers: String) -> anyhow::Result<()> {
        execute::fetch(self.client, &format!("{helpers}\n? Valid := true;")).await?;
        self.helpers = helpers + "\n";
        note!(
            "Helper added. Queries start with ?. \\rules lists the helpers and \\reset removes them."
        );
        Ok(())
    }

    /// Runs one query, whose text includes its helpers.
    pub(crate) async fn query(&mut self, text: String, mode: QueryMode) -> anyhow::Result<()> {
        let options = Options {
            mode,
            ..self.options.clone()
        };
        let started = Instant::now();
        let running = execute::run(self.client, self.last.insert(text), &options);
        if mode.is_subscription() && !self.interactive {
            let mut signals = Signals::install()?;
            return tokio::select! {
                biased;
                _ = signals.next() => Err(Quit.into()),
                outcome = running => outcome,
            };
        }
        running.await?;
        if self.timing {
            note!("Time: {:.3} ms", started.elapsed().as_secs_f64() * 1e3);
        }
        Ok(())
    }
}
