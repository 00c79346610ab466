//! One call of an HDFS client: its user, paths, and requests to the NameNode.

use super::links::Links;
use super::paths;
use crate::accounts::User;
use crate::context::Context;
use crate::exception::{Exception, Result, class, found, unexpected};
use crate::proto::namenode::Permission;
use crate::proto::rpc::Token;
use crate::tokens;
use boomfs_client::{Answer, At, Attr, Caller, Error, Ino, Kind, Mode, Op, ReadOp, errno};
use boomfs_wire::Account;
use md5::{Digest, Md5};

pub(crate) struct Call<'a> {
    pub context: &'a Context,
    pub user: &'a User,
    /// The client's IP address.
    pub client: &'a str,
    pub links: &'a Links,
    /// The client's ID, the call's ID and the request, which are the same for all attempts of this call.
    pub identity: [&'a [u8]; 3],
    pub is_retry: bool,
}

pub(crate) fn at_inode(base: Ino) -> At {
    At {
        base,
        path: Vec::new(),
    }
}

/// The bits of a mode that HDFS has: permissions and the sticky bit.
pub(crate) const MODE_BITS: u32 = 0o1777;

/// The mode of a new inode. A default ACL replaces the umask, so clients also send the mode without it.
pub(crate) fn new_mode(masked: &Permission, unmasked: Option<&Permission>) -> Mode {
    let bits = unmasked.unwrap_or(masked).bits & MODE_BITS;
    Mode {
        bits,
        umask: bits & !masked.bits,
    }
}

pub(crate) fn attr_of(answer: Answer) -> Result<Attr> {
    match answer {
        Answer::Attr(attr) => Ok(attr),
        _ => Err(unexpected()),
    }
}

/// The file and the epoch of its stream.
pub(crate) fn stream_of(answer: Answer) -> Result<(Attr, u64)> {
    match answer {
        Answer::Stream { attr, epoch } => Ok((attr, epoch)),
        _ => Err(unexpected()),
    }
}

/// Whether the retry cache refuses a command until the upgrade to rule level 3 is finished.
fn is_cached_from_level_3(op: &Op) -> bool {
    matches!(
        op,
        Op::Mkdir { .. }
            | Op::MakeDirectories { .. }
            | Op::SetReplication { .. }
            | Op::SetQuota { .. }
            | Op::AllowSnapshots { .. }
            | Op::CreateSnapshot { .. }
            | Op::DeleteSnapshot { .. }
            | Op::RenameSnapshot { .. }
    )
}

impl Call<'_> {
    fn account(&self) -> &Account {
        &self.user.account
    }

    pub(crate) fn caller(&self) -> &Caller {
        &self.account().identity
    }

    /// A token to read a file, or with `epoch` to write it.
    pub(crate) fn block_token(&self, ino: Ino, epoch: Option<u64>) -> Token {
        let credential = self.user.credential.as_deref();
        tokens::block_token(credential, ino, epoch, self.context.now_ms())
    }

    /// Converts the result of a request about `path`.
    pub(crate) fn about<T>(&self, path: &str, result: Result<T, Error>) -> Result<T> {
        result.map_err(|error| Exception::from(error).at(path, &self.account().name))
    }

    pub(crate) async fn read(&self, path: &str, op: ReadOp) -> Result<Answer> {
        self.about(path, self.context.reader.read(self.caller(), op).await)
    }

    pub(crate) async fn at(&self, path: &str) -> Result<At> {
        let (start, mut at) = paths::parse(path)?;
        if let Some(ino) = start {
            let found =
                boomfs_io::boxed(paths::of_inode(&self.context.reader, self.caller(), ino)).await;
            at.path.splice(..0, self.about(path, found)?.path);
        }
        Ok(at)
    }

    pub(crate) fn require_superuser(&self) -> Result<()> {
        let why = || {
            format!(
                "Access denied for user {}. Superuser privilege is required",
                self.account().name
            )
        };
        match self.user.is_superuser {
            true => Ok(()),
            false => Err(Exception::new(class::ACCESS, why())),
        }
    }

    pub(crate) async fn lookup(&self, path: &str, follow: bool) -> Result<Attr> {
        let at = self.at(path).await?;
        attr_of(self.read(path, ReadOp::Lookup { at, follow }).await?)
    }

    /// Resolves a path, following symbolic links.
    pub(crate) async fn resolve(&self, path: &str) -> Result<Attr> {
        self.lookup(path, true)
            .await
            .map_err(Exception::or_not_found)
    }

    /// The inode whose attributes a call changes; `None` for a symbolic link that is skipped ([`Links`]).
    pub(crate) async fn resolve_changed(&self, path: &str) -> Result<Option<Attr>> {
        let attr = self
            .lookup(path, false)
            .await
            .map_err(Exception::or_not_found)?;
        match attr.kind {
            Kind::Symlink if self.links.follows(path)? => self.resolve(path).await.map(Some),
            Kind::Symlink => Ok(None),
            _ => Ok(Some(attr)),
        }
    }

    /// Like [`Call::resolve`], for a regular file.
    pub(crate) async fn resolve_file(&self, path: &str) -> Result<Attr> {
        let attr = self.resolve(path).await?;
        match attr.kind {
            Kind::File => Ok(attr),
            _ => Err(Exception::new(
                class::NOT_FOUND,
                format!("Path is not a file: {path}"),
            )),
        }
    }

    pub(crate) async fn kind_of(&self, path: &str, follow: bool) -> Result<Option<Kind>> {
        Ok(found(self.lookup(path, follow).await)?.map(|attr| attr.kind))
    }

    pub(crate) async fn check_access(&self, path: &str, ino: Ino, mode: u32) -> Result<()> {
        self.about(
            path,
            self.context.reader.access(self.caller(), ino, mode).await,
        )
    }

    /// Runs a command that is safe to repeat. It is repeated if the gateway's session had expired.
    pub(crate) async fn command(&self, path: &str, op: Op) -> Result<Answer> {
        self.command_as(self.caller(), path, op).await
    }

    /// Like [`Call::command`], with other permissions than the user's.
    pub(crate) async fn command_as(&self, caller: &Caller, path: &str, op: Op) -> Result<Answer> {
        self.check_writable(path, &op).await?;
        self.send(caller, path, op).await
    }

    /// In safe mode, only files that are already open can be changed.
    async fn check_writable(&self, path: &str, op: &Op) -> Result<()> {
        let continues_file = matches!(
            op,
            Op::RenewStreams { .. } | Op::FenceStream { .. } | Op::CloseStream { .. }
        );
        if continues_file || !self.context.is_read_only().await? {
            return Ok(());
        }
        let why = format!(
            "Cannot change {path}. Name node is in safe mode; end it with `hdfs dfsadmin -safemode leave`"
        );
        Err(Exception::new(class::SAFE_MODE, why))
    }

    async fn send(&self, caller: &Caller, path: &str, op: Op) -> Result<Answer> {
        let client = &self.context.client;
        let result = match client.command(caller, op.clone()).await {
            Err(Error::SessionLost { .. }) => client.command(caller, op).await,
            result => result,
        };
        self.about(path, result)
    }

    /// Identifies the call and its retries on any gateway.
    pub(crate) fn key(&self) -> [u8; 16] {
        self.identity
            .iter()
            .fold(Md5::new(), Md5::chain_update)
            .finalize()
            .into()
    }

    fn step_key(&self, step: u32) -> Vec<u8> {
        [self.key().as_slice(), &step.to_be_bytes()].concat()
    }

    /// Runs a command at most once for all attempts of this call. A call may try several commands in turn, until one
    /// succeeds.
    pub(crate) async fn once(&self, path: &str, op: Op) -> Result<Answer> {
        self.step(0, path, op).await
    }

    /// Like [`Call::once`], for one of several commands that must all succeed.
    pub(crate) async fn step(&self, step: u32, path: &str, op: Op) -> Result<Answer> {
        self.step_as(self.caller(), step, path, op).await
    }

    /// Like [`Call::step`], with other permissions than the user's.
    pub(crate) async fn step_as(
        &self,
        caller: &Caller,
        step: u32,
        path: &str,
        op: Op,
    ) -> Result<Answer> {
        self.check_writable(path, &op).await?;
        let wrapped = op
            .once(self.step_key(step))
            .map_err(std::io::Error::other)?;
        match self.send(caller, path, wrapped).await {
            Err(error) if error.errno == errno::EINVAL && is_cached_from_level_3(&op) => {
                Box::pin(self.send(caller, path, op)).await
            }
            result => result,
        }
    }

    /// The answer to a step that an earlier attempt of this call completed in the partition of `path`.
    pub(crate) async fn outcome(&self, path: &str, step: u32) -> Result<Option<Answer>> {
        if !self.is_retry {
            return Ok(None);
        }
        let key = self.step_key(step);
        let (reader, caller) = (&self.context.reader, self.caller());
        let read = async {
            let partition = reader.select_path(path.as_bytes()).await?;
            partition.read(caller, ReadOp::Outcome { key }).await
        };
        found(self.about(path, read.await))
    }

    /// Runs the lookups and checks in `prepare`, and then its command with [`Call::once`]. The preparation may fail just
    /// because an earlier attempt has succeeded.
    pub(crate) async fn prepared_once(
        &self,
        path: &str,
        prepare: impl Future<Output = Result<Op>>,
    ) -> Result<Answer> {
        match prepare.await {
            Ok(op) => self.once(path, op).await,
            Err(error) if error.is_standby() => Err(error),
            Err(error) => self.outcome(path, 0).await?.ok_or(error),
        }
    }
}
