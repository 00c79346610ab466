//! Being asked to stop: Ctrl-C, SIGTERM, SIGHUP.

use anyhow::Context;
use std::time::{Duration, Instant};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Signals this close together are one request, delivered for example by both a service manager and sudo.
const DUPLICATE: Duration = Duration::from_secs(1);

/// The signals that ask a process to stop. Once installed they no longer end it by themselves.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None`: this process is to outlive its terminal.
    hangup: Option<Signal>,
    /// When the first signal arrived.
    first: Option<Instant>,
}

impl Signals {
    /// Takes the signals over, but for a SIGHUP that is ignored: so `nohup` has it.
    ///
    /// # Errors
    /// The operating system refuses.
    pub fn install() -> anyhow::Result<Signals> {
        let take = |kind| signal(kind).context("cannot take signals over");
        // With a handler, which stays installed, a log that reaches RLIMIT_FSIZE gets EFBIG and the process survives.
        drop(take(SignalKind::from_raw(
            rustix::process::Signal::XFSZ.as_raw(),
        ))?);
        let hangup = (!ignores_hangup()).then(|| take(SignalKind::hangup()));
        Ok(Signals {
            interrupt: take(SignalKind::interrupt())?,
            terminate: take(SignalKind::terminate())?,
            hangup: hangup.transpose()?,
            first: None,
        })
    }

    /// Waits for the next one; gives its name.
    pub async fn next(&mut self) -> &'static str {
        let Signals {
            interrupt,
            terminate,
            hangup,
            first,
        } = self;
        let hung_up = async {
            match hangup {
                Some(hangup) => hangup.recv().await,
                None => std::future::pending().await,
            }
        };
        let name = tokio::select! {
            biased;
            _ = interrupt.recv() => "SIGINT",
            _ = terminate.recv() => "SIGTERM",
            _ = hung_up => "SIGHUP",
        };
        first.get_or_insert_with(Instant::now);
        name
    }

    /// Waits for a deliberate second request to stop. SIGHUP never counts: it follows SIGTERM in a system shutdown.
    pub async fn repeated(&mut self) -> &'static str {
        loop {
            let name = self.next().await;
            if name != "SIGHUP" && self.first.is_some_and(|first| first.elapsed() >= DUPLICATE) {
                return name;
            }
        }
    }
}

/// Whether this process ignores SIGHUP, as whoever started it wanted.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok());
    // A bit for each signal; SIGHUP is the first.
    ignored.is_some_and(|bits| bits & 1 == 1)
}
