//! Usage examples, shell completions and man pages, all built on the clap definition.

use crate::cli::Cli;
use crate::output;
use anyhow::Context;
use clap::{Command, CommandFactory};
use std::path::Path;

/// One paragraph per command: its full name, then its indented examples.
const EXAMPLES: &str = include_str!("examples.txt");

/// The definition of the command line, with examples in the help of every command.
pub fn command() -> Command {
    with_examples(Cli::command(), "")
}

fn with_examples(mut command: Command, parent: &str) -> Command {
    let name = format!("{parent}{}", command.get_name());
    let mut paragraphs = EXAMPLES
        .split("\n\n")
        .filter_map(|text| text.split_once('\n'));
    if let Some((_, examples)) = paragraphs.find(|(title, _)| *title == name) {
        let notes = command.get_after_help().cloned().unwrap_or_default();
        let text = format!("Examples:\n{examples}\n\n{notes}");
        command = command.after_help(text.trim_end().to_owned());
    }
    command.mut_subcommands(|child| with_examples(child, &format!("{name} ")))
}

/// Prints the completion script for a shell.
pub fn completions(shell: clap_complete::Shell) -> anyhow::Result<()> {
    // The generator panics on a write error, so it gets a buffer instead of stdout.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "boomfs", &mut script);
    output::raw(&script)
}

/// Writes `boomfs.1` and a page for each subcommand into `dir`.
pub fn manpages(dir: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(command(), dir))
        .with_context(|| format!("cannot write man pages to {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_examples() {
        let mut commands = vec![command()];
        while let Some(command) = commands.pop() {
            let help = command.get_after_help().cloned().unwrap_or_default();
            assert!(help.to_string().starts_with("Examples:"), "{command}");
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn every_example_parses() {
        for line in EXAMPLES.lines().filter(|line| line.starts_with("  boomfs")) {
            let line = line.replace("TOKEN", &format!("mount-{:064}", 0));
            let words = line
                .split('\'')
                .enumerate()
                .flat_map(|(at, text)| match at % 2 {
                    0 => text.split_whitespace().collect(),
                    _ => vec![text],
                });
            if let Err(error) =
                command().try_get_matches_from(words.take_while(|word| *word != ">"))
            {
                panic!("{line}: {error}");
            }
        }
    }
}
