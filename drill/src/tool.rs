//! Runs the system's administration tools.

use anyhow::{Context, Result, ensure};
use std::process::Command;

/// Runs a command to its end and returns its stdout.
pub(crate) fn run(command: &mut Command) -> Result<String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command.output().with_context(|| {
        format!("cannot run {program}; install iproute2, iptables, util-linux and e2fsprogs")
    })?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{command:?} failed: {}",
        stderr.trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Refuses a scenario that runs the administrative commands of `boomfs`, unless they would be allowed.
pub(crate) fn require_root() -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "this scenario runs administrative commands; run it as root"
    );
    Ok(())
}
