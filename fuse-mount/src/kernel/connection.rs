//! The supervisor's side of a FUSE connection, which outlives the workers that serve it.
//!
//! A request that a dead worker has read stays in the kernel, and its caller cannot be killed. A resend puts it back in
//! the queue, where it waits for the next worker.
//!
//! **Invariant:** the supervisor makes no request to its own mount, which only it can bring back to life.

use crate::Error;
use crate::kernel::abi::{self, Header, Init, InitReply, RESENT};
use crate::kernel::watchdog::Watchdog;
use crate::mounting::attach::{self, Placement};
use crate::mounting::flags::Flags;
use crate::mounting::options::Options;
use crate::mounting::preflight;
use crate::mounting::unmount;
use crate::procfs;
use fuser::InitFlags;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::path::{Path, PathBuf};

/// If this variable is set, the kernel is taken to be older than Linux 6.9. For tests.
const NO_RESEND: &str = "BOOMFS_TEST_NO_RESEND";

/// What a worker must know about a connection.
///
/// Workers of later releases receive this as JSON, so its fields must stay.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Terms {
    pub(crate) placement: Placement,
    pub(crate) init: Init,
    /// `None` until the first worker has chosen among the capabilities.
    pub(crate) reply: Option<InitReply>,
}

impl Terms {
    /// Whether the kernel can repeat unanswered requests.
    pub fn can_resend(&self) -> bool {
        self.init.offers(InitFlags::FUSE_HAS_RESEND)
    }
}

/// A mount that other processes serve. Dropping it aborts the connection, and leaves a dead mount.
pub struct Connection {
    device: File,
    path: PathBuf,
    terms: Terms,
    watchdog: Option<Watchdog>,
    /// The requests that may have crashed a worker once, without [`RESENT`].
    suspects: HashSet<u64>,
}

impl Connection {
    /// Checks the mount point and mounts. The calling thread must live as long as the connection.
    ///
    /// # Errors
    /// Those of [`crate::check_mountpoint`], [`Error::Dead`] and [`Error::Refused`].
    pub fn mount(mountpoint: &Path, options: &Options, flags: &Flags) -> Result<Connection, Error> {
        let path = preflight::check(mountpoint)?;
        let (device, placement) = attach::attach(&path, options, flags)?;
        let mut init = Init::read(&device).map_err(|why| attach::refused(&path, why))?;
        if std::env::var_os(NO_RESEND).is_some() {
            init = init.without(InitFlags::FUSE_HAS_RESEND);
        }
        let watchdog = placement.device.as_deref().and_then(|device| {
            Watchdog::start(device)
                .inspect_err(|error| tracing::debug!(%error, "cannot start the watchdog"))
                .ok()
        });
        Ok(Connection {
            device,
            path,
            terms: Terms {
                placement,
                init,
                reply: None,
            },
            watchdog,
            suspects: HashSet::new(),
        })
    }

    /// The terms for the next worker.
    pub fn terms(&self) -> &Terms {
        &self.terms
    }

    /// The mount's device number, as [`crate::identify`] returns it.
    pub fn device_number(&self) -> Option<&str> {
        self.terms.placement.device.as_deref()
    }

    /// Answers INIT with the first worker's reply, which binds all later ones.
    ///
    /// # Errors
    /// [`Error::Refused`].
    pub fn initialize(&mut self, reply: Vec<u8>, options: &Options) -> Result<(), Error> {
        let written = self.device.write_all(&reply);
        written.map_err(|why| attach::refused(&self.path, why))?;
        self.terms.reply = Some(InitReply(reply));
        attach::raise_readahead(&self.terms.placement, options.readahead_kb);
        Ok(())
    }

    /// Whether the filesystem was unmounted everywhere, or the connection aborted.
    pub fn has_ended(&self) -> bool {
        let mut device = [PollFd::new(self.device.as_fd(), PollFlags::empty())];
        poll(&mut device, PollTimeout::ZERO).is_ok_and(|ready| ready > 0)
    }

    /// Queues the unanswered requests again. No worker may be reading.
    ///
    /// # Errors
    /// The kernel cannot do that.
    pub fn resend(&self) -> io::Result<()> {
        if !self.terms.can_resend() {
            return Err(io::Error::other(
                "a kernel before Linux 6.9 cannot repeat its requests",
            ));
        }
        // An ended connection has no requests.
        abi::resend(&self.device).or_else(|why| self.has_ended().then_some(()).ok_or(why))
    }

    /// Like [`Connection::resend`], after a panic or a crash. A request that was involved in one before gets EIO. If the
    /// `culprit` is unknown, all unanswered requests count.
    ///
    /// # Errors
    /// As [`Connection::resend`].
    pub fn resend_after_crash(&mut self, culprit: Option<u64>) -> io::Result<()> {
        let involved = match culprit {
            Some(id) => vec![id],
            None => {
                self.resend()?;
                let ids = self.take_queued().into_iter().map(|request| request.id);
                ids.filter(|id| id & RESENT != 0).collect()
            }
        };
        let earlier = match culprit {
            Some(_) => self.suspects.clone(),
            None => std::mem::take(&mut self.suspects),
        };
        for id in involved {
            if !earlier.contains(&(id & !RESENT)) {
                self.suspects.insert(id & !RESENT);
            } else if abi::fail(&self.device, id, libc::EIO).is_ok() {
                tracing::error!(
                    "request {} fails with EIO: the worker crashed twice while serving it",
                    id & !RESENT
                );
            }
        }
        self.resend()
    }

    /// Answers the queued requests of threads that are being killed. The kernel withdraws most such requests itself, but
    /// neither a flush nor one whose caller got the signal while a worker had it. No worker may be reading.
    pub async fn release_killed_callers(&mut self) {
        if !self.terms.can_resend() || self.terms.reply.is_none() {
            return;
        }
        let queued = self.take_queued();
        for Header { id, thread, .. } in queued.iter().filter(|request| !request.outlives_caller) {
            if procfs::is_dying(*thread).await
                || procfs::is_being_killed(*thread).await == Some(true)
            {
                let _ = abi::fail(&self.device, *id, libc::EINTR);
            }
        }
        if !queued.is_empty()
            && let Err(error) = self.resend()
        {
            tracing::warn!(%error, "cannot queue the waiting requests again");
        }
    }

    /// Reads all queued requests, which must then be answered or resent. Those that take no reply are dropped: the next
    /// worker has no lookup counts, and the kernel repeats interrupts.
    fn take_queued(&mut self) -> Vec<Header> {
        let max_write = self.terms.reply.as_ref().map_or(0, InitReply::max_write);
        let mut buffer = vec![0; max_write as usize + abi::MIN_BUFFER];
        let mut requests = Vec::new();
        // Workers share this flag.
        if rustix::io::ioctl_fionbio(&self.device, true).is_ok() {
            while let Ok(1..) = self.device.read(&mut buffer) {
                requests.push(Header::parse(&buffer));
            }
            let _ = rustix::io::ioctl_fionbio(&self.device, false);
        }
        requests.retain(Header::takes_reply);
        requests
    }

    /// Whether the mount has taken the place of a dead one.
    pub fn replaces_dead(&self) -> bool {
        self.terms.placement.replaces_dead
    }

    /// Aborts the connection and unmounts, for a mount that no worker serves.
    pub fn remove(self) {
        let has_ended = self.has_ended();
        let (path, placement) = (self.path.clone(), self.terms.placement.clone());
        // An unmount can send requests.
        drop(self);
        if let Err(error) = unmount::leave(&path, &placement, has_ended) {
            tracing::warn!(path = %path.display(), %error, "cannot unmount");
        }
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.device.as_fd()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // A dead worker that is stuck in the kernel keeps the device open.
        if let Some(watchdog) = self.watchdog.take() {
            watchdog.abort();
        }
    }
}
