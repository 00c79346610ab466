//! Raises the kernel's size of an open file that another mount has extended.
//!
//! **Invariant:** the pages are dropped first. The last one is padded with zeros, which must not become part of the file.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::handles::OpenFile;
use crate::state::State;
use boomfs_client::{Attr, Error};
use std::time::Duration;

/// How long attributes wait for the DataNodes, so that `stat` works without them.
const LAST_BYTE_TIMEOUT: Duration = Duration::from_secs(1);

impl State {
    /// For a writer's open or lock. A write with `RWF_APPEND` goes to the kernel's size without revalidating it, and
    /// reaches the mount as an ordinary write.
    pub(super) async fn publish_growth(&self, file: &OpenFile, attr: &Attr) {
        if !file.opened.write || file.opened.append || !self.has_grown_elsewhere(attr) {
            return;
        }
        self.drop_old(attr.clone()).await;
        if let Ok(Some(last)) = self.last_byte(attr).await {
            self.raise_size(attr, last).await;
        }
    }

    /// Precedes a reply with attributes. The kernel would raise the size before it drops the pages, and another thread
    /// could read the padding meanwhile.
    pub(super) async fn hide_padding(&self, attr: &Attr) {
        if !self.would_expose_padding(attr) {
            return;
        }
        self.client.forget_places(attr.ino);
        let Ok(Ok(last)) = tokio::time::timeout(LAST_BYTE_TIMEOUT, self.last_byte(attr)).await
        else {
            return;
        };
        self.notify.drop_pages_first(attr.ino).await;
        if let Some(last) = last {
            self.raise_size(attr, last).await;
        }
    }

    /// New permissions take precedence, because the kernel ignores a reply that follows an invalidation.
    pub(super) fn would_expose_padding(&self, attr: &Attr) -> bool {
        self.inodes.has_reader(attr.ino)
            && self.has_grown_elsewhere(attr)
            && self.inodes.has_same_permissions(attr)
    }

    fn has_grown_elsewhere(&self, attr: &Attr) -> bool {
        self.inodes.has_grown(attr) && self.client.turn(attr.ino).is_none()
    }

    /// `None` if the file has been truncated since.
    async fn last_byte(&self, attr: &Attr) -> Result<Option<u8>, Error> {
        let reader = self.client.open_read(attr.ino).await?;
        Ok(reader.read_at(attr.size - 1, 1).await?.first().copied())
    }

    async fn raise_size(&self, attr: &Attr, last: u8) {
        if self.has_grown_elsewhere(attr) {
            self.notify.extend(attr.ino, attr.size - 1, last).await;
            self.inodes.kernel_resized(attr.ino, Some(attr.size));
        }
    }
}
