//! Reads programs and their includes from disk.

use crate::error::{Error, Result};
use overlog::ir::{Program, Source};
use overlog::{CompileOptions, Sources, Value};
use std::collections::BTreeSet;
use std::path::Path;

pub use crate::dedalus::compile_dedalus;

/// The name of the generated source that includes the files of a command line.
const MAIN: &str = "(command line)";

/// Reads a UTF-8 file, without its byte order mark.
///
/// # Errors
/// The file cannot be read or is not UTF-8.
pub fn read(path: &Path) -> Result<Source> {
    let name = path.display().to_string();
    match text(path) {
        Ok(text) => Ok(Source { name, text }),
        Err(why) => Err(Error::Invalid(format!("cannot read {name}: {why}"))),
    }
}

/// The text of [`read`].
///
/// # Errors
/// The cause, without the file's name.
pub fn text(path: &Path) -> std::result::Result<String, String> {
    let bytes = std::fs::read(path).map_err(|why| why.to_string())?;
    if let [0xff, 0xfe, ..] | [0xfe, 0xff, ..] = bytes.as_slice() {
        return Err("the file is in UTF-16; save it as UTF-8".to_owned());
    }
    let text = String::from_utf8(bytes)
        .map_err(|why| format!("invalid UTF-8 at byte {}", why.utf8_error().valid_up_to()))?;
    let text = text.trim_start_matches('\u{feff}');
    // Otherwise a comment would extend to the end of a file whose lines end in CR alone.
    Ok(match text.contains('\n') {
        true => text.to_owned(),
        false => text.replace('\r', "\n"),
    })
}

/// Whether a file is in Molly's Dedalus dialect, judging by its name.
pub fn is_dedalus(file: &Source) -> bool {
    file.name.to_ascii_lowercase().ends_with(".ded")
}

/// Adds the files that `main` includes, without their script lines. Returns the texts that it added. An unreadable
/// include is passed to `warn` and skipped, so that the compiler reports its position.
///
/// # Errors
/// The directory of a wildcard include cannot be listed.
pub fn include(
    main: &str,
    sources: &mut Sources,
    warn: &mut dyn FnMut(String),
) -> Result<Vec<String>> {
    let (mut tried, mut added) = (BTreeSet::new(), Vec::new());
    loop {
        let before = added.len();
        let mut wanted = sources.missing(main);
        for (directory, suffix) in sources.wildcards(main) {
            wanted.extend(list(&directory, &suffix).map_err(|why| {
                Error::Invalid(format!(
                    "cannot list included files {directory}*{suffix}: {why}"
                ))
            })?);
        }
        for name in wanted.into_iter().filter(|name| tried.insert(name.clone())) {
            match text(Path::new(&name)).map(|text| definitions(&text)) {
                Ok(text) => {
                    sources.add(name, text.clone());
                    added.push(text);
                }
                Err(why) => warn(format!("cannot read included file {name}: {why}")),
            }
        }
        if added.len() == before {
            return Ok(added);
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

/// Several files as one program, and the texts of all files that it consists of.
pub(crate) fn gather(files: &[Source]) -> Result<(Sources, Vec<String>)> {
    let (mut sources, mut main, mut texts) = (Sources::new(), String::new(), Vec::new());
    for file in files {
        main += &format!("include {};\n", Value::str(&file.name));
        let text = definitions(&file.text);
        sources.add(&file.name, text.clone());
        texts.push(text);
    }
    sources.add(MAIN, main);
    texts.extend(include(MAIN, &mut sources, &mut drop)?);
    Ok((sources, texts))
}

/// Compiles several Overlog files as one program. Script lines and warnings are ignored.
///
/// # Errors
/// The program is invalid.
pub fn compile(files: &[Source]) -> Result<Program> {
    let (sources, _) = gather(files)?;
    match overlog::compile(MAIN, &sources, &[], CompileOptions::default()) {
        Ok((program, _)) => Ok(program),
        Err(mut all) => {
            all.list = all.errors().cloned().collect();
            Err(all.into())
        }
    }
}

/// Whether a line is a script line.
pub fn is_command(line: &str) -> bool {
    line.starts_with(['>', '?']) || line.trim_start().starts_with('\\')
}

/// A file's text with its script lines left empty.
pub fn definitions(text: &str) -> String {
    let lines = text.split_inclusive('\n');
    lines
        .map(|line| if is_command(line) { "\n" } else { line })
        .collect()
}
