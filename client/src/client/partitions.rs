//! Listing, selecting, querying, adding and removing the partitions of a namespace.

use crate::client::connect::Client;
use crate::error::{Error, expect_done};
use crate::limits;
use crate::partitions::union::UnionStream;
use crate::retry::nanos;
use boomfs_wire::{Caller, ClusterId, Ino, Op, Partition, QueryRequest};
use std::sync::Arc;

#[doc(hidden)]
impl Client {
    /// All partitions by number. An unpartitioned cluster has only the root partition.
    pub async fn partitions(&self) -> Result<Vec<Partition>, Error> {
        self.router.partitions(0).await
    }

    /// A client that sends queries, and requests that name no file, to one partition. It shares this client's sessions.
    ///
    /// # Errors
    /// ENOENT if there is no such partition.
    pub async fn select(&self, number: u32) -> Result<Client, Error> {
        Ok(Client {
            own: self.router.administered(number).await?.into_owned(),
            router: Arc::clone(&self.router),
            selected: Some(number),
            expected: Vec::new(),
        })
    }

    /// Selects the partition that contains an absolute path. Symbolic links are not followed.
    pub async fn select_path(&self, path: &[u8]) -> Result<Client, Error> {
        let all = self.router.partitions(nanos(limits::MAP_TTL)).await?;
        let found = all.iter().rfind(|partition| partition.contains(path));
        self.select(found.map_or(0, |partition| partition.number))
            .await
    }

    /// Selects the partition that serves an inode, which this client must have looked up.
    pub async fn select_inode(&self, ino: Ino) -> Result<Client, Error> {
        let number = self.router.of(ino).await?.number;
        self.select(number).await
    }

    /// The number of the partition that serves an inode, which this client must have looked up.
    #[doc(hidden)]
    pub fn partition_of(&self, ino: Ino) -> u32 {
        self.router.known(ino).number
    }

    /// The selected partition, or else all partitions, each with a client that has selected it.
    pub async fn scope(&self) -> Result<Vec<(Partition, Client)>, Error> {
        let mut scope = Vec::new();
        for partition in self.router.partitions(nanos(limits::MAP_TTL)).await? {
            if self
                .selected
                .is_none_or(|selected| selected == partition.number)
            {
                let client = self.select(partition.number).await?;
                scope.push((partition, client));
            }
        }
        Ok(scope)
    }

    /// Starts a query on every partition in [`Client::scope`].
    ///
    /// # Errors
    /// As [`Client::open_query`]; EINVAL for a plan or proof on several partitions.
    pub async fn open_union(&self, request: QueryRequest) -> Result<UnionStream, Error> {
        let source = |(partition, client): (Partition, Client)| match partition.path.is_empty() {
            true => (partition.name().into_bytes(), client.own.meta),
            false => (partition.path, client.own.meta),
        };
        UnionStream::open(
            self.scope().await?.into_iter().map(source).collect(),
            request,
        )
        .await
    }

    /// Hands the empty directory `dir` to a new group of NameNodes, whose ID is `cluster` and whose first member listens
    /// at `addr`. Requests for the directory wait until that group has learned of it.
    ///
    /// # Errors
    /// ENOTEMPTY; EINVAL if the directory is in a partition already; EXDEV if it is under a quota; EEXIST if the group
    /// has a directory.
    pub async fn add_partition(
        &self,
        caller: &Caller,
        dir: Ino,
        cluster: ClusterId,
        addr: &str,
    ) -> Result<(), Error> {
        let op = Op::AddPartition {
            dir,
            cluster,
            addr: addr.to_owned(),
        };
        expect_done("add partition", &self.command(caller, op).await?)
    }

    /// Brings a partition that the root partition does not list back into the tree, in place of the empty directory `dir`.
    /// `partition` has its number, group and top directory, and one of its NameNodes listens at `addr`.
    ///
    /// # Errors
    /// As [`Client::add_partition`]; EEXIST if its number or that of its top directory is in use; ENODATA if its blocks
    /// were discarded.
    pub async fn reattach_partition(
        &self,
        caller: &Caller,
        dir: Ino,
        partition: &Partition,
        addr: &str,
    ) -> Result<(), Error> {
        let op = Op::ReattachPartition {
            dir,
            cluster: partition.cluster,
            addr: addr.to_owned(),
            number: partition.number,
            top: partition.root,
        };
        expect_done("attach partition", &self.command(caller, op).await?)
    }

    /// Checks that the selected partition is empty, and keeps it so for 20 s.
    ///
    /// # Errors
    /// ENOTEMPTY if its directory or its trash has entries; EBUSY during its restore.
    pub async fn seal_partition(&self, caller: &Caller) -> Result<(), Error> {
        let answer = self.command(caller, Op::SealPartition).await?;
        expect_done("seal partition", &answer)
    }

    /// Takes a partition out of the tree, whatever it contains, and leaves an empty directory. Its replicas stay on the
    /// DataNodes unless `discard` is set. It can be repeated, also to discard them later.
    pub async fn remove_partition(
        &self,
        caller: &Caller,
        number: u32,
        cluster: ClusterId,
        discard: bool,
    ) -> Result<(), Error> {
        let op = Op::RemovePartition {
            number,
            cluster,
            discard,
        };
        expect_done("remove partition", &self.command(caller, op).await?)
    }
}
