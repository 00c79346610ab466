//! The roles that certificates name.

/// Manages metadata.
pub const NAMENODE: &str = "namenode";
/// Stores blocks.
pub const DATANODE: &str = "datanode";
/// Administers the cluster, issues join tokens and may act as any user.
pub const ADMIN: &str = "admin";
/// Acts for all users of a machine.
pub const MOUNT: &str = "mount";
/// Serves HDFS clients, and acts for all of their users.
pub const GATEWAY: &str = "gateway";
/// Reads all metadata, and serves materialized views.
pub const OBSERVER: &str = "observer";
/// A restricted mount, for example limited to a subtree or read-only.
pub const GUEST: &str = "guest";
/// Acts as one user.
pub const USER: &str = "user";
/// The roles of restricted certificates.
pub const LIMITED: [&str; 2] = [GUEST, USER];
