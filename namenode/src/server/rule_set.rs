//! The planned rules that a NameNode runs, and the hash that identifies them.

use super::config::QueryOptions;
use super::error::ServerError;
use super::timing::Timing;
use crate::codec::operations::Operations;
use crate::rules;
use overlog::ir::Program;
use overlog::node::Planned;
use std::sync::{Mutex, PoisonError};

/// The rules that a NameNode runs.
#[derive(Clone)]
pub(crate) struct RuleSet {
    pub(super) planned: Planned,
    /// Hash of the rule text.
    pub(super) hash: u64,
    pub(super) queries: QueryOptions,
    pub(super) timing: Timing,
}

/// FNV-1a, 64 bits.
pub(super) fn hash(text: &str) -> u64 {
    let step = |h: u64, b: u8| (h ^ u64::from(b)).wrapping_mul(0x0000_0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

impl RuleSet {
    pub(super) fn new(program: Program, text: &str) -> Result<RuleSet, ServerError> {
        Ok(RuleSet {
            planned: rules::planned(program).map_err(|e| ServerError::Rules(e.to_string()))?,
            hash: hash(text),
            queries: QueryOptions::default(),
            timing: Timing::default(),
        })
    }

    /// The built-in rules, planned once per process.
    pub(super) fn own() -> Result<RuleSet, ServerError> {
        static CACHED: Mutex<Option<RuleSet>> = Mutex::new(None);
        // First, so that the program reuses the memory that this compilation frees.
        Operations::get()?;
        let read = || {
            let program = rules::program().map_err(|e| ServerError::Rules(e.render()))?;
            RuleSet::new(program, &rules::text())
        };
        if rules::are_changed() {
            return read();
        }
        match &mut *CACHED.lock().unwrap_or_else(PoisonError::into_inner) {
            Some(own) => Ok(own.clone()),
            none => Ok(none.insert(read()?).clone()),
        }
    }
}
