//! A client that makes system calls on a FUSE mount.

use super::testbed::{Call, Mount, OpenFile};
use crate::mounted;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Arc;

/// Runs system calls on another thread, because a fault can block them.
fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Call<'static, T> {
    Box::pin(async { tokio::task::spawn_blocking(call).await? })
}

pub(crate) struct Fuse {
    pub process: mounted::Mount,
    pub place: PathBuf,
}

impl Fuse {
    fn path(&self, path: &str) -> PathBuf {
        self.place.join(path.trim_start_matches('/'))
    }
}

impl Mount for Fuse {
    fn open(&self, path: String, create: bool) -> Call<'_, Box<dyn OpenFile>> {
        let path = self.path(&path);
        let opened = blocking(move || {
            let file = File::options().write(true).create_new(create).open(path)?;
            Ok(Descriptor {
                ino: file.metadata()?.ino(),
                file: Arc::new(file),
            })
        });
        Box::pin(async { Ok(Box::new(opened.await?) as Box<dyn OpenFile>) })
    }

    fn read(&self, path: String, len: usize) -> Call<'_, Vec<u8>> {
        let path = self.path(&path);
        blocking(move || {
            let mut data = Vec::new();
            File::open(path)?.take(len as u64).read_to_end(&mut data)?;
            Ok(data)
        })
    }

    fn mkdir(&self, path: String) -> Call<'_, ()> {
        let path = self.path(&path);
        blocking(move || fs::create_dir(path))
    }

    fn rename(&self, from: String, to: String) -> Call<'_, ()> {
        let (from, to) = (self.path(&from), self.path(&to));
        blocking(move || fs::rename(from, to))
    }

    fn unlink(&self, path: String) -> Call<'_, ()> {
        let path = self.path(&path);
        blocking(move || fs::remove_file(path))
    }

    fn sync_dir(&self, path: String) -> Call<'_, ()> {
        let path = self.path(&path);
        blocking(move || File::open(path)?.sync_all())
    }

    fn kill_worker(&self) -> Call<'_, ()> {
        let mount = self.process.supervised();
        blocking(move || mount.kill_worker().map(drop).map_err(io::Error::other))
    }

    fn crash(&self) {
        self.process.give_up();
    }
}

/// A clean unmount would wait for a cluster that may be down.
impl Drop for Fuse {
    fn drop(&mut self) {
        self.crash();
    }
}

struct Descriptor {
    file: Arc<File>,
    ino: u64,
}

impl OpenFile for Descriptor {
    fn ino(&self) -> u64 {
        self.ino
    }

    fn write(&self, offset: u64, data: Vec<u8>) -> Call<'_, ()> {
        let file = self.file.clone();
        blocking(move || file.write_all_at(&data, offset))
    }

    fn truncate(&self, len: u64) -> Call<'_, ()> {
        let file = self.file.clone();
        blocking(move || file.set_len(len))
    }

    fn sync(&self) -> Call<'_, ()> {
        let file = self.file.clone();
        blocking(move || file.sync_all())
    }

    fn close(self: Box<Self>) -> Call<'static, ()> {
        // Dropping the file would ignore the result.
        let close = |file| Ok(nix::unistd::close(file)?);
        blocking(move || Arc::into_inner(self.file).map_or(Ok(()), close))
    }
}
