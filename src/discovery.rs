//! Finds the NameNodes of the cluster that the options select.
#![allow(clippy::disallowed_types, reason = "probes ports on the real machine")]

mod cluster_file;

pub use cluster_file::{CLUSTER_FILE, ClusterFile};

use crate::errors::Unreachable;
use crate::options::ClusterOptions;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// Timeout of a connection probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The NameNode addresses from the options or from the cluster file of a running `boomfs up`.
pub fn namenodes(find: &ClusterOptions) -> anyhow::Result<Vec<String>> {
    if !find.namenodes.is_empty() {
        return Ok(find.namenodes.clone());
    }
    let data = find.data.display();
    let Some(file) = ClusterFile::read(&find.data)? else {
        return Err(Unreachable(format!(
            "no cluster found: {data} has no {CLUSTER_FILE}; start a cluster with `boomfs up --mount DIR`, or select one with --data DIR, --namenodes HOST:PORT, BOOMFS_NAMENODES or a configuration file"
        ))
        .into());
    };
    if file.has_ended() && !file.namenodes.iter().any(|addr| accepts_connections(addr)) {
        return Err(Unreachable(format!(
            "the cluster in {data} is not running; start it with: boomfs up --mount DIR --data {data}"
        ))
        .into());
    }
    Ok(file.namenodes)
}

/// Fails with [`Unreachable`] unless a NameNode accepts connections.
pub fn check_reachable(find: &ClusterOptions) -> anyhow::Result<()> {
    let all = namenodes(find)?;
    if all.iter().any(|addr| accepts_connections(addr)) {
        return Ok(());
    }
    let who = all.join(", ");
    Err(Unreachable(format!(
        "no NameNode is reachable at {who}; check the address and that the NameNode is running"
    ))
    .into())
}

fn accepts_connections(addr: &str) -> bool {
    let Ok(mut addrs) = addr.to_socket_addrs() else {
        return false;
    };
    addrs.any(|addr| TcpStream::connect_timeout(&addr, PROBE_TIMEOUT).is_ok())
}

/// Whether the options or the cluster file select insecure mode.
pub fn is_insecure(find: &ClusterOptions) -> anyhow::Result<bool> {
    if find.entry.insecure || !find.namenodes.is_empty() {
        return Ok(find.entry.insecure);
    }
    Ok(ClusterFile::read(&find.data)?.is_some_and(|file| file.insecure))
}
