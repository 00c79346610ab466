//! A guard that excludes short reads while a reply or a notification updates the kernel's inode.

use crate::inodes::Inodes;
use crate::page_cache::kernel_size::KernelSize;
use boomfs_client::Ino;
use std::time::{Duration, Instant};

/// The interval at which a waiting update or short read is tried again.
pub(crate) const RETRY: Duration = Duration::from_millis(1);

#[must_use]
pub(crate) struct InodeUpdate<'a> {
    inodes: &'a Inodes,
    ino: Ino,
    /// `None` if the file is not open.
    began: Option<Instant>,
}

#[allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]
impl<'a> InodeUpdate<'a> {
    fn try_begin(inodes: &'a Inodes, ino: Ino) -> Option<InodeUpdate<'a>> {
        let began = match inodes.opens(ino) {
            0 => None,
            _ => match inodes.with_size(ino, |size, now| size.begin_update(now).then_some(now)) {
                Some(began) => Some(began?),
                None => None,
            },
        };
        Some(InodeUpdate { inodes, ino, began })
    }

    pub(crate) async fn begin(inodes: &'a Inodes, ino: Ino) -> InodeUpdate<'a> {
        loop {
            match InodeUpdate::try_begin(inodes, ino) {
                Some(update) => return update,
                None => tokio::time::sleep(RETRY).await,
            }
        }
    }

    pub(crate) fn begin_blocking(inodes: &'a Inodes, ino: Ino) -> InodeUpdate<'a> {
        loop {
            match InodeUpdate::try_begin(inodes, ino) {
                Some(update) => return update,
                None => std::thread::sleep(RETRY),
            }
        }
    }

    /// Raises the size with `send`. False if a read has cached padding below it during this update.
    pub(crate) fn raise(&self, to: u64, send: impl FnOnce()) -> bool {
        let unless_padded = |record: fn(&mut KernelSize, u64, Instant)| {
            let recorded = self.inodes.with_size(self.ino, |size, now| {
                let is_padded = self.began.is_some_and(|began| size.was_padded(began, to));
                (!is_padded).then(|| record(size, to, now))
            });
            recorded.flatten().is_some()
        };
        if !unless_padded(KernelSize::raising) {
            return false;
        }
        send();
        unless_padded(KernelSize::raised);
        true
    }

    /// Ends the update with the reply to a change. `resized` is the new size after a truncation.
    pub(crate) fn changed(self, resized: Option<u64>, thread: u32) {
        self.inodes
            .with_size(self.ino, |size, now| size.changed(resized, thread, now));
    }
}

impl Drop for InodeUpdate<'_> {
    fn drop(&mut self) {
        if let Some(began) = self.began {
            self.inodes
                .with_size(self.ino, |size, now| size.end_update(began, now));
        }
    }
}
