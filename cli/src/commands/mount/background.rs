//! `boomfs mount --background`.

use super::args::Args;
use super::program;
use crate::errors::{self, Unreachable};
use crate::host::mountpoint;
use crate::log::note;
use crate::output;
use anyhow::{Context, anyhow, bail};
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, ErrorKind};
use std::path::Path;
use std::process::Stdio;
use std::sync::mpsc;
use std::time::Duration;

/// How much longer than the child's own deadlines its parent waits.
const PARENT_GRACE: Duration = Duration::from_secs(45);

/// Starts a background mount process and waits until it is ready or has failed.
pub(crate) fn start(args: &Args, verbose: u8) -> anyhow::Result<()> {
    // Report invalid options and a stopped cluster before spawning.
    mountpoint::options(&args.options)?;
    let program = std::env::current_exe().context("cannot locate the boomfs executable")?;
    let mut command = args.resolve()?.command(&program, verbose)?;
    command
        .arg("--detached")
        .arg("--program")
        .arg(program::installed_path()?);
    command
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(log(args.log.as_deref())?);
    let mut child = command
        .spawn()
        .context("cannot start the background mount process")?;
    let stdout = child
        .stdout
        .take()
        .ok_or_else(|| anyhow!("cannot read the output of the background mount process"))?;
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    match lines.recv_timeout(args.cluster.timeout + PARENT_GRACE) {
        Ok(line) => {
            parse_child_report(&line)?;
            let announce = |text: &str| {
                if !args.quiet || verbose > 0 {
                    output::ready(text);
                }
            };
            announce(&line);
            if args.endpoint.is_on()
                && let Ok(announcement) = lines.recv_timeout(PARENT_GRACE)
            {
                announce(&announcement);
            }
            Ok(())
        }
        Err(mpsc::RecvTimeoutError::Disconnected) => {
            let status = child
                .wait()
                .context("cannot get the exit status of the background mount process")?;
            bail!(
                "the mount process for {} exited unexpectedly ({status}); run it without --background to see the error",
                args.dir.display()
            );
        }
        Err(mpsc::RecvTimeoutError::Timeout) => {
            let _ = child.kill();
            bail!(
                "mounting {} timed out; run the command with -v and without --background to see the cause",
                args.dir.display()
            );
        }
    }
}

/// In the background process, tells the parent why it did not become ready.
pub(crate) fn report_failure(error: &anyhow::Error) -> anyhow::Result<()> {
    let kind = if error.downcast_ref::<Unreachable>().is_some() {
        "unreachable"
    } else {
        "failed"
    };
    output::line(&format!("{kind} {}", errors::line(error)))
}

/// Detaches this process. That must follow the mount: until then, autofs blocks every process group except the one
/// that it started.
pub(crate) fn leave_terminal() -> anyhow::Result<()> {
    rustix::process::setsid().context("cannot detach from the terminal")?;
    Ok(())
}

/// Interprets the first line of the background process.
fn parse_child_report(line: &str) -> anyhow::Result<()> {
    match line.split_once(' ') {
        Some(("ready:", _)) => Ok(()),
        Some(("unreachable", why)) => Err(Unreachable(why.to_owned()).into()),
        Some(("failed", why)) => bail!("{why}"),
        _ => bail!("unexpected output from the background mount process: {line}"),
    }
}

fn log(path: Option<&Path>) -> anyhow::Result<Stdio> {
    let Some(path) = path else {
        return Ok(Stdio::null());
    };
    let unwritable = [
        ErrorKind::StorageFull,
        ErrorKind::QuotaExceeded,
        ErrorKind::ReadOnlyFilesystem,
    ];
    match OpenOptions::new().create(true).append(true).open(path) {
        Ok(file) => Ok(file.into()),
        Err(why) if unwritable.contains(&why.kind()) => {
            note!(
                "boomfs: cannot write the log {}: {why}; mounting without a log",
                path.display()
            );
            Ok(Stdio::null())
        }
        Err(why) => Err(why).with_context(|| format!("cannot write the log {}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_report_is_parsed_into_a_result() {
        assert!(parse_child_report("ready: /mnt/x (process 7)").is_ok());
        assert_eq!(
            parse_child_report("failed cannot mount")
                .unwrap_err()
                .to_string(),
            "cannot mount"
        );
        assert!(
            parse_child_report("unreachable no NameNode")
                .unwrap_err()
                .is::<Unreachable>()
        );
        assert!(parse_child_report("hello").is_err());
    }
}
