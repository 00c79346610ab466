//! Finds the replica files and their headers.

use crate::error::Error;
use crate::store::layout::{HEADER_LEN, Header, Layout, LinkName, Parsed, Paths, REPLICA_VERSION};
use crate::store::sparse::Holes;
use boomfs_io::{Io, Open};
use boomfs_wire::BlockId;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use tokio::task::JoinSet;

/// Maximum replicas processed concurrently.
const PARALLEL: usize = 16;

pub(super) struct ReplicaFile {
    pub path: PathBuf,
    pub len: u64,
    pub parsed: Parsed,
    pub holes: Holes,
    /// The file was not opened.
    pub is_assumed: bool,
}

/// Finds all replica files, and their links to bases. Opens those for which `known` has no header, given their length.
pub(super) async fn scan(
    io: &Io,
    names: &Paths,
    known: impl Fn(BlockId, u64) -> Option<Header>,
) -> Result<(BTreeMap<BlockId, ReplicaFile>, Vec<(BlockId, LinkName)>), Error> {
    let blocks = names.blocks();
    if !io.exists(&blocks).await {
        return Ok(Default::default());
    }
    let (mut files, mut found, mut links) = (Vec::new(), BTreeMap::new(), Vec::new());
    let mut block_dirs = vec![(blocks, 2)];
    while let Some((directory, depth)) = block_dirs.pop() {
        let items = io.read_dir(&directory).await;
        for item in items.map_err(Error::io("cannot list replicas", &directory))? {
            let path = directory.join(&item.name);
            if item.is_dir && depth > 0 {
                block_dirs.push((path, depth - 1));
                continue;
            }
            let (name, link) = LinkName::split(&item.name);
            let block = u64::from_str_radix(name, 16).ok().map(BlockId);
            if let Some(link) = block
                .zip(link)
                .filter(|(b, link)| names.link(*b, *link) == path)
            {
                links.push(link);
                continue;
            }
            let Some(block) = block.filter(|b| !item.is_dir && names.replica(*b) == path) else {
                tracing::warn!("ignoring {}: not a replica file", path.display());
                continue;
            };
            let Some(header) = known(block, item.len) else {
                files.push((block, path, item.len));
                continue;
            };
            let file = ReplicaFile {
                path,
                len: item.len,
                parsed: Parsed::Good(header),
                holes: Holes::default(),
                is_assumed: true,
            };
            found.insert(block, file);
        }
    }
    let looked = concurrently(files, |(block, path, len)| {
        inspect(io.clone(), block, path, len)
    });
    found.extend(looked.await?);
    Ok((found, links))
}

/// Reads the header of one file.
async fn inspect(
    io: Io,
    block: BlockId,
    path: PathBuf,
    len: u64,
) -> Result<(BlockId, ReplicaFile), Error> {
    let file = io.open(&path, Open::read()).await;
    let file = file.map_err(Error::io("cannot open a replica", &path))?;
    let head = file.read_at(0, HEADER_LEN).await;
    let head = head.map_err(Error::io("cannot read a replica's header", &path))?;
    let parsed = match Header::parse(&head) {
        Parsed::Newer(found) => {
            return Err(Error::NewerFormat {
                path,
                found: u64::from(found),
                known: u64::from(REPLICA_VERSION),
            });
        }
        Parsed::Good(h) if h.block != block => {
            Parsed::Bad("the block ID in the header does not match the file name")
        }
        parsed => parsed,
    };
    let mut holes = Holes::default();
    if let Parsed::Good(header) = &parsed
        && let Some(layout) = layout_of(header)
    {
        let found = Holes::of(&file, layout).await;
        holes = found.map_err(Error::io("cannot find a replica's holes", &path))?;
    }
    Ok((
        block,
        ReplicaFile {
            path,
            len,
            parsed,
            holes,
            is_assumed: false,
        },
    ))
}

/// Processes items with bounded concurrency. After a failure, waits for the running tasks and returns that error.
pub(super) async fn concurrently<T, R, W>(
    items: Vec<T>,
    work: impl Fn(T) -> W,
) -> Result<Vec<R>, Error>
where
    R: Send + 'static,
    W: Future<Output = Result<R, Error>> + Send + 'static,
{
    let mut items = items.into_iter();
    let mut running = JoinSet::new();
    let mut out = Vec::new();
    let mut failed = None;
    loop {
        while failed.is_none() && running.len() < PARALLEL {
            let Some(item) = items.next() else { break };
            running.spawn(work(item));
        }
        match running.join_next().await {
            None => break,
            Some(Ok(Ok(done))) => out.push(done),
            Some(Ok(Err(e))) => failed = failed.or(Some(e)),
            Some(Err(e)) => {
                let ended = Error::io("cannot scan the replicas", Path::new("blocks"));
                failed = failed.or(Some(ended(io::Error::other(e))));
            }
        }
    }
    failed.map_or(Ok(out), Err)
}

pub(super) fn layout_of(header: &Header) -> Option<Layout> {
    Layout::new(header.block_size)
}
