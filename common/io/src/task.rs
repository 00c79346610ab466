//! Type-erased futures and tasks.

use std::pin::Pin;

/// A type-erased future. An `async fn` and everything it awaits are compiled again in each crate that awaits it, so
/// widely used functions return this instead to save build time.
pub type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Starts a task, like [`tokio::spawn`]. Erasing its type avoids compiling tokio's task code again for every call site.
pub fn spawn<T: Send + 'static>(
    task: impl Future<Output = T> + Send + 'static,
) -> tokio::task::JoinHandle<T> {
    tokio::spawn(boxed(task))
}

/// Erases the type of a future.
pub fn boxed<'a, T>(future: impl Future<Output = T> + Send + 'a) -> Boxed<'a, T> {
    Box::pin(future)
}
