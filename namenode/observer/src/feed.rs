//! Follows the tables of one partition, without the rows of its placeholders.
//!
//! The leader passes on the engine's log of changed rows without decoding them. Followers would spare the leaders this
//! small cost, but apply slots later and can fall behind unnoticed.

use crate::compile::Table;
use crate::workers::Changes;
use boomfs_client::{Caller, Client, Error, QueryMode, QueryPage, QueryRequest, errno};
use boomfs_namenode::codec::feed::decode;
use boomfs_wire::ReadOp;
use overlog::packed;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::mpsc::Sender;
use tokio::time::{sleep, timeout};

/// Every feed starts with these relations and their numbers of columns, at the positions below.
const CONTROL: [(&str, usize); 2] = [("mount_point", 2), ("clock", 2)];
const MOUNT_POINT: usize = 0;
const CLOCK: usize = 1;

const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A subscription waits silently for a new leader, so the partition is also asked this often whether it has one.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) enum Event {
    /// The following rows replace all earlier ones.
    Restart,
    Rows(Changes),
    /// The rows so far are the partition's state after this log slot.
    Complete(u64),
    /// Why the partition cannot be followed, or `None` if it answers.
    Health(Option<String>),
    /// The partition has refused or ended the subscription, as when it exceeds a budget.
    Refused(String),
    /// The placeholders have changed, so the rows of the partitions no longer form one tree.
    Repartitioned,
}

/// An event with the ID of its feed.
pub(crate) type FeedEvent = (u64, Event);

pub(crate) struct Feed {
    pub id: u64,
    pub client: Client,
    /// The tables that the partition has, with their numbers.
    pub tables: Vec<(usize, Table)>,
    /// For the root partition, the numbers of the others.
    pub others: Option<BTreeSet<u32>>,
    pub events: Sender<FeedEvent>,
}

/// What one subscription has delivered.
#[derive(Default)]
struct Progress {
    /// Packed inode numbers.
    placeholders: BTreeSet<Vec<u8>>,
    partitions: BTreeSet<u32>,
    slot: u64,
    is_loaded: bool,
}

impl Feed {
    pub(crate) async fn run(self) {
        loop {
            let error = tokio::select! {
                outcome = self.follow() => outcome.err(),
                never = self.probe() => never,
            };
            if let Some(error) = error {
                self.send(Event::Health(Some(error.to_string()))).await;
                if error.errno() == errno::EINVAL {
                    self.send(Event::Refused(error.to_string())).await;
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn send(&self, event: Event) {
        _ = self.events.send((self.id, event)).await;
    }

    async fn probe<T>(&self) -> T {
        let (caller, mut was_silent) = (Caller::default(), false);
        loop {
            sleep(PROBE_INTERVAL).await;
            let answer =
                timeout(PROBE_TIMEOUT, self.client.read(&caller, ReadOp::Partitions)).await;
            let is_silent = !matches!(answer, Ok(Ok(_)));
            if std::mem::replace(&mut was_silent, is_silent) != is_silent {
                self.send(Event::Health(
                    is_silent.then(|| "no leader answers".to_owned()),
                ))
                .await;
            }
        }
    }

    async fn follow(&self) -> Result<(), Error> {
        let own = self
            .tables
            .iter()
            .map(|(_, table)| (table.name.as_str(), table.columns));
        let (atoms, columns): (Vec<_>, Vec<_>) = CONTROL
            .into_iter()
            .chain(own)
            .map(|(name, columns)| (format!("{name}(_)"), columns))
            .unzip();
        let request = QueryRequest {
            mode: QueryMode::Feed,
            flush: false,
            ..QueryRequest::new(format!("? feed(0) :- {};", atoms.join(", ")))
        };
        let mut stream = self.client.open_query(request).await?;
        let mut progress = Progress::default();
        while let Some(page) = stream.next().await? {
            if page.restarted {
                progress = Progress::default();
                self.send(Event::Restart).await;
            }
            let Some(changes) = self.read(&page, &columns, &mut progress)? else {
                self.send(Event::Repartitioned).await;
                break;
            };
            self.send(Event::Rows(changes)).await;
            if page.up_to_date {
                progress.is_loaded = true;
                self.send(Event::Complete(progress.slot)).await;
            }
        }
        Ok(())
    }

    /// The changes of the tables in a page, or `None` if the partitions have changed.
    fn read(
        &self,
        page: &QueryPage,
        columns: &[usize],
        progress: &mut Progress,
    ) -> Result<Option<Changes>, Error> {
        let mut changes = Changes::new();
        let signed = page
            .added
            .iter()
            .map(|rows| (rows, 1))
            .chain(page.removed.iter().map(|rows| (rows, -1)));
        for (rows, diff) in signed {
            let why = "its rows are malformed; run the same release on the NameNodes and observers";
            let rows = decode(rows, columns)
                .ok_or_else(|| Error::Refused(errno::failure(errno::EPROTO, why)))?;
            for (at, row) in rows {
                let number =
                    |at| packed::unpack_int(packed::column(row.as_bytes(), at)).unwrap_or(0);
                match at {
                    MOUNT_POINT if progress.is_loaded => return Ok(None),
                    MOUNT_POINT => {
                        progress
                            .placeholders
                            .insert(packed::column(row.as_bytes(), 0).to_vec());
                        progress.partitions.extend(u32::try_from(number(1)));
                    }
                    CLOCK => progress.slot = progress.slot.max(number(0).cast_unsigned()),
                    _ => {
                        let Some((number, table)) = self.tables.get(at - CONTROL.len()) else {
                            continue;
                        };
                        if !table.placeholder.is_some_and(|at| {
                            progress
                                .placeholders
                                .contains(packed::column(row.as_bytes(), at))
                        }) {
                            changes.push((*number, row, diff));
                        }
                    }
                }
            }
        }
        let is_expected = !page.up_to_date
            || self
                .others
                .as_ref()
                .is_none_or(|others| *others == progress.partitions);
        Ok(is_expected.then_some(changes))
    }
}
