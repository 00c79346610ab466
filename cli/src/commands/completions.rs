//! `boomfs completions`.

/// Prints the completion script for a shell.
pub(crate) fn run(mut root: clap::Command, shell: clap_complete::Shell) -> anyhow::Result<()> {
    // The generator panics on a write error, so it gets a buffer instead of stdout.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "boomfs", &mut script);
    crate::output::raw(&script)
}
