//! The messages between a supervisor and its worker: JSON, over a socket that is the worker's standard input.
//!
//! ```text
//! supervisor   Start     Connect     Device     Serve      HandOver or Unmount
//! worker          Checked   Connected   Prepared   Ready      HandedOver or Exit
//! ```
//!
//! **Invariant:** a supervisor starts workers of later releases, so messages keep their form. Unknown ones are skipped.

use crate::errors;
use boomfs_fuse_mount::Terms;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use tokio::io::Interest;
use tokio::net::UnixDatagram;

const MAX_MESSAGE: usize = 64 << 10;

/// From the supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    /// Comes with the log of the kernel's names. The previous worker may still be running.
    Start {
        /// The directory of the journal, which all workers of one supervisor share.
        journal: std::path::PathBuf,
        /// `None` for the first worker, which connects before there is a mount.
        terms: Option<Terms>,
    },
    /// No other worker runs any more.
    Connect,
    /// Comes with the FUSE device, which the worker must not read yet.
    Device(Terms),
    Serve,
    /// Exit, and leave the mount to a successor.
    HandOver,
    Unmount,
}

/// From the worker.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Report {
    /// The worker can run with its options and terms.
    Checked {
        /// Its number in `/proc`, which may belong to another PID namespace.
        proc_pid: Option<u32>,
    },
    Connected,
    Prepared {
        init_reply: Vec<u8>,
    },
    Ready {
        /// The lines that follow `ready`.
        announcement: String,
        http_port: Option<String>,
    },
    /// The NameNodes that a successor should try.
    NameNodes(Vec<String>),
    Panicked {
        request: Option<u64>,
    },
    HandedOver,
    /// The worker cannot hand over, and still serves.
    Refused(String),
    /// The mount has ended, or the worker could not start.
    Exit(Option<Failure>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    code: u8,
    message: String,
}

impl Failure {
    pub(crate) fn of(error: &anyhow::Error) -> Failure {
        Failure {
            code: errors::code(error),
            message: errors::line(error),
        }
    }

    pub(crate) fn into_error(self) -> anyhow::Error {
        errors::with_code(self.code, self.message)
    }
}

/// The socket has the type `SOCK_SEQPACKET`, for which tokio has no wrapper of its own.
pub(crate) struct Channel(UnixDatagram);

impl Channel {
    /// The supervisor's end, and the socket for [`Channel::new`] in the worker.
    pub(crate) fn pair() -> io::Result<(Channel, OwnedFd)> {
        let (family, kind) = (AddressFamily::UNIX, SocketType::SEQPACKET);
        let (ours, theirs) = socketpair(family, kind, SocketFlags::CLOEXEC, None)?;
        Ok((Channel::new(ours)?, theirs))
    }

    pub(crate) fn new(socket: OwnedFd) -> io::Result<Channel> {
        rustix::io::ioctl_fionbio(&socket, true)?;
        UnixDatagram::from_std(socket.into()).map(Channel)
    }

    /// Never blocks. It fails if the peer is gone, which [`Channel::receive`] shows too.
    pub(crate) fn send(&self, message: &impl Serialize, file: Option<BorrowedFd<'_>>) {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        if file.is_some() {
            ancillary.push(SendAncillaryMessage::ScmRights(file.as_slice()));
        }
        let bytes = serde_json::to_vec(message).unwrap_or_default();
        let how = SendFlags::DONTWAIT | SendFlags::NOSIGNAL;
        if let Err(why) = sendmsg(&self.0, &[IoSlice::new(&bytes)], &mut ancillary, how) {
            tracing::debug!("cannot reach the other process of the mount: {why}");
        }
    }

    /// The next message, or `None` at the end. Cancelling this loses nothing.
    pub(crate) async fn receive<T: DeserializeOwned>(&self) -> Option<(T, Option<OwnedFd>)> {
        loop {
            match self.0.async_io(Interest::READABLE, || read(&self.0)).await {
                Ok((bytes, _)) if bytes.is_empty() => return None,
                Ok((bytes, file)) => match serde_json::from_slice(&bytes) {
                    Ok(message) => return Some((message, file)),
                    Err(why) => tracing::debug!("skipping a message of another release: {why}"),
                },
                // The peer has left something unread. Its own last messages follow.
                Err(why) if why.kind() == io::ErrorKind::ConnectionReset => {}
                Err(_) => return None,
            }
        }
    }
}

fn read(socket: &UnixDatagram) -> io::Result<(Vec<u8>, Option<OwnedFd>)> {
    let mut bytes = vec![0; MAX_MESSAGE];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let how = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    let length = recvmsg(
        socket,
        &mut [IoSliceMut::new(&mut bytes)],
        &mut ancillary,
        how,
    )?
    .bytes;
    bytes.truncate(length);
    let file = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    Ok((bytes, file))
}
