//! Which gateways a client is sent to for a block's data.

use crate::proto::namenode::{Datanode, DatanodeId};
use boomfs_client::NodeId;
use boomfs_io::address;
use boomfs_wire::{GatewayInfo, Site};
use std::collections::{BTreeMap, BTreeSet};

/// The locations of a range without replicas.
const HOLE_LOCATIONS: usize = 3;
/// For how many refreshes a gateway that is no longer listed remains a last fallback. A new leader lists only the
/// gateways that have reconnected, and a pipeline without fallbacks would not survive the loss of its gateway.
const ABSENT_REFRESHES: u32 = 10;

/// A snapshot of the cluster's gateways and DataNodes.
pub(crate) struct Topology {
    /// Never empty: this gateway comes first.
    gateways: Vec<GatewayInfo>,
    /// Recently listed gateways, each with the number of refreshes that lacked it.
    absent: Vec<(GatewayInfo, u32)>,
    sites: BTreeMap<NodeId, Site>,
}

const REPLICA_PREFIX: &str = "datanode-";

/// The DataNode that a location from [`Topology::replica`] stands for.
pub(crate) fn node_of(location: &Datanode) -> Option<u64> {
    location.id.uuid.strip_prefix(REPLICA_PREFIX)?.parse().ok()
}

fn datanode(gateway: &GatewayInfo, uuid: String, host: &str, rack: &str) -> Datanode {
    let (ip, port) = address::split(&gateway.addr);
    let port = port.and_then(|port| port.parse().ok()).unwrap_or(0);
    Datanode {
        id: DatanodeId {
            ip: ip.to_owned(),
            host: host.to_owned(),
            uuid,
            port,
            info_port: 0,
            ipc_port: port,
        },
        rack: Some(format!("/{}", rack.trim_start_matches('/'))),
        ..Datanode::default()
    }
}

impl Topology {
    /// Gateways with another kind of authentication are left out, because they would refuse this one's block tokens.
    pub(crate) fn new(
        own: &GatewayInfo,
        mut gateways: Vec<GatewayInfo>,
        sites: Vec<(NodeId, Site)>,
    ) -> Topology {
        gateways.retain(|other| other.addr != own.addr && other.simple == own.simple);
        gateways.insert(0, own.clone());
        Topology {
            gateways,
            absent: Vec::new(),
            sites: sites.into_iter().collect(),
        }
    }

    /// Keeps the gateways that only the previous snapshot has as fallbacks.
    pub(crate) fn after(mut self, previous: &Topology) -> Topology {
        let listed = previous.gateways.iter().map(|gateway| (gateway.clone(), 0));
        for (gateway, refreshes) in listed.chain(previous.absent.iter().cloned()) {
            let is_listed = self.gateways.iter().any(|other| other.addr == gateway.addr);
            if !is_listed && refreshes < ABSENT_REFRESHES {
                self.absent.push((gateway, refreshes + 1));
            }
        }
        self
    }

    pub(crate) fn datanodes(&self) -> usize {
        self.sites.len()
    }

    /// The DataNodes on a host.
    pub(crate) fn nodes_on(&self, host: &str) -> BTreeSet<NodeId> {
        let on_host = self.sites.iter().filter(|(_, site)| site.host == host);
        on_host.map(|(node, _)| *node).collect()
    }

    fn as_datanode(&self, gateway: &GatewayInfo, suffix: &str) -> Datanode {
        let site = self.sites.values().find(|site| site.host == gateway.host);
        let rack = site.map_or("default-rack", |site| &site.rack);
        let uuid = format!("gateway-{}{suffix}", gateway.addr);
        datanode(gateway, uuid, &gateway.host, rack)
    }

    /// The gateways for a client at the address `client`. The first is on the client's machine, or else depends on `seed`.
    /// Those that the client has excluded come last.
    fn ordered(&self, client: &str, exclude: &[Datanode], seed: u64) -> Vec<&GatewayInfo> {
        let mut gateways: Vec<_> = self.gateways.iter().collect();
        gateways.rotate_left(seed as usize % self.gateways.len());
        gateways.sort_by_cached_key(|gateway| {
            let is_it = |node: &Datanode| {
                address::join(&node.id.ip, &node.id.port.to_string()) == gateway.addr
            };
            (
                exclude.iter().any(is_it),
                address::split(&gateway.addr).0 != client,
            )
        });
        gateways.extend(self.absent.iter().map(|(gateway, _)| gateway));
        gateways
    }

    /// A write pipeline. Only the first gateway receives data; the client falls back to the others in turn. A gateway is
    /// repeated under another ID if there are too few, so that the client can return to it after a restart.
    pub(crate) fn pipeline(
        &self,
        client: &str,
        exclude: &[Datanode],
        seed: u64,
        length: usize,
    ) -> Vec<Datanode> {
        let gateways = self.ordered(client, exclude, seed);
        self.members(&gateways, length, |place| match place < gateways.len() {
            true => String::new(),
            false => format!("#{place}"),
        })
    }

    /// A pipeline to replace a failed one. It starts with this gateway, which is known to work. Every ID ends with `label`.
    pub(crate) fn replacement(
        &self,
        client: &str,
        seed: u64,
        length: usize,
        label: &str,
    ) -> Vec<Datanode> {
        let mut gateways = self.ordered(client, &[], seed);
        gateways.sort_by_key(|gateway| Some(*gateway) != self.gateways.first());
        self.members(&gateways, length, |place| format!("#{place}{label}"))
    }

    /// Repeats the gateways until there are `length`. `suffix` gives the end of the ID at each position.
    fn members(
        &self,
        gateways: &[&GatewayInfo],
        length: usize,
        suffix: impl Fn(usize) -> String,
    ) -> Vec<Datanode> {
        (0..length)
            .zip(gateways.iter().cycle())
            .map(|(place, gateway)| self.as_datanode(gateway, &suffix(place)))
            .collect()
    }

    /// A DataNode under its real host name, with the address of a gateway on that host if there is one.
    pub(crate) fn replica(&self, node: NodeId, seed: usize) -> Option<(bool, Datanode)> {
        let site = self.sites.get(&node)?;
        let mut candidates: Vec<_> = self
            .gateways
            .iter()
            .filter(|gateway| gateway.host == site.host)
            .collect();
        let is_near = !candidates.is_empty();
        if !is_near {
            candidates.extend(&self.gateways);
        }
        let gateway = candidates.get(seed % candidates.len())?;
        Some((
            is_near,
            datanode(
                gateway,
                format!("{REPLICA_PREFIX}{node}"),
                &site.host,
                &site.rack,
            ),
        ))
    }

    /// One location per replica: first those on the client's machine, then those whose host has a gateway. A range
    /// without replicas, such as a hole, gets a few gateways.
    pub(crate) fn locations(&self, client: &str, replicas: &[NodeId], seed: u64) -> Vec<Datanode> {
        let mut found: Vec<_> = (replicas.iter().zip(seed as usize % 1024..))
            .filter_map(|(node, seed)| self.replica(*node, seed))
            .collect();
        if found.is_empty() {
            return self.pipeline(client, &[], seed, HOLE_LOCATIONS.min(self.gateways.len()));
        }
        let first = (seed >> 10) as usize % found.len();
        found.rotate_left(first);
        found.sort_by_key(|(is_near, node)| (!is_near, node.id.ip != client));
        found.into_iter().map(|(_, node)| node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gateways on hosts a, b and c, and one with simple authentication on d. DataNodes 1 to 4 on b, c, d and e.
    fn topology() -> Topology {
        let gateway = |host: &str| GatewayInfo {
            addr: format!("{host}-ip:9000"),
            host: host.to_owned(),
            simple: host == "d",
        };
        let site = |host: &str| Site {
            host: host.to_owned(),
            rack: "r1".to_owned(),
        };
        let sites = (1..)
            .map(NodeId)
            .zip(["b", "c", "d", "e"].map(site))
            .collect();
        Topology::new(
            &gateway("a"),
            ["a", "b", "c", "d"].map(gateway).into(),
            sites,
        )
    }

    #[test]
    fn a_pipeline_starts_on_the_clients_machine_unless_that_gateway_failed() {
        for seed in 0..4 {
            let pipeline = topology().pipeline("b-ip", &[], seed, 3);
            let mut hosts: Vec<_> = pipeline.iter().map(|node| node.id.host.as_str()).collect();
            assert_eq!(hosts[0], "b");
            hosts.sort_unstable();
            assert_eq!(hosts, ["a", "b", "c"]);
            assert_eq!(
                topology().pipeline("b-ip", &pipeline[..1], seed, 3)[2],
                pipeline[0]
            );
        }
    }

    #[test]
    fn unlisted_gateways_remain_fallbacks_for_a_while() {
        let mut current = topology();
        let own = current.gateways[0].clone();
        for refresh in 1..=ABSENT_REFRESHES + 1 {
            current = Topology::new(&own, Vec::new(), Vec::new()).after(&current);
            let pipeline = current.pipeline("b-ip", &[], 1, 3);
            let hosts = String::from_iter(pipeline.iter().map(|node| node.id.host.as_str()));
            assert_eq!(
                hosts,
                if refresh <= ABSENT_REFRESHES {
                    "abc"
                } else {
                    "aaa"
                }
            );
        }
        assert_eq!(topology().after(&topology()).absent.len(), 0);
    }

    #[test]
    fn locations_name_real_hosts_and_put_the_clients_first() {
        for seed in [0, 1, 1024, 2049] {
            let nodes = topology().locations("c-ip", &[1, 2, 4].map(NodeId), seed);
            let hosts: Vec<_> = nodes.iter().map(|node| node.id.host.as_str()).collect();
            assert_eq!(hosts, ["c", "b", "e"]);
            assert_eq!(
                (nodes[0].id.ip.as_str(), nodes[1].id.ip.as_str()),
                ("c-ip", "b-ip")
            );
            assert_eq!(nodes[0].rack.as_deref(), Some("/r1"));
        }
    }
}
