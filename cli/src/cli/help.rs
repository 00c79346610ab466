//! Adds command groups and usage examples to the clap definition.

use super::Cli;
use clap::{Command, CommandFactory};

/// One paragraph per command: its full name, then its indented examples.
const EXAMPLES: &str = include_str!("examples.txt");

/// The headings of the top-level help, each with its subcommands.
const GROUPS: [(&str, &str); 5] = [
    ("Run", "up namenode datanode mount umount gateway observer"),
    ("Files and queries", "fs query changes view trash snapshot"),
    (
        "Administer",
        "status fsck lost quota balance policy partition token revoke account hdfs backup restore recover upgrade \
         completions manpages",
    ),
    ("Test", "drill bench"),
    ("Develop", "check olg"),
];

/// The definition of the command line, with examples in the help of every command.
pub(crate) fn command() -> Command {
    with_groups(with_examples(Cli::command(), ""))
}

/// clap lists all subcommands under one heading, so the groups are written into the help template.
fn with_groups(root: Command) -> Command {
    let styles = root.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n\n".to_owned();
    for (title, names) in GROUPS {
        text += &format!("{header}{title}:{header:#}\n");
        for child in names.split(' ').flat_map(|name| root.find_subcommand(name)) {
            let (name, about) = (child.get_name(), child.get_about().unwrap_or_default());
            text += &format!("  {literal}{name:11}{literal:#}  {about}\n");
        }
        text += "\n";
    }
    text += "`boomfs help COMMAND` describes a command.\n\n";
    text += &format!("{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(text)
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
    fn every_visible_command_is_in_exactly_one_group() {
        let root = command();
        let visible = root.get_subcommands().filter(|child| !child.is_hide_set());
        let mut visible = Vec::from_iter(visible.map(Command::get_name));
        let mut grouped = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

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
