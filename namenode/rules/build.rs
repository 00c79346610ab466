//! Compiles the rules in this directory to Rust.
#![allow(
    clippy::disallowed_methods,
    reason = "it runs while the program is built"
)]

use anyhow::{Context, Result};
use overlog::check::{CompileOptions, Sources, compile};
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// Collects the rule files under a directory, with their relative names.
fn find(folder: &Path, name: &str, files: &mut Vec<(String, PathBuf)>) -> Result<()> {
    let mut entries: Vec<_> = std::fs::read_dir(folder)?.collect::<Result<_, _>>()?;
    entries.sort_by_key(std::fs::DirEntry::file_name);
    for entry in entries {
        let (path, own) = (entry.path(), entry.file_name());
        let name = format!("{name}{}", own.to_string_lossy());
        if entry.file_type()?.is_dir() {
            find(&path, &format!("{name}/"), files)?;
        } else if name.ends_with(".olg") {
            files.push((name, path));
        }
    }
    Ok(())
}

fn main() -> Result<()> {
    let folder = PathBuf::from(std::env::var("CARGO_MANIFEST_DIR")?);
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    println!("cargo::rerun-if-changed={}", folder.display());
    let mut files = Vec::new();
    find(&folder, "", &mut files)?;
    let mut sources = Sources::new();
    let mut list = String::from("&[\n");
    for (name, path) in &files {
        let text = std::fs::read_to_string(path).with_context(|| format!("read {name}"))?;
        sources.add(name.as_str(), text);
        writeln!(list, "    ({name:?}, include_str!({path:?})),")?;
    }
    std::fs::write(out.join("files.rs"), list + "]\n")?;
    let options = CompileOptions::default();
    let (program, _) = compile("namenode.olg", &sources, &[], options)
        .map_err(|errors| anyhow::anyhow!("the rules do not compile:\n{errors}"))?;
    std::fs::write(out.join("rules.rs"), overlog::generate::rust(&program)?)?;
    Ok(())
}
