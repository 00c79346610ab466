//! Bounded concurrency for file operations.

use crate::errors::Tally;
use tokio::task::JoinSet;

/// Enough concurrent jobs to benefit from the NameNode's group commit.
const MAX_JOBS: usize = 16;

/// Runs jobs concurrently. A failed job is reported and does not stop the others.
#[derive(Default)]
pub(crate) struct JobPool {
    jobs: JoinSet<anyhow::Result<()>>,
    tally: Tally,
}

impl JobPool {
    /// Starts a job once a slot is free.
    pub(crate) async fn add(
        &mut self,
        job: impl Future<Output = anyhow::Result<()>> + Send + 'static,
    ) {
        while self.jobs.len() >= MAX_JOBS {
            self.join_one().await;
        }
        self.jobs.spawn(boomfs_io::boxed(job));
    }

    /// Records the result of an operation that did not run as a job, and returns its value.
    pub(crate) fn take<T>(&mut self, outcome: anyhow::Result<T>) -> Option<T> {
        self.tally.take(outcome)
    }

    /// Waits until all jobs so far are done.
    pub(crate) async fn wait_idle(&mut self) {
        while !self.jobs.is_empty() {
            self.join_one().await;
        }
    }

    /// Waits for all jobs, and fails if any did.
    pub(crate) async fn end(mut self) -> anyhow::Result<()> {
        self.wait_idle().await;
        self.tally.end()
    }

    async fn join_one(&mut self) {
        match self.jobs.join_next().await {
            Some(Ok(outcome)) => drop(self.tally.take(outcome)),
            Some(Err(why)) => drop(self.tally.take::<()>(Err(why.into()))),
            None => tokio::task::yield_now().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn failed_job_is_reported_and_does_not_stop_the_others() {
        let done = Arc::new(AtomicUsize::new(0));
        let mut pool = JobPool::default();
        for number in 0..100 {
            let done = done.clone();
            pool.add(async move {
                tokio::task::yield_now().await;
                done.fetch_add(1, Ordering::Relaxed);
                anyhow::ensure!(number != 50, "number 50");
                Ok(())
            })
            .await;
        }
        assert!(pool.end().await.is_err());
        assert_eq!(done.load(Ordering::Relaxed), 100);
    }
}
