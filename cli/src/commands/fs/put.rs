//! `boomfs fs put`.

use super::access::{Access, within};
use super::copy::{CHUNK, CopyCtx, CopyFlags, local_name, temp_name};
use super::job_pool::JobPool;
use super::tree::{Tree, at, below};
use crate::errors::usage;
use crate::options::RemotePath;
use anyhow::{Context, anyhow, bail};
use boomfs_client::{Attr, CreateFile, Ino, Kind, SetAttr, SetTime, Xattr, errno};
use boomfs_io::Open;
use bytes::Bytes;
use std::fs::{FileType, Metadata};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Local sources (- for stdin), then the destination in the cluster: an existing directory or a new name
    #[arg(value_name = "PATH", required = true, num_args = 2..)]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    flags: CopyFlags,
}

#[derive(Clone)]
struct Target {
    directory: Ino,
    name: Vec<u8>,
    shown: RemotePath,
}

/// A directory whose attributes are set after its contents are copied.
struct PendingDirectory {
    attr: Attr,
    meta: Metadata,
    access: Access,
    shown: RemotePath,
}

/// Copies from the local filesystem into the cluster. Every completed file is synced.
pub(crate) async fn run(tree: &Tree, args: Args) -> anyhow::Result<()> {
    let Some((to, from)) = args.paths.split_last() else {
        return Err(usage("put requires a source and a destination"));
    };
    let to = RemotePath::from(to.as_os_str());
    let ctx = CopyCtx::new(tree, &args.flags);
    let there = tree.find(&to, true).await?;
    let into = there.filter(|attr| attr.kind == Kind::Dir);
    if into.is_none() && from.len() > 1 {
        bail!(
            "{to}: not a directory; with several sources, the destination must be an existing directory"
        );
    }
    let mut pool = JobPool::default();
    for from in from {
        let placed = place(&ctx, from, &to, into.as_ref()).await;
        if let Some(place) = pool.take(placed) {
            put(&ctx, &mut pool, from, place).await;
        }
    }
    let outcome = pool.end().await;
    ctx.bar.finish_and_clear();
    outcome
}

async fn place(
    ctx: &CopyCtx,
    from: &Path,
    to: &RemotePath,
    into: Option<&Attr>,
) -> anyhow::Result<Target> {
    if let Some(directory) = into {
        if from.as_os_str() == "-" {
            bail!(
                "{to}: is a directory; when copying stdin, the destination must include a file name"
            );
        }
        let name = local_name(from)?.as_bytes().to_vec();
        return Ok(Target {
            directory: directory.ino,
            shown: to.join(&name),
            name,
        });
    }
    let Some(name) = to.name().cloned() else {
        bail!("/: is a directory")
    };
    let parent = ctx
        .tree
        .lookup(&to.parent(), true)
        .await
        .context("cannot access the destination directory")?;
    Ok(Target {
        directory: parent.ino,
        name,
        shown: to.clone(),
    })
}

/// Copies one argument: a file, or a tree.
async fn put(ctx: &CopyCtx, pool: &mut JobPool, from: &Path, place: Target) {
    if from.as_os_str() == "-" {
        let ctx = ctx.clone();
        pool.add(async move { put_file(&ctx, Source::Stdin, None, &place).await })
            .await;
        return;
    }
    // Symbolic links are followed only if they are named on the command line.
    let looked = std::fs::metadata(from).with_context(|| from.display().to_string());
    let Some(meta) = pool.take(looked) else {
        return;
    };
    let mut todo = vec![(from.to_owned(), meta, place)];
    let mut finish = Vec::new();
    while let Some((from, meta, place)) = todo.pop() {
        if meta.is_dir() {
            if !ctx.recursive {
                pool.take::<()>(Err(anyhow!(
                    "{}: is a directory; use -r to copy it recursively",
                    from.display()
                )));
                continue;
            }
            let Some(access) = pool.take(Access::local(&from, &meta)) else {
                continue;
            };
            let Some(attr) = pool.take(make_directory(ctx, &access, &place).await) else {
                continue;
            };
            let Some(names) = pool.take(names(&from)) else {
                continue;
            };
            for name in names {
                let path = from.join(&name);
                let looked =
                    std::fs::symlink_metadata(&path).with_context(|| path.display().to_string());
                let name = name.as_bytes().to_vec();
                let below = Target {
                    directory: attr.ino,
                    shown: place.shown.join(&name),
                    name,
                };
                if let Some(meta) = pool.take(looked) {
                    todo.push((path, meta, below));
                }
            }
            finish.push(PendingDirectory {
                attr,
                meta,
                access,
                shown: place.shown,
            });
            continue;
        }
        let ctx = ctx.clone();
        pool.add(async move { put_leaf(&ctx, from, meta, &place).await })
            .await;
    }
    pool.wait_idle().await;
    // Deepest first, because a directory's final mode may deny access to its contents.
    for PendingDirectory {
        attr,
        meta,
        access,
        shown,
    } in finish.into_iter().rev()
    {
        pool.take(
            preserve(ctx, &attr, &meta, access)
                .await
                .with_context(|| shown.to_string()),
        );
    }
}

fn names(directory: &Path) -> anyhow::Result<Vec<std::ffi::OsString>> {
    let entries = std::fs::read_dir(directory).and_then(|entries| {
        entries
            .map(|entry| entry.map(|entry| entry.file_name()))
            .collect::<std::io::Result<Vec<_>>>()
    });
    let mut names = entries.with_context(|| directory.display().to_string())?;
    names.sort();
    names.reverse();
    Ok(names)
}

async fn make_directory(ctx: &CopyCtx, access: &Access, place: &Target) -> anyhow::Result<Attr> {
    let at = below(place.directory, &place.name);
    // The directory must stay writable while it is filled.
    let mode = 0o700
        | if ctx.preserve {
            0
        } else {
            access.new_mode(ctx, None)
        };
    match ctx.tree.client.mkdir(&ctx.tree.caller, &at, mode).await {
        Ok(attr) => Ok(attr),
        Err(why) if why.errno() == errno::EEXIST => {
            let there = ctx
                .tree
                .client
                .lookup(&ctx.tree.caller, &at, false)
                .await
                .with_context(|| place.shown.to_string())?;
            if there.kind != Kind::Dir {
                bail!("{}: exists and is not a directory", place.shown);
            }
            Ok(there)
        }
        Err(why) => Err(why).with_context(|| place.shown.to_string()),
    }
}

async fn put_leaf(
    ctx: &CopyCtx,
    from: PathBuf,
    meta: Metadata,
    place: &Target,
) -> anyhow::Result<()> {
    let kind: FileType = meta.file_type();
    if kind.is_symlink() {
        return put_link(ctx, &from, &meta, place).await;
    }
    if !kind.is_file() {
        bail!(
            "{}: skipped: special files cannot be copied",
            from.display()
        );
    }
    let access = Access::local(&from, &meta)?;
    put_file(ctx, Source::File(from), Some((meta, access)), place).await
}

async fn put_link(
    ctx: &CopyCtx,
    from: &Path,
    meta: &Metadata,
    place: &Target,
) -> anyhow::Result<()> {
    let target = std::fs::read_link(from).with_context(|| from.display().to_string())?;
    let (client, caller) = (&ctx.tree.client, &ctx.tree.caller);
    let made = async {
        let temp = below(place.directory, temp_name(ctx.io.random_u64()).as_bytes());
        let attr = client
            .symlink(caller, &temp, target.as_os_str().as_bytes())
            .await?;
        preserve_link(ctx, &attr, meta).await?;
        finish(ctx, &temp, place).await
    };
    made.await.with_context(|| place.shown.to_string())
}

enum Source {
    Stdin,
    File(PathBuf),
}

/// Copies a file under a temporary name, syncs it and renames it.
async fn put_file(
    ctx: &CopyCtx,
    from: Source,
    source: Option<(Metadata, Access)>,
    place: &Target,
) -> anyhow::Result<()> {
    let (client, caller) = (&ctx.tree.client, &ctx.tree.caller);
    let replaced = match client
        .lookup(caller, &below(place.directory, &place.name), false)
        .await
    {
        Ok(_) if !ctx.force => bail!(
            "{}: the destination exists; use -f to overwrite it",
            place.shown
        ),
        Ok(old) if old.kind == Kind::File => Some(Access::remote(&ctx.tree, &old).await?),
        _ => None,
    };
    if let Some((meta, _)) = &source {
        ctx.bar.inc_length(meta.len());
    }
    let mode = match &source {
        // It stays private until it has its owner and its ACL.
        Some(_) if ctx.preserve => 0o600,
        Some((_, access)) => access.new_mode(ctx, replaced.as_ref()),
        None => within(0o666 & !ctx.umask, replaced.as_ref()),
    };
    let temp = below(place.directory, temp_name(ctx.io.random_u64()).as_bytes());
    let file = CreateFile {
        exclusive: true,
        lease: true,
        ..CreateFile::file(mode)
    };
    let attr = client
        .create(caller, &temp, file)
        .await
        .with_context(|| place.shown.to_string())?;
    let copied = async {
        fill(ctx, from, attr.ino).await?;
        if let Some((meta, access)) = source {
            preserve(ctx, &attr, &meta, access).await?;
        }
        finish(ctx, &temp, place).await
    };
    let copied = copied.await;
    if copied.is_err() {
        // Best effort: the copy error is the one to report.
        let _ = client.unlink(caller, &temp).await;
    }
    copied.with_context(|| place.shown.to_string())
}

async fn fill(ctx: &CopyCtx, from: Source, ino: Ino) -> anyhow::Result<()> {
    let writer = ctx.tree.client.open_write(&ctx.tree.caller, ino).await?;
    let filled = async {
        let mut offset = 0;
        let file = match &from {
            Source::Stdin => None,
            Source::File(path) => Some(
                ctx.io
                    .open(path, Open::read())
                    .await
                    .with_context(|| path.display().to_string())?,
            ),
        };
        loop {
            let bytes = match &file {
                Some(file) => file.read_at(offset, CHUNK).await?,
                None => tokio::task::spawn_blocking(read_stdin).await??,
            };
            if bytes.is_empty() {
                break;
            }
            let length = bytes.len() as u64;
            writer.write_at(offset, Bytes::from(bytes)).await?;
            offset += length;
            ctx.bar.inc(length);
        }
        anyhow::Ok(writer.fsync().await?)
    };
    let filled = filled.await;
    let closed = writer.close().await;
    filled?;
    Ok(closed?)
}

fn read_stdin() -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::io::stdin()
        .lock()
        .take(CHUNK as u64)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Renames a complete copy to its final name.
async fn finish(ctx: &CopyCtx, temp: &boomfs_client::At, place: &Target) -> anyhow::Result<()> {
    let to = below(place.directory, &place.name);
    ctx.tree
        .client
        .rename(&ctx.tree.caller, temp, &to, !ctx.force, false)
        .await?;
    Ok(())
}

/// With -p, copies the owner, permissions and timestamps of the source.
async fn preserve(
    ctx: &CopyCtx,
    copy: &Attr,
    meta: &Metadata,
    access: Access,
) -> anyhow::Result<()> {
    if !ctx.preserve {
        return Ok(());
    }
    let (ino, (uid, gid)) = (copy.ino, preserve_owner(ctx, copy, meta).await?);
    let access = access.for_owner(uid, gid);
    for (name, acl) in access.acls(meta.is_dir()) {
        if acl.is_some() || copy.extended {
            let (client, acl) = (&ctx.tree.client, acl.cloned().map(Xattr::Acl));
            client
                .set_xattr(&ctx.tree.caller, ino, name, acl, None)
                .await?;
        }
    }
    let set = SetAttr {
        mode: Some(access.mode),
        atime: Some(SetTime::At(ns(meta.atime(), meta.atime_nsec()))),
        mtime: Some(SetTime::At(ns(meta.mtime(), meta.mtime_nsec()))),
        ..SetAttr::default()
    };
    ctx.tree
        .client
        .setattr(&ctx.tree.caller, &at(ino), set)
        .await?;
    Ok(())
}

/// The same for a link, which has no permissions.
async fn preserve_link(ctx: &CopyCtx, copy: &Attr, meta: &Metadata) -> anyhow::Result<()> {
    if !ctx.preserve {
        return Ok(());
    }
    preserve_owner(ctx, copy, meta).await?;
    let mtime = Some(SetTime::At(ns(meta.mtime(), meta.mtime_nsec())));
    ctx.tree
        .client
        .setattr(
            &ctx.tree.caller,
            &at(copy.ino),
            SetAttr {
                mtime,
                ..SetAttr::default()
            },
        )
        .await?;
    Ok(())
}

/// Returns the owner and the group that the copy has afterward. Only root can give it away.
async fn preserve_owner(ctx: &CopyCtx, copy: &Attr, meta: &Metadata) -> anyhow::Result<(u32, u32)> {
    let caller = &ctx.tree.caller;
    let is_member = caller.gid == meta.gid() || caller.groups.contains(&meta.gid());
    let uid = if caller.uid == 0 {
        meta.uid()
    } else {
        copy.uid
    };
    let gid = if caller.uid == 0 || is_member {
        meta.gid()
    } else {
        copy.gid
    };
    if (uid, gid) != (copy.uid, copy.gid) {
        let set = SetAttr {
            uid: (uid != copy.uid).then_some(uid),
            gid: Some(gid),
            ..SetAttr::default()
        };
        ctx.tree.client.setattr(caller, &at(copy.ino), set).await?;
    }
    Ok((uid, gid))
}

fn ns(seconds: i64, nanos: i64) -> i64 {
    seconds.saturating_mul(1_000_000_000).saturating_add(nanos)
}
