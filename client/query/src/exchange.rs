//! Runs the fragments of a plan on the partitions, and keeps their rows in an Overlog node.

use crate::errors::{blame, invalid};
use crate::history::History;
use crate::plan::Plan;
use boomfs_client::{Client, Error, QueryMode, QueryPage, QueryRequest, WarningHandler, errno};
use boomfs_namenode::queries::Check;
use overlog::{Limits, Node, Options, RelId, Row, Selection, Time, Value};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// For the rows of the fragments, and again for the client's intermediate results.
const MAX_BYTES: usize = 4 << 30;

const HISTORY_BATCH: usize = 1 << 14;

pub(crate) const LIMITS: Limits = Limits {
    steps: u64::MAX >> 1,
    bytes: MAX_BYTES,
};

/// A partition's name and client. The root partition is the first.
pub(crate) type Partitions = [(String, Client)];

/// The reply of one partition.
#[derive(Default)]
struct Reply {
    /// The changes of an update that is not complete.
    pending: HashMap<(RelId, Row), i8>,
    has_started: bool,
    is_loaded: bool,
}

pub(crate) struct Exchange {
    pub plan: Plan,
    pub node: Node,
    is_subscription: bool,
    replies: Vec<Reply>,
    pages: mpsc::Receiver<(usize, Result<QueryPage, Error>)>,
    bytes: usize,
    /// Dropping it cancels the fragments.
    _readers: JoinSet<()>,
}

/// The facts that precede the fragments of a request. The client has checked the user's text, and generated text has
/// lost its units, so the partitions make only the checks that need their data.
pub(crate) fn allowances(request: &QueryRequest) -> String {
    let has_result = matches!(
        request.mode,
        QueryMode::Rows | QueryMode::Watch | QueryMode::Changes
    );
    let is_made = |check: &Check| {
        matches!(check, Check::Trash | Check::Expression | Check::Flush)
            && has_result
            && !check.is_allowed_by(&request.text)
    };
    Check::ALL
        .into_iter()
        .filter(|check| !is_made(check))
        .map(Check::fact)
        .collect()
}

impl Exchange {
    /// Starts the fragments. `request` has the options of the whole query.
    pub(crate) fn start(
        plan: Plan,
        partitions: &Partitions,
        request: &QueryRequest,
        selection: &Selection,
        warn: &WarningHandler,
    ) -> Result<Exchange, Error> {
        let mut node = Node::new(Arc::new(plan.tables()), Options::new(Value::addr("client")))
            .map_err(invalid)?;
        node.start(
            true,
            Time {
                wall_ns: 0,
                mono_ns: 0,
            },
        )
        .map_err(invalid)?;
        let is_subscription = request.mode.is_subscription();
        let (order, limit) = match plan.is_union && !is_subscription {
            true => plan.fragments.selection(selection),
            false => Default::default(),
        };
        let ((sender, pages), mut readers, mut replies) =
            (mpsc::channel(4), JoinSet::new(), Vec::new());
        for (at, (name, client)) in partitions.iter().cloned().enumerate() {
            let Some(text) = plan.fragments.text(at == 0) else {
                break;
            };
            let request = QueryRequest {
                text: allowances(request) + &text,
                mode: if is_subscription {
                    QueryMode::Watch
                } else {
                    QueryMode::Rows
                },
                order: order.clone(),
                limit,
                ..*request
            };
            let (sender, warn) = (sender.clone(), Arc::clone(warn));
            readers.spawn(boomfs_io::boxed(async move {
                let read = async {
                    let mut stream = client.open_query(request).await?;
                    // NameNodes of the previous release ignore the allowances, and warn of generated text.
                    let is_diagnostic = |warning: &str| warning.starts_with("warning[");
                    stream.on_warning(Arc::new(move |warning| {
                        if !is_diagnostic(&warning) {
                            warn(warning)
                        }
                    }));
                    while let Some(page) = stream.next().await? {
                        _ = sender.send((at, Ok(page))).await;
                    }
                    Ok(())
                };
                if let Err(error) = read.await {
                    _ = sender.send((at, Err(blame(&name, error)))).await;
                }
            }));
            replies.push(Reply::default());
        }
        Ok(Exchange {
            plan,
            node,
            is_subscription,
            replies,
            pages,
            bytes: 0,
            _readers: readers,
        })
    }

    /// Waits for the first result of every partition. Returns false as [`Exchange::receive`] does.
    pub(crate) async fn load(&mut self) -> Result<bool, Error> {
        while self.replies.iter().any(|reply| !reply.is_loaded) {
            if !self.receive().await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Fills the table of the relation `change`.
    pub(crate) async fn load_history(
        &mut self,
        table: RelId,
        mut history: History,
    ) -> Result<(), Error> {
        let mut rows = Vec::new();
        while let Some(row) = history.next().await? {
            self.bytes += row.as_bytes().len() + 32;
            if self.bytes > MAX_BYTES {
                return Err(invalid(format!(
                    "the query needs more than {} GiB of the change log; narrow it by Time, Path or Ino, or use \
                     `boomfs changes`",
                    MAX_BYTES >> 30
                )));
            }
            rows.push((table, row, true));
            if rows.len() == HISTORY_BATCH {
                self.node.change(&std::mem::take(&mut rows));
            }
        }
        self.node.change(&rows);
        Ok(())
    }

    /// Applies one page. Returns false if a partition has restarted its subscription, so that the tables are of no use.
    /// Canceling this call loses no page.
    pub(crate) async fn receive(&mut self) -> Result<bool, Error> {
        if self.replies.is_empty() {
            return std::future::pending().await;
        }
        let ended = || {
            Error::Refused(errno::failure(
                errno::ECONNRESET,
                "a partition has ended the query",
            ))
        };
        let (at, page) = self.pages.recv().await.ok_or_else(ended)?;
        let (page, reply) = (page?, self.replies.get_mut(at).ok_or_else(ended)?);
        if std::mem::replace(&mut reply.has_started, true) && page.restarted {
            return Ok(false);
        }
        let mut changes = Vec::new();
        for (rows, sign) in [(&page.added, 1), (&page.removed, -1)] {
            for json in rows {
                let row = self.plan.fragments.decode(json, at);
                let (table, row) = row.ok_or_else(|| {
                    invalid(format!(
                        "a partition has sent the unexpected row {json:.200}"
                    ))
                })?;
                self.bytes = self.bytes.saturating_add_signed(
                    isize::from(sign) * (row.as_bytes().len() as isize + 32),
                );
                match self.is_subscription {
                    true => *reply.pending.entry((table, row)).or_default() += sign,
                    false => changes.push((table, row, true)),
                }
            }
        }
        if self.bytes > MAX_BYTES {
            return Err(invalid(format!(
                "the query needs more than {} GiB of rows from the partitions; narrow it, or run it on each partition",
                MAX_BYTES >> 30
            )));
        }
        if page.up_to_date {
            reply.is_loaded = true;
            let update = std::mem::take(&mut reply.pending)
                .into_iter()
                .filter(|(_, sign)| *sign != 0);
            changes.extend(update.map(|((table, row), sign)| (table, row, sign > 0)));
        }
        if !changes.is_empty() {
            self.node.change(&changes);
        }
        Ok(true)
    }
}
