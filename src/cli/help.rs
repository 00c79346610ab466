//! Adds usage examples to the clap definition.

use super::Cli;
use clap::{Command, CommandFactory};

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
