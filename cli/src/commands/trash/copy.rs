//! Restores an entry in another partition than the one that it was deleted in. An inode cannot move there, so it is
//! copied, and the entry stays in the trash.

use super::select::DeletedEntry;
use super::settings::{self, Setting};
use crate::admin::queries::rows;
use boomfs_client::{
    Acl, At, Attr, Caller, Client, CreateFile, Error, FileWriter, Ino, Kind, Name, Seek, SetAttr,
    SetTime, Xattr, errno, unescape,
};
use boomfs_wire::Failure;
use serde::Deserialize;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Mutex;

/// Bytes that are read and written at once.
const CHUNK: usize = 1 << 20;

/// A row of `trashed_directory`.
#[derive(Deserialize)]
struct SavedDirectory {
    mode: u32,
    uid: u32,
    gid: u32,
    atime_ns: i64,
    mtime_ns: i64,
    xattrs: Vec<(String, SavedValue)>,
    quota: Vec<u64>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum SavedValue {
    Bytes(String),
    Acl(Acl),
}

/// What a copy keeps besides its contents.
struct Properties {
    mode: u32,
    uid: u32,
    gid: u32,
    atime_ns: i64,
    mtime_ns: i64,
    xattrs: Vec<(Name, Xattr)>,
}

enum Source {
    /// `None` if it has left the trash.
    Directory(Option<SavedDirectory>),
    /// The inode, and its copy once one of its names has been restored.
    File(Ino, Arc<Mutex<Option<Ino>>>),
}

/// The copies of one restore.
pub(crate) struct Copier {
    client: Client,
    /// The partition of each top directory, whose inode number is one of the root partition.
    tops: HashMap<Ino, u32>,
    copies: HashMap<Ino, Arc<Mutex<Option<Ino>>>>,
}

impl Copier {
    pub(crate) async fn new(client: &Client) -> anyhow::Result<Copier> {
        let partitions = client.partitions().await?;
        Ok(Copier {
            client: client.clone(),
            tops: partitions
                .iter()
                .map(|one| (one.root, one.number))
                .collect(),
            copies: HashMap::new(),
        })
    }

    /// Whether the directory is in another partition than the deleted inode.
    pub(crate) fn is_needed(&self, deleted: Ino, directory: Ino) -> bool {
        let top = self.tops.get(&directory).copied();
        top.unwrap_or(directory.partition()) != deleted.partition()
    }

    /// Prepares the copy of an entry to a name in a directory. Copies can then run concurrently.
    pub(crate) async fn prepare(
        &mut self,
        caller: Caller,
        entry: &DeletedEntry,
        at: At,
    ) -> anyhow::Result<Transfer> {
        let ino = entry.ino;
        let partition = self.client.select(ino.partition()).await?;
        let mut settings = settings::read(&partition, ino).await?;
        let source = if entry.is_dir {
            let query = format!(
                "? saved(A.Mode, A.Uid, A.Gid, A.Atime, A.Mtime, Xattrs, Quota) :- trashed_directory({ino}, A, Xattrs, Quota);"
            );
            let saved: Option<SavedDirectory> = rows(&partition, &query).await?.pop();
            if let Some([files, bytes]) = saved.as_ref().map(|saved| saved.quota.as_slice()) {
                settings.push(Setting::Quota(*files, *bytes));
            }
            Source::Directory(saved)
        } else {
            Source::File(ino, Arc::clone(self.copies.entry(ino).or_default()))
        };
        Ok(Transfer {
            target: Target {
                client: self.client.clone(),
                caller,
                at,
            },
            source,
            settings,
        })
    }
}

/// The copy of one entry.
pub(crate) struct Transfer {
    target: Target,
    source: Source,
    settings: Vec<Setting>,
}

impl Transfer {
    /// Fails like [`Client::undelete`]: an error that concerns only this entry is a refusal.
    pub(crate) async fn run(self) -> Result<Attr, Error> {
        let Transfer {
            target,
            source,
            settings,
        } = self;
        let Target { client, caller, at } = &target;
        if client.lookup(caller, at, false).await.is_ok() {
            return Err(refusal(errno::EEXIST, "the destination exists"));
        }
        let copied = match source {
            Source::Directory(None) => Err(refusal(
                errno::ENOENT,
                "the entry is no longer in the trash",
            )),
            Source::Directory(Some(saved)) => target.directory(saved).await,
            Source::File(ino, copy) => {
                let mut copy = copy.lock().await;
                if let Some(first) = *copy {
                    return client.link(caller, first, at).await;
                }
                // An open file is not freed if it leaves the trash meanwhile.
                client.note_open(ino);
                let copied = target.file(ino).await;
                client.note_close(ino);
                *copy = copied.as_ref().ok().map(|attr| attr.ino);
                copied
            }
        };
        if let Ok(made) = &copied {
            settings::apply(client, caller, made.ino, settings).await?;
        }
        copied.map_err(|error| match error {
            Error::Data { errno, .. } => refusal(errno, &error.to_string()),
            error => error,
        })
    }
}

fn refusal(errno: i32, message: &str) -> Error {
    let message = message.to_owned();
    Error::Refused(Failure { errno, message })
}

struct Target {
    client: Client,
    caller: Caller,
    at: At,
}

impl Target {
    fn check_owner(&self, uid: u32) -> Result<(), Error> {
        if [0, uid].contains(&self.caller.uid) {
            return Ok(());
        }
        let why = "it was deleted in another partition, and only its owner or root can copy it from there";
        Err(refusal(errno::EPERM, why))
    }

    async fn directory(&self, saved: SavedDirectory) -> Result<Attr, Error> {
        self.check_owner(saved.uid)?;
        let made = self.client.mkdir(&self.caller, &self.at, 0o700).await?;
        let xattr = |(name, value): (String, SavedValue)| match value {
            SavedValue::Bytes(text) => (unescape(&name), Xattr::Bytes(unescape(&text))),
            SavedValue::Acl(acl) => (unescape(&name), Xattr::Acl(acl)),
        };
        let properties = Properties {
            mode: saved.mode,
            uid: saved.uid,
            gid: saved.gid,
            atime_ns: saved.atime_ns,
            mtime_ns: saved.mtime_ns,
            xattrs: saved.xattrs.into_iter().map(xattr).collect(),
        };
        self.apply(&made, properties).await
    }

    async fn file(&self, ino: Ino) -> Result<Attr, Error> {
        let Target { client, caller, at } = self;
        let original = client.getattr(caller, ino).await?;
        self.check_owner(original.uid)?;
        let properties = Properties {
            mode: original.mode,
            uid: original.uid,
            gid: original.gid,
            atime_ns: original.atime_ns,
            mtime_ns: original.mtime_ns,
            xattrs: client.xattrs(caller, ino).await?,
        };
        let made = match original.kind {
            Kind::File => return self.regular_file(&original, properties).await,
            Kind::Symlink => {
                client
                    .symlink(caller, at, &client.readlink(caller, ino).await?)
                    .await?
            }
            kind => {
                let node = CreateFile {
                    kind,
                    rdev: original.rdev,
                    exclusive: true,
                    ..CreateFile::file(0o600)
                };
                client.create(caller, at, node).await?
            }
        };
        self.apply(&made, properties).await
    }

    /// The copy gets its name when it is complete, so an interrupted one leaves nothing.
    async fn regular_file(&self, original: &Attr, properties: Properties) -> Result<Attr, Error> {
        let Target { client, caller, at } = self;
        let made = client.tmpfile(caller, at.base, 0o600.into()).await?;
        client.note_open(made.ino);
        let copy = async {
            if made.replication != original.replication {
                client
                    .set_replication(caller, made.ino, original.replication)
                    .await?;
            }
            let writer = client.open_write(caller, made.ino).await?;
            let filled = self.fill(&writer, original).await;
            filled.and(writer.close().await)?;
            self.apply(&made, properties).await?;
            client.link(caller, made.ino, at).await
        };
        let copied = copy.await;
        client.note_close(made.ino);
        copied
    }

    async fn fill(&self, writer: &FileWriter, original: &Attr) -> Result<(), Error> {
        let reader = self.client.open_read(original.ino).await?;
        let mut offset = 0;
        while offset < original.size
            && let Some(start) = self.client.seek(original.ino, Seek::Data, offset).await?
        {
            let bytes = reader.read_at(start, CHUNK).await?;
            if bytes.is_empty() {
                break;
            }
            offset = start + bytes.len() as u64;
            writer.write_at(start, bytes).await?;
        }
        writer.extend(original.size).await?;
        writer.fsync().await
    }

    /// As with `cp -a`, a caller who is not root keeps the group only if it is one of the caller's own.
    async fn apply(&self, made: &Attr, properties: Properties) -> Result<Attr, Error> {
        let Target { client, caller, .. } = self;
        let (is_root, gid) = (caller.uid == 0, properties.gid);
        let keeps_group = is_root || caller.gid == gid || caller.groups.contains(&gid);
        let at = At {
            base: made.ino,
            path: Vec::new(),
        };
        // A change of owner clears setuid bits and capabilities, so it comes first.
        let owner = SetAttr {
            uid: Some(properties.uid),
            gid: keeps_group.then_some(gid),
            ..SetAttr::default()
        };
        client.setattr(caller, &at, owner).await?;
        for (inherited, _) in client.xattrs(caller, made.ino).await? {
            client
                .set_xattr(caller, made.ino, &inherited, None, None)
                .await?;
        }
        for (name, value) in properties.xattrs {
            if is_root || name.starts_with(b"user.") || matches!(value, Xattr::Acl(_)) {
                client
                    .set_xattr(caller, made.ino, &name, Some(value), None)
                    .await?;
            }
        }
        let mode = properties.mode & if keeps_group { 0o7777 } else { 0o5707 };
        let rest = SetAttr {
            mode: (made.kind != Kind::Symlink).then_some(mode),
            atime: Some(SetTime::At(properties.atime_ns)),
            mtime: Some(SetTime::At(properties.mtime_ns)),
            ..SetAttr::default()
        };
        client.setattr(caller, &at, rest).await
    }
}
