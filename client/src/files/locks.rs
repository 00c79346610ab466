//! Advisory file locks.
//!
//! Conflicts between this client's processes are resolved locally. The NameNode resolves conflicts between clients and
//! sees only the union of each client's locks. While no other client locks a file, the NameNode delegates its locks to
//! this client, and locking needs no request.
//!
//! The client cannot see writes through a mapping, so a file that is both locked and mapped appears to other clients as
//! locked in full.
//!
//! **Invariant:** a new lock holder sees the writes of earlier holders. Data is flushed before an unlock reaches the
//! NameNode, and cached block locations are dropped when the NameNode grants a lock.

pub(crate) mod manager;
pub(crate) mod ranges;
mod state;
