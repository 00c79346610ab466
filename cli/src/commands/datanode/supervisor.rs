//! The service for several disks: one DataNode process for each, which is restarted when it exits.
//!
//! **Invariant:** after its start, the supervisor does not touch the disks, so one that hangs cannot stop it.

use super::disk;
use super::server::Run;
use crate::errors::usage;
use crate::host::Signals;
use crate::log::note;
use crate::options::{self, AuthOptions, token};
use crate::{http, output};
use anyhow::{Context, bail, ensure};
use boomfs_io::address;
use std::ffi::{OsStr, OsString};
use std::io::{BufRead, BufReader, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

const POLL: Duration = Duration::from_millis(100);
/// The first and the longest pause before a restart.
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// How long the service waits for its other disks once one is ready.
const STRAGGLERS: Duration = Duration::from_secs(10);
/// Longer than a DataNode's own limit for a clean stop.
const STOP: Duration = Duration::from_secs(35);

struct Disk {
    data: PathBuf,
    /// Added to the ports.
    slot: u16,
    process: Option<Child>,
    is_ready: Arc<AtomicBool>,
    has_exited: bool,
    /// It was removed from the configuration, and its process is stopping.
    is_removed: bool,
    pause: Duration,
    /// The last start, or the next one while there is no process.
    start: Instant,
}

struct Supervisor<'a> {
    program: PathBuf,
    args: Run,
    endpoint: &'a http::Endpoint,
    disks: Vec<Disk>,
}

pub(crate) fn list_disks(args: &Run) -> anyhow::Result<()> {
    args.data
        .iter()
        .try_for_each(|data| output::raw(&[data.as_os_str().as_bytes(), &[0]].concat()))
}

pub(crate) async fn run(args: Run, endpoint: &http::Endpoint) -> anyhow::Result<()> {
    options::check_advertised(&args.listen, args.advertise.as_deref())?;
    format_at_first_start(&args).await?;
    let mut signals = Signals::install()?;
    // Also under nohup.
    let mut hangups = signal(SignalKind::hangup()).context("cannot install signal handlers")?;
    let program = std::env::current_exe().context("cannot find the boomfs program")?;
    let directories = args.data.clone();
    let mut supervisor = Supervisor {
        program,
        args,
        endpoint,
        disks: Vec::new(),
    };
    supervisor.configure(directories)?;
    let (mut first_ready, mut is_announced) = (None, false);
    loop {
        supervisor.tend();
        let disks = &supervisor.disks;
        let ready = disks.iter().filter(|disk| disk.is_ready()).count();
        let is_settled = disks.iter().all(|disk| disk.is_ready() || disk.has_exited);
        if !is_announced && ready == 0 && is_settled {
            supervisor.stop().await;
            bail!("none of the disks has started; see the errors above");
        }
        if !is_announced
            && ready > 0
            && (is_settled || first_ready.get_or_insert_with(Instant::now).elapsed() > STRAGGLERS)
        {
            output::ready(&format!("ready: {ready} of {} disks", disks.len()));
            is_announced = true;
        }
        tokio::select! {
            biased;
            name = signals.next() => if name != "SIGHUP" {
                supervisor.stop().await;
                return Ok(());
            },
            _ = hangups.recv() => if let Err(why) = supervisor.reload() {
                note!("boomfs: the list of disks stays as it was: {why:#}");
            },
            () = tokio::time::sleep(POLL) => {}
        }
    }
}

/// The cluster accepts only an unused token here, so disks that are merely not mounted are never formatted.
async fn format_at_first_start(args: &Run) -> anyhow::Result<()> {
    let Some(token) = args
        .token
        .clone()
        .or(token::from_environment()?)
        .filter(|_| !args.insecure)
    else {
        return Ok(());
    };
    let directories = args.data.clone();
    let is_new = tokio::task::spawn_blocking(move || {
        !directories.iter().any(|data| disk::is_formatted(data))
    });
    if !matches!(tokio::time::timeout(STRAGGLERS, is_new).await, Ok(Ok(true))) {
        if args.token.is_some() {
            crate::credentials::spend_token(&args.namenodes, &token);
        }
        return Ok(());
    }
    let auth = AuthOptions {
        token: Some(token),
        insecure: false,
    };
    disk::format(&args.data, None, &args.namenodes, &auth).await
}

/// An address with a later port. Port 0 and a host without a port stay.
fn shifted(addr: &str, slot: u16) -> anyhow::Result<String> {
    let Some((port, Ok(number @ 1..))) = address::split(addr)
        .1
        .map(|port| (port, port.parse::<u16>()))
    else {
        return Ok(addr.to_owned());
    };
    let number = number
        .checked_add(slot)
        .ok_or_else(|| usage(format!("{addr}: too few ports follow for all disks")))?;
    Ok(format!(
        "{}{number}",
        addr.strip_suffix(port).unwrap_or(addr)
    ))
}

/// Logs the output of a process with the name of its directory.
fn relay(data: &Path, output: Option<impl Read + Send + 'static>, has_spoken: Arc<AtomicBool>) {
    let data = data.display().to_string();
    std::thread::spawn(move || {
        let lines = output
            .into_iter()
            .flat_map(|output| BufReader::new(output).split(b'\n'));
        for line in lines.map_while(Result::ok) {
            note!("{data}: {}", String::from_utf8_lossy(&line));
            has_spoken.store(true, Ordering::Relaxed);
        }
    });
}

impl Disk {
    fn is_ready(&self) -> bool {
        self.process.is_some() && self.is_ready.load(Ordering::Relaxed)
    }

    /// The process stops when its input ends, which also happens if the supervisor is killed.
    fn remove(&mut self) {
        self.is_removed = true;
        drop(self.process.as_mut().map(|process| process.stdin.take()));
    }

    fn launch(&mut self, command: anyhow::Result<Command>) -> anyhow::Result<()> {
        self.start = Instant::now();
        let mut process = command?.spawn().context("cannot start its process")?;
        self.is_ready = Arc::default();
        relay(&self.data, process.stdout.take(), self.is_ready.clone());
        relay(&self.data, process.stderr.take(), Arc::default());
        self.process = Some(process);
        Ok(())
    }

    fn schedule_restart(&mut self, why: &str) {
        if self.start.elapsed() > PAUSES.1 {
            self.pause = PAUSES.0;
        }
        let (data, pause) = (self.data.display(), self.pause);
        if !self.is_removed {
            note!(
                "boomfs: the DataNode of {data} is down ({why}); trying again in {pause:?}, or at SIGHUP"
            );
        }
        (self.process, self.has_exited) = (None, true);
        (self.start, self.pause) = (Instant::now() + pause, PAUSES.1.min(2 * pause));
    }
}

impl Supervisor<'_> {
    /// A disk gets the ports of its position in the list, unless a running one has them.
    fn configure(&mut self, directories: Vec<PathBuf>) -> anyhow::Result<()> {
        for (position, data) in directories.iter().enumerate() {
            if directories.iter().take(position).any(|other| other == data) {
                return Err(usage(format!(
                    "the data directory {} is listed twice",
                    data.display()
                )));
            }
        }
        for disk in &mut self.disks {
            if !directories.contains(&disk.data) {
                disk.remove();
            } else if disk.process.is_none() {
                (disk.start, disk.pause) = (Instant::now(), PAUSES.0);
            }
        }
        for (position, data) in (0..=u16::MAX).zip(directories) {
            if self
                .disks
                .iter()
                .all(|disk| disk.data != data || disk.is_removed)
            {
                let mut slots = [position].into_iter().chain(0..=u16::MAX);
                let slot = slots.find(|slot| self.disks.iter().all(|disk| disk.slot != *slot));
                self.disks.push(Disk {
                    data,
                    slot: slot.unwrap_or(position),
                    process: None,
                    is_ready: Arc::default(),
                    has_exited: false,
                    is_removed: false,
                    pause: PAUSES.0,
                    start: Instant::now(),
                });
            }
        }
        Ok(())
    }

    /// Another process parses the command line and the configuration, exactly as a restart would.
    fn reload(&mut self) -> anyhow::Result<()> {
        let mut listing = Command::new(&self.program);
        listing
            .args(std::env::args_os().skip(1))
            .arg("--list-disks")
            .stderr(Stdio::inherit());
        let listed = listing.output().context("cannot read the configuration")?;
        ensure!(listed.status.success(), "the configuration is invalid");
        let names = listed
            .stdout
            .split(|byte| *byte == 0)
            .filter(|name| !name.is_empty());
        self.configure(names.map(|name| OsStr::from_bytes(name).into()).collect())
    }

    /// Collects the processes that have exited, and starts those that are due.
    fn tend(&mut self) {
        let mut disks = std::mem::take(&mut self.disks);
        for disk in &mut disks {
            match disk.process.as_mut().map(Child::try_wait) {
                Some(Ok(Some(status))) => disk.schedule_restart(&status.to_string()),
                None if !disk.is_removed && disk.start <= Instant::now() => {
                    if let Err(why) = disk.launch(self.command(disk)) {
                        disk.schedule_restart(&format!("{why:#}"));
                    }
                }
                _ => {}
            }
        }
        disks.retain(|disk| !disk.is_removed || disk.process.is_some());
        self.disks = disks;
    }

    fn command(&self, disk: &Disk) -> anyhow::Result<Command> {
        let args = &self.args;
        let address = |addr: Option<&str>| addr.map(|addr| shifted(addr, disk.slot)).transpose();
        let options = [
            ("listen", address(Some(&args.listen))?),
            ("advertise", address(args.advertise.as_deref())?),
            ("http", address(self.endpoint.address())?),
            ("host", args.host.clone()),
            ("rack", Some(args.rack.clone())),
            ("class", args.class.clone()),
            ("capacity", args.capacity.map(|bytes| bytes.to_string())),
            ("scrub-rate", Some(args.scrub_rate.to_string())),
            ("copy-rate", Some(args.copy_rate.to_string())),
            ("namenodes", Some(args.namenodes.join(","))),
        ];
        let mut command = Command::new(&self.program);
        command.args(["datanode", "--supervised"]);
        command.args(
            options
                .into_iter()
                .filter_map(|(name, value)| Some(format!("--{name}={}", value?))),
        );
        for (name, path) in self.endpoint.files().chain([("data", disk.data.as_path())]) {
            let mut option = OsString::from(format!("--{name}="));
            option.push(std::path::absolute(path)?);
            command.arg(option);
        }
        command.args(args.plaintext_data.then_some("--plaintext-data"));
        command.args(args.insecure.then_some("--insecure"));
        command
            .env_remove("NOTIFY_SOCKET")
            .env_remove(token::VARIABLE);
        // A terminal's signals are for the supervisor.
        command
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        Ok(command)
    }

    async fn stop(&mut self) {
        self.disks.iter_mut().for_each(Disk::remove);
        let began = Instant::now();
        while !self.disks.is_empty() && began.elapsed() < STOP {
            tokio::time::sleep(POLL).await;
            self.tend();
        }
        for disk in &mut self.disks {
            note!(
                "boomfs: the DataNode of {} did not stop, and is killed; check its disk",
                disk.data.display()
            );
            drop(disk.process.as_mut().map(Child::kill));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::shifted;

    #[test]
    fn each_disk_gets_a_later_port() {
        let addresses =
            ["dn1:8021", "[::1]:8021", "dn1:0", "dn1"].map(|addr| shifted(addr, 2).unwrap());
        assert_eq!(addresses, ["dn1:8023", "[::1]:8023", "dn1:0", "dn1"]);
        assert!(shifted("dn1:65535", 1).is_err());
    }
}
