//! Reading the change log of all partitions.

use crate::client::connect::Client;
use crate::error::{Error, unexpected};
use boomfs_wire::{
    Answer, Caller, ChangeFilter, ChangePage, ChangePosition, ChangeRecord, ReadOp, errno,
};
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The pause of a reader that has caught up.
const POLL: Duration = Duration::from_millis(100);
/// While a reader follows the log, it turns to the other partitions after this many pages of one.
const PAGES_PER_ROUND: usize = 64;
/// A full log loses its oldest records every second. A reader that starts there fetches this many pages before it
/// returns a record, which puts it ahead of the expiry.
const READ_AHEAD_PAGES: usize = 16;

/// A point in the change log, with a position for each partition. Its text can be stored and parsed again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeCursor(BTreeMap<u32, ChangePosition>);

impl fmt::Display for ChangeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (partition, ChangePosition { log, slot, index })) in self.0.iter().enumerate() {
            let separator = if at == 0 { "" } else { "_" };
            write!(f, "{separator}{partition}.{log:x}.{slot}.{index}")?;
        }
        Ok(())
    }
}

impl FromStr for ChangeCursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ChangeCursor, Self::Err> {
        let position = |part: &str| {
            let [partition, log, slot, index] = Vec::from_iter(part.split('.')).try_into().ok()?;
            let position = ChangePosition {
                log: u64::from_str_radix(log, 16).ok().filter(|log| *log > 0)?,
                slot: slot.parse().ok().filter(|slot| *slot > 0)?,
                index: index.parse().ok()?,
            };
            Some((partition.parse().ok()?, position))
        };
        let all = text.split('_').map(position).collect::<Option<_>>();
        all.map(ChangeCursor).ok_or(
            "must be a cursor that `boomfs changes` has printed, such as 0.18f2c6b1d4a0e357.42.0",
        )
    }
}

/// Where to start reading the change log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ChangeStart {
    /// At the oldest record that has not expired when the first one is returned.
    #[default]
    Oldest,
    /// After the changes that have been made so far.
    Now,
    /// Where an earlier reader stopped.
    After(ChangeCursor),
}

/// The log of one partition.
struct Source {
    name: String,
    client: Client,
    /// Fetched and not yet returned.
    records: VecDeque<ChangeRecord>,
    /// The position after those.
    next: ChangePosition,
    /// The partition is newer than the cursor, so none of its records may have expired.
    needs_all: bool,
    /// The pages fetched from the oldest record on, while the reader has returned nothing and can start over.
    pages_from_oldest: Option<usize>,
    /// The last slot of the first round.
    last_slot: u64,
    pages_left: usize,
    is_at_end: bool,
}

fn refused(errno: i32, why: impl Into<String>) -> Error {
    Error::Refused(errno::failure(errno, why))
}

impl Source {
    /// Also waits until the mounts have committed the changes that they have completed. Those of a mount that does not
    /// respond get later positions.
    async fn open(name: String, client: Client) -> Result<(Source, ChangePosition), Error> {
        let text =
            r#"allow_error("flush"); ? r(Id, Slot) :- change_log(true, Id: Id), clock(Slot);"#;
        let rows = match client.query(text, 1).await {
            // An earlier release lacks the table.
            Err(error) if error.errno() == errno::EINVAL => Vec::new(),
            rows => rows?.rows,
        };
        let row = rows.first().and_then(|row| {
            let (log, slot) = row.trim_matches(['[', ']']).split_once(',')?;
            log.trim().parse().ok().zip(slot.trim().parse::<u64>().ok())
        });
        let why = "the change log is not enabled; see `boomfs changes enable`";
        let (log, last_slot) = row.ok_or_else(|| refused(errno::ENODEV, why))?;
        let position = |slot| ChangePosition {
            log,
            slot,
            index: 0,
        };
        let source = Source {
            name,
            client,
            records: VecDeque::new(),
            next: position(0),
            needs_all: false,
            pages_from_oldest: None,
            last_slot,
            pages_left: usize::MAX,
            is_at_end: false,
        };
        Ok((source, position(last_slot + 1)))
    }

    async fn fetch(
        &self,
        from: ChangePosition,
        filter: &ChangeFilter,
    ) -> Result<ChangePage, Error> {
        let op = ReadOp::Changes {
            from,
            needs_all: self.needs_all,
            filter: filter.clone(),
        };
        match self.client.read(&Caller::CHECKED, op).await? {
            Answer::Changes(page) => Ok(*page),
            other => Err(unexpected("read the change log", &other)),
        }
    }

    /// Fetches until there is a record and `read_ahead` pages from the oldest one on, or the round ends.
    async fn fill(&mut self, filter: &ChangeFilter, read_ahead: usize) -> Result<(), Error> {
        while !self.is_at_end
            && self.pages_left > 0
            && (self.records.is_empty() || self.pages_from_oldest.is_some_and(|n| n < read_ahead))
        {
            let page = match self.fetch(self.next, filter).await {
                Err(e) if e.errno() == errno::ESTALE && self.pages_from_oldest > Some(0) => {
                    let oldest = ChangePosition {
                        log: self.next.log,
                        ..ChangePosition::default()
                    };
                    let page = self.fetch(oldest, filter).await?;
                    self.records.clear();
                    self.pages_from_oldest = Some(0);
                    page
                }
                page => page?,
            };
            self.pages_from_oldest = self.pages_from_oldest.map(|pages| pages + 1);
            self.pages_left -= 1;
            self.is_at_end = page.is_end || page.next.slot > self.last_slot;
            self.records.extend(page.records);
            self.next = page.next;
        }
        Ok(())
    }

    fn position(&self) -> ChangePosition {
        (self.records.front()).map_or(self.next, |record| record.position)
    }
}

/// Reads the change log. The records of a partition come in the order in which they took effect, and those of different
/// partitions by their time. After an error, the reader can be used again.
pub struct ChangeReader {
    client: Client,
    filter: ChangeFilter,
    sources: BTreeMap<u32, Source>,
    removed: Vec<u32>,
}

fn blame(name: &str, is_partitioned: bool, error: Error) -> Error {
    match is_partitioned && !matches!(error, Error::TimedOut { .. }) {
        true => refused(error.errno(), format!("partition {name}: {error}")),
        false => error,
    }
}

impl Client {
    /// Starts to read the change log of all partitions. It needs the right to query.
    ///
    /// # Errors
    /// ENODEV if the log is not enabled, and as [`ChangeReader::next`].
    pub async fn changes(
        &self,
        start: &ChangeStart,
        filter: ChangeFilter,
    ) -> Result<ChangeReader, Error> {
        let mut reader = ChangeReader {
            client: self.clone(),
            filter,
            sources: BTreeMap::new(),
            removed: Vec::new(),
        };
        reader.update_sources(start).await?;
        if let ChangeStart::After(cursor) = start {
            let gone = cursor
                .0
                .keys()
                .filter(|number| !reader.sources.contains_key(number));
            reader.removed = gone.copied().collect();
        }
        reader.fill(0).await?;
        Ok(reader)
    }
}

impl ChangeReader {
    /// Adds the partitions that are new, and drops those that were removed.
    async fn update_sources(&mut self, start: &ChangeStart) -> Result<(), Error> {
        let scope = self.client.scope().await?;
        let is_listed = |number: &u32| {
            scope
                .iter()
                .any(|(partition, _)| partition.number == *number)
        };
        let gone = self.sources.extract_if(.., |number, _| !is_listed(number));
        self.removed.extend(gone.map(|(number, _)| number));
        for (partition, client) in &scope {
            if self.sources.contains_key(&partition.number) {
                continue;
            }
            let opened = Source::open(partition.name(), client.clone()).await;
            let (mut source, end) =
                opened.map_err(|e| blame(&partition.name(), scope.len() > 1, e))?;
            match start {
                ChangeStart::Oldest => source.pages_from_oldest = Some(0),
                ChangeStart::Now => source.next = end,
                ChangeStart::After(cursor) => match cursor.0.get(&partition.number) {
                    Some(next) if next.log == end.log && next.slot > end.slot => {
                        return Err(refused(
                            errno::ESTALE,
                            "the cursor is ahead of the change log",
                        ));
                    }
                    Some(next) => source.next = *next,
                    None => source.needs_all = true,
                },
            }
            self.sources.insert(partition.number, source);
        }
        Ok(())
    }

    async fn fill(&mut self, read_ahead: usize) -> Result<(), Error> {
        let is_partitioned = self.sources.len() > 1;
        for source in self.sources.values_mut() {
            let filled = source.fill(&self.filter, read_ahead).await;
            filled.map_err(|error| blame(&source.name, is_partitioned, error))?;
        }
        Ok(())
    }

    /// The next record. `None` once it has returned all changes from before [`Client::changes`], or, after
    /// [`ChangeReader::wait`], those that it has found since. Canceling this call loses no record.
    ///
    /// # Errors
    /// ESTALE if the next records have expired or the log was restarted, and ENODATA if no NameNode has them.
    pub async fn next(&mut self) -> Result<Option<ChangeRecord>, Error> {
        self.fill(READ_AHEAD_PAGES).await?;
        for source in self.sources.values_mut() {
            source.pages_from_oldest = None;
        }
        let queues = self.sources.values_mut().map(|source| &mut source.records);
        let queues = queues.filter(|records| !records.is_empty());
        let oldest = queues.min_by_key(|records| records.front().map(|record| record.time_ns));
        Ok(oldest.and_then(VecDeque::pop_front))
    }

    /// The earliest record that has been fetched and not returned. In a new reader, that is its first one.
    pub fn peek(&self) -> Option<&ChangeRecord> {
        let sources = self.sources.values();
        let fronts = sources.filter_map(|source| source.records.front());
        fronts.min_by_key(|record| record.time_ns)
    }

    /// Pauses briefly if it has caught up, and lets [`ChangeReader::next`] look for later changes.
    pub async fn wait(&mut self) -> Result<(), Error> {
        if self.sources.values().all(|source| source.pages_left > 0) {
            self.client.io().0.sleep(POLL).await;
        }
        self.update_sources(&ChangeStart::After(self.cursor()))
            .await?;
        for source in self.sources.values_mut() {
            (source.last_slot, source.pages_left) = (u64::MAX, PAGES_PER_ROUND);
            source.is_at_end = false;
        }
        Ok(())
    }

    /// The point after the last record that was returned.
    pub fn cursor(&self) -> ChangeCursor {
        let positions = self
            .sources
            .iter()
            .map(|(number, source)| (*number, source.position()));
        // A partition that is left out starts from its first record.
        ChangeCursor(
            positions
                .filter(|(_, position)| position.slot > 0)
                .collect(),
        )
    }

    /// The partitions that have left the tree since the last call. Their last records may not have been read.
    pub fn take_removed_partitions(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.removed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_parsed_as_printed() {
        let text = "0.18f2c6b1d4a0e357.42.0_7.a.9.3";
        assert_eq!(text.parse::<ChangeCursor>().unwrap().to_string(), text);
        for bad in [
            "",
            "42",
            "0.a.1",
            "0.a.0.0",
            "0.0.1.0",
            "0.a.1.0_",
            "0.a.1.0.0",
            "x.a.1.0",
        ] {
            assert!(bad.parse::<ChangeCursor>().is_err(), "{bad}");
        }
    }
}
