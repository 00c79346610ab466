//! `boomfs mount --restart`, and the socket on which a supervisor receives it.
//!
//! The socket is abstract, so a crash leaves nothing behind, and it is named after the mount's device number. A
//! connection is the request, and one line the answer. Each side checks the other's UID.

use crate::errors::{self, Unreachable};
use anyhow::{Context, anyhow, bail, ensure};
use rustix::net::sockopt::socket_peercred;
use rustix::net::{RecvFlags, SendFlags};
use std::io::{self, ErrorKind, Read};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

/// How much longer than its `--timeout` the command waits, for the checks and the old worker.
const GRACE: Duration = Duration::from_secs(45);
/// The supervisor of an earlier mount can hold the name. Both sides try again at this interval.
const RETRY: Duration = Duration::from_millis(100);
const RETRY_DEADLINE: Duration = Duration::from_secs(2);

fn address(device: &str) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("boomfs-mount/{device}"))
}

/// Restarts the mount at `dir`, and waits until the new worker serves.
pub(crate) fn request(dir: &Path, timeout: Duration) -> anyhow::Result<()> {
    let (device, owner) = boomfs_fuse_mount::identify(dir)?;
    let began = Instant::now();
    let outcome = loop {
        match ask(&device, owner, timeout.saturating_add(GRACE)) {
            Ok(false) if began.elapsed() < RETRY_DEADLINE => std::thread::sleep(RETRY),
            Ok(false) => {
                break Err(anyhow!(
                    "it has no supervisor in this network namespace; a dead mount, that of `boomfs up` and one of a release before 0.4.0 must be mounted again"
                ));
            }
            answered => break answered.map(drop),
        }
    };
    outcome.with_context(|| format!("cannot restart the mount at {}", dir.display()))
}

/// False if no supervisor has answered.
fn ask(device: &str, owner: u32, timeout: Duration) -> anyhow::Result<bool> {
    let Ok(mut stream) = UnixStream::connect_addr(&address(device)?) else {
        return Ok(false);
    };
    let uid = socket_peercred(&stream)?.uid.as_raw();
    ensure!(
        uid == owner,
        "its socket is held by user {uid}, not by its owner {owner}"
    );
    stream.set_read_timeout(Some(timeout))?;
    let mut answer = String::new();
    match stream.read_to_string(&mut answer) {
        Err(why) if why.kind() == ErrorKind::WouldBlock => bail!(Unreachable(format!(
            "no new worker serves it after {} s; see the mount's log",
            timeout.as_secs()
        ))),
        _ => match answer.trim_end() {
            "" => Ok(false),
            "ok" => Ok(true),
            other => bail!("{}", other.strip_prefix("failed ").unwrap_or(other)),
        },
    }
}

/// A `boomfs mount --restart` that waits for its answer.
pub(crate) struct Requester(tokio::net::UnixStream);

impl Requester {
    pub(crate) fn answer(self, outcome: Result<(), &anyhow::Error>) {
        let line = match outcome {
            Ok(()) => "ok\n".to_owned(),
            Err(error) => format!("failed {}\n", errors::line(error)),
        };
        // It may have given up.
        let _ = rustix::net::send(
            &self.0,
            line.as_bytes(),
            SendFlags::DONTWAIT | SendFlags::NOSIGNAL,
        );
    }

    fn is_allowed(&self) -> bool {
        socket_peercred(&self.0)
            .is_ok_and(|peer| peer.uid.is_root() || peer.uid == rustix::process::geteuid())
    }

    fn has_left(&self) -> bool {
        matches!(
            rustix::net::recv(&self.0, &mut [0_u8; 1], RecvFlags::DONTWAIT),
            Ok((0, _))
        )
    }
}

/// The supervisor's socket.
pub(crate) struct Requests {
    /// `None` if there is nothing to listen for.
    device: Option<String>,
    listener: Option<tokio::net::UnixListener>,
}

impl Requests {
    pub(crate) fn new(device: Option<&str>) -> Requests {
        Requests {
            device: device.map(str::to_owned),
            listener: None,
        }
    }

    /// Leaves the name to a later mount that has the same device number.
    pub(crate) fn close(&mut self) {
        *self = Requests::new(None);
    }

    /// The next request of root or the mount's owner. Cancelling this loses nothing.
    pub(crate) async fn next(&mut self) -> Requester {
        let Some(device) = &self.device else {
            return std::future::pending().await;
        };
        loop {
            if self.listener.is_none() {
                self.listener = listen(device).ok();
            }
            let accepted = match &self.listener {
                Some(listener) => listener.accept().await.ok(),
                None => None,
            };
            match accepted.map(|(stream, _)| Requester(stream)) {
                None => tokio::time::sleep(RETRY).await,
                Some(requester) if !requester.is_allowed() => {
                    requester.answer(Err(&anyhow!("only root and the mount's owner may do that")));
                }
                Some(requester) if requester.has_left() => {}
                Some(requester) => return requester,
            }
        }
    }
}

fn listen(device: &str) -> io::Result<tokio::net::UnixListener> {
    let listener = UnixListener::bind_addr(&address(device)?)?;
    listener.set_nonblocking(true)?;
    tokio::net::UnixListener::from_std(listener)
}
