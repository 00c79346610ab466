//! Accepts connections, and serves the queries of clients.

use crate::catalog;
use crate::compile::Compiled;
use crate::context::{Context, Join, RELEASE, failure, plan};
use crate::coordinator::{Query, Request};
use crate::outbox::{Outbox, Update};
use boomfs_client::{Client, Error, QueryMode, QueryPage, QueryRequest, errno};
use boomfs_io::{Listener, PeerAuth, Stream};
use boomfs_namenode::codec::json;
use boomfs_namenode::queries::{self, Check};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{Failure, FromObserver, ToObserver, role};
use overlog::{Row, Selection, packed};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// For the TLS handshake, and again for the request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_CONNECTIONS: usize = 1024;
const MAX_REQUEST: u64 = 1 << 20;
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// As on a NameNode, a query whose client reads nothing for this long is canceled.
const STALL: Duration = Duration::from_secs(600);
const PAGE_BYTES: usize = 256 << 10;

/// Reading `inode` makes the mounts commit what they have completed under a delegation.
const LAST_SLOT: &str = "? r(Slot) :- clock(Slot), notin inode(0);";

pub(crate) async fn accept(context: Arc<Context>, listener: Listener) -> std::io::Error {
    let (mut connections, room) = (JoinSet::new(), Arc::new(Semaphore::new(MAX_CONNECTIONS)));
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => return error,
        };
        while connections.try_join_next().is_some() {}
        if let Ok(permit) = Arc::clone(&room).try_acquire_owned() {
            let context = Arc::clone(&context);
            connections.spawn(boomfs_io::boxed(async move {
                drop((serve(&context, stream).await, permit))
            }));
        }
    }
}

async fn send(writer: &mut (impl AsyncWrite + Unpin), message: &FromObserver) -> Option<()> {
    timeout(STALL, write_message(writer, message, &[]))
        .await
        .ok()?
        .ok()
}

/// `None` if the connection has failed.
async fn serve(context: &Context, stream: Stream) -> Option<()> {
    let mut stream = context.io.greet(stream, HANDSHAKE_TIMEOUT).await.ok()?;
    let peer = stream.met().clone();
    let (request, _) = timeout(
        HANDSHAKE_TIMEOUT,
        read_message(&mut (&mut stream).take(MAX_REQUEST)),
    )
    .await
    .ok()?
    .ok()??;
    match request {
        ToObserver::Join {
            members,
            id,
            release,
        } => match check_member(context, &peer, &release).await {
            Ok(()) => context
                .joins
                .try_send(Join {
                    members,
                    id,
                    stream,
                })
                .ok(),
            Err(failure) => send(&mut stream, &FromObserver::Failed(failure)).await,
        },
        ToObserver::Query { request, stale } => {
            let (mut reader, mut writer) = stream.into_split();
            let (out, mut replies) = mpsc::channel(2);
            let produce = async {
                let outcome = tokio::select! {
                    outcome = answer(context, &peer, &request, stale, &out) => outcome,
                    failure = context.revocation(&peer) => Err(failure),
                };
                _ = out
                    .send(outcome.map_or_else(FromObserver::Failed, |()| FromObserver::End))
                    .await;
                std::future::pending().await
            };
            let deliver = async {
                loop {
                    let reply = timeout(KEEP_ALIVE, replies.recv())
                        .await
                        .unwrap_or(Some(FromObserver::KeepAlive))?;
                    send(&mut writer, &reply).await?;
                    if matches!(reply, FromObserver::End | FromObserver::Failed(_)) {
                        return Some(());
                    }
                }
            };
            tokio::select! {
                never = produce => never,
                delivered = deliver => delivered,
                _ = reader.read_u8() => None,
            }
        }
    }
}

async fn check_member(context: &Context, peer: &PeerAuth, release: &str) -> Result<(), Failure> {
    context.authorize(peer).await?;
    if peer
        .badge()
        .is_some_and(|principal| principal.role != role::OBSERVER)
    {
        return Err(errno::failure(
            errno::EPERM,
            "only an observer can join the observers",
        ));
    }
    if release != RELEASE {
        let why = format!("it runs release {RELEASE}; restart all observers with the same release");
        return Err(errno::failure(errno::EPROTO, why));
    }
    Ok(())
}

fn invalid(why: impl Into<String>) -> Failure {
    errno::failure(errno::EINVAL, why)
}

async fn answer(
    context: &Context,
    peer: &PeerAuth,
    request: &QueryRequest,
    stale: bool,
    out: &mpsc::Sender<FromObserver>,
) -> Result<(), Failure> {
    context.authorize(peer).await?;
    if !matches!(
        request.mode,
        QueryMode::Rows | QueryMode::Watch | QueryMode::Changes
    ) {
        return Err(invalid(
            "an observer gives no plans or proofs; ask for those of the view's program as an ordinary query",
        ));
    }
    let coordinator = context
        .coordinator
        .borrow()
        .clone()
        .map_err(|why| errno::failure(errno::EAGAIN, why))?;
    let outbox = Arc::<Outbox>::default();
    let (catalog, slots) = tokio::try_join!(coordinator.refresh(&context.root), async {
        match stale {
            true => Ok(BTreeMap::new()),
            false => last_slots(&context.client, request, &outbox).await,
        }
    })?;
    let accounts = catalog::accounts(&context.root, vec![&request.text])
        .await
        .map_err(|error| failure(&error))?;
    let (mut source, now_ns) = (
        catalog.source(request.text.clone(), &accounts),
        context.io.now_ns(),
    );
    source.now_ns = (request.mode == QueryMode::Rows).then_some(now_ns);
    let compiled = plan(move || source.compile_new()).await?;
    let compiled = Arc::new(compiled.map_err(|why| invalid(catalog.explain(why)))?);
    let selection =
        queries::selection(&compiled.columns, &request.order, request.limit).map_err(invalid)?;
    _ = coordinator.requests.send(Request::Query(Query {
        views: catalog.keys(&compiled),
        compiled: Arc::clone(&compiled),
        slots,
        is_subscription: request.mode.is_subscription(),
        budget: context.query_budget,
        outbox: Arc::downgrade(&outbox),
    }));
    let mut pager = Pager {
        compiled,
        mode: request.mode,
        selection,
        out,
        is_first: true,
    };
    loop {
        let update = tokio::select! {
            biased;
            update = outbox.take() => update,
            () = coordinator.requests.closed() => return Err(errno::failure(errno::EAGAIN, "the observers start over")),
        };
        let has_rows = update.time.is_some();
        pager.send(update).await?;
        if has_rows && request.mode == QueryMode::Rows {
            return Ok(());
        }
    }
}

/// The last log slot that each partition has applied.
async fn last_slots(
    client: &Client,
    query: &QueryRequest,
    outbox: &Arc<Outbox>,
) -> Result<BTreeMap<u32, u64>, Failure> {
    let text = match query.mode.is_subscription() || Check::Flush.is_allowed_by(&query.text) {
        true => Check::Flush.fact() + LAST_SLOT,
        false => LAST_SLOT.to_owned(),
    };
    let slot = async |number: u32| {
        let request = QueryRequest {
            flush: query.flush,
            ..QueryRequest::new(&text)
        };
        let mut stream = client.select(number).await?.open_query(request).await?;
        let outbox = Arc::clone(outbox);
        stream.on_warning(Arc::new(move |warning| outbox.warn(warning)));
        let mut slot = 0;
        while let Some(page) = stream.next().await? {
            slot = page
                .added
                .iter()
                .find_map(|row| row.trim_matches(['[', ']']).parse().ok())
                .unwrap_or(slot);
        }
        Ok::<_, Error>((number, slot))
    };
    let partitions = client.partitions().await.map_err(|error| failure(&error))?;
    let mut asked = Vec::new();
    for partition in &partitions {
        asked.push(async {
            slot(partition.number).await.map_err(|error| {
                let Failure { errno, message } = failure(&error);
                errno::failure(errno, format!("partition {}: {message}", partition.name()))
            })
        });
    }
    Ok(futures_util::future::try_join_all(asked)
        .await?
        .into_iter()
        .collect())
}

/// Turns updates into pages.
struct Pager<'a> {
    compiled: Arc<Compiled>,
    mode: QueryMode,
    selection: Selection,
    out: &'a mpsc::Sender<FromObserver>,
    is_first: bool,
}

impl Pager<'_> {
    async fn send(&mut self, update: Update) -> Result<(), Failure> {
        for warning in update.warnings {
            _ = self.out.send(FromObserver::Warning(warning)).await;
        }
        update.failure.map_or(Ok(()), Err)?;
        let Some(run) = update.time else {
            return Ok(());
        };
        let mut added = Vec::from_iter(update.added);
        match self.mode {
            QueryMode::Rows => select(&mut added, &self.selection),
            QueryMode::Changes if self.is_first => added.clear(),
            _ => {}
        }
        let removed = update.removed.into_iter().map(|row| (row, false));
        let mut rows = removed
            .chain(added.into_iter().map(|row| (row, true)))
            .peekable();
        loop {
            let restarted = std::mem::take(&mut self.is_first);
            let mut page = QueryPage {
                columns: self.compiled.columns.clone(),
                run,
                restarted,
                ..QueryPage::default()
            };
            let mut bytes = 0;
            while let Some((row, is_added)) = rows.next_if(|_| bytes < PAGE_BYTES) {
                bytes += row.as_bytes().len() + size_of::<String>();
                if is_added {
                    &mut page.added
                } else {
                    &mut page.removed
                }
                .push(json::packed_row(&row));
            }
            page.up_to_date = rows.peek().is_none();
            _ = self.out.send(FromObserver::Page(page)).await;
            if rows.peek().is_none() {
                return Ok(());
            }
        }
    }
}

/// Orders and truncates sorted rows.
fn select(rows: &mut Vec<Row>, selection: &Selection) {
    rows.sort_by(|a, b| {
        let mut keys = selection.order.iter().map(|(at, descends)| {
            let order = packed::column(a.as_bytes(), *at).cmp(packed::column(b.as_bytes(), *at));
            if *descends { order.reverse() } else { order }
        });
        keys.find(|order| order.is_ne())
            .unwrap_or(std::cmp::Ordering::Equal)
    });
    rows.truncate(
        selection
            .limit
            .and_then(|limit| usize::try_from(limit).ok())
            .unwrap_or(usize::MAX),
    );
}
