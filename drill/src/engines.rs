//! Which engine each NameNode of a drill runs.

use std::path::Path;
use std::process::Command;

/// Values of `boomfs namenode --engine`, which the NameNodes take in turn. By default, the flag is omitted.
#[derive(Clone, Debug, Default)]
pub struct Engines(Vec<&'static str>);

impl Engines {
    /// The first NameNode gets the first name, and so on, repeating.
    pub fn new(names: impl IntoIterator<Item = &'static str>) -> Engines {
        Engines(names.into_iter().collect())
    }

    /// The flag of the NameNode with this index.
    pub(crate) fn flag(&self, at: usize) -> Option<String> {
        let name = self.0.iter().cycle().nth(at)?;
        Some(format!("--engine={name}"))
    }
}

/// Whether a binary has `--engine`. Releases before 0.2 lack it.
pub(crate) fn has_flag(binary: &Path) -> bool {
    let help = Command::new(binary).args(["namenode", "--help"]).output();
    help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--engine"))
}
