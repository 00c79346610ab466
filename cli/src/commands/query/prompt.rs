//! The interactive prompt: line editing, history and Ctrl-C.

use super::complete::Schema;
use super::execute::Quit;
use super::session::{Session, is_command};
use crate::errors;
use crate::log::note;
use anyhow::Context;
use overlog::parser::statements;
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::{Hint, Hinter};
use rustyline::history::FileHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Behavior, CompletionType, Config, Editor, Helper};
use std::path::PathBuf;
use tokio::signal::unix::{SignalKind, signal};

const HISTORY_ENTRIES: usize = 1000;

/// Reads and runs entries until the user quits.
pub(crate) async fn run(session: &mut Session<'_>) -> anyhow::Result<()> {
    session.interactive = true;
    let config = Config::builder()
        .max_history_size(HISTORY_ENTRIES)?
        .completion_type(CompletionType::List)
        .behavior(Behavior::PreferTerm);
    let mut editor: Editor<Schema, FileHistory> =
        Editor::with_config(config.build()).context("cannot open the terminal")?;
    editor.set_helper(Some(Schema::load(session.client).await.unwrap_or_else(
        |error| {
            errors::warn(&error.context("cannot read the catalog, so names are not completed"));
            Schema::default()
        },
    )));
    let mut history = history_file();
    if let Some(path) = history.as_ref().filter(|path| path.exists())
        && let Err(why) = editor.load_history(path)
    {
        note!(
            "boomfs: cannot read the history in {}: {why}",
            path.display()
        );
    }
    note!("Type \\? for help, \\d to list relations and \\q to quit.");
    loop {
        // This blocks only the main thread. The connection is served by the runtime's workers.
        let entry = match editor.readline("boomfs> ") {
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            entry => entry.context("cannot read from the terminal")?,
        };
        editor.add_history_entry(entry.trim())?;
        if let Some(path) = &history
            && let Err(why) = editor.append_history(path)
        {
            note!(
                "boomfs: cannot save the history in {}: {why}",
                path.display()
            );
            history = None;
        }
        let entry = expand(&entry, editor.helper());
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot handle Ctrl-C")?;
        tokio::select! {
            biased;
            _ = interrupt.recv() => note!("\nCancelled."),
            outcome = session.script(&entry) => match outcome {
                Err(error) if !error.is::<Quit>() => errors::warn(&error),
                other => other?,
            },
        }
    }
}

fn history_file() -> Option<PathBuf> {
    match boomfs_io::text::variable("BOOMFS_HISTORY") {
        Some(path) => (!path.is_empty()).then(|| path.into()),
        None => Some(std::env::home_dir()?.join(".boomfs_history")),
    }
}

/// Rewrites the shorthands of the prompt. `inode(1);` is a query there, not a fact that hides `inode`.
fn expand(entry: &str, schema: Option<&Schema>) -> String {
    let first = entry.split('(').next().unwrap_or_default().trim();
    let is_lookup = schema.is_some_and(|schema| schema.has_relation(first))
        && !entry.contains(":-")
        && statements(entry).len() == 1;
    match entry.trim().trim_end_matches(';') {
        "help" => "\\?".to_owned(),
        "quit" | "exit" => "\\q".to_owned(),
        _ if is_lookup => format!("? {entry}"),
        _ => entry.to_owned(),
    }
}

impl Validator for Schema {
    /// An entry ends with a terminated statement, a command or an empty line.
    fn validate(&self, context: &mut ValidationContext) -> rustyline::Result<ValidationResult> {
        let entry = expand(context.input(), None);
        let last = entry.rsplit('\n').next().unwrap_or_default();
        let complete = last.is_empty()
            || is_command(last)
            || statements(&entry).last().is_none_or(|s| s.terminated);
        Ok(match complete {
            true => ValidationResult::Valid(None),
            false => ValidationResult::Incomplete,
        })
    }
}

/// Shown on an empty continuation line.
pub(crate) struct Unfinished;

impl Hint for Unfinished {
    fn display(&self) -> &str {
        "   (continue, or end with ;)"
    }

    fn completion(&self) -> Option<&str> {
        None
    }
}

impl Hinter for Schema {
    type Hint = Unfinished;

    fn hint(&self, line: &str, _: usize, _: &rustyline::Context<'_>) -> Option<Unfinished> {
        line.ends_with('\n').then_some(Unfinished)
    }
}

impl Completer for Schema {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        at: usize,
        _: &rustyline::Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(Schema::complete(self, line.get(..at).unwrap_or(line)))
    }
}

impl Highlighter for Schema {}

impl Helper for Schema {}
