//! The server's part in upgrades (`rules/common/releases.olg`): it reports its release, raises the format of the data
//! directory when the rules ask, and refuses to run at a rule level that it lacks.

use super::error::ServerError;
use crate::store::SharedDir;
use crate::store::record::supported_level;
use overlog::ir::{Program, RelId};
use overlog::node::Node;
use overlog::{Row, Value};

/// Before this level, a slot that exceeds the row limit has no effect.
const UNLIMITED_SLOTS: i64 = 3;

#[derive(Clone, Copy, Debug)]
struct Relations {
    rule_level: RelId,
    runs_release: RelId,
    activates_level: RelId,
    raise_format: RelId,
    format_raised: RelId,
}

/// Connects the rules for upgrades to the server.
#[derive(Debug)]
pub(crate) struct Levels {
    /// `None` if the server runs other rules than the filesystem's.
    relations: Option<Relations>,
    /// The level for which the rules want the directory's format raised.
    requested: Option<u16>,
    limits_slots: bool,
}

fn level_in(row: &Row) -> i64 {
    row.values().first().and_then(Value::as_int).unwrap_or(0)
}

fn check(active: i64) -> Result<i64, ServerError> {
    let supported = supported_level();
    match active <= supported.into() {
        true => Ok(active),
        false => Err(ServerError::NewerLevel { active, supported }),
    }
}

impl Levels {
    pub(crate) fn new(program: &Program) -> Levels {
        let find = || {
            Some(Relations {
                rule_level: program.find("rule_level")?,
                runs_release: program.find("release_started")?,
                activates_level: program.find("level_activated")?,
                raise_format: program.find("raise_format")?,
                format_raised: program.find("format_raised")?,
            })
        };
        Levels {
            relations: find(),
            requested: None,
            limits_slots: true,
        }
    }

    /// The events that [`Levels::observe`] needs.
    pub(crate) fn observed(&self) -> impl Iterator<Item = RelId> {
        let all = self.relations.iter();
        all.flat_map(|all| [all.activates_level, all.raise_format])
    }

    /// The input that describes this release. `rules`: the hash of its rules.
    pub(crate) fn release(&self, rules: u64) -> Option<(RelId, Row)> {
        let columns = [env!("CARGO_PKG_VERSION"), &format!("{rules:016x}")];
        let row = Row::new(&columns.map(Value::str));
        Some((self.relations?.runs_release, row))
    }

    /// The active rule level.
    ///
    /// # Errors
    /// This release does not support it.
    pub(crate) fn active(&self, node: &mut Node) -> Result<i64, ServerError> {
        let rows = self
            .relations
            .and_then(|all| node.rows(all.rule_level).ok());
        check(rows.iter().flatten().map(level_in).sum())
    }

    /// Gives the next slot the row limit of the active level.
    pub(crate) fn prepare_slot(&mut self, node: &mut Node) {
        // Levels only rise.
        if self.limits_slots {
            self.limits_slots = self.active(node).is_ok_and(|level| level < UNLIMITED_SLOTS);
            node.limit_replicated_runs(self.limits_slots);
        }
    }

    /// Handles the observed events of a run. Returns the level that the run activated, if any.
    ///
    /// # Errors
    /// This release does not support that level, so the run's result must not be used.
    pub(crate) fn observe(&mut self, events: &[(RelId, Row)]) -> Result<Option<i64>, ServerError> {
        let Some(all) = self.relations else {
            return Ok(None);
        };
        let level = |event| {
            let found = events.iter().rfind(|(rel, _)| *rel == event);
            found.map(|(_, row)| level_in(row))
        };
        if let Some(level) = level(all.raise_format) {
            self.requested = u16::try_from(level).ok();
        }
        level(all.activates_level).map(check).transpose()
    }

    /// Raises the directory's format if the rules asked for it, and returns the input that confirms it. After a
    /// failure, they ask again.
    pub(crate) async fn raise_format(&mut self, data_dir: &SharedDir) -> Option<(RelId, Row)> {
        let level = self.requested.take()?;
        if let Err(e) = data_dir.require_level(level).await {
            tracing::warn!(
                "cannot prepare the data directory for rule level {level}; retrying: {e}"
            );
            return None;
        }
        tracing::info!("the data directory now requires a release with rule level {level}");
        let row = Row::new(&[Value::Int(level.into())]);
        Some((self.relations?.format_raised, row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use overlog::{CompileOptions, Options, Sources, Time, compile};

    #[test]
    fn the_row_limit_applies_to_slots_only_before_level_3() {
        let mut sources = Sources::new();
        sources.add(
            "test.olg",
            "event release_started(N: int); event level_activated(N: int); event raise_format(N: int);
            event format_raised(N: int); event decided(Level: int, Rows: int); table soft(N: int) volatile;
            table rule_level(Level: int) keys() replicated by decided;
            rule_level(Level) :- decided(Level, _); soft(N) :- decided(_, Rows), N in range(0, Rows);",
        );
        let (program, _) = compile("test.olg", &sources, &[], CompileOptions::default()).unwrap();
        let (mut levels, decided) = (Levels::new(&program), program.find("decided").unwrap());
        let mut options = Options::new(Value::addr("nn"));
        options.max_rows = 10;
        let mut node = Node::new(program.into(), options).unwrap();
        node.start(true, Time::default()).unwrap();
        let mut applies = |level: i64, rows: i64| {
            levels.prepare_slot(&mut node);
            let slot = (decided, Row::new(&[level, rows].map(Value::Int)));
            node.run(vec![slot], Time::default()).is_ok()
        };
        for level in 0..=3 {
            assert!(applies(level, 0));
            assert_eq!(applies(level, 20), level == 3);
        }
    }
}
