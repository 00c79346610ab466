//! `concat`. Blocks start at multiples of the block size and cannot move between files, so the data is copied.
//!
//! The sources are appended to an unnamed clone of the target. One command then gives the target that data and unlinks
//! the sources.
//!
//! Before rule level 3, and if the result has too many blocks for one command, the sources are appended to the target
//! itself. Each step of that is in the retry cache, so another gateway can continue after any of them.

use super::call::{Call, attr_of, stream_of};
use super::writing::{epoch_of, set_size};
use crate::exception::{Exception, Result, class};
use crate::proto::namenode::Concat;
use boomfs_client::{Attr, Caller, Client, FileWriter, Ino, Op, errno};
use boomfs_wire::MAX_CLONED_BLOCKS;
use std::collections::BTreeSet;

const OPEN: u32 = 0;
const CLOSE: u32 = 1;
const FIRST_UNLINK: u32 = 2;
const PUBLISH: u32 = u32::MAX;
const STICKY: u32 = 0o1000;
/// The bytes copied at a time.
const PIECE: usize = 1 << 20;
/// How often the stream is renewed during the copy.
const RENEW_NS: u64 = 20_000_000_000;

/// Keeps an unnamed file from being freed.
struct KeptOpen<'a>(&'a Client, Ino);

impl Drop for KeptOpen<'_> {
    fn drop(&mut self) {
        self.0.note_close_of_unlinked(self.1);
    }
}

pub(crate) async fn concat(call: &Call<'_>, request: &Concat) -> Result<()> {
    let path = &request.target;
    if call.outcome(path, OPEN).await?.is_some() {
        return concat_in_place(call, request).await;
    }
    match concat_atomically(call, request).await {
        // An earlier attempt has removed the sources.
        Err(_) if call.outcome(path, PUBLISH).await?.is_some() => Ok(()),
        Err(error) if error.errno == errno::EOPNOTSUPP => concat_in_place(call, request).await,
        result => result,
    }
}

async fn concat_atomically(call: &Call<'_>, request: &Concat) -> Result<()> {
    let (client, path, root) = (&call.context.client, &request.target, Caller::default());
    let (dir, target, sources) = check(call, request).await?;
    let size = sources
        .iter()
        .fold(target.size, |size, source| size.saturating_add(source.size));
    if size > target.block_size * MAX_CLONED_BLOCKS {
        return concat_in_place(call, request).await;
    }
    // The user need not be allowed to read the target.
    let clone = Op::CloneUnnamed {
        dir: dir.ino,
        source: target.ino,
    };
    let result = attr_of(call.command_as(&root, path, clone).await?)?.ino;
    client.note_open(result);
    let _open = KeptOpen(client, result);
    let writer = call.about(path, client.open_write(&root, result).await)?;
    let copied = copy(call, &writer, None, target.size, &sources).await;
    call.about(path, copied.and(writer.close().await))?;
    let mut parts = Vec::new();
    for (source, attr) in request.sources.iter().zip(&sources) {
        let name = call.at(source).await?.path.pop().unwrap_or_default();
        parts.push((name, attr.ino, attr.contents));
    }
    let publish = Op::Concat {
        ino: target.ino,
        contents: target.contents,
        result,
        dir: dir.ino,
        parts,
    };
    call.step(PUBLISH, path, publish).await.map(drop)
}

async fn concat_in_place(call: &Call<'_>, request: &Concat) -> Result<()> {
    if call.outcome(&request.target, CLOSE).await?.is_none() {
        append_sources(call, request).await?;
    }
    for (step, source) in (FIRST_UNLINK..).zip(&request.sources) {
        call.step(
            step,
            source,
            Op::Unlink {
                at: call.at(source).await?,
            },
        )
        .await?;
    }
    Ok(())
}

/// Applies the preconditions of HDFS. Returns the directory, the target and the sources.
async fn check(
    call: &Call<'_>,
    Concat { target, sources }: &Concat,
) -> Result<(Attr, Attr, Vec<Attr>)> {
    let illegal = |why: String| {
        Err(Exception::new(
            class::ILLEGAL_ARGUMENT,
            format!("concat: {why}"),
        ))
    };
    let parent = |path: &str| {
        path.rsplit_once('/')
            .map_or("/".to_owned(), |(dir, _)| format!("{dir}/"))
    };
    let target_attr = call.resolve_file(target).await?;
    if sources.is_empty() {
        return illegal("no source files are given".to_owned());
    }
    let directory = call.resolve(&parent(target)).await?;
    call.check_access(target, directory.ino, 0o3).await?;
    call.check_access(target, target_attr.ino, 0o2).await?;
    let (mut attrs, mut seen) = (Vec::new(), BTreeSet::from([target_attr.ino]));
    for source in sources {
        let attr = call.resolve_file(source).await?;
        call.check_access(source, attr.ino, 0o4).await?;
        if parent(source) != parent(target) {
            return illegal(format!(
                "source file {source} is not in the same directory as the target {target}"
            ));
        } else if !seen.insert(attr.ino) {
            return illegal(format!(
                "source file {source} is the target or is given twice"
            ));
        } else if attr.size == 0 || epoch_of(call, source, attr.ino).await? != 0 {
            return illegal(format!("source file {source} is empty or open for writing"));
        }
        let is_exempt = call.user.is_superuser
            || directory.mode & STICKY == 0
            || directory.uid == call.caller().uid;
        if !is_exempt && call.lookup(source, false).await?.uid != call.caller().uid {
            let why = "the parent directory is sticky; you must own it or the entry";
            return call.about(source, Err(errno::failure(errno::EPERM, why).into()));
        }
        attrs.push(attr);
    }
    Ok((directory, target_attr, attrs))
}

async fn append_sources(call: &Call<'_>, request: &Concat) -> Result<()> {
    let (context, path) = (call.context, &request.target);
    let (_, target, sources) = check(call, request).await?;
    let client = format!("concat-{:032x}", u128::from_be_bytes(call.key()));
    // The stored answer has the length from before the first attempt.
    let open = Op::OpenStream {
        ino: target.ino,
        client: client.clone(),
    };
    let (
        Attr {
            ino, size: start, ..
        },
        _,
    ) = stream_of(call.step(OPEN, path, open).await?)?;
    let fence = Op::FenceStream {
        ino,
        client: client.clone(),
    };
    let (_, epoch) = stream_of(call.command(path, fence).await?)?;
    let superseded = || Exception::new(class::STANDBY, "a retry of the call has taken over");
    let guard = context
        .writers
        .acquire(ino, epoch)
        .await
        .ok_or_else(superseded)?;
    let writer = call.about(path, context.client.open_stream(ino, epoch).await)?;
    let copied = copy(call, &writer, Some(&client), start, &sources).await;
    let copied = call.about(path, copied.and(writer.close().await));
    drop(guard);
    let copied = match copied {
        Ok(()) => check_unchanged(call, request, &sources).await,
        error => error,
    };
    let close = Op::CloseStream {
        ino,
        client,
        size: None,
    };
    match copied {
        Ok(()) => call.step(CLOSE, path, close).await.map(drop),
        // A retry continues the copy, or has already fenced this attempt.
        Err(error) if error.is_standby() || epoch_of(call, path, ino).await? != epoch => Err(error),
        Err(error) => {
            call.command(path, close).await?;
            call.command(path, set_size(ino, start)).await?;
            Err(error)
        }
    }
}

/// The sources are about to be unlinked by name, which must not destroy data that was written during the copy.
async fn check_unchanged(call: &Call<'_>, request: &Concat, copied: &[Attr]) -> Result<()> {
    let (.., current) = check(call, request).await?;
    for ((old, new), path) in copied.iter().zip(current).zip(&request.sources) {
        if (old.ino, old.contents) != (new.ino, new.contents) {
            return Err(Exception::new(
                class::IO,
                format!("concat: source file {path} has changed meanwhile"),
            ));
        }
    }
    Ok(())
}

/// Appends what earlier attempts have not. `client` is the holder of the file's stream, if it has one.
async fn copy(
    call: &Call<'_>,
    writer: &FileWriter,
    client: Option<&str>,
    start: u64,
    sources: &[Attr],
) -> Result<(), boomfs_client::Error> {
    let context = call.context;
    let (mut base, mut size, mut renewed_ns) = (start, writer.size().await?, context.io.mono_ns());
    for source in sources {
        let reader = context.reader.open_read(source.ino).await?;
        context.reader.note_contents(source.ino, source.contents);
        while size < base + source.size {
            let length = PIECE.min((base + source.size - size) as usize);
            let data = reader.read_at(size - base, length).await?;
            if data.len() < length {
                let why = "a source file was truncated during concat";
                return Err(errno::failure(errno::EIO, why).into());
            }
            writer.write_at(size, data).await?;
            size += length as u64;
            if let Some(client) = client
                && context.io.mono_ns() - renewed_ns > RENEW_NS
            {
                let renew = Op::RenewStreams {
                    client: client.to_owned(),
                };
                context.client.command(call.caller(), renew).await?;
                renewed_ns = context.io.mono_ns();
            }
        }
        base += source.size;
    }
    // The sources are about to be deleted.
    writer.fsync().await
}
