//! `boomfs snapshot restore`.

use crate::admin::state;
use crate::options::RemotePath;
use crate::{errors, output};
use anyhow::{Context, anyhow, ensure};
use boomfs_client::{Caller, Client};
use boomfs_trees::{Remote, Restore, Scope};
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// File or directory to restore: the directory of the snapshot, or a path below it
    path: RemotePath,
    /// Name of the snapshot
    name: OsString,
    /// Run the checks and list the changes, but make none
    #[arg(long, short = 'n')]
    dry_run: bool,
    /// Name of the snapshot with which the restore can be undone. Without this option, one is taken unless the restore
    /// only creates entries [default name: before-restore-TIME]
    #[arg(long, value_name = "NAME", require_equals = true)]
    safety_snapshot: Option<Option<OsString>>,
    /// Take no such snapshot, so that all changes since NAME are lost for good
    #[arg(long, conflicts_with = "safety_snapshot")]
    no_safety_snapshot: bool,
    /// Restore the other files if some cannot be read in the snapshot; the exit code is then 1
    #[arg(long)]
    skip_damaged: bool,
}

fn shown(bytes: &[u8]) -> String {
    output::plain(&String::from_utf8_lossy(bytes))
}

pub(crate) async fn run(client: &Client, caller: &Caller, args: &Args) -> anyhow::Result<()> {
    let (remote, path) = (
        &Remote {
            client: client.clone(),
            caller: caller.clone(),
        },
        &args.path,
    );
    let scope = Scope::find(remote, &path.at().path, args.name.as_bytes()).await?;
    state::await_safe_mode_end(&client.select_inode(scope.dir).await?).await?;
    let planned = Restore::plan(remote, &scope, args.skip_damaged).await;
    let restore = planned.context("nothing was changed")?;
    let destroys = restore.changes().any(|change| change.action != "create");
    if !args.dry_run && !args.no_safety_snapshot && (destroys || args.safety_snapshot.is_some()) {
        let name = args.safety_snapshot.as_ref().and_then(Option::as_ref);
        let name = take_snapshot(remote, &scope, name).await?;
        let undo = if scope.exists {
            "restore it"
        } else {
            "remove the path"
        };
        output::line(&format!(
            "{path}: took the snapshot {}; {undo} to undo this command",
            shown(&name)
        ))?;
    }
    let count = restore.changes().count();
    if args.dry_run {
        for change in restore.changes() {
            let to = change.new_path.map(|to| format!(" -> {}", shown(&to)));
            output::line(&format!(
                "{} {}{}",
                change.action,
                shown(&change.path),
                to.unwrap_or_default()
            ))?;
        }
        output::line(&format!("{path}: dry run; entries to change: {count}"))?;
    } else {
        restore
            .apply(remote)
            .await
            .context("the restore is incomplete; repeat it to continue")?;
        output::line(&format!("{path}: restored; entries changed: {count}"))?;
    }
    for skipped in restore.skipped() {
        errors::warn(&anyhow!(
            "{}: skipped, because it cannot be read in the snapshot",
            shown(&skipped)
        ));
    }
    ensure!(restore.skipped().next().is_none(), errors::Reported);
    Ok(())
}

async fn take_snapshot(
    Remote { client, caller }: &Remote,
    scope: &Scope,
    name: Option<&OsString>,
) -> anyhow::Result<Vec<u8>> {
    let now = jiff::Timestamp::from_nanosecond(client.io().0.now_ns().into())?;
    let default = format!("before-restore-{}", now.strftime("%Y-%m-%dT%H%M%S%.3fZ"));
    let name = name.map_or(default.as_bytes(), |name| name.as_bytes());
    let taken = client.create_snapshot(caller, scope.dir, name).await;
    taken.context("nothing was changed, because the restore could not be undone; to restore anyway, pass --no-safety-snapshot; cannot take a snapshot first")
}
