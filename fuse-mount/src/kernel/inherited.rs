//! Takes over the open files of an earlier process from the journal. All caches start empty.

use crate::convert::OpenMode;
use crate::kernel::abi::RESENT;
use crate::open_files::handles::OpenFile;
use crate::state::State;
use boomfs_client::{Ino, OpenHandle};
use fuser::{Errno, OpenFlags};
use futures_util::stream::{self, StreamExt};
use std::sync::Arc;
use std::time::Duration;

/// A request that the kernel has not repeated within this time had been answered.
const RESEND_DEADLINE: Duration = Duration::from_secs(60);
const CONCURRENT_OPENS: usize = 64;

/// The journal has a removed file that the kernel still references as a handle with this flag.
const KEPT: i32 = libc::O_PATH;

impl State {
    /// Must complete before the first request is read.
    pub(crate) async fn take_over(self: &Arc<State>) {
        let journal = self.client.journal();
        let handles = journal.handles();
        stream::iter(handles.clone())
            .for_each_concurrent(CONCURRENT_OPENS, |(number, one)| self.reopen(number, one))
            .await;
        self.client.release_inherited_opens();
        self.requests.expect_resent(journal.calls());
        // The kernel does not repeat a RELEASE that was answered before its locks were released.
        let mut released = Vec::new();
        for holders in self.client.lock_holders() {
            let numbers = holders.handles.into_iter();
            released.extend(
                numbers
                    .filter(|number| !handles.contains_key(number))
                    .map(|number| (holders.ino, number)),
            );
        }
        let state = self.clone();
        self.runtime.spawn(boomfs_io::boxed(async move {
            for (ino, number) in released {
                state.client.unlock_handle(ino, number).await;
            }
            state.client.io().0.sleep(RESEND_DEADLINE).await;
            for call in state.requests.take_unresent() {
                state.client.journal().replied(call);
            }
        }));
    }

    async fn reopen(&self, number: u64, handle: OpenHandle) {
        let (ino, opened) = (handle.ino, OpenMode::new(OpenFlags(handle.flags)));
        self.client.find_partition_of(ino).await;
        if handle.flags == KEPT {
            self.client.note_open(ino);
            return self.inodes.inherit_unlinked(ino);
        }
        let file = loop {
            match self
                .begin_open(ino, opened, handle.uid, handle.thread)
                .await
            {
                Ok(file) => break file,
                // The list of partitions is not known yet.
                Err(Errno::ETIMEDOUT) => {}
                Err(_) => return,
            }
        };
        self.files.insert(
            number,
            OpenFile {
                is_inherited: true,
                has_conflict: handle.has_conflict && opened.write,
                ..file
            },
        );
        self.inodes.inherit_open(ino);
        self.unreleased
            .closed(ino, number, opened.can_store(), false);
        // Their version is unknown. This completes once requests are served.
        self.notify.drop_pages(ino);
    }

    /// Records whether this mount keeps a removed file alive.
    pub(crate) fn record_kept(&self, ino: Ino, is_kept: bool) {
        let handle = OpenHandle {
            ino,
            flags: KEPT,
            uid: 0,
            thread: 0,
            has_conflict: false,
        };
        // No request has this bit in its first ID.
        let number = ino.0 | RESENT;
        self.client
            .journal()
            .set_handle(number, is_kept.then_some(handle));
    }
}
