//! The messages between clients, NameNodes and DataNodes, and the types they carry.

mod answer;
mod block;
mod caller;
mod command;
mod datanode;
mod gateway;
mod grant;
mod inode;
mod namenode;
mod partition;
mod query;
mod read;
pub mod role;
mod status;

pub use answer::{Answer, DelegatedPage, Failure};
pub use block::{CHUNK, LocatedBlock, NodeAddr, ReplicaInfo};
pub use caller::{Caller, Limits, Whom};
pub use command::Op;
pub use datanode::{
    FromDataNode, MAX_PARTS, MAX_READ, MAX_STORED, MAX_SYNCED, NewBlock, Part, Seek, ToDataNode,
};
pub use gateway::{Account, Credential, CredentialSecrets, GatewayInfo, NameOrId};
pub use grant::{GRANT_EXPIRED, Grant, GrantKeys};
pub use inode::{Acl, At, Attr, Entry, FileLock, Kind, Mode, Name, SetTime, Xattr};
pub use namenode::{
    DiskState, FromNameNode, MAX_READ_RATES, OTHER_CLUSTER, Order, Peer, PeerEvent, PeerRow,
    ToNameNode,
};
pub use partition::{Partition, PartitionAddresses};
pub use query::{QueryMode, QueryPage, QueryRequest};
pub use read::ReadOp;
pub use status::{Identity, NameNodeStatus, NodeStatus, Site, StatFs, Status};
