//! The multi-host testbed of tests, drills and benchmarks. Requires root.
//!
//! A host is a network namespace with a full-duplex link of MTU 1500 to a switch, and optionally an ext4 disk. The
//! calling process is the host [`DRIVER`], whose own link has no rate limit.

mod delay;
mod fault;

pub use fault::{ActiveFault, PartialFault, SLOW_RATE};

use crate::disk::Disk;
use crate::network::Network;
use crate::tool;
use anyhow::{Context, Result};
use delay::Delay;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The name of the host on which the calling process runs.
pub(crate) const DRIVER: &str = "driver";
/// A MAC address that no host has.
const NOWHERE: &str = "02:00:00:00:02:00";

/// The properties of the network. By default it has no limits.
#[derive(Clone, Copy, Debug, Default)]
pub struct Links {
    /// Bits per second of each host's link, in each direction.
    pub rate: Option<u64>,
    /// The time added to a round trip between two hosts.
    pub round_trip: Duration,
    /// The probability that a packet between two hosts is lost.
    pub loss: f64,
}

/// Named hosts. Their processes must be dropped first.
#[derive(Debug)]
pub struct Hosts {
    links: Links,
    /// In the order of the network's nodes.
    names: Vec<String>,
    disks: BTreeMap<String, Disk>,
    delays: Vec<Delay>,
    network: Network,
}

impl Hosts {
    /// A switch without hosts.
    ///
    /// # Errors
    /// As for [`Network::make`].
    pub fn new(links: Links) -> Result<Hosts> {
        Ok(Hosts {
            links,
            names: Vec::new(),
            disks: BTreeMap::new(),
            delays: Vec::new(),
            network: Network::make()?,
        })
    }

    /// Adds a host, and returns its IP address.
    ///
    /// # Errors
    /// A tool is missing, or the kernel lacks a feature.
    pub fn add(&mut self, name: &str) -> Result<String> {
        self.network.add()?;
        self.names.push(name.to_owned());
        if self.links.rate.is_some() {
            for mut command in self.set_rate(name, self.links.rate)? {
                tool::run(&mut command)?;
            }
        }
        if self.links.loss > 0.0 {
            let sample = format!(
                "-m statistic --mode random --probability {}",
                self.links.loss
            );
            self.filter(name, &format!("{sample} -j DROP"))?;
        }
        if !self.links.round_trip.is_zero() {
            let namespace = self.namespace(name)?;
            self.delays
                .push(Delay::start(namespace.as_ref(), self.links.round_trip / 2)?);
            self.filter(name, "-j NFQUEUE --queue-num 0")?;
        }
        self.address(name)
    }

    /// Gives a host a disk that can hang, mounted at `place`. Its image is the file `place.img`.
    ///
    /// # Errors
    /// The filesystem cannot be made or mounted.
    pub(crate) fn add_disk(&mut self, name: &str, place: &Path) -> Result<()> {
        self.disks.insert(name.to_owned(), Disk::make_ext4(place)?);
        Ok(())
    }

    /// The mount point of a host's disk.
    pub fn disk(&self, name: &str) -> Option<&Path> {
        self.disks.get(name).map(Disk::place)
    }

    /// The IP address of a host.
    pub fn address(&self, name: &str) -> Result<String> {
        Ok(match name {
            DRIVER => self.network.bridge_address(),
            _ => self.network.host(self.index(name)?),
        })
    }

    /// A command that runs on a host. Signals reach the program, and all hosts see its mounts.
    pub fn command(&self, name: &str, program: impl AsRef<OsStr>) -> Result<Command> {
        if name == DRIVER {
            return Ok(Command::new(program));
        }
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={}", self.namespace(name)?));
        command.arg("--").arg(program);
        Ok(command)
    }

    /// Takes a host's link down, or up again.
    pub fn cut(&self, name: &str, on: bool) -> Result<()> {
        self.network.cut(self.index(name)?, on)
    }

    /// Starts a fault.
    ///
    /// # Errors
    /// A host is unknown or has no disk, or a tool fails.
    pub fn inject(&self, fault: &PartialFault) -> Result<ActiveFault> {
        let mut active = ActiveFault::default();
        for (mut inject, mut undo) in self.steps(fault)? {
            tool::run(&mut inject)?;
            active.on_end(move || {
                if let Err(why) = tool::run(&mut undo) {
                    tracing::warn!("cannot end a fault: {why:#}");
                }
            });
        }
        Ok(active)
    }

    /// The commands of a fault, each with its inverse.
    fn steps(&self, fault: &PartialFault) -> Result<Vec<(Command, Command)>> {
        match fault {
            PartialFault::HungDisk(name) => {
                let place = self
                    .disk(name)
                    .with_context(|| format!("{name} has no disk that can hang"))?;
                let fsfreeze = |flag| {
                    let mut command = Command::new("fsfreeze");
                    command.arg(flag).arg(place);
                    command
                };
                Ok(vec![(fsfreeze("--freeze"), fsfreeze("--unfreeze"))])
            }
            PartialFault::SlowLink(name) => {
                let slow = self.set_rate(name, Some(SLOW_RATE))?.into_iter();
                Ok(slow.zip(self.set_rate(name, self.links.rate)?).collect())
            }
            PartialFault::OneWayCut(from, to) => Ok(vec![self.misdirect(from, to)?]),
            PartialFault::Partition(name, others) => {
                let both =
                    |other: &String| [self.misdirect(name, other), self.misdirect(other, name)];
                others.iter().flat_map(both).collect()
            }
        }
    }

    /// Loses packets silently, by a wrong entry in the sender's ARP table.
    fn misdirect(&self, from: &str, to: &str) -> Result<(Command, Command)> {
        let entry = format!("{} dev {}", self.address(to)?, self.interface(from)?);
        Ok((
            self.tool(
                from,
                "ip",
                &format!("neigh replace {entry} lladdr {NOWHERE}"),
            )?,
            self.tool(from, "ip", &format!("neigh del {entry}"))?,
        ))
    }

    /// The commands that set or remove the rate limit at both ends of a link.
    fn set_rate(&self, name: &str, rate: Option<u64>) -> Result<[Command; 2]> {
        let args = |device: String| match rate {
            // The bucket holds 2 ms of traffic, and the queue 20 ms.
            Some(rate) => {
                let burst = (rate / 4_000).max(64 << 10);
                format!(
                    "qdisc replace dev {device} root tbf rate {rate}bit burst {burst} latency 20ms"
                )
            }
            None => format!("qdisc del dev {device} root"),
        };
        Ok([
            self.tool(name, "tc", &args(self.interface(name)?))?,
            self.tool(DRIVER, "tc", &args(self.network.port(self.index(name)?)))?,
        ])
    }

    /// Applies a firewall rule once to every packet: at its receiver, or at its sender if it goes to the driver, whose
    /// firewall stays untouched.
    fn filter(&self, name: &str, rule: &str) -> Result<()> {
        let to_driver = format!("OUTPUT -d {}", self.network.bridge_address());
        for chain in ["INPUT ! -i lo", &to_driver] {
            tool::run(&mut self.tool(name, "iptables", &format!("-w -A {chain} {rule}"))?)?;
        }
        Ok(())
    }

    fn tool(&self, name: &str, program: &str, args: &str) -> Result<Command> {
        let mut command = self.command(name, program)?;
        command.args(args.split(' '));
        Ok(command)
    }

    fn index(&self, name: &str) -> Result<usize> {
        let found = self.names.iter().position(|known| known == name);
        found.with_context(|| format!("the testbed has no host {name}"))
    }

    fn namespace(&self, name: &str) -> Result<String> {
        Ok(format!(
            "/run/netns/{}",
            self.network.namespace(self.index(name)?)
        ))
    }

    fn interface(&self, name: &str) -> Result<String> {
        Ok(match name {
            DRIVER => self.network.bridge(),
            _ => self.network.interface(self.index(name)?),
        })
    }
}
