//! Termination signals: SIGINT, SIGTERM and SIGHUP.

use anyhow::Context;
use std::time::{Duration, Instant};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Signals this close together are one request, delivered for example by both a service manager and sudo.
const DUPLICATE: Duration = Duration::from_secs(1);

/// Handlers for the termination signals. Once installed, the signals no longer kill the process.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if SIGHUP was ignored at startup.
    hangup: Option<Signal>,
    /// When the first signal arrived.
    first: Option<Instant>,
}

impl Signals {
    /// Installs the handlers. An ignored SIGHUP, as under `nohup`, stays ignored.
    pub(crate) fn install() -> anyhow::Result<Signals> {
        let take = |kind| signal(kind).context("cannot install signal handlers");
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

    /// Waits for a signal and returns its name.
    pub(crate) async fn next(&mut self) -> &'static str {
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
    pub(crate) async fn repeated(&mut self) -> &'static str {
        loop {
            let name = self.next().await;
            if name != "SIGHUP" && self.first.is_some_and(|first| first.elapsed() >= DUPLICATE) {
                return name;
            }
        }
    }
}

/// Whether this process inherited an ignored SIGHUP.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = ignored.and_then(|bits| u64::from_str_radix(bits.trim(), 16).ok());
    // A bit for each signal; SIGHUP is the first.
    ignored.is_some_and(|bits| bits & 1 == 1)
}
