//! The I/O layer: all access to clocks, randomness, networks and disks.
//!
//! A client needs [`Io::real`], and [`Io::with_keys`] with the [`trust::Keys`] of credentials from [`keyring`]. The
//! rest of this crate is internal, including the simulator, which runs whole clusters in one thread from a seed.
//!
//! **Architecture invariant:** no other crate of NameNode, DataNode and client reads a clock,
//! draws a random number, or opens a socket or a file.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)] // This is the place that may use the real ones.

#[doc(hidden)]
pub mod address;
mod file;
pub mod keyring;
mod meet;
mod net;
mod node;
mod real;
#[doc(hidden)]
pub mod seal;
mod shares;
mod shortage;
#[doc(hidden)]
pub mod sim;
mod strangers;
mod task;
#[doc(hidden)]
pub mod text;
pub mod trust;
#[doc(hidden)]
pub mod watch;

pub use node::Io;
#[doc(hidden)]
pub use {
    file::{DirItem, File, LockGuard, Open, Space},
    net::{Listener, Met, ReadHalf, Stream, WriteHalf},
    node::Elapsed,
    shares::{Share, Shares},
    shortage::{is_full, is_shortage, shortage_errno},
    strangers::{Place, Strangers},
    task::{Boxed, boxed, spawn},
};
