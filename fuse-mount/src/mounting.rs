//! Mounting and unmounting, and what other processes do to a mount.

pub(crate) mod attach;
pub(crate) mod flags;
pub(crate) mod flush;
pub(crate) mod fusermount;
pub(crate) mod mountinfo;
pub(crate) mod options;
pub(crate) mod preflight;
pub(crate) mod syncfs;
pub(crate) mod unmount;
