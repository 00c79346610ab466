//! Everything that is written to stderr, or to the system log in its place.
//!
//! **Invariant:** a message that cannot be written is dropped. It never ends the process, as `eprintln!` would, and
//! a reader that has stalled never blocks a server.

use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{OnceLock, mpsc};
use std::time::Duration;
use tracing_subscriber::EnvFilter;

/// Messages that a server buffers while stderr blocks.
const BACKLOG: usize = 16_384;
/// How long [`flush`] waits for stderr.
const FLUSH_DEADLINE: Duration = Duration::from_secs(2);

/// The queue of the writer thread, in servers.
static QUEUE: OnceLock<mpsc::SyncSender<Item>> = OnceLock::new();
/// What precedes each message in the system log, if that is used.
static SYSTEM_LOG_TAG: OnceLock<String> = OnceLock::new();
/// Messages dropped since the last report.
static DROPPED: AtomicU64 = AtomicU64::new(0);

enum Item {
    Message(Vec<u8>),
    Flush(mpsc::Sender<()>),
}

/// Writes a line to stderr regardless of the log level. Takes the arguments of `format!`.
macro_rules! note {
    ($($format:tt)*) => {
        $crate::log::line(format!($($format)*))
    };
}
pub(crate) use note;

/// The implementation of [`note!`].
pub(crate) fn line(text: String) {
    queue_line(text);
    flush();
}

/// Like [`note!`], but a server does not wait until the line is written.
pub(crate) fn queue_line(text: String) {
    submit((text + "\n").as_bytes());
}

/// Sends all messages to the system log, as being about `subject`. Must precede [`start`].
pub(crate) fn use_system_log(subject: &Path) {
    let pid = std::process::id();
    SYSTEM_LOG_TAG.get_or_init(|| format!("boomfs[{pid}]: {}", subject.display()));
}

/// Starts the log.
pub(crate) fn start(verbose: u8) {
    let level = match verbose {
        0 => "warn",
        1 => "info",
        2 => "debug",
        _ => "trace",
    };
    let filter = match std::env::var("BOOMFS_LOG") {
        Ok(text) if !text.trim().is_empty() => {
            EnvFilter::try_new(text.trim()).unwrap_or_else(|why| {
                note!("boomfs: BOOMFS_LOG: {why}; logging at {level}");
                EnvFilter::new(level)
            })
        }
        _ => EnvFilter::new(level),
    };
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_target(verbose > 0)
        .log_internal_errors(false)
        .with_writer(|| Stderr);
    match SYSTEM_LOG_TAG.get() {
        Some(_) => log.without_time().init(),
        None => log.init(),
    }
}

/// Moves writing to a separate thread. For servers: other commands wait for a slow reader, such as a pager.
pub(crate) fn write_in_background() {
    let (queue, items) = mpsc::sync_channel(BACKLOG);
    let writer = move || {
        for item in items {
            match item {
                Item::Message(bytes) => write(&bytes),
                Item::Flush(done) => drop(done),
            }
        }
    };
    let thread = std::thread::Builder::new().name("boomfs-log".into());
    if thread.spawn(writer).is_ok() {
        QUEUE.get_or_init(|| queue);
    }
}

/// Waits briefly for buffered messages to be written.
pub(crate) fn flush() {
    let (done, written) = mpsc::channel();
    if QUEUE
        .get()
        .is_some_and(|queue| queue.try_send(Item::Flush(done)).is_ok())
    {
        let _ = written.recv_timeout(FLUSH_DEADLINE);
    }
}

fn submit(bytes: &[u8]) {
    let Some(queue) = QUEUE.get() else {
        return write(bytes);
    };
    if queue.try_send(Item::Message(bytes.to_vec())).is_err() {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

fn write(bytes: &[u8]) {
    let mut stderr = io::stderr().lock();
    let mut emit = |bytes: &[u8]| match SYSTEM_LOG_TAG.get() {
        Some(tag) => send_to_system_log(&system_log_record(tag, bytes)),
        None => stderr.write_all(bytes),
    };
    let dropped = DROPPED.load(Ordering::Relaxed);
    if dropped > 0 {
        // The leading newline ends a message that was written in part.
        let report = format!(
            "\nboomfs: {dropped} log messages were dropped because the log was not writable\n"
        );
        if emit(report.as_bytes()).is_ok() {
            DROPPED.fetch_sub(dropped, Ordering::Relaxed);
        }
    }
    if emit(bytes).is_err() {
        DROPPED.fetch_add(1, Ordering::Relaxed);
    }
}

/// Formats a message as syslog(3) does, for the facility `daemon`. The receiver adds the time.
fn system_log_record(tag: &str, message: &[u8]) -> String {
    const DAEMON: u8 = 3 << 3;
    let message = String::from_utf8_lossy(message);
    let message = message.trim();
    let (severity, text) = match message.split_once(' ') {
        Some(("ERROR" | "boomfs:", text)) => (3, text),
        Some(("WARN", text)) => (4, text),
        Some(("INFO", text)) => (6, text),
        Some(("DEBUG" | "TRACE", text)) => (7, text),
        _ => (5, message),
    };
    format!("<{}>{tag}: {text}", DAEMON | severity)
}

/// Each message has its own socket, so a restart of the receiver needs no handling.
fn send_to_system_log(record: &str) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(FLUSH_DEADLINE))?;
    socket.send_to(record.as_bytes(), "/dev/log").map(drop)
}

/// The writer for `tracing`, which passes one whole message per call.
struct Stderr;

impl Write for Stderr {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        submit(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
