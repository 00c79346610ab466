//! Types for HDFS gateways: their addresses, and the accounts and credentials of their clients.

use super::Caller;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A running gateway.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GatewayInfo {
    /// Where HDFS clients connect, `host:port`.
    pub addr: String,
    /// Its machine, named as in [`Site::host`](super::Site::host).
    pub host: String,
    /// It trusts the user names that clients claim.
    pub simple: bool,
}

/// The key of a user or group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NameOrId {
    /// Its name.
    Name(String),
    /// Its UID or GID.
    Id(u32),
}

/// A named user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// The user name.
    pub name: String,
    /// Its UID and groups.
    pub identity: Caller,
}

/// A user that acts for another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Proxy {
    /// Its name.
    pub name: String,
    /// The ID of its [`Credential`], or 0 if it only claims the name.
    pub credential: u64,
    /// All networks that contain its address, as `ADDRESS/BITS`.
    pub networks: Vec<String>,
}

/// The right to use gateways as one account. HDFS clients hold it as a delegation token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credential {
    /// Its ID, which is never reused.
    pub id: u64,
    /// The account.
    pub account: Account,
    /// Its expiry, in ns since the epoch.
    pub until_ns: i64,
    /// `None` in a cluster without authentication.
    pub secrets: Option<CredentialSecrets>,
}

/// The secrets of a [`Credential`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CredentialSecrets {
    /// The client proves that it knows this.
    pub password: [u8; 32],
    /// Gateways sign the client's block tokens with this. The client never learns it.
    pub block_key: [u8; 32],
}

impl fmt::Debug for CredentialSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CredentialSecrets")
    }
}
