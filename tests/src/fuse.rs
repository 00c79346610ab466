//! Whether tests can mount here.

use anyhow::{Result, bail};
use std::fs::OpenOptions;
use std::io::Write;

/// Whether a privileged test should run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fuse {
    /// Mounting is possible.
    Works,
    /// The user asked to skip privileged tests.
    Skip,
}

/// Checks the requirements of tests that mount or create namespaces. `BOOMFS_SKIP_FUSE=1` skips such tests.
///
/// # Errors
/// The user is not root, or `/dev/fuse` cannot be opened.
pub fn fuse() -> Result<Fuse> {
    if std::env::var_os("BOOMFS_SKIP_FUSE").is_some_and(|value| value == "1") {
        // Not `eprintln!`: the test runner hides its output for tests that pass.
        let thread = std::thread::current();
        let test = thread.name().unwrap_or("a test");
        writeln!(
            std::io::stderr(),
            "{test}: privileged steps skipped (BOOMFS_SKIP_FUSE=1)"
        )?;
        return Ok(Fuse::Skip);
    }
    let hint = "tests that mount or create namespaces need root and /dev/fuse (in a container: --device /dev/fuse --cap-add SYS_ADMIN); \
                set BOOMFS_SKIP_FUSE=1 to leave them out";
    if !rustix::process::geteuid().is_root() {
        bail!("not root; {hint}");
    }
    if let Err(why) = OpenOptions::new().read(true).write(true).open("/dev/fuse") {
        bail!("/dev/fuse: {why}; {hint}");
    }
    Ok(Fuse::Works)
}

/// Ends a test early if mounts are skipped, and fails it if they are unavailable.
#[macro_export]
macro_rules! require_fuse {
    () => {
        if $crate::fuse()? == $crate::Fuse::Skip {
            return Ok(());
        }
    };
}
