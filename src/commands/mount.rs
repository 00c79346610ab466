//! `boomfs mount`: mounts a running cluster, in the foreground or in the background.

mod stats;

use crate::errors::{self, Unreachable};
use crate::host::{Signals, mountpoint};
use crate::http::{self, metrics};
use crate::log::note;
use crate::options::{ClusterOptions, token};
use crate::{connection, credentials, discovery, output};
use anyhow::{Context, anyhow, bail};
use boomfs_fuse_mount::Mount;
use boomfs_io::keyring;
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, ErrorKind};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

/// How much longer than the child's own deadlines its parent waits.
const PARENT_GRACE: Duration = Duration::from_secs(45);

#[derive(clap::Args, Debug)]
#[command(args_override_self = true)] // mount(8) appends its command line to the options in /etc/fstab.
pub struct Args {
    /// Mount point; created if missing, but its parent must exist
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Run in the background, and return once the filesystem is mounted
    #[arg(short, long)]
    pub background: bool,
    /// Transfer block data unencrypted; all DataNodes must run with this option too
    #[arg(long, visible_alias = "plaintext-data")]
    clear_data: bool,
    /// Log file of the background process [default: no log]
    #[arg(long, value_name = "FILE", requires = "background")]
    log: Option<PathBuf>,
    /// Comma-separated mount options, such as ro,sync; see docs/OPERATIONS.md
    #[arg(short, value_name = "OPTIONS")]
    options: Vec<String>,
    /// Show request counts, latencies and cluster traffic of the existing mount at DIR, every second
    #[arg(long, conflicts_with_all = ["background", "options", "namenodes", "http"])]
    stats: bool,
    /// With --stats, print one JSON object per line
    #[arg(long, requires = "stats")]
    json: bool,
    /// Marks the child process of --background.
    #[arg(long, hide = true)]
    detached: bool,
    /// With --background, prints nothing on success unless -v is given, as a mount helper must.
    #[arg(long, hide = true)]
    quiet: bool,
    #[command(flatten)]
    endpoint: http::Endpoint,
}

impl Args {
    /// Whether `--stats` was given.
    pub fn asks_for_stats(&self) -> bool {
        self.stats
    }

    /// Prints statistics until a signal arrives.
    pub async fn show_stats(&self) -> anyhow::Result<()> {
        stats::run(&self.dir, self.json).await
    }

    /// Whether the options include `remount`.
    pub fn is_remount(&self) -> bool {
        mountpoint::is_remount(&self.options)
    }
}

/// Changes the options of an existing mount.
pub fn remount(args: &Args) -> anyhow::Result<()> {
    mountpoint::options(&args.options)?;
    let flags = mountpoint::flags(&args.options);
    Ok(boomfs_fuse_mount::remount_flags(&args.dir, &flags)?)
}

/// Serves the mount until it is unmounted or a signal arrives.
pub async fn run(mut args: Args) -> anyhow::Result<()> {
    if !args.detached {
        return serve(&mut args).await;
    }
    // The parent reads the outcome from stdout.
    let outcome = serve(&mut args).await;
    if let Err(error) = &outcome {
        let kind = if error.downcast_ref::<Unreachable>().is_some() {
            "unreachable"
        } else {
            "failed"
        };
        output::line(&format!("{kind} {}", errors::line(error)))?;
    }
    outcome
}

async fn serve(args: &mut Args) -> anyhow::Result<()> {
    let mut signals = Signals::install()?;
    let options = mountpoint::options(&args.options)?;
    let path = mountpoint::prepare(&args.dir)?;
    let purpose = format!("mount {}", path.display());
    let token = &mut args.cluster.auth.token;
    if token.is_none() {
        // The token's restrictions apply even if the user also has a more privileged certificate.
        *token = token::from_environment()?.filter(|token| !token.is_for_node());
    }
    let io = credentials::client_io(&args.cluster).await?;
    let flags = mountpoint::flags(&args.options);
    let cluster = ClusterOptions {
        timeout: flags.deadline(args.cluster.timeout),
        ..args.cluster.clone()
    };
    let client = connection::connect_as(io.clone(), &cluster, &purpose, args.clear_data).await?;
    credentials::spawn_renewal(
        &io,
        credentials::user_files(&args.cluster)?,
        client.namenodes_source(),
    );
    let mount = Mount::with_flags(client.clone(), &path, options, &flags)?;
    let starting = async {
        mountpoint::probe(&path).await?;
        leave_terminal(args)?;
        let metrics = metrics::mount(&mount, &client);
        args.endpoint.start(&keyring::default_dir(), metrics).await
    };
    let web = match starting.await {
        Ok(web) => web,
        Err(error) => {
            let _ = mount.unmount().await;
            return Err(error);
        }
    };
    output::ready(&format!(
        "ready: {} (process {}){}",
        path.display(),
        std::process::id(),
        http::announcement(web.as_ref())
    ));
    let outcome = tokio::select! {
        biased;
        signal = signals.next() => {
            tracing::info!(signal, "unmounting");
            mount.unmount().await
        }
        () = mount.wait() => Ok(()),
    };
    let closed = mountpoint::close(&client).await;
    outcome?;
    closed
}

/// Detaches the background process. This must follow the mount: until then, autofs blocks every process group except
/// the one that it started.
fn leave_terminal(args: &Args) -> anyhow::Result<()> {
    if args.detached {
        rustix::process::setsid().context("cannot detach from the terminal")?;
    }
    Ok(())
}

/// Starts a background mount process and waits until it is ready or has failed.
pub fn background(args: &Args, verbose: u8) -> anyhow::Result<()> {
    // Report invalid options and a stopped cluster before spawning.
    mountpoint::options(&args.options)?;
    let namenodes = discovery::namenodes(&args.cluster)?;
    let dir = std::path::absolute(&args.dir)
        .with_context(|| format!("cannot resolve mount point {}", args.dir.display()))?;
    let mut command =
        Command::new(std::env::current_exe().context("cannot locate the boomfs executable")?);
    // The child must not take itself for the mount helper.
    command.arg0("boomfs").arg("mount").arg("--detached");
    command.arg("--namenodes").arg(namenodes.join(","));
    if discovery::is_insecure(&args.cluster)? {
        command.arg("--insecure");
    } else {
        let data = std::path::absolute(&args.cluster.data)
            .context("cannot resolve the path of the data directory")?;
        command.arg("--data").arg(data);
        if let Some(token) = &args.cluster.auth.token {
            command.env(token::VARIABLE, token.to_string());
        }
    }
    command
        .arg("--timeout")
        .arg(args.cluster.timeout.as_secs_f64().to_string());
    command.args((0..verbose).map(|_| "-v"));
    if args.clear_data {
        command.arg("--clear-data");
    }
    for words in &args.options {
        command.arg("-o").arg(words);
    }
    args.endpoint.forward(&mut command)?;
    command.arg("--").arg(dir);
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
