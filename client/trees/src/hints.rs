//! What queries tell about the cluster. A restore is right without it, but then lists the whole tree and checks less
//! beforehand.

use crate::remote::Remote;
use crate::scope::Scope;
use boomfs_client::{Attr, Error, Ino, Name, unescape};
use boomfs_wire::BlockId;
use std::collections::{BTreeMap, BTreeSet};

/// What an inode and its versions in snapshots have in common: the low bits of its number, and its creation time.
pub(crate) type Identity = (u32, i64);

pub(crate) fn identity(attr: &Attr) -> Identity {
    (attr.ino.0 as u32, attr.crtime_ns)
}

/// The limits of a quota, which are 0 if it has none, and its use. Each is files, then bytes.
#[derive(Clone, Copy)]
pub(crate) struct Quota {
    pub limit: [i64; 2],
    pub used: [i64; 2],
}

#[derive(Default)]
pub(crate) struct Hints {
    /// The names that may differ, in each directory that has any.
    pub names: Option<BTreeMap<Identity, BTreeSet<Name>>>,
    /// `None` if unknown, like the following.
    pub missing: Option<BTreeSet<BlockId>>,
    pub quotas: Option<BTreeMap<Ino, Quota>>,
    /// The directory whose quota applies to the top of the scope.
    pub top_quota: Option<Ino>,
    /// Whether any file or version has lost data in a crash.
    pub has_losses: bool,
    /// Files with a write lease, whose attributes may be outdated.
    pub leased: BTreeSet<Ino>,
    /// Files that an HDFS client has open for writing.
    pub streamed: BTreeSet<Ino>,
}

impl Hints {
    pub(crate) async fn read(remote: &Remote, scope: &Scope) -> Result<Hints, Error> {
        let mut hints = Hints::default();
        // A restricted client sees other inode numbers than queries do.
        if remote.client.is_restricted() {
            return Ok(hints);
        }
        match hints.fill(remote, scope).await {
            Err(Error::Refused(failure)) => {
                tracing::warn!("cannot query the changes, so the whole tree is listed: {failure}")
            }
            filled => filled?,
        }
        Ok(hints)
    }

    async fn fill(
        &mut self,
        remote: &Remote,
        Scope {
            dir,
            snapshot,
            live,
            ..
        }: &Scope,
    ) -> Result<(), Error> {
        let restored = format!("restored(int(Id)) :- snapshot_of_ino({snapshot}, Id, _);");
        let text = format!(
            "{restored}
            known(\"quota\", Dir, [Files, Bytes, HasFiles, HasBytes]) :- quota(Dir, Files, Bytes, HasFiles, HasBytes);
            known(\"top\", Root, []) :- quota_root({live}, Root);
            known(\"missing\", Block, []) :- under_replicated(Block, 0), block(Block, Length: Length), Length > 0;
            known(\"loss\", 0, []) :- lost(_, Held: true);
            known(\"loss\", 0, []) :-
                restored(From), snapshot(Last), Last >= From, past_inode(_, Last, inode_version(Lost: [_, ..]));
            known(\"lease\", File, []) :- lease(File);
            known(\"stream\", File, []) :- stream(File, Renewed: At), At >= now() - 60s;
            ? known(What, Id, Numbers);"
        );
        let rows: Vec<(String, u64, Vec<i64>)> = remote.rows(*dir, &text).await?;
        let (quotas, missing) = (
            self.quotas.get_or_insert_default(),
            self.missing.get_or_insert_default(),
        );
        for (what, id, numbers) in rows {
            match (what.as_str(), numbers.as_slice()) {
                ("quota", &[files, bytes, has_files, has_bytes]) => {
                    _ = quotas.insert(
                        Ino(id),
                        Quota {
                            limit: [files, bytes],
                            used: [has_files, has_bytes],
                        },
                    )
                }
                ("top", _) => self.top_quota = Some(Ino(id)),
                ("missing", _) => _ = missing.insert(BlockId(id)),
                ("lease", _) => _ = self.leased.insert(Ino(id)),
                ("stream", _) => _ = self.streamed.insert(Ino(id)),
                _ => self.has_losses = true,
            }
        }
        let text = restored
            + include_str!("changes.olg")
            + "? r(Dir, Crtime, Name) :- differing(Dir, Name), inode(Dir, Crtime: Crtime);";
        let rows: Vec<(u64, i64, String)> = remote.rows(*dir, &text).await?;
        let names = self.names.get_or_insert_default();
        for (dir, crtime_ns, name) in rows {
            let of_dir = names.entry((dir as u32, crtime_ns)).or_default();
            of_dir.extend((!name.is_empty()).then(|| unescape(&name)));
        }
        Ok(())
    }
}
