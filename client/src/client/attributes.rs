//! Attributes, extended attributes and ACLs.

use crate::blocks::layout::check_range;
use crate::client::connect::Client;
use crate::describe::at_inode;
use crate::error::{Error, expect_attr, expect_done, unchecked_paths, unexpected};
use crate::files::opens::LeasePeriod;
use crate::files::table::Slot;
use crate::files::tasks::run_detached;
use crate::metadata::setattr::SetAttr;
use boomfs_io::Boxed;
use boomfs_wire::{Answer, At, Attr, Caller, Ino, Name, Op, ReadOp, Xattr};
use std::pin::pin;
use std::sync::Arc;

impl Client {
    /// Resolves a path to attributes. Size and mtime include this client's uncommitted writes.
    pub async fn lookup(&self, caller: &Caller, at: &At, follow: bool) -> Result<Attr, Error> {
        let op = ReadOp::Lookup {
            at: at.clone(),
            follow,
        };
        self.find(caller, op).await
    }

    /// Looks up one name, in a directory that the caller knows under the path `via`.
    ///
    /// # Errors
    /// For a missing name, ENOENT if `via` is known to lead to the directory, and ESTALE otherwise. EOPNOTSUPP from an
    /// earlier release.
    #[doc(hidden)]
    pub async fn lookup_via(&self, caller: &Caller, at: &At, via: At) -> Result<Attr, Error> {
        let at = at.clone();
        let op = match self.can_be_outdated(&via, at.base) {
            true => ReadOp::LookupVia { at, via },
            false => ReadOp::Lookup { at, follow: false },
        };
        self.find(caller, op).await
    }

    /// False for the top directory of a partition, which keeps its path.
    pub(super) fn can_be_outdated(&self, via: &At, dir: Ino) -> bool {
        let [own, other] = [dir, via.base].map(|dir| self.router.known(dir));
        Arc::ptr_eq(&own.meta, &other.meta)
    }

    async fn find(&self, caller: &Caller, op: ReadOp) -> Result<Attr, Error> {
        let started_ns = self.own.meta.io.mono_ns();
        let mut attr = expect_attr("look up", self.read(caller, op).await?)?;
        self.patch(&mut attr, started_ns);
        Ok(attr)
    }

    /// Like [`Client::lookup`], by inode number.
    pub async fn getattr(&self, caller: &Caller, ino: Ino) -> Result<Attr, Error> {
        self.lookup(caller, &at_inode(ino), false).await
    }

    /// Changes attributes. The change is ordered after this client's earlier writes, so they do not overwrite an mtime
    /// set here. Fails if those writes failed.
    pub async fn setattr(&self, caller: &Caller, at: &At, set: SetAttr) -> Result<Attr, Error> {
        if let Some(size) = set.size {
            check_range("truncate", at.base, size, 0)?;
        }
        let ino = if at.path.is_empty() {
            Some(at.base)
        } else if self
            .router
            .all()
            .all(|layers| layers.blocks.pool.budgets.writers() == 0)
        {
            None
        } else {
            Some(self.lookup(caller, at, true).await?.ino)
        };
        let Some(ino) = ino else {
            return self.set_without_writer(caller, at, &set).await;
        };
        let slot = self.router.of(ino).await?.files.table.slot(ino);
        let started_ns = self.own.meta.io.mono_ns();
        let change = pin!(self.set_in_slot(caller, at, set, &slot));
        let mut attr = slot.in_foreground(change).await?;
        self.patch(&mut attr, started_ns);
        Ok(attr)
    }

    /// Sets attributes through the file's writer, if it has one.
    fn set_in_slot<'a>(
        &'a self,
        caller: &'a Caller,
        at: &'a At,
        set: SetAttr,
        slot: &'a Arc<Slot>,
    ) -> Boxed<'a, Result<Attr, Error>> {
        Box::pin(async move {
            let deadline = self.own.meta.deadline();
            loop {
                if let Some(writer) = slot.current().filter(|writer| writer.is_current()) {
                    if !self.expected.is_empty() {
                        return Err(unchecked_paths("set attributes"));
                    }
                    let (ino, caller, change) = (writer.ino, caller.clone(), set.clone());
                    let work = async move { writer.set_attr(&caller, &change).await };
                    // A truncation takes several steps and must not be canceled between them.
                    let attr = match set.size {
                        Some(_) => run_detached("set attributes", ino, work).await?,
                        None => work.await?,
                    };
                    if let Some(attr) = attr {
                        return Ok(attr);
                    }
                }
                if set.size.is_none() {
                    return self.set_without_writer(caller, at, &set).await;
                }
                // A writer that started during the truncation would have the old length.
                let _guard = slot.lock_lease(&self.own.meta.io, deadline).await?;
                slot.forget_lost();
                if slot.current().is_none_or(|writer| !writer.is_current()) {
                    return self.set_without_writer(caller, at, &set).await;
                }
            }
        })
    }

    async fn set_without_writer(
        &self,
        caller: &Caller,
        at: &At,
        set: &SetAttr,
    ) -> Result<Attr, Error> {
        let op = set.op(at.clone());
        let attr = expect_attr("set attributes", self.command(caller, op).await?)?;
        if let Some(size) = set.size {
            self.router.known(attr.ino).blocks.resized(attr.ino, size);
        }
        Ok(attr)
    }

    /// Sets an extended attribute or ACL, or removes it if `value` is `None`. With `there`, the attribute must already
    /// exist (true, else ENODATA) or must not exist (false, else EEXIST).
    pub async fn set_xattr(
        &self,
        caller: &Caller,
        ino: Ino,
        name: &[u8],
        value: Option<Xattr>,
        there: Option<bool>,
    ) -> Result<Attr, Error> {
        let op = Op::SetXattr {
            ino,
            name: name.to_vec(),
            value,
            there,
        };
        self.command_for_attr("set extended attribute", caller, op)
            .await
    }

    /// All extended attributes and ACLs of an inode, by name.
    pub async fn xattrs(&self, caller: &Caller, ino: Ino) -> Result<Vec<(Name, Xattr)>, Error> {
        if self
            .router
            .known(ino)
            .meta
            .cached_attr(ino)
            .is_some_and(|attr| !attr.extended)
        {
            return Ok(Vec::new());
        }
        match self.read(caller, ReadOp::Xattrs { ino }).await? {
            Answer::Xattrs(xattrs) => Ok(xattrs),
            other => Err(unexpected("read extended attributes", &other)),
        }
    }

    /// Sets a file's replication factor. Replicas are added or deleted in the background.
    pub async fn set_replication(
        &self,
        caller: &Caller,
        ino: Ino,
        replication: u32,
    ) -> Result<Attr, Error> {
        let op = Op::SetReplication { ino, replication };
        self.command_for_attr("set replication", caller, op).await
    }

    /// Checks permissions, like access(2). `mode` is a sum of 4 (read), 2 (write) and 1 (execute or search).
    pub async fn access(&self, caller: &Caller, ino: Ino, mode: u32) -> Result<(), Error> {
        expect_done(
            "check access",
            &self.read(caller, ReadOp::Access { ino, mode }).await?,
        )
    }

    /// Runs a command that returns the attributes of an inode which this client may be writing.
    pub(super) async fn command_for_attr(
        &self,
        what: &'static str,
        caller: &Caller,
        op: Op,
    ) -> Result<Attr, Error> {
        let started_ns = self.own.meta.io.mono_ns();
        let mut attr = expect_attr(what, self.command(caller, op).await?)?;
        self.patch(&mut attr, started_ns);
        Ok(attr)
    }

    /// Applies this client's writes to attributes that were requested at `started_ns`.
    pub(super) fn patch(&self, attr: &mut Attr, started_ns: u64) {
        let layers = self.router.known(attr.ino);
        // In this order, because a writer records its last commit before it leaves the table.
        let writer = layers.files.table.lease_holder(attr.ino);
        layers.blocks.commits.lock().apply(attr, started_ns);
        layers.blocks.observed(attr.ino, attr.contents);
        if let Some(writer) = writer {
            writer.state().lay_over(attr);
        }
    }

    /// Applies this client's uncommitted size and mtime to `attr`. Returns the same as [`Client::turn`].
    #[doc(hidden)]
    pub fn lay_over(&self, attr: &mut Attr) -> Option<LeasePeriod> {
        let layers = self.router.known(attr.ino);
        let writer = layers.files.table.lease_holder(attr.ino)?;
        writer.state().lay_over(attr);
        Some(writer.turn())
    }
}
