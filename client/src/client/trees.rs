//! Listing directories by name, and removing whole trees.

use crate::client::connect::Client;
use crate::error::{Error, expect_done, unexpected};
use boomfs_wire::{Answer, At, Attr, Caller, Entry, Ino, Kind, Op, ReadOp};

/// The largest page that a NameNode returns.
const PAGE: u32 = 1024;

impl Client {
    /// Lists up to `limit` entries after a name (empty for the start), in the byte order of their names. Also returns
    /// whether the listing is complete. Sizes do not include this client's uncommitted writes.
    pub async fn list_names(
        &self,
        caller: &Caller,
        ino: Ino,
        after: &[u8],
        limit: u32,
    ) -> Result<(Vec<Entry>, bool), Error> {
        self.names(caller, ino, after, limit, false).await
    }

    async fn names(
        &self,
        caller: &Caller,
        ino: Ino,
        after: &[u8],
        limit: u32,
        removing: bool,
    ) -> Result<(Vec<Entry>, bool), Error> {
        let after = after.to_vec();
        let op = ReadOp::ListNames {
            ino,
            after,
            limit,
            removing,
        };
        match self.read(caller, op).await? {
            Answer::Names { entries, end } => {
                let entry = |(name, cookie, attr)| Entry { cookie, name, attr };
                Ok((entries.into_iter().map(entry).collect(), end))
            }
            other => Err(unexpected("read directory", &other)),
        }
    }

    /// Checks that the caller may remove everything below a directory. Root needs no check, and no request is sent.
    ///
    /// # Errors
    /// EACCES or EPERM for the first directory that the caller may not empty.
    #[doc(hidden)]
    pub async fn check_removable(&self, caller: &Caller, dir: Ino) -> Result<(), Error> {
        let has_entries = |attr: &Attr| attr.kind == Kind::Dir && attr.size > 0;
        let mut left = Vec::from_iter((caller.uid != 0).then_some((dir, Vec::new())));
        while let Some((dir, after)) = left.pop() {
            let (entries, end) = match self.names(caller, dir, &after, PAGE, true).await {
                Err(error) if error.errno() == boomfs_wire::errno::ENOENT => continue,
                page => page?,
            };
            left.extend(
                entries
                    .last()
                    .filter(|_| !end)
                    .map(|last| (dir, last.name.clone())),
            );
            let below = entries.iter().filter(|entry| has_entries(&entry.attr));
            left.extend(below.map(|entry| (entry.attr.ino, Vec::new())));
        }
        Ok(())
    }

    /// Removes a directory with all its contents. The name disappears atomically, and the NameNode deletes the contents
    /// in the background. Removes nothing unless the caller may remove everything.
    ///
    /// # Errors
    /// EACCES or EPERM if the caller may not remove an entry below it; EPERM with a restricted certificate.
    pub async fn remove_tree(&self, caller: &Caller, at: &At) -> Result<(), Error> {
        let attr = self.lookup(caller, at, false).await?;
        if attr.kind == Kind::Dir {
            self.check_removable(caller, attr.ino).await?;
        }
        let op = Op::RemoveTree { at: at.clone() };
        expect_done("remove tree", &self.command(caller, op).await?)
    }
}
