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
mod disk_probe;
mod file;
mod handshake;
mod isolated;
pub mod keyring;
#[doc(hidden)]
pub mod mac;
mod meter;
mod net;
mod node;
mod output;
mod pattern;
mod real;
mod shares;
mod shortage;
#[doc(hidden)]
pub mod sim;
mod task;
mod task_thread;
#[doc(hidden)]
pub mod text;
mod tls_socket;
pub mod trust;
mod unauthenticated;
#[doc(hidden)]
pub mod watch;

pub use node::Io;
pub use task::Boxed;
#[doc(hidden)]
pub use {
    disk_probe::DiskProbe,
    file::{DirItem, File, LockGuard, Open, Space},
    meter::Meter,
    net::{Listener, PeerAuth, ReadHalf, Stream, WriteHalf},
    node::Elapsed,
    output::OutputBuffer,
    pattern::pattern,
    shares::{Share, Shares},
    shortage::{is_full, is_shortage, shortage_errno},
    task::{boxed, spawn},
    task_thread::TaskThread,
    unauthenticated::{ConnectionSlot, UnauthenticatedSlots},
};
