//! A cluster with three NameNodes and a client's host.

use anyhow::Result;
use boomfs_drill::cluster::{Cluster, Plan};
use boomfs_drill::hosts::Links;
use boomfs_drill::mounted::Mount;
use std::path::PathBuf;
use tempfile::TempDir;

/// The client's host.
pub(crate) const CLIENT: &str = "client";

pub(crate) struct Setup {
    pub cluster: Cluster,
    dir: TempDir,
}

impl Setup {
    pub(crate) fn start(binary: &str, datanodes: usize, links: Links) -> Result<Setup> {
        let dir = tempfile::tempdir()?;
        let plan = Plan {
            binary: binary.into(),
            folder: dir.path().to_owned(),
            config: dir.path().join("config"),
            namenodes: 3,
            datanodes,
            namespaces: true,
            disks: None,
            reads: "lease",
        };
        let mut cluster = Cluster::start_with(&plan, Some(links))?;
        cluster.client_command(CLIENT)?;
        Ok(Setup { cluster, dir })
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// A new mount, with empty caches, at [`Setup::path`].
    pub(crate) fn mount(&mut self, name: &str) -> Result<Mount> {
        let command = self.cluster.client_command(CLIENT)?;
        Mount::start(command, &self.path(name), &self.cluster.addrs())
    }
}
