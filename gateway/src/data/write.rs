//! Writing a block. The first gateway of a pipeline receives the data, and acknowledges for all of them.
//!
//! `hflush` has no mark on the wire: the client just waits for its acknowledgments. Packets are therefore committed in
//! groups, while later ones are being received. While a commit waits for a leader, heartbeats keep the client waiting.

use super::packet::Packet;
use super::{Connection, Failure, STALL_TIMEOUT};
use crate::context::Context;
use crate::peers::Reach;
use crate::proto::data::{
    Ack, CLOSE_RECOVERY, HEARTBEAT, PacketHeader, Response, WriteBlock, status,
};
use crate::writers::WriteGuard;
use boomfs_client::{FileWriter, Ino};
use boomfs_io::{ReadHalf, WriteHalf};
use prost::Message;
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::sync::{SemaphorePermit, mpsc};

/// The most unacknowledged packets of one write.
const WINDOW: usize = 256;
/// How often a waiting client gets a heartbeat. It gives up after a minute without any.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
/// A commit fails after so many intervals in which the cluster had a leader.
const STALLED_INTERVALS: u32 = 9;

impl WriteBlock {
    /// A client that recovers a pipeline names the new epoch beside the block's old one.
    pub(crate) fn epoch(&self) -> u64 {
        self.new_generation.max(self.header.base.block.generation)
    }
}

/// A packet that is buffered in the writer, or the reason why receiving stopped.
type Received<'a> = Result<(PacketHeader, SemaphorePermit<'a>), Failure>;

impl Connection<'_> {
    pub(super) async fn write(&mut self, ino: Ino, request: &WriteBlock) -> Result<(), Failure> {
        let context = self.context;
        if !request.checksum.is_supported() {
            return Err(Failure::Status(
                status::UNSUPPORTED,
                "the checksum must be CRC32, CRC32C or NULL".to_owned(),
            ));
        }
        let success = Response {
            first_bad_link: Some(String::new()),
            ..Response::default()
        };
        if request.stage == CLOSE_RECOVERY {
            return Ok(self.respond(success).await?);
        }
        let stale = || {
            Failure::Status(
                status::ERROR,
                "a later pipeline is writing the file".to_owned(),
            )
        };
        let mut guard = context
            .writers
            .acquire(ino, request.epoch())
            .await
            .ok_or_else(stale)?;
        let writer = context.client.open_stream(ino, request.epoch()).await?;
        let written = async {
            self.respond(success).await?;
            let (sender, received) = mpsc::channel(WINDOW);
            let receiver = Receiver {
                context,
                writer: &writer,
                request,
                has_written: false,
                is_idle: true,
            };
            let receiving = receiver.run(&mut self.input, &mut guard, sender);
            let nodes = 1 + request.targets.len();
            tokio::join!(
                receiving,
                acknowledge(context, &mut self.output, &writer, nodes, received)
            )
            .1
        };
        let written = written.await;
        // After a failure the client sends all unacknowledged data again, so an error here loses nothing.
        let _ = writer.close().await;
        Ok(written?)
    }
}

struct Receiver<'a, 'b> {
    context: &'a Context,
    writer: &'b FileWriter,
    request: &'b WriteBlock,
    has_written: bool,
    /// The client has sent only heartbeats.
    is_idle: bool,
}

impl<'a> Receiver<'a, '_> {
    /// Buffers packets until the last one or an error.
    async fn run(
        mut self,
        input: &mut BufReader<ReadHalf>,
        guard: &mut WriteGuard<'_>,
        sender: mpsc::Sender<Received<'a>>,
    ) {
        loop {
            let (context, is_idle) = (self.context, self.is_idle);
            let receive = async {
                let packet = context.io.timeout(STALL_TIMEOUT, Packet::read(input)).await;
                self.buffer(packet.map_err(io::Error::from)??).await
            };
            let received = tokio::select! {
                biased;
                () = guard.superseded.closed() => return,
                () = sender.closed() => return,
                // Java gives up after five recoveries without a write in between, unless they were announced. The
                // announcement makes it pause for seconds, so a busy client gets none.
                () = context.stopping(), if is_idle => {
                    Err(Failure::Status(status::RESTARTING, "the gateway is stopping".to_owned()))
                }
                received = receive => received,
            };
            let continues = received.as_ref().is_ok_and(|(header, _)| !header.last);
            if sender.send(received).await.is_err() || !continues {
                return;
            }
        }
    }

    async fn buffer(&mut self, packet: Packet) -> Received<'a> {
        if !packet.is_intact(&self.request.checksum) {
            return Err(Failure::Status(
                status::BAD_CHECKSUM,
                "a packet's checksums do not match its data".to_owned(),
            ));
        }
        let Packet { header, data, .. } = packet;
        let permit = self
            .context
            .writers
            .buffered
            .acquire_many(data.len() as u32)
            .await;
        let permit = permit.map_err(io::Error::other)?;
        if header.seqno == HEARTBEAT {
            return Ok((header, permit));
        }
        self.is_idle = false;
        let size = self.writer.size().await?;
        let offset = self
            .request
            .header
            .base
            .block
            .id
            .saturating_add(header.offset.cast_unsigned());
        // Clients repeat the last partial chunk after `hflush`, and all unacknowledged data after a failure.
        let Some(repeated) = size.checked_sub(offset) else {
            let why =
                format!("a packet starts at offset {offset}, but the file has only {size} bytes");
            return Err(Failure::Status(status::INVALID, why));
        };
        if repeated < data.len() as u64 {
            self.writer
                .write_at(size, data.slice(repeated as usize..))
                .await?;
            let written = &self.context.metrics.written_bytes;
            written.fetch_add(data.len() as u64 - repeated, Ordering::Relaxed);
            self.has_written = true;
        } else if header.sync == Some(true) && !self.has_written && size > 0 {
            // An earlier pipeline wrote the data. A writer syncs only blocks that it has changed.
            let last = self.writer.read_at(size - 1, 1).await?;
            self.writer.write_at(size - 1, last).await?;
            self.has_written = true;
        }
        Ok((header, permit))
    }
}

/// Commits the packets that have arrived and acknowledges them, until the last one or an error.
async fn acknowledge(
    context: &Context,
    output: &mut WriteHalf,
    writer: &FileWriter,
    nodes: usize,
    mut received: mpsc::Receiver<Received<'_>>,
) -> io::Result<()> {
    let ack = |seqno, first| {
        let mut replies = vec![status::SUCCESS; nodes];
        replies.splice(..1, [first]);
        Ack { seqno, replies }.encode_length_delimited_to_vec()
    };
    let (io, mut group) = (&context.io, Vec::new());
    while received.recv_many(&mut group, WINDOW).await > 0 {
        let mut committing = pin!(commit(writer, std::mem::take(&mut group)));
        let mut stalled = 0;
        let committed = loop {
            if let Ok(committed) = io.timeout(HEARTBEAT_INTERVAL, &mut committing).await {
                break committed;
            }
            let reach = context.peers.reach.get();
            stalled += u32::from(reach == Reach::Connected);
            if reach == Reach::CutOff || stalled == STALLED_INTERVALS {
                let why = "the gateway cannot reach the leader or the DataNodes";
                break Err(Failure::Status(status::ERROR, why.to_owned()));
            }
            io.timeout(
                STALL_TIMEOUT,
                output.write_all(&ack(HEARTBEAT, status::SUCCESS)),
            )
            .await??;
        };
        let (acks, failure) = match committed {
            Ok(seqnos) => (
                seqnos
                    .into_iter()
                    .flat_map(|seqno| ack(seqno, status::SUCCESS))
                    .collect(),
                None,
            ),
            Err(Failure::Io(error)) => return Err(error),
            Err(Failure::Status(status, why)) => (ack(HEARTBEAT - 1, status), Some(why)),
        };
        io.timeout(STALL_TIMEOUT, output.write_all(&acks)).await??;
        if let Some(why) = failure {
            // The protocol has no place for the message.
            if !context.is_stopping.get() {
                tracing::warn!(ino = %writer.ino(), "write for an HDFS client failed: {why}");
            }
            break;
        }
    }
    Ok(())
}

/// Returns the sequence numbers to acknowledge.
async fn commit(writer: &FileWriter, group: Vec<Received<'_>>) -> Result<Vec<i64>, Failure> {
    let group: Vec<_> = group.into_iter().collect::<Result<_, _>>()?;
    let headers = || group.iter().map(|(header, _)| header);
    if headers().any(|header| header.sync == Some(true)) {
        writer.fsync().await?;
    }
    match headers().any(|header| header.last) {
        true => writer.close().await?,
        false => writer.flush().await?,
    }
    Ok(headers().map(|header| header.seqno).collect())
}
