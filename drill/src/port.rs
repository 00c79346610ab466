//! Port reservations that survive a node's restart.

use anyhow::{Context, Result};
use rustix::net::{
    AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with, sockopt,
};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;

/// A reserved port on 127.0.0.1. A bound, non-listening socket keeps it out of ephemeral allocation, while a server
/// that sets `SO_REUSEADDR` can still listen on it.
#[derive(Debug)]
pub struct Port {
    addr: SocketAddr,
    _held: OwnedFd,
}

impl Port {
    /// Reserves a free port.
    ///
    /// # Errors
    /// No port is available.
    pub fn take() -> Result<Port> {
        let held = socket_with(
            AddressFamily::INET,
            SocketType::STREAM,
            SocketFlags::CLOEXEC,
            None,
        )?;
        sockopt::set_socket_reuseaddr(&held, true)?;
        bind(&held, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0))
            .context("cannot reserve a port on 127.0.0.1")?;
        let addr = SocketAddr::try_from(getsockname(&held)?)?;
        Ok(Port { addr, _held: held })
    }

    /// `host:port`.
    pub fn addr(&self) -> String {
        self.addr.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_io::Io;

    #[tokio::test]
    async fn reserved_port_can_be_bound_repeatedly() {
        let port = Port::take().unwrap();
        for _ in 0..3 {
            let listener = Io::real().listen(&port.addr()).await.unwrap();
            assert_eq!(listener.local_addr(), port.addr());
        }
    }
}
