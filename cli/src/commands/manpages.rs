//! `boomfs manpages`.

use anyhow::Context;

/// Writes `boomfs.1` and a page for each subcommand into `dir`.
pub(crate) fn run(root: clap::Command, dir: &std::path::Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(root, dir))
        .with_context(|| format!("cannot write man pages to {}", dir.display()))
}
