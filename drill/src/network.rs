//! Network namespaces on a common network. Requires root and `ip` (iproute2).
//!
//! A veth pair connects each namespace to a private bridge, on which the host also has an address. Other networks are
//! not affected.

use crate::tool;
use anyhow::{Context, Result, ensure};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

/// The number of candidate subnets.
const TRIES: u32 = 200;

/// The number of networks that this process has created.
static MADE: Mutex<u32> = Mutex::new(0);

/// A bridge with namespaces on it. All are removed when this is dropped.
#[derive(Debug)]
pub struct Network {
    /// The prefix of interface and namespace names.
    tag: String,
    /// `10.x.y`.
    prefix: String,
    nodes: usize,
}

fn ip(args: &[&str]) -> Result<String> {
    tool::run(Command::new("ip").args(args))
}

impl Network {
    /// Creates a bridge with no nodes.
    ///
    /// # Errors
    /// The caller is not root, `ip` is missing or fails, or no subnet is free.
    pub fn make() -> Result<Network> {
        ensure!(
            rustix::process::geteuid().is_root(),
            "the testbed and network partitions require network namespaces; run the drill as root"
        );
        // Serialize creation, so that concurrent callers choose different subnets.
        let mut made = MADE.lock().unwrap_or_else(PoisonError::into_inner);
        *made += 1;
        let pid = std::process::id();
        let routes = ip(&["-4", "route", "show", "table", "all"])?;
        let free = (0..TRIES)
            .map(|try_| {
                let number = pid.wrapping_add(try_);
                format!("10.{}.{}", 64 + number % 128, number / 128 % 256)
            })
            .find(|prefix| !routes.contains(&format!("{prefix}.")));
        let network = Network {
            tag: format!("bf{pid}x{made}"),
            prefix: free.context("cannot find an unused /24 subnet of 10.0.0.0/8 for the drill")?,
            nodes: 0,
        };
        let bridge = network.bridge();
        // Without a fixed MAC address, a bridge changes it when ports are added.
        ip(&[
            "link",
            "add",
            &bridge,
            "address",
            "02:00:00:00:01:00",
            "type",
            "bridge",
        ])?;
        let address = format!("{}/24", network.bridge_address());
        ip(&["addr", "add", &address, "dev", &bridge])?;
        ip(&["link", "set", &bridge, "up"])?;
        Ok(network)
    }

    pub(crate) fn bridge(&self) -> String {
        format!("{}b", self.tag)
    }

    /// The namespace of a node, counted from 0.
    pub fn namespace(&self, at: usize) -> String {
        format!("{}n{at}", self.tag)
    }

    /// The host's address on the bridge.
    pub fn bridge_address(&self) -> String {
        format!("{}.254", self.prefix)
    }

    /// A node's IP address.
    pub fn host(&self, at: usize) -> String {
        format!("{}.{}", self.prefix, at + 1)
    }

    /// A node's interface, in its namespace.
    pub(crate) fn interface(&self, at: usize) -> String {
        format!("{}e{at}", self.tag)
    }

    /// The other end of a node's link, at the bridge.
    pub(crate) fn port(&self, at: usize) -> String {
        format!("{}p{at}", self.tag)
    }

    /// Adds the next node.
    pub fn add(&mut self) -> Result<()> {
        let at = self.nodes;
        let (namespace, port, end) = (self.namespace(at), self.port(at), self.interface(at));
        // Count the node first, so that a partial setup is cleaned up too.
        self.nodes += 1;
        ip(&["netns", "add", &namespace])?;
        ip(&[
            "link", "add", &port, "type", "veth", "peer", "name", &end, "netns", &namespace,
        ])?;
        let address = format!("{}/24", self.host(at));
        ip(&["-n", &namespace, "addr", "add", &address, "dev", &end])?;
        ip(&["-n", &namespace, "link", "set", &end, "up"])?;
        ip(&["-n", &namespace, "link", "set", "lo", "up"])?;
        ip(&["link", "set", &port, "master", &self.bridge()])?;
        ip(&["link", "set", &port, "up"])?;
        Ok(())
    }

    /// Partitions or reconnects a node.
    pub fn cut(&self, at: usize, on: bool) -> Result<()> {
        let state = if on { "down" } else { "up" };
        ip(&["link", "set", &self.port(at), state]).map(|_| ())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // Best effort: some of these may never have been created.
        for at in 0..self.nodes {
            let _ = ip(&["link", "del", &self.port(at)]);
            let _ = ip(&["netns", "del", &self.namespace(at)]);
        }
        let _ = ip(&["link", "del", &self.bridge()]);
    }
}
