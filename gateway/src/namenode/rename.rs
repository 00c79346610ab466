//! The two kinds of rename.

use super::call::Call;
use super::paths::{check_new_name, split};
use super::usage;
use crate::exception::{Exception, Result, class, found};
use crate::proto::namenode::{Flag, Rename};
use boomfs_client::{Answer, Kind, Op, errno};

/// Tries the ordinary rename first, because crossing a quota boundary is rare and holds up other commands.
async fn move_name(call: &Call<'_>, old: &str, new: &str, overwrite: bool) -> Result<Answer> {
    check_new_name(new)?;
    let (from, to, no_replace) = (call.at(old).await?, call.at(new).await?, !overwrite);
    let both = format!("{old} to {new}");
    let op = Op::Rename {
        from,
        to,
        no_replace,
        exchange: false,
    };
    match call.once(&both, op).await {
        Err(error) if error.errno == errno::EXDEV => {
            let across = async {
                let (files, bytes) = usage::charge(call, old).await?;
                let (from, to) = (call.at(old).await?, call.at(new).await?);
                Ok(Op::RenameAcrossQuotas {
                    from,
                    to,
                    no_replace,
                    files,
                    bytes,
                })
            };
            boomfs_io::boxed(call.prepared_once(old, across)).await
        }
        result => result,
    }
}

/// The `FileSystem` rename: it moves into an existing directory, never overwrites, and reports most failures as false.
pub(crate) async fn rename(call: &Call<'_>, Rename { from, to, .. }: &Rename) -> Result<Flag> {
    let (mut to, mut result) = (to.clone(), move_name(call, from, to, false).await);
    if result.as_ref().is_err_and(Exception::is_refusal)
        && call.kind_of(&to, true).await? == Some(Kind::Dir)
    {
        to = format!("{}/{}", to.trim_end_matches('/'), split(from).1);
        result = move_name(call, from, &to, false).await;
    }
    let value = match result {
        Ok(_) => true,
        Err(error) => match error.errno {
            errno::EEXIST => call.at(from).await? == call.at(&to).await?,
            errno::ENOENT | errno::ENOTDIR | errno::EINVAL | errno::EBUSY => false,
            _ => return Err(error),
        },
    };
    Ok(Flag { value })
}

/// The `FileContext` rename: it may overwrite, and reports failures as exceptions.
pub(crate) async fn rename2(
    call: &Call<'_>,
    Rename {
        from,
        to,
        overwrite,
        to_trash,
    }: &Rename,
) -> Result<()> {
    if call.at(from).await? == call.at(to).await? {
        call.lookup(from, false).await?;
        return Err(Exception::new(
            class::EXISTS,
            format!("The source {from} and destination {to} are the same"),
        ));
    }
    // The trash is emptied with other permissions, so this must be allowed as a recursive delete would be.
    if *to_trash
        && !call.user.is_superuser
        && let Some(source) = found(call.lookup(from, false).await)?
        && source.kind == Kind::Dir
    {
        let checked = call
            .context
            .reader
            .check_removable(call.caller(), source.ino);
        call.about(from, Box::pin(checked).await)?;
    }
    match move_name(call, from, to, *overwrite).await {
        Err(error) if matches!(error.errno, errno::ENOTDIR | errno::EEXIST) => {
            match call
                .kind_of(from, false)
                .await?
                .zip(call.kind_of(to, false).await?)
            {
                Some((old, new)) if (old == Kind::Dir) != (new == Kind::Dir) => {
                    Err(Exception::new(
                        class::IO,
                        format!(
                            "Source {from} and destination {to} must both be directories or both be files"
                        ),
                    ))
                }
                _ => Err(error),
            }
        }
        Err(error) if matches!(error.errno, errno::EBUSY | errno::ENOTEMPTY) => {
            Err(error.into_class(class::IO))
        }
        result => result.map(drop),
    }
}
