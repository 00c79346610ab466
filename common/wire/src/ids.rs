//! Identifiers. Each is a positive 63-bit number, so that it is an Overlog `int` too.

use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl $name {
            /// The id as an Overlog `int`.
            pub fn as_i64(self) -> i64 {
                self.0.cast_signed()
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}", self.0)
            }
        }
    };
}

id!(
    /// An inode. `Ino::ROOT` is the root directory; 0 is no inode.
    Ino
);
id!(
    /// A block of a file; never reused.
    BlockId
);
id!(
    /// A generation stamp. It increases with each new pipeline on a block and so identifies stale replicas.
    Generation
);
id!(
    /// A client's session with the NameNode.
    SessionId
);
id!(
    /// A DataNode, as the NameNode registered it; 0 is "not registered yet".
    NodeId
);
id!(
    /// A cluster ID, chosen at random at bootstrap and recorded in each data directory. The NameNodes of each further
    /// partition have an ID of their own.
    ClusterId
);

impl Ino {
    /// The root directory.
    pub const ROOT: Ino = Ino(1);

    /// Whether the inode is in a snapshot. Meaningless for the numbers that a restricted certificate is shown.
    pub fn is_in_snapshot(self) -> bool {
        (self.0 >> 49) & 15 == 1
    }

    /// The partition that assigned the number. It also serves the inode, unless that is the root of another partition.
    pub fn partition(self) -> u32 {
        partition_of(self.0)
    }
}

impl BlockId {
    /// The lowest ID in the range of a partition.
    pub fn first_of(partition: u32) -> BlockId {
        BlockId(u64::from(partition) << 53)
    }

    /// The partition whose file the block belongs to.
    pub fn partition(self) -> u32 {
        partition_of(self.0)
    }
}

/// Partition `P` assigns its IDs from `P * 2^53` on.
fn partition_of(id: u64) -> u32 {
    (id >> 53) as u32
}

impl BlockId {
    /// The name of a replica's file on a DataNode.
    #[must_use]
    pub fn file_name(self) -> String {
        format!("{:016x}", self.0)
    }
}
