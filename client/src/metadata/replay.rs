//! Runs acknowledged operations whose delegation is lost, one at a time and each only if what it found still holds.
//!
//! A new inode whose name is taken, or whose directory is gone, is created among the conflicts under its own number. What
//! was written to it or created in it then follows by itself. Any other operation that fails is only listed there.

use crate::describe::{Subject, at_inode};
use crate::error::Error;
use crate::journal::contents::Doubt;
use crate::journal::record::{Change, Mark, Operation, Position};
use crate::limits;
use crate::metadata::closes::is_barrier;
use crate::metadata::dispatch::Metadata;
use crate::metadata::lost_found::{entry, is_temporary};
use crate::retry::Backoff;
use crate::session::hooks::Hooks;
use boomfs_wire::{Answer, At, Attr, Caller, Ino, Kind, Op, errno};
use std::sync::Arc;

enum Verdict {
    Run,
    /// It has run, or would have no effect.
    Skip,
    Conflict(&'static str),
}

/// The name and number of the inode that an operation creates.
fn creates(op: &mut Op) -> Option<(&mut At, Ino)> {
    match op {
        Op::Mkdir { at, ino, .. } | Op::Create { at, ino, .. } | Op::Symlink { at, ino, .. } => {
            Some((at, *ino))
        }
        _ => None,
    }
}

impl Operation {
    /// The inode in its result.
    fn subject(&self) -> Option<&Attr> {
        match &self.answer {
            Answer::Attr(attr) => Some(attr),
            _ => None,
        }
    }

    fn describe(&self) -> String {
        let name = |at: &At| {
            let name = at.path.join(&b'/');
            format!("\"{}\" in directory {}", name.escape_ascii(), at.base)
        };
        match &self.op {
            Op::Mkdir { at, ino, .. } | Op::Create { at, ino, .. } => {
                format!("create {} as inode {ino}", name(at))
            }
            Op::Symlink { at, target, .. } => {
                format!("symlink {} to \"{}\"", name(at), target.escape_ascii())
            }
            Op::Link { ino, at } => format!("link inode {ino} as {}", name(at)),
            Op::Unlink { at } | Op::Rmdir { at } => format!("remove {}", name(at)),
            Op::Rename { from, to, .. } => format!("rename {} to {}", name(from), name(to)),
            op => Subject::of(op).to_string(),
        }
    }
}

impl Metadata {
    /// Returns once no queued operation needs a check.
    pub(crate) async fn replay(&self) {
        let _replaying = self.replaying.lock().await;
        let committed = Arc::clone(&self.state().hooks.committed);
        let mut backoff = Backoff::new();
        while !self.session.has_ended() {
            let replied = committed.notified();
            let next = {
                let state = self.state();
                if !state.queue.iter().any(|next| next.tag.needs_check) {
                    return;
                }
                // The check must see the effects of all earlier operations.
                let is_first = !state.sent.values().any(|sent| sent.is_acknowledged());
                let first = state.queue.front().filter(|first| first.tag.needs_check);
                first
                    .filter(|first| is_first && !state.hooks.awaits_data(first))
                    .and_then(|first| first.mark.operation)
            };
            match next {
                None => drop(self.io.timeout(limits::BATCH_DELAY, replied).await),
                Some(id) => match Box::pin(self.replay_operation(id)).await {
                    Ok(()) => self.retire(id),
                    Err(error) => {
                        tracing::debug!("an acknowledged operation is tried again: {error}");
                        backoff.wait(&self.io).await;
                    }
                },
            }
        }
    }

    fn retire(&self, id: Position) {
        self.journal.record(Change::Skipped(id));
        {
            let mut state = self.state();
            if let Some(command) =
                state.remove(|next| next.is_acknowledged() && next.mark.operation == Some(id))
            {
                if let Op::Create { ino, .. } | Op::Mkdir { ino, .. } = command.op {
                    state.hooks.closes.forget_create(ino);
                    state.hooks.delegations.held.remove(&ino);
                    state.hooks.delegations.first_blocks.blocks.remove(&ino);
                }
                state.hooks.discarded(command.tag);
            }
            state.hooks.committed.notify_waiters();
            state.hooks.closes.released.notify_waiters();
        }
        self.session.removed();
    }

    /// An error means that the operation must be tried again.
    async fn replay_operation(&self, id: Position) -> Result<(), Error> {
        let saved = self
            .journal
            .read(|saved| saved.operations.get(&id).cloned());
        let Some((operation, doubt)) = saved else {
            return Ok(());
        };
        let mut verdict = Verdict::Run;
        if doubt == Doubt::MayHaveRun {
            verdict = self.has_run(&operation).await?;
            if let Verdict::Run = verdict {
                self.journal.record(Change::NotRun(id));
            }
        }
        if let Verdict::Run = verdict {
            verdict = self.check(&operation).await?;
        }
        let why = match verdict {
            Verdict::Skip => return Ok(()),
            Verdict::Conflict(why) => why.to_owned(),
            Verdict::Run => match self.run(id, &operation).await? {
                None => return Ok(()),
                Some(why) => why,
            },
        };
        let text = format!("{}: {why}", operation.describe());
        self.add_conflict(&operation.caller, text, None);
        Ok(())
    }

    /// Decides on an operation that a lost part of the journal, or a lost reply, may have recorded as done.
    async fn has_run(&self, operation: &Operation) -> Result<Verdict, Error> {
        let target = async |at| Ok::<_, Error>(self.find_committed(at).await?.map(|attr| attr.ino));
        let mut op = operation.op.clone();
        if let Some((_, ino)) = creates(&mut op)
            && let Some(attr) = self.find_committed(&at_inode(ino)).await?
            // A placeholder has no times.
            && attr.ctime_ns != 0
        {
            return Ok(Verdict::Skip);
        }
        let changed = operation.changes.first().copied().unwrap_or_default();
        let changed = self.find_committed(&at_inode(changed)).await?;
        if changed.is_some_and(|attr| attr.ctime_ns < operation.at_ns) {
            return Ok(Verdict::Run);
        }
        let found = operation
            .precondition
            .entries
            .first()
            .and_then(|(_, ino)| *ino);
        let has_effect = match &operation.op {
            Op::Unlink { at } | Op::Rmdir { at } => target(at).await? != found,
            Op::Rename { from, .. } => target(from).await? != found,
            Op::Link { ino, at } => target(at).await? == Some(*ino),
            // A later change has replaced it or left it alone.
            Op::SetAttr { .. } => true,
            _ => false,
        };
        Ok(match has_effect {
            true => Verdict::Skip,
            false => {
                Verdict::Conflict("its directory has changed, and it is unknown whether it had run")
            }
        })
    }

    async fn check(&self, operation: &Operation) -> Result<Verdict, Error> {
        let subject = operation.subject();
        if is_barrier(&operation.op)
            && subject.is_some_and(|file| self.state().hooks.closes.is_incomplete(file.ino))
        {
            return Ok(Verdict::Conflict("the file's data could not be stored"));
        }
        let is_removal = matches!(operation.op, Op::Unlink { .. } | Op::Rmdir { .. });
        let entries = &operation.precondition.entries;
        for (position, (at, expected)) in entries.iter().enumerate() {
            let is_removed = position + 1 == entries.len();
            let Some(found) = self.find_committed(at).await? else {
                match (is_removal, is_removed) {
                    (true, _) => return Ok(Verdict::Skip),
                    (false, true) => continue,
                    (false, false) => return Ok(Verdict::Conflict("the name no longer exists")),
                }
            };
            if Some(found.ino) != *expected {
                return Ok(Verdict::Conflict("another file has the name"));
            }
            let is_own = || {
                self.journal
                    .read(|saved| saved.files.contains_key(&found.ino))
            };
            if is_removed
                && found.kind == Kind::File
                && found.mtime_ns > operation.at_ns
                && found.ctime_ns > operation.at_ns
                && !is_own()
            {
                return Ok(Verdict::Conflict(
                    "another client has written the file since",
                ));
            }
        }
        if let Some((before, after)) = operation.precondition.permissions.zip(subject) {
            let Some(found) = self.find_committed(&at_inode(after.ino)).await? else {
                return Ok(Verdict::Skip);
            };
            let permissions = |attr: &Attr| [attr.mode, attr.uid, attr.gid];
            let changes = before != permissions(after);
            if changes && ![before, permissions(after)].contains(&permissions(&found)) {
                return Ok(Verdict::Conflict(
                    "another client has changed the permissions",
                ));
            }
        }
        Ok(Verdict::Run)
    }

    /// Returns what has happened instead, if the operation was not applied.
    async fn run(&self, id: Position, operation: &Operation) -> Result<Option<String>, Error> {
        let mut op = operation.op.clone();
        match &mut op {
            Op::Mkdir { delegate, .. } => *delegate = false,
            // The release of a lease without writes may have been discarded. A writer that is still open gets a new one.
            Op::Create {
                ino,
                exclusive,
                lease,
                block,
                ..
            } => (*exclusive, *lease, *block) = (true, self.journal.has_writes(*ino), false),
            Op::Rename { no_replace, .. } => {
                *no_replace = matches!(operation.precondition.entries.last(), Some((_, None)));
            }
            _ => {}
        }
        let (caller, at_ns) = (&operation.caller, operation.at_ns);
        let Some(refusal) = self.attempt(id, caller, &mut op, at_ns).await? else {
            return Ok(None);
        };
        let Some((at, ino)) = creates(&mut op) else {
            return Ok(Some(refusal.to_string()));
        };
        let (dir, path) = match self.conflict_directory(caller).await {
            Err(error) if !is_temporary(&error) => return Ok(Some(refusal.to_string())),
            dir => dir?,
        };
        let mut name = [format!("{ino}-").into_bytes(), at.path.concat()].concat();
        name.truncate(limits::NAME);
        let shown = format!("{refusal}; it is {path}/{}", name.escape_ascii());
        *at = entry(dir, name);
        Ok(Some(
            match self.attempt(id, caller, &mut op, at_ns).await? {
                None => shown,
                Some(_) => refusal.to_string(),
            },
        ))
    }

    /// Returns the NameNode's refusal, if it is final.
    async fn attempt(
        &self,
        id: Position,
        caller: &Caller,
        op: &mut Op,
        at_ns: i64,
    ) -> Result<Option<Error>, Error> {
        let mark = Mark {
            operation: Some(id),
            ..Mark::default()
        };
        let mut result = self.run_first(caller, op, Some(at_ns), mark).await;
        if let Some((_, ino)) = creates(op)
            && result
                .as_ref()
                .is_err_and(|error| error.errno() == errno::EINVAL)
        {
            // The number belongs to a placeholder whose lease is lost, or to a session that was not reclaimed.
            let claim = match self.find_committed(&at_inode(ino)).await? {
                Some(_) => Op::AcquireLease { ino },
                None => Op::AdoptInode { ino },
            };
            match self
                .run_first(&Caller::CHECKED, &claim, None, Mark::default())
                .await
            {
                Ok(_) => result = self.run_first(caller, op, Some(at_ns), mark).await,
                Err(error) if is_temporary(&error) => return Err(error),
                Err(_) => {}
            }
        }
        match result {
            Err(error) if is_temporary(&error) => Err(error),
            result => Ok(result.err()),
        }
    }
}
