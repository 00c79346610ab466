//! Builds the data directory of a new first NameNode from a backup, or from the directory of a surviving NameNode.
//!
//! The rules run offline here. `rules/ops/recovery/restore_metadata.olg` decides what a restore changes.

use super::backup::Tables;
use super::bootstrap::FIRST_SEGMENT;
use super::config::Config;
use super::context::now;
use super::error::ServerError;
use super::node::Rules;
use super::rule_set::RuleSet;
use super::{boot, damaged_log, restore};
use crate::store::backup::{Backup, Seed};
use crate::store::checkpoint::Part;
use crate::store::intact::IntactDir;
use crate::store::{Options, StoreError};
use boomfs_io::Io;
use boomfs_wire::ClusterId;
use overlog::{Row, Value};
use std::path::Path;
use std::sync::Arc;

/// 2026-01-01, from which restored IDs and ballots count, in ns since the epoch.
const ORIGIN_NS: i64 = 1_767_225_600_000_000_000;
/// Each second is worth this many Paxos rounds, so a restored NameNode outranks all earlier ones. DataNodes take the
/// second for the epoch of a ballot.
const ROUNDS_PER_SECOND: i64 = 1 << 16;

/// The metadata of a cluster, loaded into memory.
pub struct Metadata {
    rules: Rules,
    options: Options,
    pub cluster: ClusterId,
    /// The last applied slot.
    pub slot: u64,
    /// The cluster time of that slot, in ns since the epoch.
    pub time_ns: i64,
    /// The address under which the surviving NameNode, or else the first one, is listed.
    pub addr: String,
    /// Which partition it is, unless it is the root partition.
    pub partition: Option<OwnPartition>,
}

/// The partition that a group of NameNodes serves.
pub struct OwnPartition {
    /// Its number, or 0 if the group has no directory yet.
    pub number: u32,
    /// The path of its top directory.
    pub path: String,
    /// The ID of its root partition.
    pub root: ClusterId,
}

fn failed(why: impl ToString) -> ServerError {
    ServerError::Apply {
        what: "the metadata to restore".to_owned(),
        why: why.to_string(),
    }
}

fn options(rule_set: &RuleSet) -> Options {
    Options {
        segment_bytes: FIRST_SEGMENT,
        rules: rule_set.hash,
    }
}

fn rows(rules: &mut Rules, table: &str) -> Result<Vec<Vec<Value>>, ServerError> {
    let rel = rules.program.find(table);
    let rel = rel.ok_or_else(|| failed(format!("the rules have no table {table}")))?;
    let rows = rules.node.rows(rel).map_err(failed)?;
    Ok(rows.iter().map(Row::values).collect())
}

fn own_partition(rules: &mut Rules) -> Result<Option<OwnPartition>, ServerError> {
    let (own, all) = (rows(rules, "own_partition")?, rows(rules, "partition")?);
    let Some([Value::Int(number), ..]) = own.first().map(Vec::as_slice) else {
        return Ok(None);
    };
    let row = |number| {
        all.iter()
            .find(|row| row.first() == Some(&Value::Int(number)))
    };
    let Some([_, Value::Int(root), ..]) = row(0).map(Vec::as_slice) else {
        return Err(failed("it does not name its root partition"));
    };
    let path = row(*number).and_then(|row| row.get(3)?.as_bytes());
    Ok(Some(OwnPartition {
        number: u32::try_from(*number).map_err(failed)?,
        path: String::from_utf8_lossy(path.unwrap_or_default()).into_owned(),
        root: ClusterId(root.cast_unsigned()),
    }))
}

impl Metadata {
    /// Loads a backup.
    ///
    /// # Errors
    /// The file cannot be read, or has tables that this release does not know.
    pub async fn of_backup(io: &Io, backup: &Backup) -> Result<Metadata, ServerError> {
        let rule_set = RuleSet::own()?;
        let mut rules = Rules::new(&rule_set.planned, 0, Arc::default())?;
        restore::restore_from(&mut rules, backup.checkpoint(io).await?).await?;
        rules.start(false, now(io))?;
        Metadata::new(rules, options(&rule_set), backup.header.cluster, 0)
    }

    /// Loads the slots that a stopped NameNode knows to be committed. Its other votes are ignored: if they lost, the
    /// blocks that they name belong to other files. Of a damaged directory, it loads those before the first lost one.
    ///
    /// # Errors
    /// The directory is in use, or has neither an intact checkpoint nor the start of the log.
    pub async fn of_survivor(io: &Io, data: &Path) -> Result<Metadata, ServerError> {
        let rule_set = RuleSet::own()?;
        let (config, options) = (Config::new(data, ""), options(&rule_set));
        match boot::load(io, &config, &rule_set, &options, &Arc::default()).await {
            Ok(loaded) => {
                let identity = &loaded.data_dir.identity;
                Metadata::new(loaded.rules, options, identity.cluster, identity.nonce)
            }
            Err(ServerError::Store(damage)) if damage.is_damage() => {
                let dir = IntactDir::open(io, data).await?;
                let rules = damaged_log::load(io, &dir, &rule_set).await?;
                let metadata =
                    Metadata::new(rules, options, dir.cluster, dir.nonce).map_err(|_| {
                        failed("it has no intact checkpoint; restore a backup (`boomfs restore`)")
                    })?;
                tracing::warn!(
                    "{} is damaged, so any changes after slot {} are lost",
                    data.display(),
                    metadata.slot
                );
                Ok(metadata)
            }
            Err(other) => Err(other),
        }
    }

    fn new(
        mut rules: Rules,
        options: Options,
        cluster: ClusterId,
        nonce: u64,
    ) -> Result<Metadata, ServerError> {
        let (clock, members) = (rows(&mut rules, "clock")?, rows(&mut rules, "namenode")?);
        let own = Value::Int(nonce.cast_signed());
        let own = members.iter().find(|row| row.get(1) == Some(&own));
        let addr = own
            .or(members.first())
            .and_then(|row| row.get(2)?.as_bytes());
        let (Some([Value::Int(slot), Value::Int(time_ns)]), Some(addr)) =
            (clock.first().map(Vec::as_slice), addr)
        else {
            return Err(failed("it has not received the state of a cluster"));
        };
        Ok(Metadata {
            partition: own_partition(&mut rules)?,
            rules,
            options,
            cluster,
            slot: slot.cast_unsigned(),
            time_ns: *time_ns,
            addr: String::from_utf8_lossy(addr).into_owned(),
        })
    }

    /// Formats `data` for the only NameNode of the restored cluster, which is listed at [`Metadata::addr`].
    ///
    /// `io` has that NameNode's certificate. `admin` is the ID of a new administrator's certificate, or 0.
    ///
    /// # Errors
    /// The directory is not empty or not writable, or the clock is behind the metadata.
    pub async fn write(mut self, io: &Io, data: &Path, admin: u64) -> Result<(), ServerError> {
        let (seed, nonce) = Seed::make(io, data, self.cluster, self.options.clone()).await?;
        let age_ns = io.now_ns().saturating_sub(ORIGIN_NS);
        let int = |number: u64| Value::Int(number.cast_signed());
        let args = vec![
            Value::Int(age_ns / 1_000),
            int(nonce),
            Value::str(&self.addr),
            int(admin),
        ];
        self.apply(io, "restore_metadata", Value::Int(0), args)?;
        let members = rows(&mut self.rules, "namenode")?;
        if members.iter().all(|row| row.get(1) != Some(&int(nonce))) {
            return Err(ServerError::Clock);
        }
        // A client must not resume a session whose later commands are gone.
        for session in rows(&mut self.rules, "session")? {
            let id = session.into_iter().next().unwrap_or(Value::Int(0));
            self.apply(io, "expire", id, Vec::new())?;
        }
        if !rows(&mut self.rules, "change_log")?.is_empty() {
            self.apply(io, "restart_change_log", Value::Int(0), Vec::new())?;
        }

        let mut tables = Tables::of(&self.rules);
        let mut state = seed.checkpoint(Part::State, self.slot, tables.about.clone());
        while let Some((table, rows)) = tables.slice() {
            state.rows(table, &rows).await?;
        }
        let written = state.finish().await?;
        if written != tables.digest {
            return Err(StoreError::differs(self.slot, written, tables.digest).into());
        }

        let round = Value::Int(age_ns / 1_000_000_000 * ROUNDS_PER_SECOND);
        let paxos = [
            ("promised", Value::list([round.clone(), Value::Int(0)])),
            ("tried", round),
            ("kept_from", int(self.slot)),
        ];
        let about = paxos.iter().map(|(name, _)| ((*name).to_owned(), 1));
        let mut local = seed.checkpoint(Part::Local, 0, about.collect());
        for (table, (_, value)) in (0..).zip(paxos) {
            local.rows(table, &[Row::new(&[value])]).await?;
        }
        local.finish().await?;
        Ok(())
    }

    /// Applies one command of the leader as the next slot.
    fn apply(
        &mut self,
        io: &Io,
        op: &str,
        base: Value,
        args: Vec<Value>,
    ) -> Result<(), ServerError> {
        let none = || Value::list([]);
        // The record `entry` of `rules/commands/batch.olg`, without a session.
        let mut entry = vec![Value::Int(0); 6];
        entry.extend([none(), Value::str(op), base, none(), Value::list(args)]);
        (self.slot, self.time_ns) = (self.slot + 1, self.time_ns + 1);
        let batch = Value::list([Value::Int(self.time_ns), Value::list([Value::list(entry)])]);
        let decided = Row::new(&[Value::Int(self.slot.cast_signed()), batch]);
        let inputs = vec![(self.rules.inputs.decided, decided)];
        self.rules.run(inputs, now(io)).map(drop).map_err(failed)
    }
}
