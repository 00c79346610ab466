//! The hosts, storage classes and erasure codes that `boomfs status` shows.

use super::partitions::Report;
use super::queries::optional_rows;
use crate::output;
use boomfs_client::{NodeId, NodeStatus, Status};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default, Deserialize, Serialize)]
struct Usage {
    blocks: u64,
    bytes: u64,
    stored_bytes: u64,
    replicated_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Storage {
    classes: BTreeMap<u64, String>,
    /// By code.
    usage: BTreeMap<String, Usage>,
    /// Stripes that lack parts, and those among them that cannot lose another.
    degraded: u64,
    at_risk: u64,
    /// The number of stripes by how many hosts they can lose.
    host_tolerance: BTreeMap<u64, u64>,
    conversions_lack_space: bool,
    /// The DataNodes that show a NameNode's data directory to be an older copy.
    refused: BTreeSet<u64>,
}

const USAGE: &str = "? r(Code, [Blocks, Bytes, Stored, Replicated]) :- erasure_usage(Code, Blocks, Bytes, Stored, Replicated);";

impl Storage {
    pub(crate) async fn read(reports: &[Report]) -> anyhow::Result<Storage> {
        let mut all = Storage::default();
        for Report { client, .. } in reports.iter().filter(|report| report.status.is_ok()) {
            all.classes.extend(
                optional_rows::<(u64, String)>(client, "? datanode_class(Node, Class);").await?,
            );
            let codes: Vec<(String, Usage)> = optional_rows(client, USAGE).await?;
            if !codes.is_empty() {
                for (have, blocks) in
                    optional_rows::<(u64, u64)>(client, "? degraded_stripe_count(Have, Blocks);")
                        .await?
                {
                    all.degraded += blocks;
                    all.at_risk += if have <= 1 { blocks } else { 0 };
                }
            }
            let tolerance = "? r(Hosts, Code, Blocks) :- code_tolerance(Code, Hosts, Blocks);";
            for (hosts, _, blocks) in optional_rows::<(u64, String, u64)>(client, tolerance).await?
            {
                *all.host_tolerance.entry(hosts).or_default() += blocks;
            }
            let shortage = optional_rows::<(i64, i64)>(client, "? conversion_shortage(Since, At);");
            all.conversions_lack_space |= !shortage.await?.is_empty();
            let refused = optional_rows::<(u64,)>(client, "? refused_datanode(Node);").await?;
            all.refused.extend(refused.into_iter().map(|(node,)| node));
            for (code, one) in codes {
                let sum = all.usage.entry(code).or_default();
                sum.blocks += one.blocks;
                sum.bytes += one.bytes;
                sum.stored_bytes += one.stored_bytes;
                sum.replicated_bytes += one.replicated_bytes;
            }
        }
        Ok(all)
    }

    /// What makes the cluster unhealthy.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        let outdated = (!self.refused.is_empty()).then(|| {
            format!(
                "the NameNode runs on an older copy of its data directory, so it refuses {} DataNode(s) and deletes nothing: see `boomfs fsck`",
                self.refused.len()
            )
        });
        let exposed = (self.host_tolerance.get(&0))
            .map(|stripes| format!("{stripes} stripe(s) can lose no host: see `boomfs fsck`"));
        outdated.into_iter().chain(exposed)
    }

    pub(crate) fn has_classes(&self) -> bool {
        !self.classes.is_empty()
    }

    pub(crate) fn class(&self, node: NodeId) -> &str {
        self.classes.get(&node.0).map_or("disk", String::as_str)
    }

    pub(crate) fn lines(&self, status: &Status) -> Vec<String> {
        let mut hosts = BTreeMap::<&str, Vec<&NodeStatus>>::new();
        for node in &status.nodes {
            hosts.entry(&node.site.host).or_default().push(node);
        }
        let mut lines = Vec::new();
        for (host, disks) in hosts
            .iter()
            .filter(|(host, disks)| !host.is_empty() && disks.len() > 1)
        {
            let (live, blocks) = (
                disks.iter().filter(|disk| disk.live).count(),
                disks.iter().map(|disk| disk.blocks).sum::<u64>(),
            );
            lines.push(format!(
                "host {}: {live} of {} disks live, {blocks} replicas and parts",
                output::plain(host),
                disks.len()
            ));
        }
        for (code, usage) in &self.usage {
            let saved = usage.replicated_bytes.saturating_sub(usage.stored_bytes);
            let [bytes, stored, saved] = [usage.bytes, usage.stored_bytes, saved].map(output::size);
            lines.push(format!(
                "erasure code {code}: {} block(s) with {bytes} take {stored}, saving {saved}",
                usage.blocks
            ));
        }
        for (hosts, stripes) in &self.host_tolerance {
            lines.push(format!("{stripes} stripe(s) can lose {hosts} host(s)"));
        }
        if self.conversions_lack_space {
            lines.push("erasure coding waits: its conversions would take the space that is reserved for writers".to_owned());
        }
        if self.degraded > 0 {
            lines.push(format!(
                "{} stripe(s) lack parts, and {} of them have none to spare",
                self.degraded, self.at_risk
            ));
        }
        lines
    }

    pub(crate) fn add_to(&self, status: &mut Map<String, Value>) {
        status.insert("storage_classes".to_owned(), json!(self.classes));
        let erasure = json!({
            "codes": self.usage, "degraded": self.degraded, "at_risk": self.at_risk,
            "host_tolerance": self.host_tolerance, "lacks_space": self.conversions_lack_space,
        });
        status.insert("erasure".to_owned(), erasure);
    }
}
