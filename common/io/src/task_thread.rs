//! A thread for tasks that mostly wake each other.

use crate::task::Boxed;
use std::io;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

/// A runtime with one thread, from [`Io::task_thread`](crate::Io::task_thread). Its tasks pass messages without waking
/// another thread, and each handles all that have arrived since its last turn. Dropping it ends them.
#[derive(Debug)]
pub struct TaskThread(Option<(Handle, oneshot::Sender<()>)>);

impl TaskThread {
    pub(crate) fn real(name: &str) -> io::Result<TaskThread> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel());
        let runtime = Background(Some(runtime));
        let body = move || runtime.run_until(stopped);
        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(body)?;
        Ok(TaskThread(Some((handle, stop))))
    }

    /// A simulation has only one thread.
    pub(crate) fn sim() -> TaskThread {
        TaskThread(None)
    }

    /// Runs a future on the thread. The tasks that it starts and the sockets that it opens stay there. Dropping the
    /// result cancels it.
    ///
    /// # Errors
    /// The future has panicked.
    pub async fn run<T: Send + 'static>(&self, future: Boxed<'static, T>) -> io::Result<T> {
        let Some((handle, _)) = &self.0 else {
            return Ok(future.await);
        };
        let mut task = JoinSet::new();
        task.spawn_on(future, handle);
        let joined = task.join_next().await;
        joined
            .ok_or(io::ErrorKind::Interrupted)?
            .map_err(io::Error::other)
    }
}

/// A runtime that may be dropped in asynchronous code, as it is if its thread cannot be started.
struct Background(Option<tokio::runtime::Runtime>);

impl Background {
    fn run_until(self, stopped: oneshot::Receiver<()>) {
        if let Some(runtime) = &self.0 {
            let _ = runtime.block_on(stopped);
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
