//! Limits on connections that have not authenticated yet.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// Slots for unauthenticated connections. When all are taken, a new connection evicts the oldest. A handshake takes
/// milliseconds, so the oldest is most likely idle. Clones share the slots.
#[derive(Clone, Debug)]
pub struct UnauthenticatedSlots {
    taken: Arc<Mutex<Taken>>,
    max: usize,
    max_per_host: usize,
}

#[derive(Debug, Default)]
struct Taken {
    /// Oldest first, each with its network.
    slots: BTreeMap<u64, (String, oneshot::Receiver<()>)>,
    /// The number of the newest.
    last: u64,
}

/// A slot, held until it is dropped or evicted.
#[derive(Debug)]
pub struct ConnectionSlot {
    of: UnauthenticatedSlots,
    number: u64,
    /// Closed on eviction.
    held: oneshot::Sender<()>,
}

impl UnauthenticatedSlots {
    /// Allows `max` slots in total, and `max_per_host` per IPv4 address or IPv6 network.
    #[must_use]
    pub fn new(max: usize, max_per_host: usize) -> UnauthenticatedSlots {
        UnauthenticatedSlots {
            taken: Arc::default(),
            max,
            max_per_host,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Taken> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes a slot for a connection from `peer` (`host:port`).
    #[must_use]
    pub fn take(&self, peer: &str) -> ConnectionSlot {
        let network = network(peer);
        let (held, taken_away) = oneshot::channel();
        let mut taken = self.lock();
        let slots = taken.slots.iter();
        let of_network = slots.filter(|(_, (other, _))| *other == network);
        let of_network: Vec<u64> = of_network.map(|(number, _)| *number).collect();
        let oldest = if of_network.len() >= self.max_per_host {
            of_network.first().copied()
        } else if taken.slots.len() >= self.max {
            taken.slots.keys().next().copied()
        } else {
            None
        };
        if let Some(oldest) = oldest {
            taken.slots.remove(&oldest);
        }
        taken.last += 1;
        let number = taken.last;
        taken.slots.insert(number, (network, taken_away));
        ConnectionSlot {
            of: self.clone(),
            number,
            held,
        }
    }
}

impl ConnectionSlot {
    /// Runs `work` until it completes or the connection is evicted.
    ///
    /// # Errors
    /// The connection was evicted.
    pub async fn during<T>(&mut self, work: impl Future<Output = T>) -> io::Result<T> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = self.held.closed() => {
                Err(io::Error::other("too many unauthenticated connections; closed the oldest"))
            }
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.of.lock().slots.remove(&self.number);
    }
}

/// The key under which a peer is counted: its IPv4 address, or its /64 prefix, since an IPv6 host can choose the rest.
fn network(peer: &str) -> String {
    match peer.parse::<SocketAddr>().map(|at| at.ip().to_canonical()) {
        Ok(IpAddr::V6(ip)) => {
            let network = ip.to_bits() & !u128::from(u64::MAX);
            Ipv6Addr::from_bits(network).to_string()
        }
        Ok(ip) => ip.to_string(),
        // Simulated hosts have names.
        Err(_) => peer
            .rsplit_once(':')
            .map_or(peer, |(host, _)| host)
            .to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// T9.
    #[test]
    fn addresses_of_one_host_count_together() {
        for (peer, from) in [
            ("10.0.0.7:1234", "10.0.0.7"),
            ("[::ffff:10.0.0.7]:1234", "10.0.0.7"),
            ("[2001:db8:1:2:3:4:5:6]:1234", "2001:db8:1:2::"),
            ("[2001:db8:1:2::9]:1234", "2001:db8:1:2::"),
            ("dn0:9000", "dn0"),
        ] {
            assert_eq!(network(peer), from);
        }
    }

    /// T9.
    #[tokio::test]
    async fn oldest_unauthenticated_connection_is_evicted() {
        let limit = UnauthenticatedSlots::new(3, 2);
        let come = |peers: &[&str]| -> Vec<ConnectionSlot> {
            peers.iter().map(|peer| limit.take(peer)).collect()
        };
        let mut all = come(&["b:1", "a:1", "a:2"]);
        // The first has no place left for its host, the second none at all.
        all.extend(come(&["a:3", "c:1"]));
        let lost: Vec<bool> = all.iter().map(|slot| slot.held.is_closed()).collect();
        assert_eq!(lost, [true, true, false, false, false]);
        assert!(all[0].during(std::future::pending::<()>()).await.is_err());
        assert!(all[4].during(async {}).await.is_ok());
        drop(all);
        assert!(limit.lock().slots.is_empty());
    }
}
