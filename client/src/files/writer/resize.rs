//! Attribute changes, truncation and hole punching under the write lease.

use crate::blocks::layout::check_range;
use crate::blocks::pipeline::PacketFlags;
use crate::describe::at_inode;
use crate::error::{Error, expect_attr};
use crate::files::writer::buffer::Place;
use crate::files::writer::shared::{Sender, Writer};
use crate::limits;
use crate::metadata::setattr::SetAttr;
use boomfs_wire::{Answer, Attr, Caller, Op};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Writer {
    /// Changes attributes after all earlier writes. Returns `None` without effect if the writer has finished.
    pub(crate) async fn set_attr(
        &self,
        caller: &Caller,
        set: &SetAttr,
    ) -> Result<Option<Attr>, Error> {
        if set.size.is_none()
            && self.is_closing_in_background()
            && let Some(answer) = self.set_during_close(caller, set).await
        {
            if self.meta.journal.has_failed() {
                self.meta.wait_committed().await?;
            }
            return expect_attr("set attributes", answer).map(Some);
        }
        let _gate = self.gate.write().await;
        if self.has_ended() {
            return Ok(None);
        }
        self.change(caller, set).await.map(Some)
    }

    /// Changes attributes under a delegation, without waiting for the background close that holds the gate. Its commit
    /// is either queued already, or will leave an explicit mtime alone.
    async fn set_during_close(&self, caller: &Caller, set: &SetAttr) -> Option<Answer> {
        let _committing = self.committing.lock().await;
        let mut state = self.state();
        if state.failed.is_some() {
            return None;
        }
        let answer = self
            .meta
            .try_locally(caller, &set.op(at_inode(self.ino)), self.epoch())?;
        if set.mtime.is_some() {
            state.mtime_ns = None;
        }
        Some(answer)
    }

    /// Changes attributes. The caller must hold the gate exclusively.
    pub(crate) async fn change(&self, caller: &Caller, set: &SetAttr) -> Result<Attr, Error> {
        if let Some(size) = set.size {
            check_range("truncate", self.ino, size, 0)?;
        }
        let deadline = self.deadline();
        loop {
            match self.change_once(caller, set).await {
                Err(error) if self.retries_at_once(&error, deadline).await => {}
                result => return result,
            }
        }
    }

    async fn change_once(&self, caller: &Caller, set: &SetAttr) -> Result<Attr, Error> {
        self.check("set attributes")?;
        let _waiter = self.waiter();
        let mut sender = self.sender.lock().await;
        self.check("set attributes")?;
        if set.size.is_some() || !self.has_lease() {
            self.restart(&mut sender).await?;
        }
        if let Some(size) = set.size {
            self.state().cut(size);
            self.buffer_space.notify_waiters();
            self.drain(&mut sender, PacketFlags::default()).await?;
            // An open pipeline would keep the truncated data on its replicas.
            self.close_pipelines(&mut sender, u64::MAX).await;
            let submitted = self.submit_commit(false).await?;
            self.committed(submitted).await?;
        }
        // A later commit of earlier writes must not overwrite an explicit mtime.
        let wrote_ns = match set.mtime {
            Some(_) => self.state().mtime_ns.take(),
            None => None,
        };
        let op = set.op(at_inode(self.ino));
        let answer = self.command_with_sender(&mut sender, caller, op).await;
        if answer.is_err() && wrote_ns.is_some() {
            self.state().mtime_ns = wrote_ns;
        }
        let answer = answer.inspect_err(|error| self.doubt(error));
        let attr = expect_attr("set attributes", answer?)?;
        if let Some(size) = set.size {
            self.state().resized(size, attr.contents);
            self.has_block.store(attr.allocated > 0, Ordering::Relaxed);
            self.layout.forget();
            let mut state = self.state();
            (state.is_truncating, state.attr) = (false, Some(attr.clone()));
        }
        Ok(attr)
    }

    /// Runs a command that may be queued behind a rename which waits for this file's background close. That close cannot
    /// get the sender lock, so its data is sent from here.
    async fn command_with_sender(
        &self,
        sender: &mut Sender,
        caller: &Caller,
        op: Op,
    ) -> Result<Answer, Error> {
        let mut command = self.meta.command(caller, op, Some(self.epoch()));
        loop {
            if let Ok(answer) = self.io.timeout(limits::BATCH_DELAY, &mut command).await {
                return answer;
            }
            let is_closing = self.state().pending_close.is_some();
            // The close meets any error again.
            if is_closing
                && self.drain(sender, PacketFlags::default()).await.is_ok()
                && let Ok(submitted) = self.submit_commit(false).await
            {
                let _ = self.committed(submitted).await;
            }
        }
    }

    /// Makes a range read as zeros. The caller must hold the gate exclusively.
    pub(crate) async fn punch(
        self: &Arc<Writer>,
        range: &Range<u64>,
        reclaim: impl Fn(),
    ) -> Result<(), Error> {
        let range = range.start..range.end.min(self.state().size);
        if range.is_empty() {
            return Ok(());
        }
        self.deallocate(&range).await?;
        // Zeroes the parts of the range that are still allocated.
        let locations = self.layout.locations(&self.meta, range.clone()).await?;
        let parts = locations.blocks.iter().map(|(start, block)| {
            range.start.max(*start)..range.end.min(start.saturating_add(block.length))
        });
        let zeros = Bytes::from_static(&[0; 1 << 16]);
        for part in parts {
            for at in part.clone().step_by(zeros.len()) {
                let length = usize::try_from(part.end - at).unwrap_or(usize::MAX);
                let zeros = zeros.slice(..length.min(zeros.len()));
                self.put(Place::At(at), &zeros, &reclaim).await?;
            }
        }
        Ok(())
    }

    /// Has the NameNode free as much of the range as it can.
    pub(super) async fn deallocate(&self, range: &Range<u64>) -> Result<(), Error> {
        let _waiter = self.waiter();
        let mut sender = self.sender.lock().await;
        self.check("punch hole")?;
        self.restart(&mut sender).await?;
        self.drain(&mut sender, PacketFlags::default()).await?;
        // Syncs first, so that no later sync refers to a freed block.
        if !self.state().unsynced.is_empty() {
            self.sync(&mut sender).await?;
        }
        self.close_pipelines(&mut sender, u64::MAX).await;
        let submitted = self.submit_commit(false).await?;
        self.committed(submitted).await?;
        let op = Op::Punch {
            ino: self.ino,
            from: range.start,
            to: range.end,
        };
        let command = self.meta.command(&self.caller, op, Some(self.epoch()));
        let answer = command.await.inspect_err(|error| self.doubt(error));
        let attr = expect_attr("punch hole", answer?)?;
        self.state().punched(range, attr.contents);
        self.has_block.store(attr.allocated > 0, Ordering::Relaxed);
        self.layout.forget();
        Ok(())
    }
}
