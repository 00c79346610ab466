//! The FUSE connection, and how it passes from one worker to the next.

pub(crate) mod abi;
pub(crate) mod connection;
pub(crate) mod features;
pub(crate) mod gate;
pub(crate) mod inherited;
pub(crate) mod name_log;
pub(crate) mod notify;
pub(crate) mod takeover;
pub(crate) mod watchdog;
