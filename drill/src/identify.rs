//! Probes for NameNode identity and leadership.

use boomfs_client::{Client, Config, Identity};
use boomfs_io::Io;
use std::time::Duration;

/// Probe timeout. A paused NameNode never responds.
const IDENTIFY: Duration = Duration::from_millis(500);

/// A NameNode's identity; `None` if it does not respond.
pub(crate) async fn identity(io: &Io, addr: &str) -> Option<Identity> {
    let config = Config {
        deadline: IDENTIFY,
        stale: true,
        ..Config::new(vec![addr.to_owned()], "drill")
    };
    let client = Client::observer(io.clone(), config).await.ok()?;
    let identity = client.identify().await.ok();
    let _ = client.close().await;
    identity
}

/// The index of the leader. Skips the NameNodes for which `runs` is false.
pub(crate) async fn leader(
    io: &Io,
    addrs: &[String],
    runs: impl Fn(usize) -> bool,
) -> Option<usize> {
    for (at, addr) in addrs.iter().enumerate() {
        if runs(at) && identity(io, addr).await.is_some_and(|i| i.leads) {
            return Some(at);
        }
    }
    None
}
