//! Snapshots and clones. A snapshot is read like any directory, as `DIR/.snapshot/NAME`.

use crate::client::connect::Client;
use crate::error::{Error, expect_attr, expect_done, unexpected};
use boomfs_wire::{Answer, Attr, CLONE_STEP, Caller, Ino, Name, Op, errno};

/// How often a clone of a large file starts again because its source has changed.
const CLONE_ATTEMPTS: usize = 5;

impl Client {
    /// Takes a snapshot of a directory and returns its name, which is the time if `name` is empty. The snapshot has all
    /// that any client had written before the call.
    ///
    /// # Errors
    /// EEXIST; EXDEV if the tree continues in another partition; EBUSY if a writer does not answer; EPERM without an
    /// admin certificate.
    pub async fn create_snapshot(
        &self,
        caller: &Caller,
        dir: Ino,
        name: &[u8],
    ) -> Result<Name, Error> {
        let op = Op::CreateSnapshot {
            dir,
            name: name.to_vec(),
            if_allowed: false,
        };
        match self.command(caller, op).await? {
            Answer::Target(name) => Ok(name),
            other => Err(unexpected("create snapshot", &other)),
        }
    }

    /// Deletes a snapshot. Its space is freed in the background.
    pub async fn delete_snapshot(
        &self,
        caller: &Caller,
        dir: Ino,
        name: &[u8],
    ) -> Result<(), Error> {
        let name = name.to_vec();
        let op = Op::DeleteSnapshot { dir, name };
        expect_done("delete snapshot", &self.command(caller, op).await?)
    }

    /// Gives the file `ino` the contents of `source` by sharing its blocks. The source may be in a snapshot, and its
    /// attributes are returned. Up to 1,024 blocks change atomically.
    ///
    /// # Errors
    /// EXDEV across partitions; EINVAL if the block sizes differ; EDQUOT; ESTALE if a larger source keeps changing.
    pub async fn clone_file(&self, caller: &Caller, source: Ino, ino: Ino) -> Result<Attr, Error> {
        for _ in 1..CLONE_ATTEMPTS {
            match self.clone_blocks(caller, source, ino).await {
                Err(Error::Refused(failure)) if failure.errno == errno::ESTALE => {}
                result => return result,
            }
        }
        self.clone_blocks(caller, source, ino).await
    }

    async fn clone_blocks(&self, caller: &Caller, source: Ino, ino: Ino) -> Result<Attr, Error> {
        let (mut contents, mut first) = (0, 0);
        loop {
            let op = Op::CloneBlocks {
                ino,
                source,
                contents,
                first,
            };
            let attr = expect_attr("clone", self.command(caller, op).await?)?;
            self.forget_places(ino);
            (contents, first) = (attr.contents, first + CLONE_STEP);
            if attr.size <= first.saturating_mul(attr.block_size) {
                return Ok(attr);
            }
        }
    }
}
