//! The messages between clients, NameNodes and DataNodes, and the types they carry.

mod answer;
mod block;
mod block_token;
mod caller;
mod changes;
mod command;
mod datanode;
mod gateway;
mod inode;
mod namenode;
mod nested;
mod observer;
mod partition;
mod query;
mod read;
pub mod role;
mod status;
mod stripe;

pub use answer::{Answer, DelegatedPage, Failure, Reclaimed};
pub use block::{BlockPosition, CHUNK, LocatedBlock, NodeAddr, ReplicaInfo, chunk_checksum};
pub use block_token::{BLOCK_TOKEN_EXPIRED, BlockToken, BlockTokenKeys};
pub use caller::{AllowedUsers, Caller, Limits};
pub use changes::{ChangeFilter, ChangePage, ChangePosition, ChangeRecord, change_affects};
pub use command::{CLONE_STEP, MAX_CLONED_BLOCKS, MAX_EXPECTED_NAMES, Op};
pub use datanode::{
    FileRange, FromDataNode, MAX_PACKET_RANGES, MAX_READ, MAX_STORED, MAX_SYNCED, NewBlock,
    PacketRange, Seek, ToDataNode,
};
pub use gateway::{Account, Credential, CredentialSecrets, GatewayInfo, NameOrId, Proxy};
pub use inode::{Acl, At, Attr, Entry, FileLock, Kind, Mode, Name, SetTime, Xattr};
pub use namenode::{
    ConditionalFence, DiskState, FromNameNode, MAX_READ_RATES, OTHER_CLUSTER, Order, Peer,
    PeerEvent, PeerRow, ToNameNode,
};
pub use observer::{FromObserver, ToObserver};
pub use partition::{Partition, PartitionAddresses};
pub use query::{QueryMode, QueryPage, QueryRequest};
pub use read::ReadOp;
pub use status::{
    Identity, Impairment, NameNodeStatus, NodeStatus, ObserverInfo, Site, StatFs, Status,
    ViewReport,
};
pub use stripe::{
    CodingState, CodingTask, ErasureCode, LocatedStripe, PART_GENERATION, PIECE, Stripe,
};
