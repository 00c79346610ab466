//! The drill's working directory in the filesystem under test.

use anyhow::{Context, Result};
use boomfs_client::{At, Caller, Client, Config, Entry, Error, Ino, Kind, SetAttr};
use boomfs_io::Io;

/// Entries per readdir request.
const PAGE: u32 = 500;

/// A uniquely named directory under the root.
pub(crate) struct WorkDir {
    pub name: String,
    pub ino: Ino,
}

pub(crate) fn entry_at(base: Ino, name: &[u8]) -> At {
    At {
        base,
        path: vec![name.to_vec()],
    }
}

impl WorkDir {
    /// Creates the directory.
    pub(crate) async fn make(io: Io, namenodes: Vec<String>) -> Result<WorkDir> {
        let name = format!("boomfs-drill.{:016x}", io.random_u64());
        let client = Client::connect(io, Config::new(namenodes, "drill")).await?;
        let place = entry_at(Ino::ROOT, name.as_bytes());
        let made = client.mkdir(&Caller::default(), &place, 0o755).await;
        client.close().await?;
        let ino = made.with_context(|| format!("cannot create /{name}"))?.ino;
        Ok(WorkDir { name, ino })
    }

    /// Gives the directory to the user of this process, as whom its mounts act.
    pub(crate) async fn take_ownership(&self, io: Io, namenodes: Vec<String>) -> Result<()> {
        let (uid, gid) = (rustix::process::geteuid(), rustix::process::getegid());
        if uid.is_root() {
            return Ok(());
        }
        let owner = SetAttr {
            uid: Some(uid.as_raw()),
            gid: Some(gid.as_raw()),
            ..SetAttr::default()
        };
        let client = Client::connect(io, Config::new(namenodes, "drill")).await?;
        let place = entry_at(Ino::ROOT, self.name.as_bytes());
        let changed = client.setattr(&Caller::default(), &place, owner).await;
        client.close().await?;
        changed
            .map(drop)
            .with_context(|| format!("cannot change the owner of /{}", self.name))
    }

    /// Removes the directory recursively.
    ///
    /// # Errors
    /// An entry cannot be removed.
    pub(crate) async fn remove(&self, io: Io, namenodes: Vec<String>) -> Result<()> {
        let client = Client::connect(io, Config::new(namenodes, "drill")).await?;
        let removed = self.empty(&client).await;
        client.close().await?;
        removed.with_context(|| format!("cannot remove /{}", self.name))
    }

    async fn empty(&self, client: &Client) -> Result<(), Error> {
        let caller = Caller::default();
        // A stack of (parent, name, inode).
        let mut open = vec![(Ino::ROOT, self.name.clone().into_bytes(), self.ino)];
        while let Some((parent, name, ino)) = open.last().cloned() {
            let (_, entries, _) = client.readdir(&caller, ino, 0, PAGE).await?;
            if entries.is_empty() {
                client.rmdir(&caller, &entry_at(parent, &name)).await?;
                open.pop();
            }
            for Entry { name, attr, .. } in entries {
                if attr.kind == Kind::Dir {
                    open.push((ino, name, attr.ino));
                    break;
                }
                client.unlink(&caller, &entry_at(ino, &name)).await?;
            }
        }
        Ok(())
    }
}
