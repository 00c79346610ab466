//! Writes the pages that programs have changed through shared mappings, so that a snapshot has them.
//!
//! FUSE can make the kernel write a file's pages only by invalidating them. Files that are known not to be mapped are
//! therefore left alone.

use crate::procfs;
use crate::state::State;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(crate) fn write_before_snapshots(state: &Arc<State>) {
    let weak = Arc::downgrade(state);
    state.client.before_snapshot(Box::new(move || {
        let state = weak.upgrade();
        Box::pin(async move {
            if let Some(state) = state {
                write(&state).await;
            }
        })
    }));
}

async fn write(state: &State) {
    // A mapping keeps its handle open.
    let open = state.files.map(|file| {
        file.opened
            .write
            .then_some((file.ino, file.is_opener_visible))
    });
    let writable = BTreeSet::from_iter(open.into_iter().flatten());
    if writable.is_empty() {
        return;
    }
    let mapped = procfs::mapped_files().await;
    for (ino, is_opener_visible) in writable {
        if !is_opener_visible || mapped.as_ref().is_none_or(|mapped| mapped.contains(&ino)) {
            state.notify.drop_pages_first(ino).await;
        }
    }
}
