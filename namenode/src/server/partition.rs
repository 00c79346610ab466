//! The link from a partition to the root partition, and the formatting of a partition's first NameNode.
//!
//! The rules decide what to ask and what to do with the answer (`rules/partitions/copy.olg`). This module carries the
//! request to the leader of the root partition, and the answer back.

use super::bootstrap::format;
use super::context::{Context, now};
use super::error::ServerError;
use super::queue::{Payload, Queued};
use crate::codec::packer::Packer;
use crate::codec::{ConnId, event};
use crate::store::record::{self, BootstrapSettings};
use crate::store::{DataDir, PARTITION, StoreError};
use boomfs_io::{Io, Stream};
use boomfs_wire::frame::{read_known_message, write_message};
use boomfs_wire::{
    Answer, Blob, Caller, ClusterId, FromNameNode, Peer, ReadOp, ToNameNode, encode_record, role,
};
use overlog::Row;
use overlog::api::check_input;
use overlog::ir::{Program, RelId};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a connection and its handshake.
const CONNECT: Duration = Duration::from_secs(1);
/// Timeout for an answer.
const ANSWER: Duration = Duration::from_secs(5);
/// Pause between attempts to find the root partition while formatting, and their number.
const PAUSE: Duration = Duration::from_millis(250);
const ATTEMPTS: usize = 60;

/// The contents of the file [`PARTITION`].
#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Settings {
    /// The root partition's ID on the first NameNode of a partition, otherwise 0.
    root: ClusterId,
    addresses: Vec<String>,
}

impl Settings {
    async fn read(io: &Io, data: &Path) -> Result<Option<Settings>, StoreError> {
        let path = data.join(PARTITION);
        if !io.exists(&path).await {
            return Ok(None);
        }
        let bytes = io
            .read_file(&path)
            .await
            .map_err(StoreError::io("read", &path))?;
        record::decode_file(record::PARTITION, &path, &bytes).map(Some)
    }

    async fn write(&self, io: &Io, data: &Path) -> Result<(), StoreError> {
        let path = data.join(PARTITION);
        let write = async {
            io.create_dir_all(data).await?;
            io.write_atomic(
                &path,
                &encode_record(record::PARTITION, record::BASE_FORMAT, self)?,
            )
            .await
        };
        write.await.map_err(StoreError::io("write", &path))
    }
}

/// Formats `data` for the first NameNode of a new partition of the cluster whose root partition has the NameNodes
/// `root`. `io` must have a NameNode's certificate from that cluster. Once started, the group waits for
/// [`Op::AddPartition`](boomfs_wire::Op::AddPartition).
///
/// # Errors
/// The root partition is unreachable, or the directory is already formatted, not empty or not writable.
pub async fn bootstrap(io: &Io, data: &Path, root: &[String]) -> Result<ClusterId, ServerError> {
    DataDir::check_new(io, data).await?;
    let mut attempts = 1..ATTEMPTS;
    let mut leader = loop {
        match Leader::find(io, None, root).await {
            Ok(leader) => break leader,
            Err(why) if attempts.next().is_none() => return Err(ServerError::Root(why)),
            Err(_) => io.sleep(PAUSE).await,
        }
    };
    match leader
        .ask(io, ReadOp::Partitions)
        .await
        .map_err(ServerError::Root)?
    {
        Answer::Partitions { own: Some(0), .. } => {}
        _ => {
            let why = format!(
                "{} serves another partition, and partitions do not nest",
                leader.addr
            );
            return Err(ServerError::Root(why));
        }
    }
    let (root, addresses) = (leader.cluster, root.to_vec());
    Settings { root, addresses }.write(io, data).await?;
    format(io, data, leader.defaults).await
}

/// Tells the NameNode in `data` where the root partition is. It follows changes by itself, unless all NameNodes of the
/// root partition move at once.
///
/// # Errors
/// The directory is not writable.
pub async fn set_root_addresses(io: &Io, data: &Path, root: &[String]) -> Result<(), ServerError> {
    let mut settings = Settings::read(io, data).await?.unwrap_or_default();
    if settings.addresses != root {
        settings.addresses = root.to_vec();
        settings.write(io, data).await?;
    }
    Ok(())
}

/// The input `serves_partition`, if the directory has settings for it.
pub(super) async fn first_input(
    io: &Io,
    data: &Path,
    program: &Program,
    cluster: ClusterId,
) -> Result<Option<(RelId, Row)>, ServerError> {
    let Some(settings) = Settings::read(io, data).await? else {
        return Ok(None);
    };
    let mut row = Packer::new();
    row.uint(cluster.0).uint(settings.root.0).open();
    for addr in &settings.addresses {
        row.text(addr.as_bytes());
    }
    row.close();
    let row = row.row().map_err(|e| ServerError::Rules(e.message))?;
    Ok(Some((event(program, "serves_partition", 3)?, row)))
}

/// A connection to the leader of the root partition.
struct Leader {
    addr: String,
    stream: Stream,
    cluster: ClusterId,
    defaults: BootstrapSettings,
}

impl Leader {
    /// Tries each address once, and follows redirects.
    async fn find(
        io: &Io,
        cluster: Option<ClusterId>,
        addresses: &[String],
    ) -> Result<Leader, String> {
        let (mut addresses, mut reasons) = (addresses.to_vec(), Vec::new());
        while let Some(addr) = addresses.get(reasons.len()).cloned() {
            let peer = Peer::Observer { stale: false };
            let handshake = async {
                let stream = io.connect(&addr, role::NAMENODE, CONNECT).await;
                let mut stream = stream.map_err(|e| e.to_string())?;
                let reply = exchange(
                    io,
                    &mut stream,
                    &ToNameNode::Hello { cluster, peer },
                    CONNECT,
                )
                .await?;
                Ok((stream, reply))
            };
            let why = match handshake.await {
                Ok((
                    stream,
                    FromNameNode::Welcome {
                        cluster,
                        block_size,
                        replication,
                        ..
                    },
                )) => {
                    let defaults = BootstrapSettings {
                        replication,
                        block_size,
                    };
                    return Ok(Leader {
                        addr,
                        stream,
                        cluster,
                        defaults,
                    });
                }
                Ok((_, FromNameNode::NotLeader { leader })) => {
                    addresses.extend(leader.filter(|leader| !addresses.contains(leader)));
                    "not the leader".to_owned()
                }
                Ok(_) => "unexpected reply".to_owned(),
                Err(why) => why,
            };
            reasons.push(format!("{addr}: {why}"));
        }
        Err(reasons.join("; "))
    }

    async fn ask(&mut self, io: &Io, op: ReadOp) -> Result<Answer, String> {
        let request = ToNameNode::Read {
            req: 1,
            caller: Caller::default(),
            op,
        };
        let answer = match exchange(io, &mut self.stream, &request, ANSWER).await {
            Ok(FromNameNode::ReadAnswered { result, .. }) => {
                result.map_err(|failure| failure.message)
            }
            Ok(_) => Err("no longer the leader".to_owned()),
            Err(why) => Err(why),
        };
        answer.map_err(|why| format!("{}: {why}", self.addr))
    }
}

async fn exchange(
    io: &Io,
    stream: &mut Stream,
    message: &ToNameNode,
    within: Duration,
) -> Result<FromNameNode, String> {
    let exchange = async {
        write_message(stream, message, &[]).await?;
        read_known_message::<FromNameNode, _>(stream).await
    };
    match io
        .timeout(within, exchange)
        .await
        .map_err(|e| e.to_string())?
    {
        Ok(Some((FromNameNode::Refused { failure }, _))) => Err(failure.message),
        Ok(Some((reply, _))) => Ok(reply),
        Ok(None) => Err("the connection was closed".to_owned()),
        Err(why) => Err(why.to_string()),
    }
}

/// Sends the rules' requests to the root partition, until it is dropped.
pub(super) async fn follow_root(context: Arc<Context>) {
    let (io, uplink) = (&context.io, &context.uplink);
    let (mut leader, mut is_failing) = (None, false);
    loop {
        uplink.wake.notified().await;
        let (cluster, addresses, request) = {
            let mut asked = uplink.asked();
            (asked.0, asked.1.clone(), asked.2.take())
        };
        let Some(request) = request else {
            leader = None;
            continue;
        };
        let sync = async {
            let mut current = match leader.take() {
                Some(current) => current,
                None => Leader::find(io, Some(cluster), &addresses).await?,
            };
            let answer = current.ask(io, request).await?;
            leader = Some(current);
            deliver(&context, answer).await
        };
        let outcome = sync.await;
        match &outcome {
            Err(why) if !is_failing => {
                tracing::warn!("cannot reach the root partition ({why}); retrying")
            }
            Ok(()) if is_failing => tracing::info!("reached the root partition again"),
            _ => {}
        }
        is_failing = outcome.is_err();
    }
}

/// Queues the answer as the event `root_replied`.
async fn deliver(context: &Context, answer: Answer) -> Result<(), String> {
    let (Answer::SharedState(Blob(bytes)), Some((_, replied))) = (answer, context.uplink.events)
    else {
        return Err("unexpected reply".to_owned());
    };
    let row = Row::check(bytes, 2).ok_or("malformed reply")?;
    check_input(&context.events.program, replied, &row).map_err(|e| e.to_string())?;
    let queued = Queued {
        conn: ConnId::SHELL,
        lane: 0,
        payload: Payload::Event(replied, row),
        arrived_ns: now(&context.io).mono_ns,
        room: None,
    };
    // The queue closes only when the NameNode stops.
    let _ = context.queue.put(vec![queued]).await;
    Ok(())
}
