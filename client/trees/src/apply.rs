//! Runs the steps of a restore.

use crate::error::{About, Result};
use crate::matching::{Difference, Pairing};
use crate::plan::{Place, Stage, Step};
use crate::remote::{Remote, all, entry, inode};
use crate::tree::Id;
use boomfs_client::{At, Ino, SetAttr, errno};
use std::collections::BTreeMap;

struct Runner<'a> {
    remote: &'a Remote,
    pairing: &'a Pairing,
    /// The live inodes of the snapshot's directories and files.
    inodes: BTreeMap<Id, Ino>,
}

pub(crate) async fn apply(remote: &Remote, pairing: &Pairing, stages: &[Stage]) -> Result<()> {
    let files = pairing
        .files
        .iter()
        .filter_map(|file| Some((file.source, file.live?)));
    let kept = pairing.dirs.clone().into_iter().chain(files);
    let inodes = kept
        .map(|(past, live)| (past, pairing.live[live].attr.ino))
        .collect();
    let mut runner = Runner {
        remote,
        pairing,
        inodes,
    };
    for stage in stages {
        let run = async |step: &Step| runner.run(step).await.about(|| path_of(pairing, step));
        let made = all(stage.iter().map(run)).await?;
        runner.inodes.extend(made.into_iter().flatten());
    }
    Ok(())
}

pub(crate) fn path_of(pairing: &Pairing, step: &Step) -> Vec<u8> {
    match *step {
        Step::MakeWritable { live }
        | Step::MoveAside { live, .. }
        | Step::Rename { live, .. }
        | Step::Exchange { live, .. }
        | Step::Remove { live, .. } => pairing.live.path(live),
        Step::Clone { past, .. }
        | Step::Link { past, .. }
        | Step::Restore { past, .. }
        | Step::Finish { past } => pairing.past.path(past),
    }
}

impl Runner<'_> {
    fn ino(&self, past: Id) -> Ino {
        self.inodes.get(&past).copied().unwrap_or_default()
    }

    fn target(&self, past: Id) -> At {
        let node = &self.pairing.past[past];
        entry(self.ino(node.parent), &node.name)
    }

    /// Returns the inode that the step has created.
    async fn run(&self, step: &Step) -> Result<Option<(Id, Ino)>, boomfs_client::Error> {
        let (remote, old, new) = (self.remote, &self.pairing.past, &self.pairing.live);
        let (client, caller) = (&remote.client, &remote.caller);
        let at = |(dir, name): &Place| entry(new[*dir].attr.ino, name);
        let origin = |live: Id| at(&(new[live].parent, new[live].name.clone()));
        match step {
            Step::MakeWritable { live } => {
                let set = SetAttr {
                    mode: Some(new[*live].attr.mode | 0o300),
                    ..SetAttr::default()
                };
                client
                    .setattr(caller, &inode(new[*live].attr.ino), set)
                    .await?;
            }
            Step::MoveAside { live, to } => {
                _ = client
                    .rename(
                        caller,
                        &origin(*live),
                        &at(&(new[*live].parent, to.clone())),
                        true,
                        false,
                    )
                    .await?
            }
            Step::Rename {
                past,
                from,
                replaces,
                ..
            } => {
                _ = client
                    .rename(
                        caller,
                        &at(from),
                        &self.target(*past),
                        replaces.is_none(),
                        false,
                    )
                    .await?
            }
            Step::Exchange { past, live, .. } => {
                _ = client
                    .rename(caller, &origin(*live), &self.target(*past), false, true)
                    .await?
            }
            Step::Clone { past, replaces } => {
                let ino = remote
                    .clone_inode(&old[*past].attr, &self.target(*past), replaces.is_some())
                    .await?;
                return Ok(Some((*past, ino)));
            }
            Step::Link {
                past,
                source,
                replaces,
            } => {
                remote
                    .link(
                        self.ino(*source),
                        &self.target(*past),
                        replaces.is_some(),
                        *past,
                    )
                    .await?
            }
            Step::Restore {
                past,
                live,
                difference,
            } => {
                remote
                    .restore_inode(
                        &old[*past].attr,
                        new[*live].attr.ino,
                        *difference == Difference::Data,
                    )
                    .await?
            }
            Step::Remove { live, from } => {
                let removed = match new[*live].is_dir() {
                    true => client.rmdir(caller, &at(from)).await,
                    false => client.unlink(caller, &at(from)).await.map(drop),
                };
                removed.or_else(|error| {
                    if error.errno() == errno::ENOENT {
                        Ok(())
                    } else {
                        Err(error)
                    }
                })?;
            }
            Step::Finish { past } => {
                remote
                    .restore_inode(&old[*past].attr, self.ino(*past), false)
                    .await?
            }
        }
        Ok(None)
    }
}
