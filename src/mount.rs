//! `boomfs mount`: mounts a cluster that runs, in this process or in one of its own.

use crate::cli::Find;
use crate::failure::Unreachable;
use crate::log::note;
use crate::signals::Signals;
use crate::{cluster, failure, http, keys, mountpoint, output, stats, token};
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
const PATIENCE: Duration = Duration::from_secs(45);

/// Arguments of `boomfs mount`.
#[derive(clap::Args, Debug)]
#[command(args_override_self = true)] // mount(8) appends its command line to the options in /etc/fstab.
pub struct Args {
    /// Where to mount; made if only its last component is missing
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    #[command(flatten)]
    find: Find,
    /// Return when it is mounted, and serve it from a process of its own
    #[arg(short, long)]
    pub background: bool,
    /// Blocks come and go in clear: all DataNodes were started with --clear-data
    #[arg(long)]
    clear_data: bool,
    /// Where the process in the background writes its log; without it, nowhere
    #[arg(long, value_name = "FILE", requires = "background")]
    log: Option<PathBuf>,
    /// Mount options, as in -o ro,sync
    #[arg(short, value_name = "OPTIONS")]
    options: Vec<String>,
    /// Show what the mount at DIR does, every second: its calls, how long they take, and what it exchanges with the cluster
    #[arg(long, conflicts_with_all = ["background", "options", "namenodes", "http"])]
    stats: bool,
    /// With --stats: one JSON object a line
    #[arg(long, requires = "stats")]
    json: bool,
    /// This is the process in the background.
    #[arg(long, hide = true)]
    detached: bool,
    #[command(flatten)]
    endpoint: http::Endpoint,
}

impl Args {
    /// A mount that is there is to say what it does.
    pub fn asks_for_stats(&self) -> bool {
        self.stats
    }

    /// Shows what it does until this process is asked to stop.
    ///
    /// # Errors
    /// Nothing of ours is mounted there.
    pub async fn show_stats(&self) -> anyhow::Result<()> {
        stats::run(&self.dir, self.json).await
    }

    /// A mount that is there is to have other options.
    pub fn is_remount(&self) -> bool {
        mountpoint::is_remount(&self.options)
    }
}

/// Gives a mount that is there other options.
///
/// # Errors
/// Nothing of ours is mounted there, or the kernel refuses.
pub fn remount(args: &Args) -> anyhow::Result<()> {
    mountpoint::options(&args.options)?;
    let flags = mountpoint::flags(&args.options);
    Ok(boomfs_fuse_mount::remount_flags(&args.dir, &flags)?)
}

/// Mounts and serves until it is unmounted or this process is asked to stop.
///
/// # Errors
/// The cluster cannot be reached, or mounting is refused.
pub async fn run(mut args: Args) -> anyhow::Result<()> {
    if !args.detached {
        return serve(&mut args).await;
    }
    // The parent listens to stdout until it is ready or has failed.
    let outcome = serve(&mut args).await;
    if let Err(error) = &outcome {
        let kind = if error.downcast_ref::<Unreachable>().is_some() {
            "unreachable"
        } else {
            "failed"
        };
        output::line(&format!("{kind} {}", failure::line(error)))?;
    }
    outcome
}

async fn serve(args: &mut Args) -> anyhow::Result<()> {
    let mut signals = Signals::install()?;
    let options = mountpoint::options(&args.options)?;
    let path = mountpoint::prepare(&args.dir)?;
    let purpose = format!("mount {}", path.display());
    let token = &mut args.find.entry.token;
    if token.is_none() {
        // What it is to be a mount for counts, whatever else this person may do.
        *token = token::given()?.filter(|token| !token.is_for_node());
    }
    let io = keys::person(&args.find).await?;
    let client = cluster::connect_as(io.clone(), &args.find, &purpose, args.clear_data).await?;
    let namenodes = cluster::find(&args.find)?;
    keys::keep_good(&io, keys::files(&args.find)?, namenodes);
    let flags = mountpoint::flags(&args.options);
    let mount = Mount::with_flags(client.clone(), &path, options, &flags)?;
    let starting = async {
        mountpoint::look(&path).await?;
        leave_terminal(args)?;
        let metrics = http::metrics::mount(&mount, &client);
        args.endpoint.start(&keyring::folder(), metrics).await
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
    let closed = client.close().await;
    outcome?;
    Ok(closed?)
}

/// Takes a process in the background out of its session. Not before it has mounted: where autofs waits at the place, it lets
/// nobody through until then but the process group that was started to mount.
fn leave_terminal(args: &Args) -> anyhow::Result<()> {
    if args.detached {
        rustix::process::setsid().context("cannot leave the session of the terminal")?;
    }
    Ok(())
}

/// Starts a process that mounts, and waits until it has. `verbose`: how much it says in its log.
///
/// # Errors
/// What the process said, or that it ended or hangs without a word.
pub fn background(args: &Args, verbose: u8) -> anyhow::Result<()> {
    // Wrong words and a cluster that does not run are said by this process.
    mountpoint::options(&args.options)?;
    let namenodes = cluster::find(&args.find)?;
    let dir = std::path::absolute(&args.dir)
        .with_context(|| format!("cannot use {}", args.dir.display()))?;
    let mut command =
        Command::new(std::env::current_exe().context("cannot find this program's own file")?);
    // Also where this one is called `mount.boomfs`.
    command.arg0("boomfs").arg("mount").arg("--detached");
    command.arg("--namenodes").arg(namenodes.join(","));
    if cluster::is_open(&args.find)? {
        command.arg("--insecure");
    } else {
        let data = std::path::absolute(&args.find.data).context("cannot find the data folder")?;
        command.arg("--data").arg(data);
        if let Some(token) = &args.find.entry.token {
            command.env(token::VARIABLE, token.to_string());
        }
    }
    command
        .arg("--timeout")
        .arg(args.find.timeout.as_secs_f64().to_string());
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
        .context("cannot start a process for the mount")?;
    let stdout = child
        .stdout
        .take()
        .ok_or_else(|| anyhow!("the process for the mount has no output"))?;
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        for line in BufReader::new(stdout).lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    match lines.recv_timeout(args.find.timeout + PATIENCE) {
        Ok(line) => {
            told(&line)?;
            if args.endpoint.is_on()
                && let Ok(announcement) = lines.recv_timeout(PATIENCE)
            {
                output::ready(&announcement);
            }
            Ok(())
        }
        Err(mpsc::RecvTimeoutError::Disconnected) => {
            let status = child
                .wait()
                .context("cannot wait for the process of the mount")?;
            bail!(
                "the process for {} ended without a word ({status}); run it without --background to see why",
                args.dir.display()
            );
        }
        Err(mpsc::RecvTimeoutError::Timeout) => {
            let _ = child.kill();
            bail!(
                "mounting {} takes too long and was given up",
                args.dir.display()
            );
        }
    }
}

/// What the process in the background said first.
fn told(line: &str) -> anyhow::Result<()> {
    match line.split_once(' ') {
        Some(("ready:", _)) => {
            output::ready(line);
            Ok(())
        }
        Some(("unreachable", why)) => Err(Unreachable(why.to_owned()).into()),
        Some(("failed", why)) => bail!("{why}"),
        _ => bail!("the process for the mount said something unexpected: {line}"),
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
    fn what_the_background_says_becomes_an_outcome() {
        assert!(told("ready: /mnt/x (process 7)").is_ok());
        assert_eq!(
            told("failed cannot mount").unwrap_err().to_string(),
            "cannot mount"
        );
        assert!(
            told("unreachable no NameNode")
                .unwrap_err()
                .is::<Unreachable>()
        );
        assert!(told("hello").is_err());
    }
}
