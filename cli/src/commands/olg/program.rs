//! The options that select a program and its nodes.

use crate::options::parse;
use overlog_analysis::{Setup, files};
use std::path::PathBuf;
use std::time::Duration;

/// Options shared by `run`, `repl`, `ldfi` and `test`.
#[derive(clap::Args, Debug)]
pub(crate) struct Program {
    /// Names of the simulated nodes [default: the locations of the facts, or one node]
    #[arg(long, value_name = "NAME,..", value_delimiter = ',')]
    nodes: Vec<String>,
    /// Load facts of a relation from a CSV file; may be repeated
    #[arg(long, value_name = "RELATION=FILE", value_parser = facts)]
    facts: Vec<(String, PathBuf)>,
    /// Simulated length of a round [default: the shortest timer period, or 1]
    #[arg(long, value_name = "SECONDS", value_parser = parse::seconds)]
    round: Option<Duration>,
}

fn facts(text: &str) -> Result<(String, PathBuf), String> {
    let (name, file) = text
        .split_once('=')
        .ok_or("expected RELATION=FILE, such as link=links.csv")?;
    Ok((name.to_owned(), file.into()))
}

impl Program {
    /// Reads the files.
    pub(crate) fn setup(&self, paths: &[PathBuf]) -> anyhow::Result<Setup> {
        let mut setup = Setup::default();
        setup.nodes = self
            .nodes
            .iter()
            .map(|name| name.trim().to_owned())
            .collect();
        setup.round = self.round;
        for path in paths {
            setup.files.push(files::read(path)?);
        }
        for (name, path) in &self.facts {
            setup.facts.push((name.clone(), files::read(path)?));
        }
        Ok(setup)
    }
}
