//! Keeps the workers' tables equal to those of the partitions. Each timestamp has whole log slots, so a rename is never
//! half visible.
//!
//! Rows are spread over the workers by hash, and stored with the number of their partition. After a failover, the
//! workers retract that partition's rows and insert its new snapshot at one timestamp, so only differences reach the
//! views. Timestamps are milliseconds. Changes that arrive while the workers process one timestamp share the next.

use crate::compile::Table;
use crate::feed::{Event, Feed, FeedEvent};
use crate::workers::{Changes, Command, Commander, ROWS_PER_STEP};
use boomfs_client::{Client, Error};
use boomfs_io::Io;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

const QUEUED_EVENTS: usize = 64;
/// A table is dropped when no view or query has needed it for this long, in milliseconds.
const IDLE_MS: u64 = 600_000;

/// A table of the workers.
struct Input {
    table: Table,
    /// When a view or query last needed it, or `None` if it is not followed.
    needed: Option<u64>,
    /// Why the NameNodes do not send it.
    refusal: Option<String>,
}

struct Partition {
    number: u32,
    name: String,
    client: Client,
    /// The ID of its current feed.
    feed: u64,
    /// The rows of an update that is not complete.
    staged: Changes,
    /// The next rows replace all earlier ones.
    replaces: bool,
    /// No dataflow is running, so rows are passed on before their update is complete.
    streams: bool,
    /// The names of the tables that were followed when the current feed started.
    requested: BTreeSet<String>,
    /// Those of the last feed that delivered all its rows. They stay readable while a feed with more tables loads.
    loaded: BTreeSet<String>,
    /// The log slot of the loaded tables, unless their rows are incomplete.
    slot: Option<u64>,
    trouble: Option<String>,
}

pub(crate) struct Inputs {
    io: Io,
    pub commander: Commander,
    /// The timestamp of the next changes, in milliseconds since 1970.
    pub time: u64,
    /// Whether the current timestamp has changes.
    pub has_changes: bool,
    tables: Vec<Input>,
    partitions: Vec<Partition>,
    feeds: JoinSet<()>,
    started_feeds: u64,
    events: (mpsc::Sender<FeedEvent>, mpsc::Receiver<FeedEvent>),
}

impl Inputs {
    pub(crate) fn new(io: Io, commander: Commander) -> Inputs {
        let mut inputs = Inputs {
            io,
            commander,
            time: 0,
            has_changes: false,
            tables: Vec::new(),
            partitions: Vec::new(),
            feeds: JoinSet::new(),
            started_feeds: 0,
            events: mpsc::channel(QUEUED_EVENTS),
        };
        inputs.advance();
        inputs
    }

    /// Completes the current timestamp.
    pub(crate) fn advance(&mut self) {
        self.time = (self.time + 1).max(self.io.now_ns().max(0).cast_unsigned() / 1_000_000);
        self.has_changes = false;
        self.commander.send(Command::Advance(self.time));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// Follows these tables too.
    pub(crate) async fn require(
        &mut self,
        client: &Client,
        tables: Vec<&Table>,
    ) -> Result<(), Error> {
        let mut has_new = false;
        for table in tables {
            if self
                .tables
                .iter()
                .all(|known| known.table.name != table.name)
            {
                self.commander.send(Command::AddTable(table.name.clone()));
                self.tables.push(Input {
                    table: table.clone(),
                    needed: None,
                    refusal: None,
                });
            }
            for input in self
                .tables
                .iter_mut()
                .filter(|known| known.table.name == table.name)
            {
                input.refusal = None;
                has_new |= input.needed.replace(self.time).is_none();
            }
        }
        if has_new && self.partitions.is_empty() {
            for partition in client.partitions().await? {
                self.partitions.push(Partition {
                    number: partition.number,
                    name: partition.name(),
                    client: client.select(partition.number).await?,
                    feed: 0,
                    staged: Changes::new(),
                    replaces: false,
                    streams: false,
                    requested: BTreeSet::new(),
                    loaded: BTreeSet::new(),
                    slot: None,
                    trouble: None,
                });
            }
        }
        if has_new {
            self.start_feeds();
        }
        Ok(())
    }

    /// Drops the tables that have long been missing from `needed`. Returns false if none would be left.
    pub(crate) fn expire(&mut self, needed: &BTreeSet<&str>) -> bool {
        let mut has_expired = false;
        for input in &mut self.tables {
            if needed.contains(input.table.name.as_str()) {
                input.needed = input.needed.and(Some(self.time));
            }
            has_expired |= input
                .needed
                .take_if(|time| *time + IDLE_MS < self.time)
                .is_some();
        }
        if has_expired {
            self.start_feeds();
        }
        !has_expired || self.tables.iter().any(|input| input.needed.is_some())
    }

    /// Why one of these tables cannot be followed.
    pub(crate) fn refusal(&self, tables: &[Table]) -> Option<String> {
        let own = self
            .tables
            .iter()
            .filter(|input| tables.iter().any(|table| table.name == input.table.name));
        own.filter_map(|input| input.refusal.clone()).next()
    }

    /// The partitions send all their rows again, and running dataflows get the differences.
    fn start_feeds(&mut self) {
        self.feeds = JoinSet::new();
        let numbers = self.partitions.iter().map(|partition| partition.number);
        let others = BTreeSet::from_iter(numbers.filter(|number| *number != 0));
        for partition in &mut self.partitions {
            self.started_feeds += 1;
            partition.feed = self.started_feeds;
            let is_root = partition.number == 0;
            let followed = self
                .tables
                .iter()
                .enumerate()
                .filter(|(_, input)| input.needed.is_some());
            let own = followed.filter(|(_, input)| is_root || input.table.is_spread);
            let names = own.clone().map(|(_, input)| input.table.name.clone());
            partition.requested = names.collect();
            let feed = Feed {
                id: partition.feed,
                client: partition.client.clone(),
                tables: own.map(|(at, input)| (at, input.table.clone())).collect(),
                others: is_root.then(|| others.clone()),
                events: self.events.0.clone(),
            };
            self.feeds.spawn(boomfs_io::boxed(feed.run()));
        }
    }

    /// Gives up the relations that the NameNodes compute, so that the views on stored tables continue.
    fn drop_computed(&mut self, why: &str) {
        let mut has_dropped = false;
        for input in self
            .tables
            .iter_mut()
            .filter(|input| input.table.is_computed && input.needed.is_some())
        {
            let refusal = format!(
                "a NameNode cannot maintain {} for the observers: {why}",
                input.table.name
            );
            (input.needed, input.refusal, has_dropped) = (None, Some(refusal), true);
        }
        if has_dropped {
            self.start_feeds();
        }
    }

    /// Waits for an event of a feed. Canceling this call loses none.
    pub(crate) async fn next(&mut self) -> Option<FeedEvent> {
        self.events.1.recv().await
    }

    /// Returns false if the partitions have changed.
    pub(crate) fn apply(&mut self, (feed, event): FeedEvent, has_dataflows: bool) -> bool {
        let Some(partition) = self
            .partitions
            .iter_mut()
            .find(|partition| partition.feed == feed)
        else {
            return true;
        };
        let is_due = match event {
            Event::Restart => {
                (partition.staged, partition.replaces, partition.streams) =
                    (Changes::new(), true, !has_dataflows);
                if partition.streams {
                    partition.slot = None;
                }
                false
            }
            Event::Rows(changes) => {
                partition.staged.extend(changes);
                partition.streams && partition.staged.len() >= ROWS_PER_STEP
            }
            Event::Complete(slot) => {
                (partition.slot, partition.streams, partition.trouble) = (Some(slot), false, None);
                if partition.loaded != partition.requested {
                    partition.loaded.clone_from(&partition.requested);
                }
                partition.replaces || !partition.staged.is_empty()
            }
            Event::Health(trouble) => {
                trouble.iter().for_each(|why| {
                    tracing::warn!("cannot follow partition {}: {why}", partition.name)
                });
                partition.trouble = trouble;
                false
            }
            Event::Refused(why) => {
                self.drop_computed(&why);
                return true;
            }
            Event::Repartitioned => return false,
        };
        if is_due {
            let (number, changes) = (partition.number, std::mem::take(&mut partition.staged));
            if std::mem::take(&mut partition.replaces) {
                // Only the rows of completed timestamps are cleared.
                self.advance();
                self.commander.send(Command::Clear(number));
            }
            self.commander.send(Command::Update(number, changes));
            self.has_changes = true;
        }
        true
    }

    /// Whether the workers have these tables, and of each partition in `slots` at least that log slot.
    pub(crate) fn has_reached(&self, tables: &[Table], slots: &BTreeMap<u32, u64>) -> bool {
        self.partitions.iter().all(|partition| {
            let wanted = slots.get(&partition.number).unwrap_or(&0);
            let is_loaded = |table: &Table| {
                partition.loaded.contains(&table.name) || partition.number != 0 && !table.is_spread
            };
            partition.slot.is_some_and(|slot| slot >= *wanted) && tables.iter().all(is_loaded)
        })
    }

    /// Why some changes do not arrive.
    pub(crate) fn trouble(&self) -> Option<String> {
        let describe = |partition: &Partition| {
            Some(format!(
                "the observer cannot follow partition {}: {}",
                partition.name,
                partition.trouble.as_ref()?
            ))
        };
        self.partitions.iter().find_map(describe)
    }
}
