//! Forms one timely cluster of all running observers. When one fails or a new one starts, all drop their state and form it
//! again.
//!
//! No agreement is needed. Observers with different lists of members refuse each other until the lists are equal, and two
//! clusters that exist at once both have correct results.

use crate::catalog::CHANGES;
use crate::context::{Context, CoordinatorHandle, Join, RELEASE};
use crate::coordinator::Coordinator;
use crate::inputs::Inputs;
use crate::link;
use crate::workers::{Commander, Reports, Workers};
use boomfs_client::{Caller, Error, QueryMode, QueryRequest, errno};
use boomfs_io::Stream;
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{Answer, FromObserver, ObserverInfo, ReadOp, ToObserver, role};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// For one attempt to connect all members.
const FORM_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Some attempts fail whenever the list of members changes.
const FAILURES_PER_WARNING: u64 = 100;

/// Announces this observer once. Returns all observers, by ID.
pub(crate) async fn announce(context: &Context) -> Result<Vec<ObserverInfo>, Error> {
    let op = ReadOp::AnnounceObserver {
        observer: context.own.clone(),
        bytes: context.bytes.load(Relaxed),
        views: context.views.borrow().clone(),
    };
    let mut members = match context.root.read(&Caller::default(), op).await? {
        Answer::Observers(others) => others,
        _ => Vec::new(),
    };
    members.push(context.own.clone());
    members.sort();
    Ok(members)
}

/// Keeps announcing, until the NameNodes refuse this observer.
pub(crate) async fn keep_announcing(
    context: &Context,
    members: watch::Sender<Vec<ObserverInfo>>,
) -> Error {
    let mut views = context.views.subscribe();
    loop {
        let states = |views: &[boomfs_wire::ViewReport]| {
            Vec::from_iter(views.iter().map(|view| (view.version, view.state.clone())))
        };
        let announced = states(&views.borrow());
        match announce(context).await {
            Ok(now) => drop(members.send_replace(now)),
            Err(error) if [errno::EACCES, errno::EPERM].contains(&error.errno()) => return error,
            Err(error) => tracing::debug!("cannot announce the observer: {error}"),
        }
        drop(
            timeout(
                ANNOUNCE_INTERVAL,
                views.wait_for(|views| states(views) != announced),
            )
            .await,
        );
    }
}

/// Takes part in one cluster after another.
pub(crate) async fn run(
    context: Arc<Context>,
    mut listed: watch::Receiver<Vec<ObserverInfo>>,
    mut joins: mpsc::Receiver<Join>,
) {
    let (mut logged, mut failures) = (String::new(), 0);
    loop {
        let members = listed.borrow().clone();
        let formed = tokio::select! {
            formed = connect(&context, &members, &mut joins) => formed,
            _ = listed.wait_for(|now| *now != members) => continue,
        };
        let why = match formed {
            // A member that is no longer listed stays while its connections work. A new leader lists none at first.
            Ok(streams) => {
                failures = 0;
                let newcomer =
                    listed.wait_for(|now| now.iter().any(|observer| !members.contains(observer)));
                let newcomer = async { drop(newcomer.await) };
                serve(&context, &members, streams, newcomer).await
            }
            Err(why) => {
                failures += 1;
                if failures % FAILURES_PER_WARNING == 0 {
                    tracing::warn!(
                        "the observers cannot form a cluster, so no view is maintained: {why}"
                    );
                }
                why
            }
        };
        if why != logged {
            tracing::info!("the observers start over: {why}");
        }
        context
            .coordinator
            .send_modify(|state| *state = Err(format!("the observers start over: {why}")));
        logged = why;
        sleep(RETRY_PAUSE).await;
    }
}

/// Connects to the members with lower IDs, and accepts the others. This process has no stream.
async fn connect(
    context: &Context,
    members: &[ObserverInfo],
    joins: &mut mpsc::Receiver<Join>,
) -> Result<Vec<Option<Stream>>, String> {
    // Their senders may have given up.
    while joins.try_recv().is_ok() {}
    let mut streams = Vec::from_iter(members.iter().map(|_| None));
    for (member, stream) in members
        .iter()
        .zip(&mut streams)
        .take_while(|(member, _)| **member != context.own)
    {
        let joined = timeout(FORM_TIMEOUT, join(context, members, &member.addr)).await;
        let joined = joined.unwrap_or_else(|_| Err("it does not respond".to_owned()));
        *stream = Some(
            joined.map_err(|why| format!("cannot join the observer at {}: {why}", member.addr))?,
        );
    }
    let missing = |streams: &[Option<Stream>]| {
        let mut all = members.iter().zip(streams);
        all.find(|(member, stream)| stream.is_none() && **member != context.own)
            .map(|(member, _)| member)
    };
    while let Some(member) = missing(&streams) {
        let late = || {
            format!(
                "the observer at {} has not joined; see its log",
                member.addr
            )
        };
        let mut join = timeout(FORM_TIMEOUT, joins.recv())
            .await
            .ok()
            .flatten()
            .ok_or_else(late)?;
        let at = members
            .iter()
            .position(|member| member.id == join.id && member.id > context.own.id);
        if let Some(stream) = at
            .filter(|_| join.members == members)
            .and_then(|at| streams.get_mut(at))
            && write_message(&mut join.stream, &FromObserver::End, &[])
                .await
                .is_ok()
        {
            *stream = Some(join.stream);
        }
    }
    Ok(streams)
}

async fn join(context: &Context, members: &[ObserverInfo], addr: &str) -> Result<Stream, String> {
    let mut stream = context
        .io
        .connect(addr, role::OBSERVER, FORM_TIMEOUT)
        .await
        .map_err(|error| error.to_string())?;
    let request = ToObserver::Join {
        members: members.to_vec(),
        id: context.own.id,
        release: RELEASE.to_owned(),
    };
    write_message(&mut stream, &request, &[])
        .await
        .map_err(|error| error.to_string())?;
    match read_message(&mut stream).await {
        Ok(Some((FromObserver::End, _))) => Ok(stream),
        Ok(Some((FromObserver::Failed(failure), _))) => Err(failure.message),
        _ => Err("it has another list of members".to_owned()),
    }
}

/// Runs the workers of one cluster. Returns why it has ended.
async fn serve(
    context: &Arc<Context>,
    members: &[ObserverInfo],
    streams: Vec<Option<Stream>>,
    newcomer: impl Future<Output = ()>,
) -> String {
    let (mut tasks, mut pipes) = (JoinSet::new(), Vec::new());
    for (member, stream) in members.iter().zip(streams) {
        pipes.push(stream.map(|stream| {
            let (context, peer, addr) = (
                Arc::clone(context),
                stream.met().clone(),
                member.addr.clone(),
            );
            let (pipe, link) = link::open(stream);
            tasks.spawn(boomfs_io::boxed(async move {
                let why = tokio::select! {
                    error = link => error.to_string(),
                    failure = context.revocation(&peer) => failure.message,
                };
                format!("the observer at {addr} has left: {why}")
            }));
            pipe
        }));
    }
    // timely needs the same number in every process.
    let threads = members
        .iter()
        .map(|member| member.workers)
        .min()
        .unwrap_or(1)
        .max(1) as usize;
    let (sender, reports) = mpsc::unbounded_channel();
    let (mut workers, commander) = match Workers::start(pipes, threads, sender, &context.bytes) {
        Ok(started) => started,
        Err(error) => return format!("cannot start the workers: {error}"),
    };
    tracing::info!(
        processes = members.len(),
        threads,
        "the observers have formed a cluster"
    );
    match members.first().filter(|first| **first != context.own) {
        Some(first) => context.coordinator.send_modify(|state| {
            *state = Err(format!("the observer at {} coordinates", first.addr))
        }),
        None => drop(tasks.spawn(boomfs_io::boxed(coordinate(
            Arc::clone(context),
            commander,
            reports,
        )))),
    }
    let why = tokio::select! {
        Some(ended) = tasks.join_next() => ended.unwrap_or_else(|error| error.to_string()),
        why = workers.failure() => why,
        () = newcomer => "another observer has started".to_owned(),
    };
    tasks.shutdown().await;
    context.views.send_replace(Vec::new());
    workers.join().await;
    why
}

async fn coordinate(
    context: Arc<Context>,
    commander: Commander,
    reports: mpsc::UnboundedReceiver<Reports>,
) -> String {
    let (sender, requests) = mpsc::unbounded_channel();
    let handle = Arc::new(CoordinatorHandle::new(sender));
    context
        .coordinator
        .send_modify(|state| *state = Ok(Arc::clone(&handle)));
    let coordinator = Coordinator::new(
        context.client.clone(),
        Inputs::new(context.io.clone(), commander),
    );
    let catalog = async {
        loop {
            if let Err(why) = follow_catalog(&context, &handle).await {
                tracing::debug!("cannot read the views: {why}");
            }
            sleep(ANNOUNCE_INTERVAL).await;
        }
    };
    tokio::select! {
        why = coordinator.run(requests, reports, &context.views) => why,
        never = catalog => never,
    }
}

async fn follow_catalog(context: &Context, handle: &CoordinatorHandle) -> Result<(), String> {
    let request = QueryRequest {
        mode: QueryMode::Watch,
        flush: false,
        ..QueryRequest::new(CHANGES)
    };
    let mut changes = context
        .root
        .open_query(request)
        .await
        .map_err(|error| error.to_string())?;
    while changes
        .next()
        .await
        .map_err(|error| error.to_string())?
        .is_some()
    {
        handle
            .refresh(&context.root)
            .await
            .map_err(|failure| failure.message)?;
    }
    Ok(())
}
