//! The options of `boomfs mount`, and how its processes pass them on.
//!
//! **Invariant:** a supervisor starts workers of later releases, so the flags that it passes keep working.

use crate::discovery;
use crate::host::mountpoint;
use crate::http;
use crate::options::{ClusterOptions, token};
use anyhow::Context;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

#[derive(clap::Args, Clone, Debug)]
#[command(args_override_self = true)] // mount(8) appends its command line to the options in /etc/fstab.
pub(crate) struct Args {
    /// Mount point; created if missing, but its parent must exist
    #[arg(value_name = "DIR")]
    pub(super) dir: PathBuf,
    #[command(flatten)]
    pub(super) cluster: ClusterOptions,
    /// Run in the background, and return once the filesystem is mounted
    #[arg(short, long)]
    pub background: bool,
    /// Transfer block data unencrypted; all DataNodes must run with this option too
    #[arg(long)]
    pub(super) plaintext_data: bool,
    /// Log file of the background process [default: the system log]
    #[arg(long, value_name = "FILE", requires = "background")]
    pub(super) log: Option<PathBuf>,
    /// Comma-separated mount options, such as ro,sync; see docs/operating/OPERATIONS.md
    #[arg(short, value_name = "OPTIONS")]
    pub(super) options: Vec<String>,
    /// Show request counts, latencies and cluster traffic of the existing mount at DIR, every second
    #[arg(long, conflicts_with_all = ["background", "options", "namenodes", "http"])]
    pub stats: bool,
    /// With --stats, print one JSON object per line
    #[arg(long, requires = "stats")]
    pub(super) json: bool,
    /// Switch the existing mount at DIR to the installed binary, without unmounting it
    #[arg(long, conflicts_with_all = ["background", "options", "namenodes", "http", "stats"])]
    pub restart: bool,
    /// Marks a process that serves the mount of its parent.
    #[arg(long, hide = true)]
    pub worker: bool,
    /// Sends the log to the system log.
    #[arg(long, hide = true)]
    syslog: bool,
    /// The path that the parent of a --detached process was started from.
    #[arg(long, hide = true)]
    pub(super) program: Option<PathBuf>,
    /// Marks the child process of --background.
    #[arg(long, hide = true)]
    pub(super) detached: bool,
    /// With --background, prints nothing on success unless -v is given, as a mount helper must.
    #[arg(long, hide = true)]
    pub(super) quiet: bool,
    #[command(flatten)]
    pub(super) endpoint: http::Endpoint,
}

impl Args {
    /// Whether the options include `remount`.
    pub(crate) fn is_remount(&self) -> bool {
        mountpoint::is_remount(&self.options)
    }

    /// The mount point, if this process writes to the system log.
    pub(crate) fn system_log_subject(&self) -> Option<&Path> {
        self.syslog.then_some(self.dir.as_path())
    }

    /// The same options for a child process, which needs neither the working directory nor a configuration file.
    pub(super) fn resolve(&self) -> anyhow::Result<Args> {
        let mut args = self.clone();
        args.cluster.namenodes = discovery::namenodes(&self.cluster)?;
        args.cluster.auth.insecure = discovery::is_insecure(&self.cluster)?;
        args.cluster.data = std::path::absolute(&self.cluster.data)
            .context("cannot resolve the path of the data directory")?;
        args.dir = std::path::absolute(&self.dir)
            .with_context(|| format!("cannot resolve mount point {}", self.dir.display()))?;
        args.syslog |= self.background && self.log.is_none();
        Ok(args)
    }

    /// A `boomfs mount` with these options, which must be resolved. More flags may follow.
    pub(super) fn command(&self, program: &Path, verbose: u8) -> anyhow::Result<Command> {
        let cluster = &self.cluster;
        let mut command = Command::new(program);
        // The child must not take itself for the mount helper.
        command.arg0("boomfs").arg("mount").arg(&self.dir);
        command.arg("--namenodes").arg(cluster.namenodes.join(","));
        if cluster.auth.insecure {
            command.arg("--insecure");
        } else {
            command.arg("--data").arg(&cluster.data);
            if let Some(token) = &cluster.auth.token {
                anyhow::ensure!(
                    !token.is_for_node(),
                    "the token is for a {}, not a client; create a client token with `boomfs token mount`",
                    token.role
                );
                command.env(token::VARIABLE, token.to_string());
            }
        }
        command.args(
            cluster
                .partition
                .iter()
                .map(|path| format!("--partition={path}")),
        );
        command
            .arg("--timeout")
            .arg(cluster.timeout.as_secs_f64().to_string());
        command.args((0..verbose).map(|_| "-v"));
        command.args(self.plaintext_data.then_some("--plaintext-data"));
        command.args(self.syslog.then_some("--syslog"));
        for words in &self.options {
            command.arg("-o").arg(words);
        }
        self.endpoint.forward(&mut command)?;
        Ok(command)
    }
}
