//! Starts a fuser session on a connection whose INIT request another process has read.
//!
//! fuser insists on a handshake, so it gets the saved request through a socket. The FUSE device then takes the socket's
//! descriptor number. Safe Rust can replace only the descriptors of the standard streams, so that number is 0.

use crate::kernel::abi::{Init, InitReply};
use crate::kernel::connection::Terms;
use crate::kernel::features;
use crate::mounting::flags::Flags;
use fuser::{Config, Filesystem, KernelConfig, Request, Session, SessionACL};
use rustix::io::{FdFlags, fcntl_setfd};
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::net::UnixDatagram;

/// Descriptor 0, reserved for the FUSE device.
pub struct Slot {
    zero: UnixDatagram,
    peer: UnixDatagram,
}

impl Slot {
    /// Takes the place of the standard input, and returns that too. No other thread may be running.
    ///
    /// # Errors
    /// There are too many open files.
    pub fn replace_stdin() -> io::Result<(Slot, OwnedFd)> {
        let stdin = io::stdin().as_fd().try_clone_to_owned()?;
        nix::unistd::close(libc::STDIN_FILENO)?;
        let (zero, peer) = UnixDatagram::pair()?;
        if zero.as_raw_fd() != libc::STDIN_FILENO {
            return Err(io::Error::other("descriptor 0 was taken by another thread"));
        }
        Ok((Slot { zero, peer }, stdin))
    }
}

/// A connection that a worker has received from its supervisor.
pub struct Inheritance {
    /// The place for `device`.
    pub slot: Slot,
    /// The FUSE device.
    pub device: OwnedFd,
    /// What is known about it.
    pub terms: Terms,
    /// The file from [`crate::new_name_log`].
    pub name_log: OwnedFd,
}

impl Inheritance {
    /// Returns a session that has not read from the device yet, and its reply to INIT.
    pub(crate) fn session<F: Filesystem>(
        self,
        filesystem: F,
        mut config: Config,
        flags: &Flags,
    ) -> io::Result<(Session<F>, InitReply)> {
        crate::mounting::syncfs::pin_mount_namespace();
        // The kernel fails the requests of a cloned descriptor when its process exits.
        config.clone_fd = false;
        let init = offer(&self.terms, flags)?;
        let started = handshake(filesystem, config, &init, self.slot.zero, &self.slot.peer)?;
        nix::unistd::dup2_stdin(&self.device)?;
        fcntl_setfd(started.0.as_fd(), FdFlags::CLOEXEC)?;
        Ok(started)
    }
}

/// Checks that this release can serve a connection that another one has negotiated.
///
/// # Errors
/// It would not keep a capability or a limit.
pub fn check_terms(terms: &Terms, flags: &Flags) -> io::Result<()> {
    offer(terms, flags).map(drop)
}

/// The INIT request that leads this release to the capabilities that the kernel already uses.
fn offer(terms: &Terms, flags: &Flags) -> io::Result<Init> {
    let init = terms.init.clone();
    let Some(agreed) = &terms.reply else {
        return Ok(init);
    };
    let wanted = rehearse(&init, flags)?;
    let missing = agreed.flags() - wanted.flags();
    let lacking = if !missing.is_empty() {
        format!("the FUSE capabilities {missing:?}")
    } else if wanted.major() != agreed.major() {
        format!("FUSE version {}", agreed.major())
    } else if wanted.max_write() < agreed.max_write() {
        format!("writes of {} bytes", agreed.max_write())
    } else {
        return Ok(init.without(wanted.flags() - agreed.flags()));
    };
    Err(io::Error::other(format!(
        "this release does not support {lacking}, which the mount uses; unmount and mount again"
    )))
}

/// The reply that this release would give.
fn rehearse(init: &Init, flags: &Flags) -> io::Result<InitReply> {
    struct Rehearsal {
        wants_syncfs: bool,
    }
    impl Filesystem for Rehearsal {
        fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
            features::request(config, self.wants_syncfs);
            Ok(())
        }
    }
    let wants_syncfs = flags.syncfs != Some(false);
    let (socket, peer) = UnixDatagram::pair()?;
    let mut config = Config::default();
    config.acl = SessionACL::All;
    Ok(handshake(Rehearsal { wants_syncfs }, config, init, socket, &peer)?.1)
}

fn handshake<F: Filesystem>(
    filesystem: F,
    config: Config,
    init: &Init,
    socket: UnixDatagram,
    peer: &UnixDatagram,
) -> io::Result<(Session<F>, InitReply)> {
    peer.send(&init.0)?;
    let session = Session::from_fd(filesystem, socket.into(), config.acl, config)?;
    let mut reply = vec![0; 1024];
    let length = peer.recv(&mut reply)?;
    reply.truncate(length);
    Ok((session, InitReply(reply)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use fuser::InitFlags;

    /// The request of a kernel with FUSE 7.47 that offers everything.
    fn init() -> Init {
        let mut words = [0_u32; 26];
        words[..2].copy_from_slice(&[104, 26]);
        words[10..15].copy_from_slice(&[7, 47, 1 << 17, u32::MAX, u32::MAX]);
        Init(words.iter().flat_map(|word| word.to_ne_bytes()).collect())
    }

    fn terms(reply: InitReply) -> Terms {
        Terms {
            placement: Default::default(),
            init: init(),
            reply: Some(reply),
        }
    }

    fn without_syncfs() -> Flags {
        let mut flags = Flags::default();
        flags.add("nosyncfs");
        flags
    }

    #[test]
    fn successor_that_lacks_a_negotiated_capability_is_refused() {
        let terms = terms(rehearse(&init(), &Flags::default()).unwrap());
        check_terms(&terms, &Flags::default()).unwrap();
        let error = check_terms(&terms, &without_syncfs()).unwrap_err();
        assert!(error.to_string().contains("FUSE_HAS_SYNCFS"), "{error}");
    }

    #[test]
    fn successor_is_not_offered_what_was_not_negotiated() {
        let agreed = rehearse(&init(), &without_syncfs()).unwrap();
        let offered = offer(&terms(agreed.clone()), &Flags::default()).unwrap();
        assert!(offered.offers(InitFlags::FUSE_HAS_RESEND));
        assert_eq!(rehearse(&offered, &Flags::default()).unwrap().0, agreed.0);
    }
}
