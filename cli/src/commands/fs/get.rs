//! `boomfs fs get`.

use super::access::Access;
use super::cat::{self, Stdout};
use super::copy::{CHUNK, CopyCtx, CopyFlags, temp_name};
use super::display;
use super::job_pool::JobPool;
use super::tree::Tree;
use crate::errors::usage;
use crate::options::RemotePath;
use anyhow::{Context, anyhow, bail};
use boomfs_client::{Attr, Kind};
use boomfs_fuse_mount::encode_acl;
use boomfs_io::Open;
use rustix::fs::{
    AtFlags, CWD, Timespec, Timestamps, XattrFlags, lremovexattr, lsetxattr, utimensat,
};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::fs::{DirBuilder, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{
    DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, lchown, symlink,
};
use std::path::{Path, PathBuf};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Sources in the cluster, then the local destination: an existing directory, a new name, or - for stdout
    #[arg(value_name = "PATH", required = true, num_args = 2..)]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    flags: CopyFlags,
}

/// Copies from the cluster to the local filesystem.
pub(crate) async fn run(tree: &Tree, args: Args) -> anyhow::Result<()> {
    let Some((to, from)) = args.paths.split_last() else {
        return Err(usage("get requires a source and a destination"));
    };
    let from: Vec<RemotePath> = from
        .iter()
        .map(|path| RemotePath::from(path.as_os_str()))
        .collect();
    if to.as_os_str() == "-" {
        return print(tree, &from).await;
    }
    let ctx = CopyCtx::new(tree, &args.flags);
    let into = to.is_dir();
    if !into && from.len() > 1 {
        bail!(
            "{}: not a directory; with several sources, the destination must be an existing directory",
            to.display()
        );
    }
    let mut pool = JobPool::default();
    for from in from {
        let to = match from.name() {
            Some(name) if into => to.join(OsStr::from_bytes(name)),
            // The user has named this directory, so it may be a symbolic link.
            None if into => to.join("."),
            _ => to.clone(),
        };
        get(&ctx, &mut pool, from, to).await;
    }
    let outcome = pool.end().await;
    ctx.bar.finish_and_clear();
    outcome
}

async fn print(tree: &Tree, from: &[RemotePath]) -> anyhow::Result<()> {
    for path in from {
        if cat::print(tree, path).await? == Stdout::Closed {
            break;
        }
    }
    Ok(())
}

/// Copies one argument: a file, or a tree.
async fn get(ctx: &CopyCtx, pool: &mut JobPool, from: RemotePath, to: PathBuf) {
    let Some(attr) = pool.take(ctx.tree.lookup(&from, true).await) else {
        return;
    };
    let mut todo = vec![(from, attr, to)];
    let mut finish = Vec::new();
    while let Some((from, attr, to)) = todo.pop() {
        if attr.kind == Kind::Dir {
            if !ctx.recursive {
                pool.take::<()>(Err(anyhow!(
                    "{from}: is a directory; use -r to copy it recursively"
                )));
                continue;
            }
            let Some(is_new) = pool.take(make_directory(&to)) else {
                continue;
            };
            let entries = ctx
                .tree
                .entries(attr.ino)
                .await
                .with_context(|| from.to_string());
            for entry in pool.take(entries).unwrap_or_default().into_iter().rev() {
                let local = to.join(OsStr::from_bytes(&entry.name));
                todo.push((from.join(&entry.name), entry.attr, local));
            }
            finish.extend((is_new || ctx.preserve).then_some((attr, to)));
            continue;
        }
        let ctx = ctx.clone();
        pool.add(async move {
            get_leaf(&ctx, &attr, &to)
                .await
                .with_context(|| format!("{from} to {}", to.display()))
        })
        .await;
    }
    pool.wait_idle().await;
    for (attr, to) in finish.into_iter().rev() {
        let set = set_attributes(ctx, &attr, &to, None).await;
        pool.take(set.with_context(|| to.display().to_string()));
    }
}

/// Creates a directory that stays private until its contents are copied. Returns whether it is new.
fn make_directory(to: &Path) -> anyhow::Result<bool> {
    match DirBuilder::new().mode(0o700).create(to) {
        Err(why) if why.kind() == ErrorKind::AlreadyExists => match to.symlink_metadata() {
            Ok(meta) if meta.is_dir() => Ok(false),
            _ => bail!(
                "{}: exists and is not a directory; remove it first",
                to.display()
            ),
        },
        made => made
            .map(|()| true)
            .with_context(|| to.display().to_string()),
    }
}

async fn get_leaf(ctx: &CopyCtx, attr: &Attr, to: &Path) -> anyhow::Result<()> {
    let existing = to.symlink_metadata().ok();
    if !ctx.force && existing.is_some() {
        bail!("the destination exists; use -f to overwrite it");
    }
    let replaced = existing.filter(std::fs::Metadata::is_file);
    let replaced = replaced.map(|meta| Access::local(to, &meta)).transpose()?;
    let temp = to.with_file_name(temp_name(ctx.io.random_u64()));
    let copied = match attr.kind {
        Kind::File => get_file(ctx, attr, &temp, replaced.as_ref()).await,
        Kind::Symlink => get_link(ctx, attr, &temp).await,
        other => bail!(
            "skipped: special files cannot be copied (type: {})",
            display::kind(other)
        ),
    };
    let copied = copied.and_then(|()| Ok(std::fs::rename(&temp, to)?));
    if copied.is_err() {
        // Best effort: the copy error is the one to report.
        let _ = std::fs::remove_file(&temp);
    }
    copied
}

async fn get_file(
    ctx: &CopyCtx,
    attr: &Attr,
    temp: &Path,
    replaced: Option<&Access>,
) -> anyhow::Result<()> {
    ctx.bar.inc_length(attr.size);
    let reader = ctx.tree.client.open_read(attr.ino).await?;
    ctx.tree.client.note_read(attr.ino, None);
    // Whoever opened it now could keep reading after its mode has changed.
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(temp)?;
    let file = ctx
        .io
        .open(
            temp,
            Open {
                write: true,
                ..Open::default()
            },
        )
        .await?;
    let mut offset = 0;
    loop {
        let bytes = reader.read_at(offset, CHUNK).await?;
        if bytes.is_empty() {
            break;
        }
        let length = bytes.len() as u64;
        file.write_at(offset, bytes.into()).await?;
        offset += length;
        ctx.bar.inc(length);
    }
    set_attributes(ctx, attr, temp, replaced).await
}

async fn get_link(ctx: &CopyCtx, attr: &Attr, temp: &Path) -> anyhow::Result<()> {
    let target = ctx.tree.client.readlink(&ctx.tree.caller, attr.ino).await?;
    symlink(OsStr::from_bytes(&target), temp)?;
    set_attributes(ctx, attr, temp, None).await
}

/// Copies the ACLs, and returns the mode that goes with what the filesystem has stored.
fn set_acls(access: &Access, is_dir: bool, path: &Path) -> anyhow::Result<u32> {
    for (name, acl) in access.acls(is_dir) {
        let set = match acl {
            Some(acl) => lsetxattr(path, name, &encode_acl(acl), XattrFlags::empty()),
            None => lremovexattr(path, name),
        };
        match set {
            Ok(()) | Err(Errno::NODATA) => {}
            Err(Errno::NOTSUP) => return Ok(access.mode_without_acl()),
            Err(why) => return Err(why).context("cannot set its ACL"),
        }
    }
    Ok(access.mode)
}

/// Permissions and, with -p, owner and times.
async fn set_attributes(
    ctx: &CopyCtx,
    attr: &Attr,
    path: &Path,
    replaced: Option<&Access>,
) -> anyhow::Result<()> {
    if ctx.preserve && ctx.tree.caller.uid == 0 {
        lchown(path, Some(attr.uid), Some(attr.gid))?;
    } else if ctx.preserve {
        // Only a member of the group may. The permissions depend on the outcome.
        _ = lchown(path, None, Some(attr.gid));
    }
    if attr.kind != Kind::Symlink {
        let access = Access::remote(&ctx.tree, attr).await?;
        let mode = match ctx.preserve.then(|| path.symlink_metadata()).transpose()? {
            Some(own) => set_acls(&access.for_owner(own.uid(), own.gid()), own.is_dir(), path)?,
            None => access.new_mode(ctx, replaced),
        };
        std::fs::set_permissions(path, Permissions::from_mode(mode))?;
    }
    if ctx.preserve {
        let times = Timestamps {
            last_access: timespec(attr.atime_ns),
            last_modification: timespec(attr.mtime_ns),
        };
        utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(())
}

fn timespec(ns: i64) -> Timespec {
    Timespec {
        tv_sec: ns.div_euclid(1_000_000_000),
        tv_nsec: ns.rem_euclid(1_000_000_000),
    }
}
