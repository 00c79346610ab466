//! Block access tokens.

use crate::ids::{BlockId, Generation, NodeId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A block access token, issued by a NameNode. DataNodes verify it locally, and its holder cannot alter it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockToken {
    /// The holder's certificate ID.
    pub holder: u64,
    /// The period of the signing keys. The token expires with them.
    pub period: u64,
    /// Permits reading this generation or an earlier one.
    pub generation: Generation,
    /// Also permits writing under this generation.
    pub writes: bool,
    /// A MAC over [`BlockToken::words`] for each DataNode that has or may receive the block.
    pub seals: Vec<(NodeId, [u8; 16])>,
}

impl BlockToken {
    /// The authenticated bytes: the block ID and the token's fields.
    #[must_use]
    pub fn words(&self, block: BlockId) -> Vec<u8> {
        let numbers = [block.0, self.generation.0, self.holder, self.period];
        let numbers = numbers.into_iter().flat_map(u64::to_le_bytes);
        numbers.chain([u8::from(self.writes)]).collect()
    }
}

/// EKEYEXPIRED: the token or the DataNode's keys have expired. Locating the block again yields a new token.
pub const BLOCK_TOKEN_EXPIRED: i32 = 127;

/// The keys with which one DataNode verifies tokens.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockTokenKeys {
    /// Periods and their keys.
    pub keys: Vec<(u64, [u8; 32])>,
    /// Their lifetime in ns, unless they are replaced.
    pub life_ns: u64,
}

impl fmt::Debug for BlockTokenKeys {
    /// Without the keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let periods = self.keys.iter().map(|(period, _)| period);
        f.debug_list().entries(periods).finish()
    }
}
