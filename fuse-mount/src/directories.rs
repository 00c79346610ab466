//! Directory listings, and what is read ahead with them.

pub(crate) mod dirs;
pub(crate) mod prefetch;
pub(crate) mod scans;
