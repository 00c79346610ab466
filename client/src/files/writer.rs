//! The writer of one file, which exists while the client holds the file's write lease.

mod attempt;
pub mod buffer;
mod cache;
mod commit;
pub mod copy;
mod dirty;
pub mod flush;
mod outage;
mod overwrite;
mod read;
mod recovery;
mod reservation;
mod resize;
pub mod restart;
mod sender;
pub mod shared;
mod space;
mod state;
mod unshare;
mod window;
