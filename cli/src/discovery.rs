//! Finds the NameNodes of the cluster that the options select.
#![allow(clippy::disallowed_types, reason = "probes ports on the real machine")]

mod cluster_file;

pub(crate) use cluster_file::{CLUSTER_FILE, ClusterFile};

use crate::errors::Unreachable;
use crate::options::ClusterOptions;
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The NameNode addresses from the options or from the cluster file of a running `boomfs up`.
pub(crate) fn namenodes(cluster: &ClusterOptions) -> anyhow::Result<Vec<String>> {
    if !cluster.namenodes.is_empty() {
        return Ok(cluster.namenodes.clone());
    }
    let data = cluster.data.display();
    let Some(file) = ClusterFile::read(&cluster.data)? else {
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
pub(crate) fn check_reachable(cluster: &ClusterOptions) -> anyhow::Result<()> {
    let all = namenodes(cluster)?;
    if all.iter().any(|addr| accepts_connections(addr)) {
        return Ok(());
    }
    let addrs = all.join(", ");
    Err(Unreachable(format!(
        "no NameNode is reachable at {addrs}; check the address and that the NameNode is running"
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
pub(crate) fn is_insecure(cluster: &ClusterOptions) -> anyhow::Result<bool> {
    if cluster.auth.insecure || !cluster.namenodes.is_empty() {
        return Ok(cluster.auth.insecure);
    }
    Ok(ClusterFile::read(&cluster.data)?.is_some_and(|file| file.insecure))
}
