//! Loads the state of a data directory whose log is damaged: the newest intact checkpoint, and the slots after it up to
//! the first whose chosen value is not known.

use super::context::now;
use super::error::ServerError;
use super::node::Rules;
use super::replay::{self, LoggedDigests};
use super::restore::{self, Local};
use super::rule_set::RuleSet;
use crate::store::checkpoint::Part;
use crate::store::intact::{IntactDir, IntactRecord};
use boomfs_io::Io;
use overlog::ir::Program;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The values of this NameNode's votes, by slot.
#[derive(Default)]
struct Votes {
    /// The last readable vote for each slot.
    last: BTreeMap<u64, Vec<u8>>,
    /// Those that were the last when their slots became committed. A lost record may have replaced any other.
    chosen: BTreeMap<u64, Vec<u8>>,
}

impl Votes {
    /// Adds the votes of an unbroken stretch of the log.
    fn add(&mut self, program: &Program, local: &Local, applied: u64) {
        let values = replay::values(program, local);
        let committed = values.range(..=applied);
        (self.chosen).extend(committed.map(|(slot, value)| (*slot, value.clone())));
        self.last.extend(values);
    }
}

/// The newest intact checkpoint of the local tables, and the number of the entry after it.
async fn local_checkpoint(program: &Program, dir: &IntactDir) -> Result<(Local, u64), ServerError> {
    for entry in dir.checkpoints(Part::Local).await? {
        let read = async {
            restore::local_checkpoint(program, dir.checkpoint(Part::Local, entry).await?).await
        };
        match read.await {
            Ok(local) => return Ok((local, entry + 1)),
            Err(ServerError::Store(damage)) if damage.is_damage() => {
                tracing::info!("skipping a checkpoint: {damage}");
            }
            Err(other) => return Err(other),
        }
    }
    Ok((Local::new(), 1))
}

async fn votes(program: &Program, dir: &IntactDir) -> Result<Votes, ServerError> {
    let (mut local, mut next) = local_checkpoint(program, dir).await?;
    let (mut votes, mut applied) = (Votes::default(), 0);
    for mut record in dir.records().await? {
        if record.first > next {
            votes.add(program, &std::mem::take(&mut local), applied);
            next = record.first;
        }
        LoggedDigests::extract(&mut record.entries, 0);
        let IntactRecord { first, entries, .. } = record;
        for entry in entries.into_iter().skip((next - first) as usize) {
            restore::change(program, &mut local, entry)?;
            next += 1;
        }
        applied = applied.max(record.applied);
    }
    votes.add(program, &local, applied);
    Ok(votes)
}

/// The state in the newest intact checkpoint, or else the initial one, and its slot.
async fn checkpoint(
    io: &Io,
    dir: &IntactDir,
    rule_set: &RuleSet,
) -> Result<(Rules, u64), ServerError> {
    for slot in dir.checkpoints(Part::State).await? {
        let mut rules = Rules::new(&rule_set.planned, 0, Arc::default())?;
        let read = async {
            restore::restore_from(&mut rules, dir.checkpoint(Part::State, slot).await?).await
        };
        match read.await {
            Ok(()) => return rules.start(false, now(io)).map(|_| (rules, slot)),
            Err(ServerError::Store(damage)) if damage.is_damage() => {
                tracing::info!("skipping a checkpoint: {damage}");
            }
            Err(other) => return Err(other),
        }
    }
    let mut rules = Rules::new(&rule_set.planned, 0, Arc::default())?;
    rules.start(true, now(io)).map(|_| (rules, 0))
}

pub(super) async fn load(
    io: &Io,
    dir: &IntactDir,
    rule_set: &RuleSet,
) -> Result<Rules, ServerError> {
    let (mut rules, slot) = checkpoint(io, dir, rule_set).await?;
    let program = rules.program.clone();
    let votes = votes(&program, dir).await?;
    for slot in slot + 1.. {
        // The vote of the only NameNode is a majority.
        let members = program.find("namenode").map(|rel| rules.node.rows(rel));
        let is_alone = matches!(members, Some(Ok(members)) if members.len() <= 1);
        let own = || votes.last.get(&slot).filter(|_| is_alone);
        match votes.chosen.get(&slot).or_else(own) {
            Some(value) => replay::apply(&mut rules, slot, value, io)?,
            None => break,
        }
    }
    Ok(rules)
}
