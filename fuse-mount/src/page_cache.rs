//! What keeps the kernel's pages and file sizes coherent with other mounts.

pub(crate) mod clean_pages;
pub(crate) mod fills;
pub(crate) mod inode_update;
pub(crate) mod kernel_size;
pub(crate) mod mapped_pages;
pub(crate) mod overtaking_reads;
