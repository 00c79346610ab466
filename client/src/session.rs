//! Layer 1: the connection to the leader NameNode and the session on it.
//!
//! This layer finds the leader, renews the session and delivers commands exactly once and in order. It does not
//! interpret commands; the layer above observes them through [`hooks::Hooks`].

mod addresses;
pub(crate) mod admission;
pub(crate) mod backup;
mod discovery;
mod driver;
mod handshake;
pub(crate) mod hooks;
mod liveness;
mod reclaim;
pub(crate) mod referral;
mod relay;
mod renewals;
mod resume;
mod sender;
pub(crate) mod state;
pub(crate) mod streams;
pub(crate) mod submit;
