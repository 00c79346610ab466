//! Helpers shared by `put` and `get`.

use super::progress;
use super::tree::{Tree, own_umask};
use boomfs_io::Io;
use indicatif::ProgressBar;
use std::path::Path;

/// Bytes that are read and written at once.
pub(crate) const CHUNK: usize = 1 << 20;

#[derive(clap::Args, Debug)]
pub(crate) struct CopyFlags {
    /// Copy directories recursively
    #[arg(short, long, visible_short_alias = 'R')]
    recursive: bool,
    /// Overwrite existing files
    #[arg(short, long)]
    force: bool,
    /// Preserve permissions, ACLs, timestamps and, as far as you may, ownership
    #[arg(short, long)]
    preserve: bool,
    /// Hide the progress bar
    #[arg(short, long)]
    quiet: bool,
}

/// How files are copied.
#[derive(Clone)]
pub(crate) struct CopyCtx {
    pub tree: Tree,
    pub io: Io,
    pub bar: ProgressBar,
    pub recursive: bool,
    pub force: bool,
    pub preserve: bool,
    pub umask: u32,
}

impl CopyCtx {
    pub(crate) fn new(tree: &Tree, flags: &CopyFlags) -> CopyCtx {
        CopyCtx {
            tree: tree.clone(),
            io: Io::real(),
            bar: progress::bar(flags.quiet),
            recursive: flags.recursive,
            force: flags.force,
            preserve: flags.preserve,
            umask: own_umask(),
        }
    }
}

/// The temporary name of an incomplete copy in its destination directory.
pub(crate) fn temp_name(random: u64) -> String {
    format!(".boomfs-copy-{random:016x}")
}

/// The last component of a local path, after resolving a trailing `..`. Fails for `/`.
pub(crate) fn local_name(path: &Path) -> anyhow::Result<std::ffi::OsString> {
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
