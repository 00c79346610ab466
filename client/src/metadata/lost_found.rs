//! Conflicts: what was acknowledged and cannot be applied. It goes to a private directory in the partition's `lost+found`.

use crate::describe::at_inode;
use crate::error::{Error, expect_attr};
use crate::journal::record::{Change, Mark};
use crate::metadata::dispatch::Metadata;
use crate::retry::{Backoff, Deadline};
use crate::session::hooks::Command;
use boomfs_wire::{Answer, At, Attr, Caller, Ino, Kind, Op, ReadOp, errno};
use std::time::Duration;

const LOST_FOUND: &str = "lost+found";

pub(crate) fn entry(dir: Ino, name: impl Into<Vec<u8>>) -> At {
    let (base, path) = (dir, vec![name.into()]);
    At { base, path }
}

/// Whether the same request may succeed later.
pub(crate) fn is_temporary(error: &Error) -> bool {
    !matches!(error, Error::Refused(_))
        || [errno::EAGAIN, errno::ENOSPC, errno::ESTALE].contains(&error.errno())
}

impl Metadata {
    /// Records a conflict, which the next sync reports. With `file`, its writes are saved too.
    pub(crate) fn add_conflict(&self, owner: &Caller, text: String, file: Option<Ino>) {
        tracing::error!("conflict: {text}");
        let why = format!("conflict: {text}; see /{LOST_FOUND} and the mount's log");
        self.state().hooks.defer_error(&why);
        let owner = owner.clone();
        self.journal.record(Change::Conflict { owner, text, file });
    }

    /// Runs a command before those in the queue, which may be waiting for it. It has no deadline.
    pub(super) async fn run_first(
        &self,
        caller: &Caller,
        op: &Op,
        at_ns: Option<i64>,
        mark: Mark,
    ) -> Result<Answer, Error> {
        let (mut pause, deadline) = (Backoff::for_conflict(), self.no_deadline());
        loop {
            let mut command = Command::new(caller, op.clone(), None);
            (command.at_ns, command.mark) = (at_ns, mark);
            self.state().hooks.delegations.evict_all();
            match self.session.run_first(command, deadline).await {
                Err(error) if error.errno() == errno::EAGAIN => pause.wait(&self.io).await,
                answer => return answer,
            }
        }
    }

    fn no_deadline(&self) -> Deadline {
        Deadline::after(&self.io, Duration::MAX)
    }

    /// The committed attributes, without the effects of queued commands. `None` if nothing has the name.
    pub(super) async fn find_committed(&self, at: &At) -> Result<Option<Attr>, Error> {
        let (at, follow) = (at.clone(), false);
        let (op, mut pause) = (ReadOp::Lookup { at, follow }, Backoff::for_conflict());
        loop {
            match self
                .session
                .ask(&Caller::CHECKED, &op, self.no_deadline())
                .await
            {
                Err(error) if error.errno() == errno::EAGAIN => pause.wait(&self.io).await,
                Err(error) if [errno::ENOENT, errno::ENOTDIR].contains(&error.errno()) => {
                    return Ok(None);
                }
                answer => return expect_attr("look up", answer?).map(Some),
            }
        }
    }

    async fn make_directory(&self, caller: &Caller, at: &At, mode: u32) -> Result<Attr, Error> {
        let op = Op::Mkdir {
            at: at.clone(),
            mode: mode.into(),
            ino: Ino(0),
            delegate: false,
        };
        expect_attr(
            "mkdir",
            self.run_first(caller, &op, None, Mark::default()).await?,
        )
    }

    /// The directory for a user's conflicts, and its path in the partition.
    pub(crate) async fn conflict_directory(&self, owner: &Caller) -> Result<(Ino, String), Error> {
        let mut known = self.conflict_dirs.lock().await;
        if let Some((dir, path)) = known.get(&owner.uid)
            && self.find_committed(&at_inode(*dir)).await?.is_some()
        {
            return Ok((*dir, path.clone()));
        }
        let at = entry(self.top, LOST_FOUND);
        let parent = match self.find_committed(&at).await? {
            Some(parent) => parent,
            // Users can reach their own directories, but list no others.
            None => match self.make_directory(&Caller::CHECKED, &at, 0o711).await {
                Err(error) if error.errno() == errno::EEXIST => {
                    self.find_committed(&at).await?.ok_or(error)?
                }
                made => made?,
            },
        };
        let (parent, prefix) = match parent.kind {
            Kind::Dir => (parent.ino, format!("/{LOST_FOUND}/")),
            _ => (self.top, "/".to_owned()),
        };
        let seconds = self.io.now_ns() / 1_000_000_000;
        let name = format!("conflict-{seconds}-{:08x}", self.io.random_u64() >> 32);
        let (caller, at) = (owner.clone().authorized(), entry(parent, name.clone()));
        let made = (
            self.make_directory(&caller, &at, 0o700).await?.ino,
            prefix + &name,
        );
        known.insert(owner.uid, made.clone());
        Ok(made)
    }

    /// Creates or opens a file in a directory for conflicts, and acquires its lease.
    pub(crate) async fn open_conflict_file(
        &self,
        owner: &Caller,
        at: At,
    ) -> Result<(Attr, u64), Error> {
        let op = Op::Create {
            at,
            kind: Kind::File,
            mode: 0o600.into(),
            rdev: 0,
            exclusive: false,
            lease: true,
            block_size: 0,
            replication: 0,
            ino: Ino(0),
            block: false,
        };
        let made = self.run_first(owner, &op, None, Mark::default()).await?;
        let ino = expect_attr("create", made)?.ino;
        self.take_lease(ino, None, self.deadline()).await
    }
}
