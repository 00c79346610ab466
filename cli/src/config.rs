//! Options from the environment and the configuration file (docs/using/INSTALL.md).
//!
//! Settings are inserted into the command line, so that each option is declared and parsed in one place.
//!
//! **Invariant:** a command line that selects a cluster takes no setting but the timeout, unless it has `--config`.
//! A drill or a scratch cluster therefore never inherits the addresses or the insecure mode of the configured cluster.

mod file;
mod setting;

use crate::discovery::CLUSTER_FILE;
use crate::errors::usage;
use crate::host::mountpoint;
use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use setting::Setting;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Adds the configured options to a command line.
pub(crate) fn apply(root: &Command, mut args: Vec<OsString>) -> anyhow::Result<Vec<OsString>> {
    // Required options may still be missing. The final parse reports errors and prints help.
    let Ok(matches) = root.clone().ignore_errors(true).try_get_matches_from(&args) else {
        return Ok(args);
    };
    let Some(mut target) = Target::find(root, &matches, &args) else {
        return Ok(args);
    };
    if let Some(path) = matches.get_one::<PathBuf>("config") {
        target.add(file::read(root, path)?);
    } else {
        target.add(environment(&["timeout"])?);
        if !target.selects_cluster() {
            target.add(environment(&["namenodes", "data", "insecure"])?);
        }
        if !target.selects_cluster()
            && let Some(path) = file::locate(!target.has_local_cluster())
        {
            target.add(file::read(root, &path)?);
        }
    }
    let options = target.settings.iter().flat_map(Setting::arguments);
    args.splice(target.position..target.position, options);
    Ok(args)
}

/// Reads `BOOMFS_<KEY>` for each key. An empty variable counts as unset.
fn environment(keys: &[&str]) -> anyhow::Result<Vec<Setting>> {
    let mut settings = Vec::new();
    for key in keys {
        let name = format!("BOOMFS_{}", key.to_uppercase());
        if let Some(value) = boomfs_io::text::variable(&name).filter(|value| !value.is_empty()) {
            let invalid = |why: &str| usage(format!("{name}: {why}"));
            let value = value
                .to_str()
                .ok_or_else(|| invalid("must be valid UTF-8"))?;
            let setting = Setting::parse(None, key, &[value.to_owned()], Path::new(""));
            settings.push(setting.map_err(|why| invalid(&why))?);
        }
    }
    Ok(settings)
}

/// The subcommand that receives settings.
struct Target<'a> {
    command: &'a Command,
    matches: &'a ArgMatches,
    /// The section of the file that applies, if any.
    section: Option<&'a str>,
    /// The index of the argument after the subcommand's name.
    position: usize,
    settings: Vec<Setting>,
}

impl<'a> Target<'a> {
    /// `None` for commands that take no settings.
    fn find(root: &'a Command, matches: &'a ArgMatches, args: &[OsString]) -> Option<Self> {
        let (mut command, mut matches, mut position) = (root, matches, 1);
        let first = matches.subcommand_name()?;
        // `fs` has the connection options itself; its subcommands do not.
        while (!is_client(command) || command.is_args_conflicts_with_subcommands_set())
            && let Some((name, inner)) = matches.subcommand()
        {
            while args.get(position)? != name {
                position += if args.get(position)? == "--config" {
                    2
                } else {
                    1
                };
            }
            (command, matches, position) = (command.find_subcommand(name)?, inner, position + 1);
        }
        let section = match first {
            "mount" => {
                let options = matches.get_many("options").unwrap_or_default();
                let options: Vec<String> = options.cloned().collect();
                let is_for_existing = is_given(matches, "stats") || is_given(matches, "restart");
                if is_for_existing || mountpoint::is_remount(&options) {
                    return None;
                }
                Some(first)
            }
            "gateway" | "observer" => Some(first),
            _ if is_client(command) => None,
            "namenode" | "datanode" => Some(first),
            _ => return None,
        };
        Some(Target {
            command,
            matches,
            section,
            position,
            settings: Vec::new(),
        })
    }

    /// Keeps the settings that apply to this command and are not set yet.
    fn add(&mut self, settings: Vec<Setting>) {
        for setting in settings {
            let id = setting.id();
            let applies = match setting.section.as_deref() {
                // For a server, `data` is its own directory and not a way to find the cluster.
                None => id != "data" || is_client(self.command),
                section => section == self.section,
            };
            if applies && accepts(self.command, id) && !self.is_set(id) {
                self.settings.push(setting);
            }
        }
    }

    fn setting(&self, id: &str) -> Option<&Setting> {
        self.settings.iter().find(|setting| setting.id() == id)
    }

    fn is_set(&self, id: &str) -> bool {
        is_given(self.matches, id) || self.setting(id).is_some()
    }

    /// Whether the options so far are enough to identify the cluster.
    fn selects_cluster(&self) -> bool {
        if is_client(self.command) {
            // A NameNode's data directory supplies a certificate, but no addresses.
            self.is_set("namenodes") || (self.is_set("data") && !self.data_contains("identity"))
        } else {
            self.is_set("data") && (!accepts(self.command, "namenodes") || self.is_set("namenodes"))
        }
    }

    /// Whether the default data directory belongs to a `boomfs up`.
    fn has_local_cluster(&self) -> bool {
        is_client(self.command) && self.data_contains(CLUSTER_FILE)
    }

    fn data_contains(&self, name: &str) -> bool {
        let configured = self
            .setting("data")
            .and_then(|data| data.values.first().map(PathBuf::from));
        let data = configured.or_else(|| self.matches.get_one("data").cloned());
        data.is_some_and(|data| data.join(name).exists())
    }
}

fn accepts(command: &Command, id: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_id() == id)
}

/// Whether the command has the options of [`crate::options::ClusterOptions`].
fn is_client(command: &Command) -> bool {
    accepts(command, "namenodes") && accepts(command, "timeout")
}

fn is_given(matches: &ArgMatches, id: &str) -> bool {
    matches.value_source(id) == Some(ValueSource::CommandLine)
}
