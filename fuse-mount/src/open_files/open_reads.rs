//! Decides which opens count as reads of a file.
//!
//! A read from the page cache does not reach the mount. An open that may find the file cached therefore counts, unless
//! it turns out to be for `fsync`. A file that stays open counts again every day.

use crate::open_files::handles::OpenFile;
use crate::state::State;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(3_600);

impl State {
    /// Reports the first read through a handle.
    pub(crate) fn note_read(&self, file: &OpenFile) {
        if file.opened.is_read && !file.has_read.swap(true, Ordering::Relaxed) {
            self.report_read(file, Duration::ZERO);
        }
    }

    /// Reports the reads that a handle may have made from the page cache, when it is closed.
    pub(crate) fn note_cached_reads(&self, file: &OpenFile) {
        if file.may_read_cache.load(Ordering::Relaxed) && !file.has_read.load(Ordering::Relaxed) {
            self.report_read(file, file.opened_at.elapsed());
        }
    }

    fn report_read(&self, file: &OpenFile, age: Duration) {
        let sets_atime = self.sets_atime && !file.opened.keeps_atime;
        self.client.note_read(file.ino, sets_atime.then_some(age));
    }
}

/// Starts a task that ends with the mount.
pub(crate) fn report_hourly(state: &Arc<State>) {
    let (weak, io) = (Arc::downgrade(state), state.client.io().0.clone());
    state.runtime.spawn(boomfs_io::boxed(async move {
        loop {
            io.sleep(INTERVAL).await;
            let Some(state) = weak.upgrade() else { return };
            let files = state.files.map(|file| (file.ino, file.opened));
            for (ino, opened) in files {
                let sets_atime = state.sets_atime && opened.is_read && !opened.keeps_atime;
                (state.client).note_read(ino, sets_atime.then_some(Duration::ZERO));
            }
        }
    }));
}
