//! The files that this mount is unlinking or replacing. An open that overlaps such a call may find that its
//! name is gone, although the kernel's entry was current.

use boomfs_client::Ino;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::SetOnce;

type Done = Arc<SetOnce<()>>;

#[derive(Default)]
pub(crate) struct Removals(Mutex<Vec<(Ino, Done)>>);

impl Removals {
    fn lock(&self) -> MutexGuard<'_, Vec<(Ino, Done)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self, file: Option<Ino>) -> Removal<'_> {
        let done = Done::default();
        self.lock().extend(file.map(|ino| (ino, done.clone())));
        Removal { all: self, done }
    }

    /// Waits for the call in progress on a file, if there is one. The kernel allows one at a time.
    pub(crate) async fn wait(&self, file: Ino) {
        let found = self.lock().iter().find(|(ino, _)| *ino == file).cloned();
        if let Some((_, done)) = found {
            done.wait().await;
        }
    }
}

/// Ends the call when dropped.
pub(crate) struct Removal<'a> {
    all: &'a Removals,
    done: Done,
}

impl Drop for Removal<'_> {
    fn drop(&mut self) {
        self.all
            .lock()
            .retain(|(_, done)| !Arc::ptr_eq(done, &self.done));
        let _ = self.done.set(());
    }
}
