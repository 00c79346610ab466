//! Finds what a restore covers, in the snapshot and in the live tree.

use crate::error::{About, Result, join, refusal};
use crate::remote::{LISTING, Remote, entry};
use boomfs_client::{At, Attr, Ino, Kind, Name, errno};

/// A path and the snapshot that it returns to.
pub struct Scope {
    /// The directory of the snapshot.
    pub dir: Ino,
    /// Whether the path exists now.
    pub exists: bool,
    /// The snapshot's version of `dir`.
    pub(crate) snapshot: Ino,
    /// The longest start of the path that is a directory on both sides.
    pub(crate) top: Vec<Name>,
    pub(crate) past: Ino,
    pub(crate) live: Ino,
    /// The rest of the path.
    pub(crate) below: Vec<Name>,
}

impl Scope {
    /// Uses the snapshot of the nearest directory, the path itself included, that has one of this name.
    ///
    /// # Errors
    /// ENOENT; ENOTDIR if something else has replaced a directory above the path.
    pub async fn find(remote: &Remote, path: &[Name], name: &[u8]) -> Result<Scope> {
        for depth in (0..=path.len()).rev() {
            let (top, below) = path.split_at(depth);
            let at = At {
                base: Ino::ROOT,
                path: top.to_vec(),
            };
            let Some(dir) = remote.find(&at, true).await.about(|| join(top))? else {
                continue;
            };
            let at = At {
                base: dir.ino,
                path: vec![LISTING.to_vec(), name.to_vec()],
            };
            let found = remote.find(&at, false).await.about(|| join(top))?;
            // `..` would lead back to the live tree, and `.` to the list of snapshots.
            let is_snapshot = |past: &Attr| {
                past.crtime_ns == dir.crtime_ns
                    && (past.ino.is_in_snapshot() || remote.client.is_restricted())
            };
            if let Some(past) = found
                .filter(is_snapshot)
                .filter(|_| !matches!(name, b"" | b"." | b".."))
            {
                let scope = Scope {
                    dir: dir.ino,
                    exists: true,
                    snapshot: past.ino,
                    top: top.to_vec(),
                    past: past.ino,
                    live: dir.ino,
                    below: below.to_vec(),
                };
                return scope.descend(remote).await;
            }
        }
        let why = format!(
            "neither it nor a directory above it has a snapshot named {}; see `boomfs snapshot list`",
            name.escape_ascii()
        );
        Err(refusal(join(path), errno::ENOENT, why))
    }

    async fn descend(mut self, remote: &Remote) -> Result<Scope> {
        let whole = join(&[self.top.clone(), self.below.clone()].concat());
        let at = At {
            base: self.past,
            path: self.below.clone(),
        };
        remote
            .client
            .lookup(&remote.caller, &at, false)
            .await
            .about(|| whole)?;
        while let Some((name, rest)) = self.below.split_first() {
            let path = [self.top.clone(), vec![name.clone()]].concat();
            let find = async |dir, follow| {
                remote
                    .find(&entry(dir, name), follow)
                    .await
                    .about(|| join(&path))
            };
            let kinds = |sides: &[Option<Attr>; 2]| {
                sides
                    .each_ref()
                    .map(|side| side.as_ref().map(|attr| attr.kind))
            };
            let mut sides = [find(self.past, false).await?, find(self.live, false).await?];
            if !rest.is_empty()
                && kinds(&sides) == [Some(Kind::Symlink); 2]
                && let [Some(past), Some(live)] =
                    [find(self.past, true).await?, find(self.live, true).await?]
                && past.crtime_ns == live.crtime_ns
                && past.ino != live.ino
            {
                sides = [Some(past), Some(live)];
            }
            self.exists = matches!(sides, [_, Some(_)]);
            match (kinds(&sides), sides) {
                ([Some(Kind::Dir), Some(Kind::Dir)], [Some(past), Some(live)]) => {
                    (self.past, self.live, self.below, self.top) =
                        (past.ino, live.ino, rest.to_vec(), path);
                }
                ([Some(Kind::Dir), None], _) => break,
                _ if rest.is_empty() => break,
                _ => {
                    let why = "it is not the same directory now and in the snapshot; restore it too, or give the path that it leads to";
                    return Err(refusal(join(&path), errno::ENOTDIR, why));
                }
            }
        }
        Ok(self)
    }
}
