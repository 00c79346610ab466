//! Faults after which a host still runs and answers. Real and simulated testbeds implement the same ones.

use std::fmt;

/// Bits per second of a slow link.
pub const SLOW_RATE: u64 = 1_000_000;

/// A partial failure of the named hosts.
#[derive(Clone, Debug)]
pub enum PartialFault {
    /// Writes and syncs on the host's disk do not return.
    HungDisk(String),
    /// The host's link has [`SLOW_RATE`].
    SlowLink(String),
    /// Packets from the first host to the second are lost.
    OneWayCut(String, String),
    /// The host is partitioned from these, and from no others.
    Partition(String, Vec<String>),
}

impl fmt::Display for PartialFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PartialFault::HungDisk(host) => write!(f, "hang the disk of {host}"),
            PartialFault::SlowLink(host) => write!(f, "limit the link of {host}"),
            PartialFault::OneWayCut(from, to) => write!(f, "drop the packets from {from} to {to}"),
            PartialFault::Partition(host, others) => {
                write!(f, "partition {host} from {}", others.join(", "))
            }
        }
    }
}

/// A fault in effect. Dropping it ends the fault, so an interrupted drill leaves no frozen filesystem.
#[derive(Default)]
#[must_use]
pub struct ActiveFault(Vec<Box<dyn FnOnce()>>);

impl ActiveFault {
    /// Adds a step that ends the fault.
    pub fn on_end(&mut self, undo: impl FnOnce() + 'static) {
        self.0.push(Box::new(undo));
    }
}

impl Drop for ActiveFault {
    fn drop(&mut self) {
        self.0.drain(..).for_each(|undo| undo());
    }
}
