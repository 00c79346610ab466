//! File handles (`open_by_handle_at`, NFS export). The kernel resolves a handle whose inode it has evicted by looking
//! up `.` in that inode, and reconnects a directory to the tree by looking up `..`.

use crate::state::{State, failed_inode};
use boomfs_client::{At, Attr, Caller, Error, Ino, Kind, errno};
use fuser::{Errno, INodeNo};

/// Entries per page of a search.
const PAGE: u32 = 1024;

impl State {
    /// Resolves `.`, which may be any kind of inode.
    pub(super) async fn lookup_self(&self, ino: Ino) -> Result<Attr, Errno> {
        let attr = self.client.getattr(&Caller::CHECKED, ino).await;
        let attr = attr.map_err(|error| failed_inode("open by handle", &error))?;
        if attr.nlink == 0 && self.inodes.opens(ino) == 0 {
            return Err(Errno::ESTALE);
        }
        Ok(attr)
    }

    /// Resolves `..`.
    pub(super) async fn lookup_parent(&self, at: &At) -> Result<Attr, Errno> {
        let fail = |error: Error| failed_inode("open by handle", &error);
        match self.client.lookup(&Caller::CHECKED, at, false).await {
            Err(error) if [errno::EPERM, errno::EACCES].contains(&error.errno()) => {
                let parent = self.search_parent(at.base).await.map_err(fail)?;
                self.lookup_self(parent.ok_or(Errno::ESTALE)?).await
            }
            found => found.map_err(fail),
        }
    }

    /// A certificate bound to a subtree may not look up `..`, which could lead out of it. Searching down from the root
    /// cannot. One search records all directories, so it is repeated only for those created or moved since.
    async fn search_parent(&self, dir: Ino) -> Result<Option<Ino>, Error> {
        let mut parents = self.parents.lock().await;
        if let Some(&hint) = parents.get(&dir)
            && self.subdirectories(hint).await?.contains(&dir)
        {
            return Ok(Some(hint));
        }
        parents.clear();
        let mut unvisited = vec![Ino(INodeNo::ROOT.0)];
        while let Some(parent) = unvisited.pop() {
            for child in self.subdirectories(parent).await? {
                if parents.insert(child, parent).is_none() {
                    unvisited.push(child);
                }
            }
        }
        Ok(parents.get(&dir).copied())
    }

    /// A directory that is gone or unreadable has none.
    async fn subdirectories(&self, dir: Ino) -> Result<Vec<Ino>, Error> {
        let (mut found, mut after) = (Vec::new(), 0);
        loop {
            let (_, entries, end) = match self
                .client
                .readdir(&Caller::CHECKED, dir, after, PAGE)
                .await
            {
                Err(error) if [errno::ENOENT, errno::EACCES].contains(&error.errno()) => {
                    return Ok(found);
                }
                page => page?,
            };
            let dirs = entries.iter().filter(|entry| entry.attr.kind == Kind::Dir);
            found.extend(dirs.map(|entry| entry.attr.ino));
            match entries.last() {
                Some(last) if !end => after = last.cookie,
                _ => return Ok(found),
            }
        }
    }
}
