//! Pipelines that stay open between packets. Reopening one costs two NameNode commands, but each holds a connection on
//! every member, so a pipeline without a cache slot is closed with its packet.

use crate::blocks::budget::Permit;
use crate::blocks::connection::has_failed;
use crate::blocks::pipeline::PacketFlags;
use crate::files::writer::shared::{Cached, Sender, Writer};
use crate::limits;
use crate::retry::nanos;
use boomfs_io::Boxed;
use std::sync::Arc;

impl Sender {
    /// Removes the first cached pipeline that matches.
    pub(super) fn take_cached(&mut self, matches: impl Fn(&Cached) -> bool) -> Option<Cached> {
        let at = self.pipelines.iter().position(matches)?;
        Some(self.pipelines.remove(at))
    }
}

impl Writer {
    /// A cache slot for one more pipeline of this file, if one is free.
    pub(super) async fn cache_slot(&self, sender: &mut Sender) -> Option<Permit> {
        while sender.pipelines.len() >= self.pool.budgets.pipeline_limit() {
            let oldest = sender.pipelines.remove(0);
            self.close_pipeline(sender, oldest).await;
        }
        let pool = &self.pool;
        if pool.had_shortage() {
            return None;
        }
        pool.budgets.cached_pipelines.try_take(1)
    }

    /// Closes a pipeline, which finalizes its replicas. If a member fails, the rest are closed under a new generation.
    /// If that fails too, the NameNode repairs the block: its bytes were already acknowledged.
    pub(super) fn close_pipeline<'a>(
        &'a self,
        sender: &'a mut Sender,
        cached: Cached,
    ) -> Boxed<'a, ()> {
        Box::pin(async move {
            let pool = &self.pool;
            let block_start = cached.pipeline.block_start;
            if cached.pipeline.has_overwritten {
                sender.pipelines.push(cached);
                return self.close_under_new_generation(sender, block_start).await;
            }
            let mut pipeline = cached.pipeline;
            if pool.excluded_among(&pipeline.members).is_empty() {
                let Err(mut failed) = pipeline.close(self.deadline()).await else {
                    pool.put_back(pipeline.into_conn());
                    return;
                };
                pool.note_timeouts(&failed);
                failed.retain(|(_, error)| !error.is_shortage());
                if !failed.is_empty() {
                    self.state()
                        .drop_members(block_start, |node| has_failed(&failed, node));
                }
            }
            drop((pipeline, cached.slot));
            self.close_under_new_generation(sender, block_start).await;
        })
    }

    async fn close_under_new_generation(&self, sender: &mut Sender, block_start: u64) {
        // Boxed because opening a pipeline may close another.
        let again = Box::pin(self.send_empty(sender, block_start, PacketFlags::CLOSE));
        if let Err(error) = again.await {
            tracing::warn!(ino = %self.ino, block_start, "pipeline could not be closed: {error}");
        }
    }

    /// Closes the pipelines last used before the given time.
    pub(super) async fn close_pipelines(&self, sender: &mut Sender, used_before_ns: u64) {
        while let Some(cached) = sender.take_cached(|cached| cached.used_ns < used_before_ns) {
            self.close_pipeline(sender, cached).await;
        }
    }

    /// Starts closing idle pipelines, or all of them during a resource shortage.
    pub(crate) fn close_idle_pipelines(self: Arc<Writer>) {
        let oldest =
            |sender: tokio::sync::MutexGuard<'_, Sender>| Some(sender.pipelines.first()?.used_ns);
        let Some(used_ns) = self.sender.try_lock().ok().and_then(oldest) else {
            return;
        };
        let before_ns = match self.pool.had_shortage() {
            true => u64::MAX,
            false => self
                .io
                .mono_ns()
                .saturating_sub(nanos(limits::PIPELINE_IDLE)),
        };
        if used_ns < before_ns {
            boomfs_io::spawn(async move {
                if let Ok(mut sender) = self.sender.try_lock() {
                    self.close_pipelines(&mut sender, before_ns).await;
                }
            });
        }
    }
}
