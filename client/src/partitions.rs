//! Layer 5: sends each request to the partition that serves it. Each partition has its own instance of the lower layers,
//! so a partition that is down uses up no budget of the others.
//!
//! An inode number shows its partition, except to a restricted certificate. A path is matched against the paths of the
//! partitions. If either leads to the wrong partition, that fails with EREMOTE and changes nothing, and the client asks
//! where the path continues.

mod confined;
mod map;
mod requests;
pub(crate) mod router;
mod targets;
pub(crate) mod union;
