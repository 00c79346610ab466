//! Creating symbolic links, and deleting names.
//!
//! Each call first tries the command for the common case, and looks at the namespace only if that fails. This saves a
//! round trip, and lets the retry cache answer a repeated call before anything else happens.

use super::call::{Call, MODE_BITS};
use super::directories::{Parents, with_parents};
use super::paths::check_new_name;
use crate::exception::{Exception, Result, class};
use crate::names;
use crate::proto::namenode::{CreateSymlink, Flag, PathAndFlag};
use boomfs_client::{Ino, Op, errno};

pub(crate) async fn symlink(call: &Call<'_>, request: &CreateSymlink) -> Result<()> {
    let path = &request.path;
    check_new_name(path)?;
    let op = Op::Symlink {
        at: call.at(path).await?,
        target: names::unescape(&request.target),
        ino: Ino(0),
    };
    let parents = Parents::With((request.parent_permission.bits & MODE_BITS).into());
    let parents = request.create_parent.then_some(parents);
    with_parents(call, path, parents, || call.once(path, op.clone()))
        .await
        .map(drop)
}

pub(crate) async fn delete(
    call: &Call<'_>,
    PathAndFlag {
        path,
        flag: recursive,
    }: &PathAndFlag,
) -> Result<Flag> {
    let at = call.at(path).await?;
    if at.path.is_empty() {
        return match *recursive || call.resolve(path).await?.size == 0 {
            true => Ok(Flag { value: false }),
            false => Err(not_empty(path)),
        };
    }
    let result = match call.once(path, Op::Unlink { at: at.clone() }).await {
        Err(error) if error.errno == errno::EISDIR => {
            let remove = async {
                if !recursive {
                    return Ok(Op::Rmdir { at });
                }
                if !call.user.is_superuser {
                    let dir = call.lookup(path, false).await?.ino;
                    let checked = call
                        .context
                        .reader
                        .check_removable(call.caller(), dir)
                        .await;
                    call.about(path, checked)?;
                }
                Ok(Op::RemoveTree { at })
            };
            call.prepared_once(path, Box::pin(remove)).await
        }
        result => result,
    };
    match result {
        Ok(_) => Ok(Flag { value: true }),
        Err(error) if error.errno == errno::ENOTEMPTY => Err(not_empty(path)),
        Err(error) if error.is_missing() => Ok(Flag { value: false }),
        Err(error) => Err(error),
    }
}

fn not_empty(path: &str) -> Exception {
    Exception::new(
        class::NOT_EMPTY,
        format!("{path} is non empty: Directory is not empty"),
    )
}
