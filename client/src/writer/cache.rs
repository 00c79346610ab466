//! Pipelines that stay open between packets. Reopening one costs two NameNode commands, but each holds a connection on
//! every member, so a pipeline without a cache slot is closed with its packet.

use super::Shared;
use super::sender::Core;
use crate::budget::Permit;
use crate::limits;
use crate::pipeline::{How, Pipeline};
use crate::pool::nanos;
use std::sync::Arc;

/// An open pipeline with no packet in flight.
pub(super) struct Cached {
    pub used_ns: u64,
    pub pipeline: Pipeline,
    pub slot: Permit,
}

impl Core {
    /// Removes the first cached pipeline that matches.
    pub(super) fn take_cached(&mut self, matches: impl Fn(&Cached) -> bool) -> Option<Cached> {
        let at = self.pipelines.iter().position(matches)?;
        Some(self.pipelines.remove(at))
    }
}

impl Shared {
    /// A cache slot for one more pipeline of this file, if one is free.
    pub(super) async fn cache_slot(&self, core: &mut Core) -> Option<Permit> {
        while core.pipelines.len() >= self.inner.files.pipelines() {
            let oldest = core.pipelines.remove(0);
            self.close_pipeline(core, oldest).await;
        }
        let pool = &self.inner.pool;
        if pool.had_shortage() {
            return None;
        }
        pool.budgets.cached_pipelines.try_take(1)
    }

    /// Closes a pipeline, which finalizes its replicas. If a member fails, the rest are closed under a new generation. If
    /// that fails too, the NameNode repairs the block: its bytes were already acknowledged.
    async fn close_pipeline(&self, core: &mut Core, cached: Cached) {
        let pool = &self.inner.pool;
        let mut pipeline = cached.pipeline;
        let block_start = pipeline.block_start;
        if pool.silent_of(&pipeline.members).is_empty() {
            let Err(mut failed) = pipeline.close(&self.inner.io, self.deadline()).await else {
                pool.give_back(pipeline.into_conn());
                return;
            };
            pool.note_silent(&failed);
            failed.retain(|(_, trouble)| !trouble.is_shortage());
            if !failed.is_empty() {
                self.state().drop_members(block_start, |node| {
                    failed.iter().any(|(out, _)| *out == node.node)
                });
            }
        }
        drop((pipeline, cached.slot));
        let close = How {
            close: true,
            sync: false,
        };
        // Boxed because opening a pipeline may close another.
        let again = Box::pin(self.without_bytes(core, block_start, close));
        if let Err(error) = again.await {
            tracing::warn!(ino = %self.ino, block_start, "pipeline could not be closed: {error}");
        }
    }

    /// Closes the pipelines last used before the given time.
    pub(super) async fn close_pipelines(&self, core: &mut Core, used_before_ns: u64) {
        while let Some(cached) = core.take_cached(|cached| cached.used_ns < used_before_ns) {
            self.close_pipeline(core, cached).await;
        }
    }

    /// Starts closing idle pipelines, or all of them during a resource shortage.
    pub(crate) fn close_idle_pipelines(self: Arc<Shared>) {
        let oldest =
            |core: tokio::sync::MutexGuard<'_, Core>| Some(core.pipelines.first()?.used_ns);
        let Some(used_ns) = self.core.try_lock().ok().and_then(oldest) else {
            return;
        };
        let before_ns = match self.inner.pool.had_shortage() {
            true => u64::MAX,
            false => self
                .inner
                .io
                .mono_ns()
                .saturating_sub(nanos(limits::PIPELINE_IDLE)),
        };
        if used_ns < before_ns {
            tokio::spawn(async move {
                if let Ok(mut core) = self.core.try_lock() {
                    self.close_pipelines(&mut core, before_ns).await;
                }
            });
        }
    }
}
