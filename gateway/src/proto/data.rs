//! The DataTransfer protocol.

use super::namenode::{Block, Datanode};
use super::rpc::Token;

pub(crate) const VERSION: u16 = 28;

/// The opcode that follows the version.
pub(crate) mod op {
    pub(crate) const WRITE: u8 = 80;
    pub(crate) const READ: u8 = 81;
    pub(crate) const CHECKSUM: u8 = 85;
    pub(crate) const TRANSFER: u8 = 86;
    /// Our addition, without a message. The response tells whether the gateway has a leader, and its WebHDFS URL.
    pub(crate) const STATUS: u8 = 127;
}

/// The result of an operation or a packet.
pub(crate) mod status {
    pub(crate) const SUCCESS: i32 = 0;
    pub(crate) const ERROR: i32 = 1;
    pub(crate) const BAD_CHECKSUM: i32 = 2;
    pub(crate) const INVALID: i32 = 3;
    pub(crate) const BAD_TOKEN: i32 = 5;
    pub(crate) const UNSUPPORTED: i32 = 7;
    pub(crate) const RESTARTING: i32 = 8;
}

/// [`Checksum::kind`].
pub(crate) mod checksum {
    pub(crate) const NONE: i32 = 0;
    pub(crate) const CRC32: i32 = 1;
    pub(crate) const CRC32C: i32 = 2;
}

/// [`ChecksumOptions::kind`] for a CRC of the whole block. The default is an MD5 of its chunk CRCs.
pub(crate) const COMPOSITE_CRC: i32 = 2;

/// [`WriteBlock::stage`] of a client that only lost the acknowledgment of its last packet.
pub(crate) const CLOSE_RECOVERY: i32 = 5;

/// The sequence number of a packet that only keeps the connection open.
pub(crate) const HEARTBEAT: i64 = -1;

messages! {
    BaseHeader {
        1 block: Block [message, required],
        2 token: Option<Token> [message, optional],
    }
    ClientHeader {
        1 base: BaseHeader [message, required],
        2 client: String [string, required],
    }
    Checksum {
        1 kind: i32 [int32, required],
        2 chunk: u32 [uint32, required],
    }
    ReadBlock {
        1 header: ClientHeader [message, required],
        2 offset: u64 [uint64, required],
        3 length: u64 [uint64, required],
        4 send_checksums: Option<bool> [bool, optional],
    }
    WriteBlock {
        1 header: ClientHeader [message, required],
        2 targets: Vec<Datanode> [message, repeated],
        4 stage: i32 [int32, required],
        8 new_generation: u64 [uint64, required],
        9 checksum: Checksum [message, required],
    }
    ChecksumOptions {
        1 kind: Option<i32> [int32, optional],
    }
    ChecksumBlock {
        1 header: BaseHeader [message, required],
        2 options: Option<ChecksumOptions> [message, optional],
    }
    BlockChecksum {
        1 chunk: u32 [uint32, required],
        2 chunks: u64 [uint64, required],
        3 checksum: Vec<u8> [bytes = "vec", required],
        4 kind: Option<i32> [int32, optional],
        5 options: Option<ChecksumOptions> [message, optional],
    }
    ReadInfo {
        1 checksum: Checksum [message, required],
        2 first_offset: u64 [uint64, required],
    }
    Response {
        1 status: i32 [int32, required],
        2 first_bad_link: Option<String> [string, optional],
        3 checksum: Option<BlockChecksum> [message, optional],
        4 read: Option<ReadInfo> [message, optional],
        5 message: Option<String> [string, optional],
    }
    PacketHeader {
        1 offset: i64 [sfixed64, required],
        2 seqno: i64 [sfixed64, required],
        3 last: bool [bool, required],
        4 length: i32 [sfixed32, required],
        5 sync: Option<bool> [bool, optional],
    }
    Ack {
        1 seqno: i64 [sint64, required],
        2 replies: Vec<i32> [int32, repeated, packed = "false"],
    }
}
