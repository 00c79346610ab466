//! Attributes, extended attributes and ACLs.

use crate::blocks::layout::check_range;
use crate::client::layer::Client;
use crate::describe::at_inode;
use crate::error::{Error, expect_attr, unexpected};
use crate::files::opens::Turn;
use crate::files::table::Slot;
use crate::files::tasks::run_detached;
use crate::metadata::setattr::SetAttr;
use boomfs_wire::{Answer, At, Attr, Caller, Ino, Name, Op, ReadOp, Xattr};
use std::sync::Arc;

impl Client {
    /// Attributes of a place. A file that this client writes has the size and mtime its writer knows.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub async fn lookup(&self, caller: &Caller, at: &At, follow: bool) -> Result<Attr, Error> {
        let op = ReadOp::Lookup {
            at: at.clone(),
            follow,
        };
        let ask = async || {
            let recalled = self.files.recalled();
            let attr = expect_attr("look up", self.read(caller, op.clone()).await?)?;
            Ok::<_, Error>((self.files.recalled() == recalled, attr))
        };
        let (fresh, mut attr) = ask().await?;
        if !fresh {
            // What a writer knew better is with the NameNode since its lease went back: perhaps behind this answer.
            (_, attr) = ask().await?;
        }
        Ok(self.patched(attr))
    }

    /// Attributes of an inode; as [`Client::lookup`] of an empty path.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub async fn getattr(&self, caller: &Caller, ino: Ino) -> Result<Attr, Error> {
        self.lookup(caller, &at_inode(ino), false).await
    }

    /// Changes attributes. When this client writes the file, its bytes are flushed first, so that a time that is set
    /// here stays.
    ///
    /// # Errors
    /// As [`Client::command`], and what [`FileWriter::flush`] gives.
    pub async fn setattr(&self, caller: &Caller, at: &At, set: SetAttr) -> Result<Attr, Error> {
        if let Some(size) = set.size {
            check_range("truncate", at.base, size, 0)?;
        }
        let ino = if at.path.is_empty() {
            Some(at.base)
        } else if self.blocks.pool.budgets.writers() == 0 {
            None
        } else {
            Some(self.lookup(caller, at, true).await?.ino)
        };
        let Some(ino) = ino else {
            return self.set_without_writer(caller, at, &set).await;
        };
        let slot = self.files.table.slot(ino);
        let attr = self.set_in_slot(caller, at, set, &slot).await?;
        Ok(self.patched(attr))
    }

    /// Attributes of a file that this client may be writing.
    async fn set_in_slot(
        &self,
        caller: &Caller,
        at: &At,
        set: SetAttr,
        slot: &Arc<Slot>,
    ) -> Result<Attr, Error> {
        let deadline = self.meta.deadline();
        loop {
            if let Some(writer) = slot.current().filter(|writer| writer.has_lease()) {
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
            // No write of this client begins before the length is changed: its writer would not know of that.
            let _guard = slot.lock_lease(&self.meta.io, deadline).await?;
            if slot.current().is_none_or(|writer| !writer.has_lease()) {
                return self.set_without_writer(caller, at, &set).await;
            }
        }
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
            self.blocks.resized(attr.ino, size);
        }
        Ok(attr)
    }

    /// Sets an extended attribute or an access list; `None` takes it away. `there`: whether it must be there already
    /// (ENODATA), or must not (EEXIST).
    ///
    /// # Errors
    /// As [`Client::command`].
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
        let attr = expect_attr("set extended attribute", self.command(caller, op).await?)?;
        Ok(self.patched(attr))
    }

    /// All extended attributes and access lists of an inode, by name.
    ///
    /// # Errors
    /// As [`Client::read`].
    pub async fn xattrs(&self, caller: &Caller, ino: Ino) -> Result<Vec<(Name, Xattr)>, Error> {
        if self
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

    /// Applies this client's uncommitted writes to attributes from the NameNode.
    pub(crate) fn patched(&self, mut attr: Attr) -> Attr {
        self.blocks.observed(attr.ino, attr.contents);
        self.lay_over(&mut attr);
        attr
    }

    /// Lays what this client's writer of a file knows better than the NameNode over its attributes. Gives the turn that
    /// this client has at writing it, if it has one.
    pub fn lay_over(&self, attr: &mut Attr) -> Option<Turn> {
        let writer = self.files.table.lease_holder(attr.ino)?;
        writer.state().lay_over(attr);
        Some(writer.turn())
    }
}
