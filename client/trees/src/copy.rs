//! Copies one inode. That takes one command, except before rule level 3 and for a very long file. The copy is then built
//! under a temporary name.

use crate::remote::{Remote, entry, inode};
use boomfs_client::{At, Attr, CreateFile, Error, Ino, Kind, Name, Op, SetAttr, SetTime, errno};
use boomfs_wire::MAX_CLONED_BLOCKS;

/// A name that is the same in each attempt, so that the next one finds what an interrupted one has left.
pub(crate) fn temporary_name(number: impl std::fmt::Display) -> Name {
    format!(".boomfs-restore-{number}").into_bytes()
}

/// Whether one command cannot give a file these contents.
pub(crate) fn is_too_long(source: &Attr) -> bool {
    source.kind == Kind::File && source.size > source.block_size * MAX_CLONED_BLOCKS
}

fn needs_steps(error: &Error) -> bool {
    matches!(error.errno(), errno::EOPNOTSUPP | errno::E2BIG)
}

impl Remote {
    /// Creates a copy without entries. With `replace`, it takes the place of an entry other than a directory.
    pub(crate) async fn clone_inode(
        &self,
        source: &Attr,
        at: &At,
        replace: bool,
    ) -> Result<Ino, Error> {
        match self
            .create(Op::CloneInode {
                at: at.clone(),
                source: source.ino,
                replace,
            })
            .await
        {
            Err(error) if needs_steps(&error) && source.kind == Kind::Dir => {
                Ok(self.client.mkdir(&self.caller, at, 0o700).await?.ino)
            }
            Err(error) if needs_steps(&error) => {
                Box::pin(self.publish(source.ino, at, replace, async |draft| {
                    self.build(source, draft).await
                }))
                .await
            }
            made => made,
        }
    }

    /// Gives an inode the attributes of another, and also its data if that differs.
    pub(crate) async fn restore_inode(
        &self,
        source: &Attr,
        ino: Ino,
        data_differs: bool,
    ) -> Result<(), Error> {
        match self
            .command(Op::RestoreInode {
                ino,
                source: source.ino,
            })
            .await
        {
            Err(error) if needs_steps(&error) => {
                if data_differs {
                    self.client
                        .clone_file(&self.caller, source.ino, ino)
                        .await?;
                }
                self.copy_attributes(source, ino).await
            }
            restored => restored,
        }
    }

    /// Creates a hard link. `tag` distinguishes it from those that are being created in the same directory.
    pub(crate) async fn link(
        &self,
        ino: Ino,
        at: &At,
        replace: bool,
        tag: usize,
    ) -> Result<(), Error> {
        let link = async |at: &At| Ok(self.client.link(&self.caller, ino, at).await?.ino);
        match replace {
            true => self
                .publish(format!("{ino}-{tag}"), at, true, link)
                .await
                .map(drop),
            false => link(at).await.map(drop),
        }
    }

    /// Has `make` create an entry under a temporary name, and renames it.
    async fn publish(
        &self,
        number: impl std::fmt::Display,
        at: &At,
        replace: bool,
        make: impl AsyncFn(&At) -> Result<Ino, Error>,
    ) -> Result<Ino, Error> {
        let (client, caller, draft) = (
            &self.client,
            &self.caller,
            entry(at.base, &temporary_name(number)),
        );
        let published = async {
            let ino = match make(&draft).await {
                Err(error) if error.errno() == errno::EEXIST => {
                    client.unlink(caller, &draft).await?;
                    make(&draft).await?
                }
                made => made?,
            };
            client.rename(caller, &draft, at, !replace, false).await?;
            Ok(ino)
        };
        let published = published.await;
        if matches!(published, Err(Error::Refused(_))) {
            let _ = client.unlink(caller, &draft).await;
        }
        published
    }

    async fn build(&self, source: &Attr, at: &At) -> Result<Ino, Error> {
        let (client, caller) = (&self.client, &self.caller);
        let file = CreateFile {
            kind: source.kind,
            rdev: source.rdev,
            exclusive: true,
            block_size: source.block_size,
            replication: source.replication,
            ..CreateFile::file(0o600)
        };
        let Attr { ino, .. } = match source.kind {
            Kind::Symlink => {
                client
                    .symlink(caller, at, &client.readlink(caller, source.ino).await?)
                    .await?
            }
            _ => client.create(caller, at, file).await?,
        };
        if source.kind == Kind::File && source.size > 0 {
            client.clone_file(caller, source.ino, ino).await?;
        }
        self.copy_attributes(source, ino).await?;
        Ok(ino)
    }

    /// Sets what differs. Only root can give files away, so others own their copies.
    async fn copy_attributes(&self, source: &Attr, ino: Ino) -> Result<(), Error> {
        let (client, caller) = (&self.client, &self.caller);
        let mut now = client.getattr(caller, ino).await?;
        if caller.uid == 0 && (now.uid, now.gid) != (source.uid, source.gid) {
            let owner = SetAttr {
                uid: Some(source.uid),
                gid: Some(source.gid),
                ..SetAttr::default()
            };
            now = client.setattr(caller, &inode(ino), owner).await?;
        }
        if source.extended || now.extended {
            let wanted = client.xattrs(caller, source.ino).await?;
            let present = client.xattrs(caller, ino).await?;
            for (name, _) in &present {
                if wanted.iter().all(|(other, _)| other != name) {
                    now = client.set_xattr(caller, ino, name, None, None).await?;
                }
            }
            for (name, value) in wanted.into_iter().filter(|one| !present.contains(one)) {
                now = client
                    .set_xattr(caller, ino, &name, Some(value), None)
                    .await?;
            }
        }
        // A copy must not run as the user that made it.
        let mode = match (now.uid, now.gid) == (source.uid, source.gid) {
            true => source.mode,
            false => source.mode & !0o6000,
        };
        if (now.mode, now.atime_ns, now.mtime_ns) != (mode, source.atime_ns, source.mtime_ns) {
            let set = SetAttr {
                mode: (source.kind != Kind::Symlink).then_some(mode),
                atime: Some(SetTime::At(source.atime_ns)),
                mtime: Some(SetTime::At(source.mtime_ns)),
                ..SetAttr::default()
            };
            client.setattr(caller, &inode(ino), set).await?;
        }
        Ok(())
    }
}
