//! Credential files on the real filesystem.

use crate::trust::Credentials;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use tempfile::{Builder, NamedTempFile};

/// The file in a data directory that holds the server's credentials.
#[doc(hidden)]
pub const CERTIFICATE: &str = "certificate.pem";
/// The file in a NameNode's data directory that holds the CA's key and certificate.
#[doc(hidden)]
pub const AUTHORITY: &str = "authority.pem";

/// The user's credential directory, with one file per cluster: `$XDG_CONFIG_HOME/boomfs` or `~/.config/boomfs`.
#[must_use]
pub fn default_dir() -> PathBuf {
    let named = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    let config = named("XDG_CONFIG_HOME").map(PathBuf::from);
    // HOME may be unset during boot; assume root.
    let home = || named("HOME").map_or_else(|| PathBuf::from("/root"), PathBuf::from);
    config
        .unwrap_or_else(|| home().join(".config"))
        .join("boomfs")
}

fn named(path: &Path) -> impl Fn(io::Error) -> io::Error + '_ {
    |e| io::Error::new(e.kind(), format!("{}: {e}", path.display()))
}

/// Reads a credential file. Returns `None` if it does not exist.
///
/// # Errors
/// The file is unreadable or malformed.
pub fn read(path: &Path) -> io::Result<Option<Credentials>> {
    match fs::read(path) {
        Ok(text) => Credentials::from_pem(&text).map(Some).map_err(named(path)),
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(e) => Err(named(path)(e)),
    }
}

/// The `.pem` files in a directory. A missing directory counts as empty.
#[doc(hidden)]
pub fn files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let items = match fs::read_dir(dir) {
        Ok(items) => items,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(named(dir)(e)),
    };
    let mut paths = Vec::new();
    for item in items {
        let path = item?.path();
        if path.extension().is_some_and(|end| end == "pem") {
            paths.push(path);
        }
    }
    paths.sort();
    Ok(paths)
}

/// All credentials in a directory. A missing directory counts as empty. Those of observers come last, because a
/// connection uses the first that fits and they allow only queries.
///
/// # Errors
/// As [`read`].
pub fn read_all(dir: &Path) -> io::Result<Vec<Credentials>> {
    let all: io::Result<Vec<_>> = files(dir)?.iter().map(|path| read(path)).collect();
    let mut all = Vec::from_iter(all?.into_iter().flatten());
    all.sort_by_key(|own| own.badge().role == "observer");
    Ok(all)
}

/// Creates the parent directory and checks that it is writable. Call this before spending a single-use join token.
#[doc(hidden)]
pub fn prepare(path: &Path) -> io::Result<()> {
    temporary(path).map(drop).map_err(named(path))
}

/// A temporary file next to `path`, readable only by its owner.
fn temporary(path: &Path) -> io::Result<NamedTempFile> {
    let dir = path.parent().unwrap_or(Path::new("."));
    fs::create_dir_all(dir)?;
    Builder::new().suffix(".pem.tmp").tempfile_in(dir)
}

/// Atomically writes a file that only its owner can read, creating its directory if necessary.
#[doc(hidden)]
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    let written = || {
        let mut file = temporary(path)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
    };
    written().map_err(named(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Io;
    use crate::trust::{Authority, Principal};

    #[test]
    fn an_observer_certificate_does_not_hide_the_others() {
        let (io, dir) = (Io::real(), tempfile::tempdir().unwrap());
        let authority = Authority::found(&io).unwrap();
        for (number, role) in [(1, "observer"), (2, "admin"), (3, "mount")] {
            let role = role.to_owned();
            let own = authority.credentials(&io, &Principal { role, number });
            write(
                &dir.path().join(format!("{number}.pem")),
                own.unwrap().to_pem(),
            )
            .unwrap();
        }
        let all = read_all(dir.path()).unwrap();
        let roles = Vec::from_iter(all.iter().map(|own| own.badge().role.as_str()));
        assert_eq!(roles, ["admin", "mount", "observer"]);
    }
}
