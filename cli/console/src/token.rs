//! Bearer tokens, stored in files.

use crate::Error;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::http::{HeaderMap, header};
use boomfs_io::trust::digest;
use boomfs_io::{Io, keyring};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

const MIN_LENGTH: usize = 16;

#[derive(Clone)]
pub(crate) struct Token(String);

impl Token {
    /// Reads a token. A missing file is created with a random one.
    pub(crate) fn load(path: &Path) -> Result<Token, Error> {
        let random = || Ok(digest(&Io::real().random_secret()?) + "\n");
        let read = create_secret(path, random).and_then(|()| boomfs_io::text::read(path));
        let text = read.map_err(|cause| Error::file(path, "a token", cause))?;
        let text = text.trim();
        // The token characters of RFC 6750, section 2.1.
        let allowed = |c: char| c.is_ascii_alphanumeric() || "-._~+/=".contains(c);
        if text.len() < MIN_LENGTH || !text.chars().all(allowed) {
            let cause = format!(
                "it must hold at least {MIN_LENGTH} hexadecimal or base64 characters; remove it to get a random token"
            );
            return Err(Error::file(path, "a token", cause));
        }
        Ok(Token(text.to_owned()))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the request carries this token. The comparison takes constant time.
    pub(crate) fn authorizes(&self, headers: &HeaderMap) -> bool {
        headers
            .get(header::AUTHORIZATION)
            .and_then(|value| value.to_str().ok()?.split_once(' '))
            .is_some_and(|(scheme, given)| {
                scheme.eq_ignore_ascii_case("bearer")
                    && verify_slices_are_equal(given.as_bytes(), self.0.as_bytes()).is_ok()
            })
    }
}

/// Creates a file with mode 0600 unless it exists. Processes that start together agree on one content.
pub(crate) fn create_secret(
    path: &Path,
    content: impl FnOnce() -> io::Result<String>,
) -> io::Result<()> {
    if path.try_exists()? {
        return Ok(());
    }
    let path = std::path::absolute(path)?;
    let directory = path.parent().unwrap_or(&path);
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    let lock = File::open(directory)?;
    lock.lock()?;
    if !path.try_exists()? {
        keyring::write(&path, &content()?)?;
    }
    Ok(())
}
