//! One query on several partitions: the union of their results, with each row's partition in a further column.

use crate::error::Error;
use crate::metadata::dispatch::Metadata;
use crate::metadata::query::{QueryStream, WarningHandler};
use boomfs_wire::{QueryMode, QueryPage, QueryRequest, errno, text};
use serde_json::Value;
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

/// Rows per page of a sorted result.
const PAGE_ROWS: usize = 1024;

/// A query on one or more partitions. With more than one, the result has a last column `Partition`, and each partition
/// contributes the rows of its own snapshot. Dropping the stream cancels the query.
pub struct UnionStream {
    request: QueryRequest,
    sources: Vec<Source>,
    /// The names of the columns, once a page has arrived.
    columns: Vec<String>,
    /// How many more rows the limit allows.
    left: u64,
    has_started: bool,
    has_ended: bool,
    warn: Option<WarningHandler>,
}

struct Source {
    name: String,
    /// The partition's path as JSON.
    label: String,
    meta: Arc<Metadata>,
    /// `None` after the last page.
    stream: Option<QueryStream>,
    /// Rows of a sorted result that have not been passed on, each with its values.
    waiting: VecDeque<(Vec<Value>, String)>,
    has_delivered: bool,
    is_up_to_date: bool,
}

impl Source {
    /// The next page, with the further column.
    async fn next(&mut self) -> Result<Option<QueryPage>, Error> {
        let Some(stream) = &mut self.stream else {
            return Ok(None);
        };
        let page = stream.next().await.map_err(|error| match error {
            // The text of the query is at fault, not the partition.
            error if error.errno() == errno::EINVAL => error,
            error => Error::data(error.errno(), format!("partition {}", self.name), error),
        });
        let Some(mut page) = page? else {
            self.stream = None;
            return Ok(None);
        };
        let comma = if page.columns.is_empty() { "" } else { "," };
        for row in page.added.iter_mut().chain(&mut page.removed) {
            row.pop();
            row.extend([comma, &self.label, "]"]);
        }
        let mut name = "Partition".to_owned();
        while page.columns.contains(&name) {
            name.push('_');
        }
        page.columns.push(name);
        Ok(Some(page))
    }
}

/// The order of Overlog values, on their JSON form.
fn compare(a: &Value, b: &Value) -> Ordering {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => match a.as_i64().zip(b.as_i64()) {
            Some((a, b)) => a.cmp(&b),
            None => a
                .as_f64()
                .partial_cmp(&b.as_f64())
                .unwrap_or(Ordering::Equal),
        },
        (Value::String(a), Value::String(b)) => a.cmp(b),
        (Value::Array(a), Value::Array(b)) => compare_lists(a, b),
        _ => a.to_string().cmp(&b.to_string()),
    }
}

fn compare_lists(a: &[Value], b: &[Value]) -> Ordering {
    let mut orders = a.iter().zip(b).map(|(a, b)| compare(a, b));
    orders
        .find(|order| order.is_ne())
        .unwrap_or(a.len().cmp(&b.len()))
}

impl UnionStream {
    /// Starts the query on each partition, given by its path or number.
    pub(crate) async fn open(
        partitions: Vec<(Vec<u8>, Arc<Metadata>)>,
        request: QueryRequest,
    ) -> Result<UnionStream, Error> {
        if partitions.len() > 1
            && matches!(
                request.mode,
                QueryMode::Explain | QueryMode::Why | QueryMode::WhyNot
            )
        {
            let why = "a plan or proof covers one partition; choose it with --partition PATH, or in the console's menu";
            return Err(Error::invalid(errno::EINVAL, "query", why));
        }
        let mut sources = Vec::new();
        for (name, meta) in partitions {
            let name = text::escape(&name);
            sources.push(Source {
                label: Value::from(name.as_str()).to_string(),
                name,
                stream: Some(meta.open_query(request.clone()).await?),
                meta,
                waiting: VecDeque::new(),
                has_delivered: false,
                is_up_to_date: false,
            });
        }
        Ok(UnionStream {
            left: request.limit.unwrap_or(u64::MAX),
            request,
            sources,
            columns: Vec::new(),
            has_started: false,
            has_ended: false,
            warn: None,
        })
    }

    /// As [`QueryStream::on_warning`]. Each partition may report the same warning.
    pub fn on_warning(&mut self, handler: WarningHandler) {
        for stream in self
            .sources
            .iter_mut()
            .filter_map(|source| source.stream.as_mut())
        {
            stream.on_warning(Arc::clone(&handler));
        }
        self.warn = Some(handler);
    }

    /// The next page, or `None` after the last.
    ///
    /// # Errors
    /// As [`QueryStream::next`], for any of the partitions. The result is never silently partial.
    pub async fn next(&mut self) -> Result<Option<QueryPage>, Error> {
        if let [
            Source {
                stream: Some(only), ..
            },
        ] = self.sources.as_mut_slice()
        {
            return only.next().await;
        }
        if self.has_ended {
            return Ok(None);
        }
        let mut page = match self.request.mode.is_subscription() {
            true => self.next_change().await?,
            false => self.next_rows().await?,
        };
        page.restarted = !std::mem::replace(&mut self.has_started, true);
        Ok(Some(page))
    }

    /// Merges sorted results, and appends unsorted ones.
    async fn next_rows(&mut self) -> Result<QueryPage, Error> {
        let mut added = Vec::new();
        while added.len() < PAGE_ROWS && !self.has_ended {
            self.refill().await?;
            let keys: Vec<_> = self
                .request
                .order
                .iter()
                .map(|(name, descends)| (self.column(name), *descends))
                .collect();
            let precedes = |a: &[Value], b: &[Value]| {
                let order = |(at, descends): &(usize, bool)| {
                    let order = a
                        .get(*at)
                        .zip(b.get(*at))
                        .map_or(Ordering::Equal, |(a, b)| compare(a, b));
                    if *descends { order.reverse() } else { order }
                };
                keys.iter()
                    .map(order)
                    .find(|order| order.is_ne())
                    .unwrap_or_else(|| compare_lists(a, b))
            };
            let waiting = self.sources.iter_mut().map(|source| &mut source.waiting);
            let first = waiting.filter(|rows| !rows.is_empty()).min_by(|a, b| {
                match a.front().zip(b.front()) {
                    Some((a, b)) => precedes(&a.0, &b.0),
                    None => Ordering::Equal,
                }
            });
            match first
                .and_then(VecDeque::pop_front)
                .filter(|_| self.left > 0)
            {
                Some((_, row)) => {
                    added.push(row);
                    self.left -= 1;
                }
                None => self.has_ended = true,
            }
        }
        Ok(QueryPage {
            columns: self.columns.clone(),
            added,
            up_to_date: self.has_ended,
            ..QueryPage::default()
        })
    }

    /// The position of a sort key. The NameNodes have checked that it exists.
    fn column(&self, name: &str) -> usize {
        let named = self.columns.iter().position(|column| column == name);
        named
            .or_else(|| name.parse::<usize>().ok()?.checked_sub(1))
            .unwrap_or(0)
    }

    /// Reads until the next row is known: the first of every partition if the result is sorted, otherwise any.
    async fn refill(&mut self) -> Result<(), Error> {
        let is_sorted = !self.request.order.is_empty();
        for source in &mut self.sources {
            while source.waiting.is_empty()
                && let Some(page) = source.next().await?
            {
                let values = |row: &str| match is_sorted {
                    true => serde_json::from_str(row).unwrap_or_default(),
                    false => Vec::new(),
                };
                source
                    .waiting
                    .extend(page.added.into_iter().map(|row| (values(&row), row)));
                self.columns = page.columns;
            }
            if !is_sorted && !source.waiting.is_empty() {
                break;
            }
        }
        Ok(())
    }

    /// The next page of any partition. If one subscription starts over, all do, because the reader then drops all rows.
    async fn next_change(&mut self) -> Result<QueryPage, Error> {
        let (at, page) = {
            let mut pages: Vec<_> = self
                .sources
                .iter_mut()
                .map(|source| Box::pin(source.next()))
                .collect();
            poll_fn(|context| {
                for (at, page) in pages.iter_mut().enumerate() {
                    if let Poll::Ready(page) = page.as_mut().poll(context) {
                        return Poll::Ready((at, page));
                    }
                }
                Poll::Pending
            })
            .await
        };
        let ended = || {
            Error::invalid(
                errno::ECONNRESET,
                "query",
                "a partition has ended the subscription",
            )
        };
        let mut page: QueryPage = page?.ok_or_else(ended)?;
        // The next call looks at the other partitions first.
        self.sources.rotate_left(at + 1);
        if let Some((source, others)) = self.sources.split_last_mut() {
            if page.restarted && source.has_delivered {
                self.has_started = false;
                for other in others
                    .iter_mut()
                    .filter(|_| self.request.mode == QueryMode::Watch)
                {
                    let stream = other
                        .stream
                        .insert(other.meta.open_query(self.request.clone()).await?);
                    if let Some(handler) = &self.warn {
                        stream.on_warning(Arc::clone(handler));
                    }
                    (other.has_delivered, other.is_up_to_date) = (false, false);
                }
            }
            (source.has_delivered, source.is_up_to_date) = (true, page.up_to_date);
        }
        page.up_to_date = self.sources.iter().all(|source| source.is_up_to_date);
        Ok(page)
    }
}
