//! What the mix needs from its environment: servers, their disks, and mounts.

use crate::hosts::{ActiveFault, PartialFault};
use anyhow::{Result, bail};
use boomfs_io::Io;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;
use std::{fmt, io};

/// The most NameNodes of a partition.
pub const NAMENODES: usize = 3;
/// The block size in bytes. Small files fit in a DataNode's journal, and large ones have several blocks.
pub const BLOCK_SIZE: u64 = 128 << 10;
/// The timeout of a mount's calls. It exceeds that of a crashed client's session.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// An action on the testbed.
pub type Task<'a, T> = Pin<Box<dyn Future<Output = Result<T>> + 'a>>;
/// A filesystem call.
pub type Call<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + 'a>>;

/// A server with a fixed address and one disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Node {
    /// A NameNode.
    NameNode {
        /// The number of its partition.
        partition: u32,
        /// Less than [`NAMENODES`].
        slot: usize,
    },
    /// A DataNode.
    DataNode(usize),
    /// An HDFS gateway with simple authentication. It has no disk.
    Gateway(usize),
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Node::NameNode { partition, slot } => write!(f, "namenode-{partition}-{slot}"),
            Node::DataNode(slot) => write!(f, "datanode-{slot}"),
            Node::Gateway(slot) => write!(f, "gateway-{slot}"),
        }
    }
}

/// The machines of a cluster.
pub trait Testbed {
    /// The administrator's clock, network and certificate. Available once the cluster is formatted.
    ///
    /// # Errors
    /// The certificate cannot be read.
    fn io(&self) -> Result<Io>;
    /// Reports the start of a round or a fault.
    fn tell(&self, line: &str);
    /// Records a detail for diagnosis.
    fn log(&self, line: &str);
    /// Where a node listens, whether or not it runs.
    fn addr(&self, node: Node) -> String;
    /// Creates the cluster on the first NameNode of the root partition, with [`BLOCK_SIZE`].
    fn format(&self, replication: u32) -> Task<'_, ()>;
    /// Starts a node. A NameNode with an empty disk joins those at `join`, or else founds its partition.
    fn start(&self, node: Node, join: Vec<String>) -> Task<'_, ()>;
    /// Limits the bytes that a DataNode may store, from its next start on.
    fn limit_capacity(&self, node: Node, bytes: Option<u64>);
    /// Crashes a running node. It may lose data that it has not synced.
    fn crash(&self, node: Node) -> Task<'_, ()>;
    /// Suspends or resumes a running node.
    fn pause(&self, node: Node, paused: bool) -> Task<'_, ()>;
    /// Whether every node and client has its own host, which has its name.
    fn has_hosts(&self) -> bool {
        false
    }
    /// Whether each mount has a supervisor that replaces its worker.
    fn has_supervisors(&self) -> bool {
        false
    }
    /// Starts a partial failure.
    ///
    /// # Errors
    /// There are no hosts.
    fn inject(&self, fault: &PartialFault) -> Result<ActiveFault> {
        bail!("{fault:?} requires separate hosts")
    }
    /// Empties the disk of a stopped node.
    fn erase(&self, node: Node) -> Task<'_, ()>;
    /// Takes an atomic snapshot of a node's disk. It replaces any snapshot of that name.
    fn save_disk(&self, node: Node, name: &'static str) -> Task<'_, ()>;
    /// Replaces the disk of a stopped node with a snapshot.
    fn load_disk(&self, node: Node, name: &'static str) -> Task<'_, ()>;
    /// Backs up the metadata of a partition. It replaces any backup of that name.
    fn back_up(&self, partition: u32, name: &'static str) -> Task<'_, ()>;
    /// Restores a backup of its partition to the empty disk of a stopped NameNode.
    fn restore(&self, node: Node, name: &'static str) -> Task<'_, ()>;
    /// Mounts the filesystem, with `delegate=all` or `delegate=new`.
    fn mount(&self, client: usize, delegate_all: bool) -> Task<'_, Rc<dyn Mount>>;
    /// The errors that fsck finds in all partitions: the name of the check, and the finding.
    fn fsck(&self) -> Task<'_, Vec<(String, String)>>;
}

/// A client. Paths are absolute paths in the cluster.
pub trait Mount {
    /// Opens a file for writing. With `create`, the file must be new.
    fn open(&self, path: String, create: bool) -> Call<'_, Box<dyn OpenFile>>;
    /// Opens a file, and reads it up to its end or `len` bytes.
    fn read(&self, path: String, len: usize) -> Call<'_, Vec<u8>>;
    /// Creates a directory.
    fn mkdir(&self, path: String) -> Call<'_, ()>;
    /// Renames a file, replacing any other.
    fn rename(&self, from: String, to: String) -> Call<'_, ()>;
    /// Removes a file.
    fn unlink(&self, path: String) -> Call<'_, ()>;
    /// Calls `fsync` on a directory.
    fn sync_dir(&self, path: String) -> Call<'_, ()>;
    /// Kills the client. Its calls in progress must have been dropped.
    fn crash(&self);
    /// Kills the worker, and waits for its successor. Calls in progress continue.
    fn kill_worker(&self) -> Call<'_, ()> {
        Box::pin(async { Err(io::Error::other("the mount has no supervisor")) })
    }
}

/// A file that is open for writing.
pub trait OpenFile {
    /// Its inode number.
    fn ino(&self) -> u64;
    /// Writes all of `data`.
    fn write(&self, offset: u64, data: Vec<u8>) -> Call<'_, ()>;
    /// Sets the length.
    fn truncate(&self, len: u64) -> Call<'_, ()>;
    /// Calls `fsync`.
    fn sync(&self) -> Call<'_, ()>;
    /// Closes the file.
    fn close(self: Box<Self>) -> Call<'static, ()>;
}

/// The name of a client's host.
pub fn client_host(client: usize) -> String {
    format!("client-{client}")
}

/// The addresses at which the root partition may have NameNodes.
pub fn root_addrs(testbed: &dyn Testbed) -> Vec<String> {
    let addr = |slot| testbed.addr(Node::NameNode { partition: 0, slot });
    (0..NAMENODES).map(addr).collect()
}
