//! Open handles, from `open` until the kernel releases them.

pub(crate) mod deferred;
pub(crate) mod handles;
pub(crate) mod lock_cover;
pub(crate) mod open_reads;
pub(crate) mod unreleased;
