//! Ports that stay with a part while it is dead.

use anyhow::{Context, Result};
use rustix::net::{
    AddressFamily, SocketFlags, SocketType, bind, getsockname, socket_with, sockopt,
};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;

/// A port of 127.0.0.1 that nobody is given who asks for any: a socket that does not listen is bound to it. Who asks for
/// it by its number, and lets it be reused as servers do, can listen there.
#[derive(Debug)]
pub struct Port {
    addr: SocketAddr,
    _held: OwnedFd,
}

impl Port {
    /// One that is free.
    ///
    /// # Errors
    /// There is none.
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
    async fn who_asks_by_number_can_listen_again_and_again() {
        let port = Port::take().unwrap();
        for _ in 0..3 {
            let listener = Io::real().listen(&port.addr()).await.unwrap();
            assert_eq!(listener.local_addr(), port.addr());
        }
    }
}
