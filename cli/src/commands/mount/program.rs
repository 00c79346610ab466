//! The binary that a mount runs, and the one that is installed in its place.

use anyhow::Context;
use rustix::fs::{Mode, OFlags};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const RUNNING: &str = "/proc/self/exe";

/// A binary that can still be run after it was replaced or deleted. A crash must not switch to another release.
pub(crate) struct Program {
    path: PathBuf,
    _file: Option<OwnedFd>,
}

impl Program {
    /// The binary of this process. Without `/proc`, it is whatever `installed` leads to.
    pub(crate) fn running(installed: &Path) -> anyhow::Result<Program> {
        Program::open(Path::new(RUNNING)).or_else(|_| Program::open(installed))
    }

    pub(crate) fn open(path: &Path) -> anyhow::Result<Program> {
        let file = rustix::fs::open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())
            .with_context(|| format!("cannot open {}", path.display()))?;
        let pinned = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        Ok(match pinned.exists() {
            true => Program {
                path: pinned,
                _file: Some(file),
            },
            false => Program {
                path: path.to_owned(),
                _file: None,
            },
        })
    }

    /// A path for `exec` in a child of this process.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

/// The path that this process was started from. Symbolic links are kept, because an upgrade may change them.
pub(crate) fn installed_path() -> anyhow::Result<PathBuf> {
    let name = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let candidates = match name.components().count() {
        1 => std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
            .map(|dir| dir.join(&name))
            .collect(),
        _ => vec![name],
    };
    let identity = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    let running = identity(Path::new(RUNNING));
    let is_running = |path: &PathBuf| {
        identity(path).is_some_and(|file| running.is_none_or(|running| running == file))
    };
    let found = match candidates.into_iter().find(is_running) {
        Some(path) => std::path::absolute(path),
        None => std::env::current_exe(),
    };
    found.context("cannot locate the boomfs executable")
}
