//! Erasure-coded blocks. `docs/internals/FORMATS.md` specifies their parts.

use super::{CHUNK, LocatedBlock};
use crate::ids::{BlockId, Generation};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The generation of every part. No block reaches it.
pub const PART_GENERATION: Generation = Generation(1 << 62);

/// Bytes of a part per checksum in its label.
pub const PIECE: u64 = 64 << 10;

/// A Reed-Solomon code. Any `data` of its parts restore a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureCode {
    /// The parts into which a block is cut: 2 to 16.
    pub data: u32,
    /// The parts that may be lost: 1 to 8.
    pub parity: u32,
}

impl ErasureCode {
    /// Stands for replicas in a setting.
    pub const NONE: ErasureCode = ErasureCode { data: 0, parity: 0 };

    /// Whether both numbers are in range.
    #[must_use]
    pub fn is_valid(self) -> bool {
        (2..=16).contains(&self.data) && (1..=8).contains(&self.parity)
    }

    /// The number of parts.
    #[must_use]
    pub fn parts(self) -> usize {
        self.data as usize + self.parity as usize
    }
}

impl fmt::Display for ErasureCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            ErasureCode::NONE => f.write_str("none"),
            ErasureCode { data, parity } => write!(f, "{data}+{parity}"),
        }
    }
}

/// The parts of one block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stripe {
    /// The block.
    pub block: BlockId,
    /// Its generation.
    pub generation: Generation,
    /// Its length when it was coded, bytes.
    pub length: u64,
    /// The code.
    pub code: ErasureCode,
    /// The ID of the first part. The others follow, data before parity.
    pub first: BlockId,
    /// The digest of the label, or 0 before the stripe is verified.
    pub digest: u64,
}

impl Stripe {
    /// The bytes of each part before its label.
    #[must_use]
    pub fn part_bytes(&self) -> u64 {
        let row = PIECE * u64::from(self.code.data.max(1));
        self.length.div_ceil(row) * PIECE
    }

    /// The bytes of the label.
    #[must_use]
    pub fn label_bytes(&self) -> u64 {
        let checksums = self.part_bytes() / PIECE * self.code.parts() as u64;
        (4 * checksums + 64).next_multiple_of(CHUNK as u64)
    }
}

/// A stripe and the locations of its parts. A replicated block has [`ErasureCode::NONE`], and is its own only part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocatedStripe {
    /// The stripe.
    pub stripe: Stripe,
    /// All parts in order. A missing one has no DataNode.
    pub parts: Vec<LocatedBlock>,
}

/// What a DataNode is to do with a stripe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CodingTask {
    /// Write all parts from its replica.
    Encode,
    /// Read all parts, decode them, and compare the result with its replica.
    Verify,
    /// Store one part, or a replicated block, from the intact chunks of all sources.
    Rebuild,
    /// Store a replica of the block.
    Decode,
}

/// How far a [`CodingTask`] is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CodingState {
    /// It makes progress, or waits for one that does.
    Working,
    /// It has succeeded.
    Done {
        /// The digest of the label.
        digest: u64,
    },
    /// It has failed.
    Failed {
        /// The cause.
        why: String,
    },
}
