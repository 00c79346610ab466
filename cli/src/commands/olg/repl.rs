//! `boomfs olg repl`: runs definitions and script lines as they are typed.

use super::printer::Printer;
use super::program::Program;
use super::resources::Resources;
use crate::errors::{Tally, from_analysis, usage};
use crate::log::note;
use crate::output;
use anyhow::Context;
use overlog::parser::statements;
use overlog_analysis::{Session, script};
use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;
use std::io::IsTerminal;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Overlog files and scripts to load first
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    program: Program,
    #[command(flatten)]
    resources: Resources,
    /// Print every message between nodes
    #[arg(long)]
    trace: bool,
}

const MORE_HELP: &str = "\\q                           Quit
Anything else is a declaration, a rule or a fact, and ends with `;`. It holds from the first round.";

/// Reads entries until the end of the input. Without a terminal, fails if any entry failed.
pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    let mut setup = args.program.setup(&args.files)?;
    let (limits, _progress) = args.resources.start();
    setup.limits = Some(limits);
    if setup.is_dedalus()? {
        return Err(usage(
            "the prompt cannot load .ded files; use `boomfs olg run`",
        ));
    }
    let (mut session, mut printer) = (Session::new(&setup), Printer::default());
    session.trace = args.trace;
    let out = &mut |line| printer.print(line);
    let mut files = setup.files.iter();
    let loaded = files.try_for_each(|file| session.file(file, out));
    let started = loaded.and_then(|()| session.start(out));
    printer.flush()?;
    started.map_err(from_analysis)?;
    let is_interactive = std::io::stdin().is_terminal();
    if is_interactive {
        note!("Type \\? for help and \\q to quit.");
    }
    let mut editor = DefaultEditor::new().context("cannot open the terminal")?;
    let mut tally = Tally::default();
    while let Some(entry) = read(&mut editor, is_interactive)? {
        let entry = boomfs_io::text::trim(&entry);
        match entry.trim_end_matches(';') {
            "" => {}
            "\\q" | "quit" | "exit" => break,
            "\\?" | "help" => output::line(&format!("{}\n{MORE_HELP}", script::HELP))?,
            _ => drop(
                tally.take(
                    session
                        .enter(entry, &mut |line| printer.print(line))
                        .map_err(from_analysis),
                ),
            ),
        }
        printer.flush()?;
    }
    if is_interactive { Ok(()) } else { tally.end() }
}

/// Reads lines up to the end of a statement, a command or an empty line. `None` at the end of the input.
fn read(editor: &mut DefaultEditor, is_interactive: bool) -> anyhow::Result<Option<String>> {
    let mut entry = String::new();
    loop {
        let prompt = match (is_interactive, entry.is_empty()) {
            (false, _) => "",
            (true, true) => "olg> ",
            (true, false) => "...> ",
        };
        let line = match editor.readline(prompt) {
            Err(ReadlineError::Interrupted) => return Ok(Some(String::new())),
            Err(ReadlineError::Eof) => return Ok((!entry.is_empty()).then_some(entry)),
            line => line.context("cannot read the input")?,
        };
        entry += &line;
        let is_command = script::is_command(entry.trim_start())
            || matches!(entry.trim(), "help" | "quit" | "exit");
        if is_command
            || line.trim().is_empty()
            || statements(&entry).last().is_none_or(|last| last.terminated)
        {
            editor.add_history_entry(entry.trim())?;
            return Ok(Some(entry));
        }
        entry.push('\n');
    }
}
