//! Lookups and directory listings for the `fs` subcommands.

use crate::options::RemotePath;
use anyhow::Context;
use boomfs_client::{At, Attr, Caller, Client, Entry, Ino};
use rustix::fs::Mode;
use rustix::process::umask;

/// Directory entries per read request.
const PAGE: u32 = 1024;

/// A client, and the identity that its requests carry.
#[derive(Clone)]
pub(crate) struct Tree {
    pub client: Client,
    pub caller: Caller,
}

impl Tree {
    /// Attributes of a path.
    pub(crate) async fn lookup(&self, path: &RemotePath, follow: bool) -> anyhow::Result<Attr> {
        self.client
            .lookup(&self.caller, &path.at(), follow)
            .await
            .with_context(|| path.to_string())
    }

    /// Attributes of a path, or `None` if it does not exist.
    pub(crate) async fn find(
        &self,
        path: &RemotePath,
        follow: bool,
    ) -> anyhow::Result<Option<Attr>> {
        match self.client.lookup(&self.caller, &path.at(), follow).await {
            Ok(attr) => Ok(Some(attr)),
            Err(why) if why.errno() == boomfs_client::errno::ENOENT => Ok(None),
            Err(why) => Err(why).with_context(|| path.to_string()),
        }
    }

    /// A page of a directory after a cookie, and whether it is the last.
    pub(crate) async fn page(&self, ino: Ino, after: u64) -> anyhow::Result<(Vec<Entry>, bool)> {
        let (_, entries, end) = self.client.readdir(&self.caller, ino, after, PAGE).await?;
        let end = end || entries.is_empty();
        Ok((entries, end))
    }

    /// All names of a directory, sorted.
    pub(crate) async fn entries(&self, ino: Ino) -> anyhow::Result<Vec<Entry>> {
        let mut all: Vec<Entry> = Vec::new();
        loop {
            let after = all.last().map_or(0, |entry| entry.cookie);
            let (entries, end) = self.page(ino, after).await?;
            all.extend(entries);
            if end {
                all.sort_by(|a, b| a.name.cmp(&b.name));
                return Ok(all);
            }
        }
    }
}

/// Addresses an inode.
pub(crate) fn at(ino: Ino) -> At {
    At {
        base: ino,
        path: Vec::new(),
    }
}

/// Addresses a directory entry.
pub(crate) fn below(directory: Ino, name: &[u8]) -> At {
    At {
        base: directory,
        path: vec![name.to_vec()],
    }
}

/// The umask of this process.
pub(crate) fn own_umask() -> u32 {
    // It can only be read by setting it; no other thread makes files yet.
    let mask = umask(Mode::empty());
    umask(mask);
    mask.as_raw_mode()
}
