//! Network namespaces for partitioning NameNodes. Requires root and `ip` (iproute2).
//!
//! A veth pair connects each namespace to a private bridge, on which the host also has an address. Other networks are
//! not affected.

use anyhow::{Context, Result, bail, ensure};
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
    let what = args.join(" ");
    let output = Command::new("ip")
        .args(args)
        .output()
        .context("cannot run ip: install iproute2")?;
    if !output.status.success() {
        bail!(
            "ip {what}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

impl Network {
    /// Creates a bridge with no nodes.
    ///
    /// # Errors
    /// The caller is not root, `ip` is missing or fails, or no subnet is free.
    pub fn make() -> Result<Network> {
        ensure!(
            rustix::process::geteuid().is_root(),
            "network partitions require network namespaces; run the drill as root"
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
        ip(&["link", "add", &bridge, "type", "bridge"])?;
        let address = format!("{}/24", network.bridge_address());
        ip(&["addr", "add", &address, "dev", &bridge])?;
        ip(&["link", "set", &bridge, "up"])?;
        Ok(network)
    }

    fn bridge(&self) -> String {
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

    fn port(&self, at: usize) -> String {
        format!("{}p{at}", self.tag)
    }

    /// Adds the next node.
    pub fn add(&mut self) -> Result<()> {
        let at = self.nodes;
        let (namespace, port, end) = (
            self.namespace(at),
            self.port(at),
            format!("{}e{at}", self.tag),
        );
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
