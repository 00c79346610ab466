//! A second group of NameNodes in a local cluster.

use super::{Cluster, kill};
use anyhow::Result;

impl Cluster {
    /// Gives `path` as many NameNodes of its own as the root partition has.
    pub fn add_partition(&mut self, path: &str) -> Result<()> {
        let root = self.addrs().join(",");
        for at in 0..self.namenodes.len() {
            let first = self.partition.first().map(|node| node.addr.clone());
            let (flag, others) =
                first.map_or(("--partition-of", root.clone()), |first| ("--join", first));
            let node = self.new_node(
                "namenode",
                self.namenodes.len() + at + 1,
                vec![flag.to_owned(), others],
            )?;
            let add = match at {
                0 => vec!["partition", "add", path, &node.addr],
                _ => vec!["namenode", "add", &node.addr, "--partition", path],
            };
            self.boomfs(&[add, vec!["--namenodes", &root]].concat())?;
            self.partition.push(node);
        }
        Ok(())
    }

    /// The addresses of that partition's NameNodes.
    pub(crate) fn partition_addrs(&self) -> Vec<String> {
        self.partition
            .iter()
            .map(|node| node.addr.clone())
            .collect()
    }

    /// Kills a majority of that partition's NameNodes, counting from the one at index `first`. Returns their number.
    ///
    /// # Errors
    /// One of them is not running.
    pub(crate) fn kill_partition_majority(&mut self, first: usize) -> Result<usize> {
        let all = self.partition.len();
        for at in (0..all).cycle().skip(first).take(all / 2 + 1) {
            kill(&mut self.partition, at)?;
        }
        Ok(all / 2 + 1)
    }

    /// Restarts the killed NameNodes of that partition.
    ///
    /// # Errors
    /// One fails to start.
    pub(crate) fn restart_partition(&mut self) -> Result<()> {
        for at in 0..self.partition.len() {
            if self
                .partition
                .get(at)
                .is_some_and(|node| node.process.is_none())
            {
                let process = self.relaunch(&self.partition, at)?;
                if let Some(node) = self.partition.get_mut(at) {
                    node.process = Some(process);
                }
            }
        }
        Ok(())
    }
}
