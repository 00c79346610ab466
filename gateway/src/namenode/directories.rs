//! Creating directories, with their missing parents.

use super::call::{Call, new_mode};
use super::paths::{check_new_name, split};
use crate::exception::{Exception, Result, class, found};
use crate::proto::namenode::{Flag, Mkdirs};
use boomfs_client::{Answer, Ino, Kind, Mode, Op, errno};

/// How often a parent is created for a file while another client keeps deleting it.
const ATTEMPTS: usize = 32;

/// The mode of missing parent directories. The owner can always write and search them.
#[derive(Clone, Copy)]
pub(crate) enum Parents {
    /// That of the nearest existing ancestor.
    Inherited,
    With(Mode),
}

fn parent_mode(Mode { bits, umask }: Mode) -> Mode {
    Mode {
        bits: bits & 0o777 | 0o300,
        umask: umask & !0o300,
    }
}

/// Runs a command that creates `path`. If the parent is missing, creates it and runs the command again.
pub(crate) async fn with_parents<F: Future<Output = Result<Answer>>>(
    call: &Call<'_>,
    path: &str,
    parents: Option<Parents>,
    create: impl Fn() -> F,
) -> Result<Answer> {
    let parent = split(path).0;
    for _ in 0..ATTEMPTS {
        match create().await {
            Err(error) if error.errno == errno::ENOENT => {}
            result => return result,
        }
        let mode = match parents {
            Some(Parents::Inherited) => None,
            Some(Parents::With(mode)) => Some(parent_mode(mode)),
            None => break,
        };
        Box::pin(make_all(call, parent, mode, |op| call.command(parent, op))).await?;
    }
    Err(missing_parent(path))
}

fn missing_parent(path: &str) -> Exception {
    let parent = split(path).0;
    Exception::new(
        class::NOT_FOUND,
        format!("Parent directory doesn't exist: {parent}"),
    )
}

/// A path and the directories above it, except the root.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    let all = std::iter::successors(Some(path), |path| Some(split(path).0));
    all.take_while(|path| !split(path).1.is_empty())
}

async fn make_all<F: Future<Output = Result<Answer>>>(
    call: &Call<'_>,
    path: &str,
    mode: Option<Mode>,
    send: impl FnOnce(Op) -> F,
) -> Result<()> {
    // A name that HDFS would refuse may be part of the path if it exists.
    let refused = ancestors(path).find(|path| check_new_name(path).is_err());
    if let Some(refused) = refused
        && call.kind_of(refused, true).await?.is_none()
    {
        check_new_name(refused)?;
    }
    let at = call.at(path).await?;
    match send(Op::MakeDirectories { at, mode }).await {
        Err(error) if matches!(error.errno, errno::EOPNOTSUPP | errno::ENOENT) => {
            make_each(call, path, mode).await
        }
        result => result.map(drop),
    }
}

/// Needed before rule level 3, and where a symbolic link leads into another partition.
async fn make_each(call: &Call<'_>, path: &str, mode: Option<Mode>) -> Result<()> {
    let (mut missing, mut above) = (Vec::new(), path);
    let ancestor = loop {
        match found(call.lookup(above, true).await)? {
            Some(attr) => break attr,
            None => missing.push(above),
        }
        above = split(above).0;
    };
    if ancestor.kind != Kind::Dir {
        let refused = errno::failure(errno::ENOTDIR, "not a directory");
        return call.about(above, Err(refused.into()));
    }
    let of_parents = parent_mode(mode.unwrap_or(ancestor.mode.into()));
    for dir in missing.into_iter().rev() {
        let mode = mode.filter(|_| dir == path).unwrap_or(of_parents);
        match call.command(dir, mkdir(call, dir, mode).await?).await {
            // Another client was faster.
            Err(error)
                if error.errno == errno::EEXIST
                    && call.kind_of(dir, true).await? == Some(Kind::Dir) => {}
            result => drop(result?),
        }
    }
    Ok(())
}

async fn mkdir(call: &Call<'_>, path: &str, mode: Mode) -> Result<Op> {
    check_new_name(path)?;
    Ok(Op::Mkdir {
        at: call.at(path).await?,
        mode,
        ino: Ino(0),
        delegate: false,
    })
}

pub(crate) async fn mkdirs(call: &Call<'_>, request: &Mkdirs) -> Result<Flag> {
    let (path, mode) = (
        &request.path,
        new_mode(&request.masked, request.unmasked.as_ref()),
    );
    let result = match call.once(path, mkdir(call, path, mode).await?).await {
        Err(error)
            if error.errno == errno::EEXIST
                && call.kind_of(path, true).await? == Some(Kind::Dir) =>
        {
            Ok(())
        }
        // The existing directory may have been deleted before the lookup.
        Err(error)
            if request.create_parent && matches!(error.errno, errno::ENOENT | errno::EEXIST) =>
        {
            Box::pin(make_all(call, path, Some(mode), |op| call.once(path, op))).await
        }
        Err(error) if error.errno == errno::ENOENT => Err(missing_parent(path)),
        result => result.map(drop),
    };
    match result {
        Err(error) if error.is_refusal() => match call.kind_of(path, true).await? {
            Some(Kind::Dir) => {}
            Some(_) => {
                return Err(Exception::new(
                    class::EXISTS,
                    format!("Path is not a directory: {path}"),
                ));
            }
            None => return Err(error),
        },
        result => result?,
    }
    Ok(Flag { value: true })
}
