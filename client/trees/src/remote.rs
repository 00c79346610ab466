//! Requests to the cluster.

use boomfs_client::{
    Answer, At, Attr, Caller, Client, Error, Ino, Kind, Name, Op, QueryRequest, ReadOp, errno,
};
use boomfs_wire::LocatedBlock;
use futures_util::{StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;

/// The requests that are in flight at once.
const CONCURRENT: usize = 128;
/// The entries or blocks that one request reads.
const PAGE: u32 = 1024;
/// No file has a block beyond so many.
const MAX_BLOCKS: u64 = 262_144;
/// The entry of a directory that leads to its snapshots.
pub(crate) const LISTING: &[u8] = b".snapshot";

/// A client, and the identity that its requests carry.
#[derive(Clone)]
pub struct Remote {
    /// The client, which must have a session.
    pub client: Client,
    /// The identity.
    pub caller: Caller,
}

pub(crate) fn entry(base: Ino, name: &[u8]) -> At {
    At {
        base,
        path: vec![name.to_vec()],
    }
}

pub(crate) fn inode(base: Ino) -> At {
    At {
        base,
        path: Vec::new(),
    }
}

/// Runs requests concurrently. Returns their results in order, or the first error.
pub(crate) async fn all<T, E>(
    work: impl IntoIterator<Item = impl Future<Output = Result<T, E>>>,
) -> Result<Vec<T>, E> {
    futures_util::stream::iter(work)
        .buffered(CONCURRENT)
        .try_collect()
        .await
}

fn unexpected() -> Error {
    errno::failure(
        errno::EPROTO,
        "the NameNode sent an unexpected reply; check that it runs a compatible release",
    )
    .into()
}

impl Remote {
    pub(crate) fn is_root(&self) -> bool {
        self.caller.uid == 0
    }

    pub(crate) fn owns(&self, attr: &Attr) -> bool {
        self.is_root() || attr.uid == self.caller.uid
    }

    pub(crate) async fn command(&self, op: Op) -> Result<(), Error> {
        self.client.command(&self.caller, op).await.map(drop)
    }

    /// Runs a command that creates an inode.
    pub(crate) async fn create(&self, op: Op) -> Result<Ino, Error> {
        match self.client.command(&self.caller, op).await? {
            Answer::Attr(attr) => Ok(attr.ino),
            _ => Err(unexpected()),
        }
    }

    pub(crate) async fn find(&self, at: &At, follow: bool) -> Result<Option<Attr>, Error> {
        match self.client.lookup(&self.caller, at, follow).await {
            Err(error) if matches!(error.errno(), errno::ENOENT | errno::ENOTDIR) => Ok(None),
            found => found.map(Some),
        }
    }

    pub(crate) async fn entries(&self, dir: Ino) -> Result<Vec<(Name, Attr)>, Error> {
        let (mut all, mut after) = (Vec::new(), 0);
        loop {
            let (_, page, end) = self.client.readdir(&self.caller, dir, after, PAGE).await?;
            after = page.last().map_or(after, |entry| entry.cookie);
            all.extend(page.into_iter().map(|entry| (entry.name, entry.attr)));
            if end {
                return Ok(all);
            }
        }
    }

    /// Whether a directory is the top of another partition than that of `own`, or stands for one in a listing.
    pub(crate) fn is_other_partition(&self, own: Ino, attr: &Attr) -> bool {
        attr.kind == Kind::Dir && attr.rdev != 0
            || self.client.partition_of(attr.ino) != self.client.partition_of(own)
    }

    /// The blocks of a file that have data, in order, and whether it has lost any in a crash.
    pub(crate) async fn blocks(&self, file: &Attr) -> Result<(Vec<LocatedBlock>, bool), Error> {
        let (mut all, mut has_lost, length) =
            (Vec::new(), false, file.block_size * u64::from(PAGE));
        for offset in
            (0..file.size.min(file.block_size * MAX_BLOCKS)).step_by(length.max(1) as usize)
        {
            let op = ReadOp::Locate {
                ino: file.ino,
                offset,
                length,
            };
            let Answer::Blocks { blocks, lost, .. } = self.client.read(&self.caller, op).await?
            else {
                return Err(unexpected());
            };
            all.extend(blocks.into_iter().filter(|at| at.length > 0));
            has_lost |= !lost.is_empty();
        }
        all.sort_by_key(|at| at.offset);
        Ok((all, has_lost))
    }

    /// The rows of a query in the partition of an inode.
    pub(crate) async fn rows<T: DeserializeOwned>(
        &self,
        ino: Ino,
        text: &str,
    ) -> Result<Vec<T>, Error> {
        let partition = self.client.select_inode(ino).await?;
        let (mut stream, mut rows) = (
            partition.open_query(QueryRequest::new(text)).await?,
            Vec::new(),
        );
        while let Some(page) = stream.next().await? {
            for row in page.added {
                rows.push(serde_json::from_str(&row).map_err(|_| unexpected())?);
            }
        }
        Ok(rows)
    }
}
