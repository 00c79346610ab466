//! Erasure-coded blocks (`docs/operating/ERASURE_CODING.md`).
//!
//! **Invariant:** whatever is read from a part or computed from parts is compared with the stripe's label before it is
//! served or stored. In a piece that has lost a chunk, only the checksums of the other chunks can vouch for them.

mod codec;
mod jobs;
mod reader;

pub(crate) use jobs::start_job;
pub(crate) use reader::StripeReader;
