//! Helpers shared by `put` and `get`.

use std::path::Path;

/// Bytes that are read and written at once.
pub const CHUNK: usize = 1 << 20;

/// The temporary name of an incomplete copy in its destination directory.
pub fn temp_name(random: u64) -> String {
    format!(".boomfs-copy-{random:016x}")
}

/// The last component of a local path, after resolving a trailing `..`. Fails for `/`.
pub fn local_name(path: &Path) -> anyhow::Result<std::ffi::OsString> {
    let name = match path.file_name() {
        Some(name) => Some(name.to_owned()),
        None => path.canonicalize()?.file_name().map(ToOwned::to_owned),
    };
    name.ok_or_else(|| {
        anyhow::anyhow!(
            "{}: cannot derive a file name; give the full destination path",
            path.display()
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_but_the_root_has_a_name() {
        assert_eq!(local_name(Path::new("/a/b/")).unwrap(), "b");
        assert!(local_name(Path::new(".")).is_ok());
        assert!(local_name(Path::new("/")).is_err());
    }
}
