//! The hosts, storage classes and erasure codes that `boomfs status` shows.

use super::partitions::Report;
use super::queries::optional_rows;
use crate::output;
use boomfs_client::{NodeId, NodeStatus, Status};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

#[derive(Default, Deserialize, Serialize)]
struct Usage {
    blocks: u64,
    bytes: u64,
    stored_bytes: u64,
    replicated_bytes: u64,
}

#[derive(Default)]
pub struct Storage {
    classes: BTreeMap<u64, String>,
    /// By code.
    usage: BTreeMap<String, Usage>,
    /// Stripes that lack parts, and those among them that cannot lose another.
    degraded: u64,
    at_risk: u64,
}

const USAGE: &str = "? r(Code, [Blocks, Bytes, Stored, Replicated]) :- erasure_usage(Code, Blocks, Bytes, Stored, Replicated);";

impl Storage {
    pub async fn read(reports: &[Report]) -> anyhow::Result<Storage> {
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

    pub fn has_classes(&self) -> bool {
        !self.classes.is_empty()
    }

    pub fn class(&self, node: NodeId) -> &str {
        self.classes.get(&node.0).map_or("disk", String::as_str)
    }

    pub fn lines(&self, status: &Status) -> Vec<String> {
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
        if self.degraded > 0 {
            lines.push(format!(
                "{} stripe(s) lack parts, and {} of them have none to spare",
                self.degraded, self.at_risk
            ));
        }
        lines
    }

    pub fn add_to(&self, status: &mut Map<String, Value>) {
        status.insert("storage_classes".to_owned(), json!(self.classes));
        let erasure =
            json!({"codes": self.usage, "degraded": self.degraded, "at_risk": self.at_risk});
        status.insert("erasure".to_owned(), erasure);
    }
}
