//! Background checks for changes in the kernel's caches that no request reports.

use crate::state::State;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(1);
/// Inodes per notification.
const PRUNE_BATCH: usize = 1024;

/// Starts tasks that end with the mount.
pub(crate) fn start(state: &Arc<State>) {
    let pruning = prune_unlinked(Arc::downgrade(state));
    state.runtime.spawn(boomfs_io::boxed(pruning));
    let revalidating = revalidate_writable(Arc::downgrade(state));
    state.runtime.spawn(boomfs_io::boxed(revalidating));
    let trimming = trim_name_log(Arc::downgrade(state));
    state.runtime.spawn(boomfs_io::boxed(trimming));
}

async fn trim_name_log(state: Weak<State>) {
    while let Some(state) = next_round(&state).await {
        state.dentries.trim_log();
    }
}

async fn next_round(state: &Weak<State>) -> Option<Arc<State>> {
    let io = state.upgrade()?.client.io().0.clone();
    io.sleep(INTERVAL).await;
    state.upgrade().filter(|state| !state.has_ended())
}

/// A file that this mount has unlinked is kept until the kernel forgets it (S17). If another mount had renamed it or
/// removed another link, the kernel's entry for that name would prevent this indefinitely. The entry can be dropped
/// only while it is unused, and the kernel does not report when that begins.
async fn prune_unlinked(state: Weak<State>) {
    while let Some(state) = next_round(&state).await {
        for ino in state.inodes.kept() {
            state.record_kept(ino, true);
            // The kernel may have forgotten it meanwhile.
            state.record_kept(ino, state.inodes.is_kept(ino));
        }
        for kept in state.inodes.kept().chunks(PRUNE_BATCH) {
            if state.notify.prune(kept).await {
                continue;
            }
            for ino in kept
                .iter()
                .filter(|ino| state.inodes.release_renamed(**ino))
            {
                state.record_kept(*ino, false);
                state.client.note_close_of_unlinked(*ino);
            }
        }
    }
}

/// A store to a mapped page sends no request, so an outdated page that has no copy must be dropped before it (S14).
async fn revalidate_writable(state: Weak<State>) {
    while let Some(state) = next_round(&state).await {
        let open = state
            .files
            .map(|file| file.opened.can_store().then_some(file.ino));
        for ino in BTreeSet::from_iter(open.into_iter().flatten()) {
            state.revalidate_uncopied(ino).await;
        }
    }
}
