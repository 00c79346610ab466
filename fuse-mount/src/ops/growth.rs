//! Raises the kernel's size of an open file that another mount has extended.
//!
//! **Invariant:** the pages are dropped first. The last one is padded with zeros, which must not become part of the file.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::open_files::handles::OpenFile;
use crate::page_cache::inode_update::InodeUpdate;
use crate::state::State;
use boomfs_client::{Attr, Error};
use std::time::Duration;

/// How long attributes wait for the DataNodes, so that `stat` works without them.
const LAST_BYTE_TIMEOUT: Duration = Duration::from_secs(1);
/// An attempt fails if it overlaps a read that began before the growth, or another truncation.
const ATTEMPTS: usize = 10;

impl State {
    /// For a writer's open or lock. A write with `RWF_APPEND` goes to the kernel's size without revalidating it, and
    /// reaches the mount as an ordinary write.
    pub(super) async fn publish_growth(&self, file: &OpenFile, attr: &Attr) {
        if file.opened.write && !file.opened.append && self.has_grown_elsewhere(attr) {
            self.drop_old(attr.clone()).await;
            self.raise_size(attr, Duration::MAX).await;
        }
    }

    /// Precedes a reply with attributes, which must be recorded before the update ends. The kernel would raise the size
    /// before it drops the pages, and another thread could read the padding meanwhile.
    pub(super) async fn hide_padding(&self, attr: &Attr) -> InodeUpdate<'_> {
        let update = InodeUpdate::begin(&self.inodes, attr.ino).await;
        if !self.would_expose_padding(attr) {
            return update;
        }
        drop(update);
        self.client.forget_places(attr.ino);
        let has_read = self.raise_size(attr, LAST_BYTE_TIMEOUT).await;
        let update = InodeUpdate::begin(&self.inodes, attr.ino).await;
        if !has_read {
            self.inodes.kernel_extended(attr.ino, attr.size);
        } else if self.would_expose_padding(attr) {
            // The file has been truncated again. The kernel now ignores the reply, unless it is that to a change.
            self.inodes
                .with_size(attr.ino, |size, now| size.raising(attr.size, now));
            self.notify.drop_pages_first(attr.ino).await;
        }
        update
    }

    pub(super) fn would_expose_padding(&self, attr: &Attr) -> bool {
        self.inodes.would_expose_padding(attr) && self.client.turn(attr.ino).is_none()
    }

    fn has_grown_elsewhere(&self, attr: &Attr) -> bool {
        self.inodes.has_grown(attr) && self.client.turn(attr.ino).is_none()
    }

    /// `None` if the file has been truncated since.
    async fn last_byte(&self, attr: &Attr) -> Result<Option<u8>, Error> {
        let reader = self.client.open_read(attr.ino).await?;
        Ok(reader.read_at(attr.size - 1, 1).await?.first().copied())
    }

    /// False if the file cannot be read.
    async fn raise_size(&self, attr: &Attr, timeout: Duration) -> bool {
        for _ in 0..ATTEMPTS {
            let Ok(Ok(last)) = tokio::time::timeout(timeout, self.last_byte(attr)).await else {
                return false;
            };
            let Some(last) = last.filter(|_| self.has_grown_elsewhere(attr)) else {
                return true;
            };
            if self.notify.extend(attr.ino, attr.size, last).await {
                return true;
            }
            self.client.forget_places(attr.ino);
        }
        true
    }
}
