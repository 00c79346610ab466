//! A restore that has been planned and checked.

use crate::apply::{apply, path_of};
use crate::check;
use crate::error::{About, Result, join, refusal};
use crate::hints::Hints;
use crate::matching::Pairing;
use crate::plan::{Stage, Step, plan};
use crate::remote::Remote;
use crate::scope::Scope;
use crate::tree::Id;
use boomfs_client::{Op, errno};
use std::collections::BTreeSet;

/// What a restore does to one path.
pub struct Change {
    /// `create`, `modify`, `rename` or `delete`.
    pub action: &'static str,
    /// The path before the restore if it is renamed or deleted, and otherwise after it.
    pub path: Vec<u8>,
    /// The path that it is renamed to.
    pub new_path: Option<Vec<u8>>,
}

/// The steps that return a file or tree to a snapshot.
pub struct Restore {
    pairing: Pairing,
    stages: Vec<Stage>,
    skipped: BTreeSet<Id>,
}

impl Restore {
    /// Changes no file. With `skip_damaged`, files that cannot be read in the snapshot are left out.
    ///
    /// # Errors
    /// EIO for a damaged file; EDQUOT; EACCES or EPERM; EBUSY; EXDEV if the tree continues in another partition.
    pub async fn plan(remote: &Remote, scope: &Scope, skip_damaged: bool) -> Result<Restore> {
        let top = || join(&scope.top);
        remote
            .command(Op::HoldSnapshot {
                ino: scope.snapshot,
            })
            .await
            .about(top)?;
        let hints = Hints::read(remote, scope).await.about(top)?;
        let pairing = Pairing::find(remote, scope, &hints).await?;
        let skipped = check::damaged_files(remote, &hints, &pairing).await?;
        if let Some(first) = skipped.first().filter(|_| !skip_damaged) {
            let why = format!(
                "its data in the snapshot has no live replica or was lost ({} damaged file(s) in all); start the DataNodes that are down, or use --skip-damaged",
                skipped.len()
            );
            return Err(refusal(pairing.past.path(*first), errno::EIO, why));
        }
        let mut stages = plan(
            &pairing,
            hints.quotas.is_none(),
            remote.caller.uid,
            &skipped,
        );
        if check::quotas(&hints, &pairing, &stages).is_err() {
            stages = plan(&pairing, true, remote.caller.uid, &skipped);
            check::quotas(&hints, &pairing, &stages)?;
        }
        check::permissions(remote, &pairing, &stages).await?;
        check::in_use(remote, &hints, &pairing, &stages).await?;
        Ok(Restore {
            pairing,
            stages,
            skipped,
        })
    }

    /// The changes, in the order in which they are made. The times of directories are not listed.
    pub fn changes(&self) -> impl Iterator<Item = Change> {
        let Pairing {
            past: old,
            live: new,
            changed_dirs,
            ..
        } = &self.pairing;
        self.stages.iter().flatten().flat_map(move |step| {
            let change = |action, new_path| Change {
                action,
                path: path_of(&self.pairing, step),
                new_path,
            };
            match *step {
                Step::Clone { replaces: None, .. } | Step::Link { replaces: None, .. } => {
                    vec![change("create", None)]
                }
                Step::Clone { .. } | Step::Link { .. } | Step::Restore { .. } => {
                    vec![change("modify", None)]
                }
                Step::Rename { past, .. } => vec![change("rename", Some(old.path(past)))],
                Step::Exchange { past, live, other } => {
                    let back = change(
                        "rename",
                        self.pairing.claimant(live).map(|theirs| old.path(theirs)),
                    );
                    vec![
                        change("rename", Some(old.path(past))),
                        Change {
                            path: new.path(other),
                            ..back
                        },
                    ]
                }
                Step::Remove { .. } => vec![change("delete", None)],
                Step::Finish { past } if changed_dirs.get(&past) == Some(&true) => {
                    vec![change("modify", None)]
                }
                Step::MakeWritable { .. } | Step::MoveAside { .. } | Step::Finish { .. } => {
                    Vec::new()
                }
            }
        })
    }

    /// The paths of the damaged files that are left out.
    pub fn skipped(&self) -> impl Iterator<Item = Vec<u8>> {
        self.skipped
            .iter()
            .map(|past| self.pairing.past.path(*past))
    }

    /// Makes the changes.
    ///
    /// # Errors
    /// The cluster does not answer, or the tree has changed since the plan.
    pub async fn apply(&self, remote: &Remote) -> Result<()> {
        apply(remote, &self.pairing, &self.stages).await
    }
}
