//! One configured option, validated by the parser of its flag.

use crate::options::ClusterOptions;
use clap::builder::BoolishValueParser;
use clap::{Arg, ArgAction, Args, Command};
use std::error::Error;
use std::ffi::OsString;
use std::path::Path;

/// Options that are secret, or that concern a single invocation.
const NOT_CONFIGURABLE: [&str; 14] = [
    "token",
    "dir",
    "background",
    "log",
    "stats",
    "json",
    "restart",
    "worker",
    "syslog",
    "program",
    "detached",
    "quiet",
    "supervised",
    "list-disks",
];

/// An option with a valid value.
pub(crate) struct Setting {
    /// The section of the file; `None` for top-level keys and the environment.
    pub section: Option<String>,
    /// The value as written on a command line, or several for an option that is repeated.
    pub values: Vec<OsString>,
    arg: Arg,
    /// False for a switch that is set to false.
    enabled: bool,
}

impl Setting {
    /// Parses an option of the command `section`, or else a connection option. Relative paths start at `base`.
    pub(crate) fn parse(
        section: Option<&Command>,
        key: &str,
        values: &[String],
        base: &Path,
    ) -> Result<Setting, String> {
        let connection = ClusterOptions::augment_args(Command::new("connection"));
        let arg = lookup(section.unwrap_or(&connection), key)?.clone();
        let is_repeated = matches!(arg.get_action(), ArgAction::Append)
            && arg.get_id() == "data"
            && !values.is_empty();
        let groups = match is_repeated {
            true => values.chunks(1).collect(),
            false => vec![values],
        };
        let (mut values, mut enabled) = (Vec::new(), true);
        for group in groups {
            let value = join(&arg, group, base).map_err(|why| format!("{key} {why}"))?;
            enabled = validate(&arg, &value)
                .map_err(|why| format!("invalid value {value:?} for {key}: {why}"))?;
            values.push(value);
        }
        let section = section.map(|command| command.get_name().to_owned());
        Ok(Setting {
            section,
            values,
            arg,
            enabled,
        })
    }

    /// The clap ID of the option.
    pub(crate) fn id(&self) -> &str {
        self.arg.get_id().as_str()
    }

    /// The equivalent command-line arguments.
    pub(crate) fn arguments(&self) -> impl Iterator<Item = OsString> {
        self.values.iter().filter_map(|value| self.argument(value))
    }

    fn argument(&self, value: &OsString) -> Option<OsString> {
        let mut argument = OsString::from(match self.arg.get_long() {
            Some(long) => format!("--{long}"),
            None => format!("-{}", self.arg.get_short()?),
        });
        if self.arg.get_action().takes_values() {
            argument.push("=");
            argument.push(value);
        }
        self.enabled.then_some(argument)
    }
}

fn lookup<'a>(command: &'a Command, key: &str) -> Result<&'a Arg, String> {
    if key == "token" {
        return Err("a join token must not be stored in this file; use BOOMFS_TOKEN".into());
    }
    let wanted = key.replace('_', "-");
    let mut known = Vec::new();
    for arg in command.get_arguments() {
        let name = arg.get_long().unwrap_or(arg.get_id().as_str());
        if NOT_CONFIGURABLE.contains(&name) {
            continue;
        }
        if name == wanted
            || arg
                .get_all_aliases()
                .unwrap_or_default()
                .contains(&wanted.as_str())
        {
            return Ok(arg);
        }
        known.push(name);
    }
    Err(format!(
        "unknown key {key:?}; valid keys here: {}",
        known.join(", ")
    ))
}

/// Converts the values of a key to one command-line value.
fn join(arg: &Arg, values: &[String], base: &Path) -> Result<OsString, &'static str> {
    let names = arg.get_value_names().unwrap_or_default();
    match (names.first().map(|name| name.as_str()), values) {
        _ if values.iter().all(|value| value.trim().is_empty()) => Err("must not be empty"),
        _ if arg.get_value_delimiter().is_some() => {
            let items = values.iter().flat_map(|value| value.split(','));
            let items: Vec<&str> = items.map(str::trim).collect();
            if items
                .iter()
                .any(|item| item.is_empty() || item.contains([' ', ';', '/']))
            {
                return Err("must be a comma-separated list of host or host:port");
            }
            Ok(items.join(",").into())
        }
        (Some("OPTIONS"), _) => Ok(values.join(",").into()),
        (Some("DIR" | "FILE"), [path]) => {
            Ok(match path.strip_prefix("~/").zip(std::env::home_dir()) {
                Some((rest, home)) => home.join(rest).into(),
                None => base.join(path).into(),
            })
        }
        (_, [value]) => Ok(value.trim().into()),
        _ => Err("must be a single value, not a list"),
    }
}

/// Runs the option's value parser. Returns false for a switch that is off.
fn validate(arg: &Arg, value: &OsString) -> Result<bool, String> {
    let is_switch = !arg.get_action().takes_values();
    let parser = match is_switch {
        true => BoolishValueParser::new().into(),
        false => arg.get_value_parser().clone(),
    };
    let probe = Command::new("probe").arg(Arg::new("value").value_parser(parser));
    match probe.try_get_matches_from(["probe".into(), "--".into(), value.clone()]) {
        Ok(matches) => Ok(!is_switch || matches.get_flag("value")),
        Err(_) if is_switch => Err("must be true or false".into()),
        Err(error) => Err(error.source().map(ToString::to_string).unwrap_or_else(|| {
            let choices = arg.get_possible_values();
            let names: Vec<&str> = choices.iter().map(|choice| choice.get_name()).collect();
            format!("must be {}", names.join(" or "))
        })),
    }
}
