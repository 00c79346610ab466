//! Hadoop RPC: headers, authentication and tokens.

/// The start of a connection, before the version, service class and authentication protocol.
pub(crate) const MAGIC: &[u8; 4] = b"hrpc";
pub(crate) const VERSION: u8 = 9;
pub(crate) const CLIENT_PROTOCOL: &str = "org.apache.hadoop.hdfs.protocol.ClientProtocol";

/// Call IDs with a special meaning.
pub(crate) mod call {
    pub(crate) const INVALID: i32 = -2;
    pub(crate) const CONTEXT: i32 = -3;
    pub(crate) const PING: i32 = -4;
    /// Also the authentication protocol in the preamble.
    pub(crate) const SASL: i32 = -33;
}

/// [`RequestHeader::kind`] of a protobuf call.
pub(crate) const PROTOBUF: i32 = 2;

/// [`ResponseHeader::status`].
pub(crate) mod status {
    pub(crate) const SUCCESS: i32 = 0;
    pub(crate) const ERROR: i32 = 1;
    pub(crate) const FATAL: i32 = 2;
}

/// [`ResponseHeader::detail`].
pub(crate) mod detail {
    pub(crate) const APPLICATION: i32 = 1;
    pub(crate) const NO_SUCH_METHOD: i32 = 2;
    pub(crate) const NO_SUCH_PROTOCOL: i32 = 3;
    pub(crate) const INVALID_HEADER: i32 = 12;
    pub(crate) const UNDECODABLE: i32 = 13;
    pub(crate) const VERSION_MISMATCH: i32 = 14;
    pub(crate) const UNAUTHORIZED: i32 = 15;
}

/// [`Sasl::state`].
pub(crate) mod sasl {
    pub(crate) const SUCCESS: i32 = 0;
    pub(crate) const NEGOTIATE: i32 = 1;
    pub(crate) const INITIATE: i32 = 2;
}

messages! {
    RequestHeader {
        1 kind: Option<i32> [int32, optional],
        3 call_id: i32 [sint32, required],
        4 client_id: Vec<u8> [bytes = "vec", required],
        5 retry_count: Option<i32> [sint32, optional],
    }
    MethodHeader {
        1 method: String [string, required],
        2 protocol: String [string, required],
        3 version: u64 [uint64, required],
    }
    ResponseHeader {
        1 call_id: u32 [uint32, required],
        2 status: i32 [int32, required],
        3 version: Option<u32> [uint32, optional],
        4 class: Option<String> [string, optional],
        5 message: Option<String> [string, optional],
        6 detail: Option<i32> [int32, optional],
        7 client_id: Option<Vec<u8>> [bytes = "vec", optional],
        8 retry_count: Option<i32> [sint32, optional],
    }
    ConnectionContext {
        2 user: Option<UserInformation> [message, optional],
        3 protocol: Option<String> [string, optional],
    }
    UserInformation {
        1 effective: Option<String> [string, optional],
        2 real: Option<String> [string, optional],
    }
    Sasl {
        2 state: i32 [int32, required],
        3 token: Option<Vec<u8>> [bytes = "vec", optional],
        4 methods: Vec<SaslMethod> [message, repeated],
    }
    SaslMethod {
        1 method: String [string, required],
        2 mechanism: String [string, required],
        3 protocol: Option<String> [string, optional],
        4 server: Option<String> [string, optional],
        5 challenge: Option<Vec<u8>> [bytes = "vec", optional],
    }
    Token {
        1 identifier: Vec<u8> [bytes = "vec", required],
        2 password: Vec<u8> [bytes = "vec", required],
        3 kind: String [string, required],
        4 service: String [string, required],
    }
    /// The identifier of a block token. The epoch is our addition.
    BlockTokenIdentifier {
        1 expiry_ms: u64 [uint64, required],
        3 user: String [string, required],
        4 pool: String [string, required],
        100 epoch: Option<u64> [uint64, optional],
    }
}
