//! Opening, extending and closing files. An HDFS lease is a stream (`namenode/rules/common/streams.olg`).

use super::call::{Call, at_inode, attr_of, new_mode, stream_of};
use super::directories::{Parents, with_parents};
use super::paths::check_new_name;
use super::pipelines::{Recovery, for_writing, held_stream, open_file};
use super::{policies, status};
use crate::exception::{Exception, Result, class, found};
use crate::proto::namenode::{
    Append, AppendReply, Block, Complete, Create, FileStatus, Flag, Fsync, PathAndNumber,
    StatusReply, Text, flag,
};
use boomfs_client::{Attr, Ino, Kind, Op, ReadOp, SetTime, errno};
use boomfs_wire::CHUNK;

const MAX_BLOCK_SIZE: u64 = 1 << 30;
/// The lower steps of a create are for the file and its parents.
const POLICY_STEP: u32 = u32::MAX;

async fn writer_status(call: &Call<'_>, client: &str, attr: &Attr) -> Result<FileStatus> {
    Ok(FileStatus {
        replication: Recovery::of(client).replication,
        ..status::of(call, attr, false).await?
    })
}

pub(crate) async fn create(call: &Call<'_>, request: &Create) -> Result<StatusReply> {
    let path = &request.path;
    if request
        .erasure_coding
        .as_ref()
        .is_some_and(|policy| policy != "replication")
    {
        return Err(Exception::new(
            class::UNSUPPORTED,
            format!("{path}: boomfs has no erasure coding on creation; use `boomfs fs setec`"),
        ));
    }
    check_new_name(path)?;
    let policy = request
        .storage_policy
        .as_deref()
        .filter(|name| !name.is_empty());
    let policy = policy.map(policies::parse).transpose()?;
    if request.flags & flag::CREATE == 0 {
        call.resolve(path).await?;
    }
    let op = Op::CreateStream {
        at: call.at(path).await?,
        mode: new_mode(&request.masked, request.unmasked.as_ref()),
        client: request.client.clone(),
        overwrite: request.flags & flag::OVERWRITE != 0,
        block_size: request
            .block_size
            .min(MAX_BLOCK_SIZE)
            .next_multiple_of(CHUNK as u64),
        replication: request.replication,
    };
    let parents = request.create_parent.then_some(Parents::Inherited);
    let attr = match with_parents(call, path, parents, || call.once(path, op.clone())).await {
        Err(error) if error.errno == errno::EEXIST => return Err(exists(call, path, error).await?),
        answer => attr_of(answer?)?,
    };
    let attr = match policy {
        Some(_) => Box::pin(policies::write(call, POLICY_STEP, path, attr.ino, policy)).await?,
        None => attr,
    };
    Ok(StatusReply {
        status: Some(writer_status(call, &request.client, &attr).await?),
    })
}

/// Refines the error for a name that is taken.
async fn exists(call: &Call<'_>, path: &str, error: Exception) -> Result<Exception> {
    let (class, what) = match found(call.lookup(path, false).await)? {
        Some(attr) if attr.kind == Kind::Dir => (class::EXISTS, "already exists as a directory"),
        Some(attr) if found(epoch_of(call, path, attr.ino).await)? > Some(0) => {
            (class::BEING_CREATED, "is already open for writing")
        }
        Some(_) => (class::EXISTS, "already exists"),
        None => return Ok(error),
    };
    Ok(Exception::new(class, format!("{path} {what}")))
}

/// The epoch of a file's stream, or 0 if it is closed.
pub(crate) async fn epoch_of(call: &Call<'_>, path: &str, ino: Ino) -> Result<u64> {
    let (_, epoch) = stream_of(
        call.read(path, ReadOp::Stream { ino, client: None })
            .await?,
    )?;
    Ok(epoch)
}

pub(crate) async fn append(call: &Call<'_>, request: &Append) -> Result<AppendReply> {
    let path = &request.path;
    let open = async {
        let attr = call.resolve(path).await?;
        if attr.kind == Kind::Dir {
            return Err(Exception::new(
                class::EXISTS,
                format!("Cannot append to directory {path}; already exists as a directory."),
            ));
        }
        Ok(Op::OpenStream {
            ino: attr.ino,
            client: request.client.clone(),
        })
    };
    let (attr, epoch) = stream_of(call.prepared_once(path, open).await?)?;
    let used = attr.size % attr.block_size.max(1);
    let continues = used > 0 && request.flags & flag::NEW_BLOCK == 0;
    Ok(AppendReply {
        last: continues.then(|| {
            for_writing(
                call,
                &request.client,
                (attr.ino, epoch),
                attr.size - used..attr.size,
                &[],
            )
        }),
        status: writer_status(call, &request.client, &attr).await?,
    })
}

/// The length was committed before the data was acknowledged, so this only checks the lease.
pub(crate) async fn fsync(call: &Call<'_>, request: &Fsync) -> Result<()> {
    let ino = open_file(call, &request.path, request.file_id).await?;
    match held_stream(call, &request.path, ino, &request.client).await {
        Err(error) if error.errno != errno::EDQUOT => Err(error),
        _ => Ok(()),
    }
}

pub(crate) async fn complete(call: &Call<'_>, request: &Complete) -> Result<Flag> {
    let close = async {
        Ok(Op::CloseStream {
            ino: open_file(call, &request.path, request.file_id).await?,
            client: request.client.clone(),
            size: request.last.as_ref().map(Block::end),
        })
    };
    call.prepared_once(&request.path, close).await?;
    Ok(Flag { value: true })
}

pub(crate) async fn renew_lease(call: &Call<'_>, Text { text: client }: &Text) -> Result<()> {
    call.command(
        client,
        Op::RenewStreams {
            client: client.clone(),
        },
    )
    .await
    .map(drop)
}

pub(crate) async fn recover_lease(call: &Call<'_>, Text { text: path }: &Text) -> Result<Flag> {
    let recover = async {
        Ok(Op::RecoverStream {
            ino: call.resolve_file(path).await?.ino,
        })
    };
    call.prepared_once(path, recover).await?;
    Ok(Flag { value: true })
}

pub(crate) async fn is_closed(call: &Call<'_>, Text { text: path }: &Text) -> Result<Flag> {
    let ino = call.resolve_file(path).await?.ino;
    Ok(Flag {
        value: epoch_of(call, path, ino).await? == 0,
    })
}

pub(crate) fn set_size(ino: Ino, size: u64) -> Op {
    Op::SetAttr {
        at: at_inode(ino),
        mode: None,
        uid: None,
        gid: None,
        size: Some(size),
        atime: None,
        mtime: None,
    }
}

/// Returns true, which tells the client that no block recovery is pending.
pub(crate) async fn truncate(
    call: &Call<'_>,
    PathAndNumber { path, number: size }: &PathAndNumber,
) -> Result<Flag> {
    let truncate = async {
        let attr = call.resolve_file(path).await?;
        call.check_access(path, attr.ino, 0o2).await?;
        if *size > attr.size {
            let why = format!(
                "Cannot truncate to a larger file size. Current size: {}, truncate size: {size}.",
                attr.size
            );
            return Err(Exception::new(class::ILLEGAL_ARGUMENT, why));
        }
        // The call still checks for a writer, but a file that keeps its length keeps its time.
        let mut op = set_size(attr.ino, *size);
        if let Op::SetAttr { mtime, .. } = &mut op
            && *size == attr.size
            && (call.user.is_superuser || call.caller().uid == attr.uid)
        {
            *mtime = Some(SetTime::At(attr.mtime_ns));
        }
        Ok(op)
    };
    call.prepared_once(path, truncate).await?;
    Ok(Flag { value: true })
}
