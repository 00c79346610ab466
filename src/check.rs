//! `boomfs check`: checks rule files.

use crate::failure::{Tally, warn};
use crate::log::note;
use crate::output;
use anyhow::{Context, anyhow};
use overlog::diag::Severity;
use overlog::ir::Program;
use overlog::{CompileOptions, Dialect, Sources, compile};
use std::path::{Path, PathBuf};

/// Arguments of `boomfs check`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Overlog programs to check; include paths are relative to the including file
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Use the dialect of JOL (Java Overlog), in which `define` without keys declares an event
    #[arg(long)]
    jol: bool,
}

/// Checks each file as a separate program, and prints all errors and warnings on stderr.
///
/// # Errors
/// A file cannot be read, or has errors.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let dialect = if args.jol {
        Dialect::Jol
    } else {
        Dialect::Overlog
    };
    let mut tally = Tally::default();
    for file in &args.files {
        tally.take(check(file, CompileOptions { dialect }));
    }
    tally.end()
}

fn check(file: &Path, options: CompileOptions) -> anyhow::Result<()> {
    let name = file.to_str().ok_or_else(|| {
        anyhow!(
            "cannot check {}: the path must be valid UTF-8",
            file.display()
        )
    })?;
    let sources = load(name)?;
    match compile(name, &sources, &[], options) {
        Ok((program, warnings)) => {
            for warning in &warnings {
                note!("{}", warning.render(&program.sources));
            }
            output::line(&format!("{name}: {}", summary(&program, warnings.len())))
        }
        Err(diagnostics) => {
            let errors = diagnostics
                .list
                .iter()
                .filter(|d| d.severity == Severity::Error)
                .count();
            note!("{}", diagnostics.render());
            Err(anyhow!(
                "{name}: {errors} error{}",
                if errors == 1 { "" } else { "s" }
            ))
        }
    }
}

/// Reads a file and its includes. Unreadable includes are skipped, so that the compiler reports their location.
fn load(name: &str) -> anyhow::Result<Sources> {
    let mut sources = Sources::new();
    let text = read(Path::new(name)).with_context(|| format!("cannot check {name}"))?;
    sources.add(name, text);
    let mut tried = std::collections::BTreeSet::new();
    loop {
        let mut new = false;
        let mut wanted = sources.missing(name);
        for (directory, suffix) in sources.wildcards(name) {
            let files = list(&directory, &suffix);
            wanted.extend(
                files
                    .with_context(|| format!("cannot list included files {directory}*{suffix}"))?,
            );
        }
        for missing in wanted {
            if !tried.insert(missing.clone()) {
                continue;
            }
            match read(Path::new(&missing)) {
                Ok(text) => {
                    sources.add(&missing, text);
                    new = true;
                }
                Err(why) => warn(&why.context(format!("cannot read included file {missing}"))),
            }
        }
        if !new {
            return Ok(sources);
        }
    }
}

/// The files that match a wildcard include. `directory` is empty or ends with a slash.
fn list(directory: &str, suffix: &str) -> std::io::Result<Vec<String>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(Path::new(".").join(directory))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.ends_with(suffix) && !name.starts_with('.') {
            files.push(format!("{directory}{name}"));
        }
    }
    Ok(files)
}

fn read(path: &Path) -> anyhow::Result<String> {
    let bytes = std::fs::read(path)?;
    String::from_utf8(bytes)
        .map_err(|why| anyhow!("invalid UTF-8 at byte {}", why.utf8_error().valid_up_to()))
}

fn summary(program: &Program, warnings: usize) -> String {
    let own = program
        .relations
        .iter()
        .filter(|relation| !relation.name.starts_with("sys_"))
        .count();
    let count = |n: usize, what: &str| format!("{n} {what}{}", if n == 1 { "" } else { "s" });
    format!(
        "ok: {}, {}, {}",
        count(own, "relation"),
        count(program.rules.len(), "rule"),
        count(warnings, "warning")
    )
}
