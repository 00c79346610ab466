//! The writer of one file, which exists while the client holds the file's write lease.

mod attempt;
pub(crate) mod buffer;
mod cache;
mod commit;
pub(crate) mod copy;
mod dirty;
pub(crate) mod flush;
mod outage;
mod overwrite;
mod read;
mod recovery;
mod reservation;
mod resize;
pub(crate) mod restart;
mod sender;
pub(crate) mod shared;
mod space;
mod state;
mod unshare;
mod window;
