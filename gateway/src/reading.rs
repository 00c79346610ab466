//! Reading one block of a file for a client.
//!
//! Between reading a piece and sending it, the gateway asks the NameNode whether the file was rewritten since the client
//! opened it, and fails the transfer if so. If the block has only left the file, by a truncation or deletion, the client
//! gets the rest of it, because the same request keeps its replicas (`blocks/pins.olg`).
//!
//! The NameNode misses an overwrite that is not committed yet, or that also lengthens the file. The DataNode therefore
//! says when the piece was last overwritten, and the gateway compares that with the time of the client's version.

use crate::context::Context;
use crate::exception::{Exception, Result, class, unexpected};
use crate::peers::Reach;
use boomfs_client::{Answer, Attr, BlockReader, Caller, Chunks, Ino, Op, ReadOp, errno};
use boomfs_wire::BlockId;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::JoinHandle;

/// The bytes fetched at a time.
const PIECE: u64 = 1 << 20;
/// The most pieces that one transfer fetches ahead.
const AHEAD: usize = 4;
/// How often the pin of a block is renewed while its client is slow.
const RENEWAL: Duration = Duration::from_secs(5);
/// The clocks of two machines drift apart by at most one part in so many.
const CLOCK_DRIFT: i64 = 1000;

/// The version of a file that a client has opened.
#[derive(Clone, Copy)]
pub(crate) struct Version {
    pub ino: Ino,
    /// [`Attr::contents`], which appends change too.
    pub contents: u64,
    pub rewrites: u64,
}

impl Version {
    /// The current attributes and version of a file. A NameNode of an earlier release counts no rewrites.
    pub(crate) async fn of(
        context: &Context,
        attr: &Attr,
    ) -> Result<(Attr, Version), boomfs_client::Error> {
        let (ino, blocks) = (attr.ino, Vec::new());
        let (attr, rewrites) = match context
            .reader
            .read(&Caller::CHECKED, ReadOp::PinBlocks { ino, blocks })
            .await
        {
            Ok(Answer::Version { attr, rewrites, .. }) => (attr, rewrites),
            Err(error) if error.errno() != errno::EOPNOTSUPP => return Err(error),
            _ => (attr.clone(), 0),
        };
        let contents = attr.contents;
        Ok((
            attr,
            Version {
                ino,
                contents,
                rewrites,
            },
        ))
    }
}

/// A piece whose version has not been checked yet.
struct Piece {
    data: Result<Chunks>,
    /// How many were read before it.
    number: u64,
}

struct Source {
    context: Arc<Context>,
    version: Version,
    reader: Arc<BlockReader>,
    /// Empty for a hole, and for a range of one piece.
    pins: Vec<BlockId>,
    /// The block no longer belongs to the file, so it cannot change any more.
    is_detached: AtomicBool,
    pieces_read: AtomicU64,
}

impl Source {
    async fn read(&self, range: Range<u64>) -> Piece {
        let data = self
            .reader
            .read(range.clone())
            .await
            .map_err(Exception::from);
        let is_whole = |chunks: &Chunks| chunks.data.len() as u64 == range.end - range.start;
        Piece {
            data: data.and_then(|data| {
                if is_whole(&data) {
                    Ok(data)
                } else {
                    Err(self.changed())
                }
            }),
            number: self.pieces_read.fetch_add(1, Ordering::Relaxed),
        }
    }

    fn changed(&self) -> Exception {
        let why = format!(
            "inode {} was truncated or overwritten while it was being read; open the file again",
            self.version.ino
        );
        Exception::new(class::IO, why)
    }

    /// Fails if the NameNode knows that data that has been read may be of a later version. Otherwise returns the time,
    /// in monotonic ns, after which an overwrite cannot belong to the client's version; `None` if there can be none.
    async fn pin(&self) -> Result<Option<i64>> {
        let (context, opened) = (&self.context, self.version);
        let op = ReadOp::PinBlocks {
            ino: opened.ino,
            blocks: self.pins.clone(),
        };
        let mut reach = context.peers.reach.subscribe();
        let caller = Caller::CHECKED;
        let answer = tokio::select! {
            biased;
            // No file can be rewritten without a leader.
            _ = reach.wait_for(|reach| *reach == Reach::Leaderless) => return Ok(None),
            answer = context.reader.read(&caller, op) => answer,
        };
        let (attr, rewrites, has_block, is_leased, now_ns) = match answer {
            Ok(Answer::Version {
                attr,
                rewrites,
                has_block,
                is_leased,
                now_ns,
            }) => (attr, rewrites, has_block, is_leased, now_ns),
            Ok(_) => return Err(unexpected()),
            Err(error) if matches!(error.errno(), errno::ENOENT | errno::EOPNOTSUPP) => {
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };
        if !has_block && !self.pins.is_empty() && rewrites.checked_sub(1) == Some(opened.rewrites) {
            self.is_detached.store(true, Ordering::Relaxed);
        }
        let is_same = rewrites == opened.rewrites || attr.contents == opened.contents;
        if !is_same && !self.is_detached.load(Ordering::Relaxed) {
            return Err(self.changed());
        }
        let may_have_changed = is_leased || attr.contents != opened.contents;
        let age_ns = now_ns.saturating_sub_unsigned(opened.contents).max(0);
        let opened_ns = context.io.mono_ns().cast_signed() - age_ns;
        Ok((may_have_changed && now_ns > 0).then_some(opened_ns + age_ns / CLOCK_DRIFT))
    }

    /// Has the NameNode count an overwrite, or Java would fetch the locations again and continue in the new data.
    async fn report_overwrite(&self) -> Exception {
        let Version { ino, rewrites, .. } = self.version;
        let op = Op::CountRewrite { ino, rewrites };
        if let Err(error) = self.context.client.command(&Caller::CHECKED, op).await {
            tracing::debug!(%ino, "cannot report an overwrite: {error}");
        }
        self.changed()
    }
}

async fn keep_pinned(source: Weak<Source>, io: boomfs_io::Io) {
    loop {
        io.sleep(RENEWAL).await;
        let Some(source) = source.upgrade() else {
            return;
        };
        // The next piece reports an error.
        let _ = source.pin().await;
    }
}

/// A byte range within one block of a file, which is read piece by piece.
pub(crate) struct Pieces {
    source: Arc<Source>,
    /// The part that has not been requested yet.
    left: Range<u64>,
    ahead: VecDeque<JoinHandle<(Piece, OwnedSemaphorePermit)>>,
    delivered: usize,
    /// The pieces that had been read when the last check began.
    checked: u64,
    /// The result of that check.
    valid_until_ns: Option<i64>,
}

impl Pieces {
    pub(crate) async fn open(
        context: &Arc<Context>,
        version: Version,
        range: Range<u64>,
    ) -> Result<Pieces> {
        let reader = context
            .reader
            .open_blocks(version.ino, version.contents, range.clone())
            .await?;
        context.reader.note_read(version.ino, None);
        let is_long = range.start / PIECE != range.end.saturating_sub(1) / PIECE;
        let source = Arc::new(Source {
            context: Arc::clone(context),
            version,
            pins: if is_long { reader.blocks() } else { Vec::new() },
            reader: Arc::new(reader),
            is_detached: AtomicBool::new(false),
            pieces_read: AtomicU64::new(0),
        });
        if !source.pins.is_empty() {
            boomfs_io::spawn(keep_pinned(Arc::downgrade(&source), context.io.clone()));
        }
        Ok(Pieces {
            source,
            left: range,
            ahead: VecDeque::new(),
            delivered: 0,
            checked: 0,
            valid_until_ns: None,
        })
    }

    pub(crate) fn is_done(&self) -> bool {
        self.left.is_empty() && self.ahead.is_empty()
    }

    /// Ends the renewal of the pin. The file's locations stay cached for as long as the result lives.
    pub(crate) fn finish(self) -> Arc<BlockReader> {
        self.source.reader.close_file();
        Arc::clone(&self.source.reader)
    }

    fn take_range(&mut self) -> Range<u64> {
        let start = self.left.start;
        self.left.start = self.left.end.min((start / PIECE + 1).saturating_mul(PIECE));
        start..self.left.start
    }

    /// The next piece. Readahead grows with the pieces delivered, because a client that seeks abandons its transfer.
    pub(crate) async fn next(&mut self) -> Result<Chunks> {
        let source = Arc::clone(&self.source);
        let first = self.ahead.pop_front().ok_or_else(|| self.take_range());
        while self.ahead.len() < self.delivered.min(AHEAD)
            && !self.left.is_empty()
            && let Ok(permit) = Arc::clone(&source.context.readahead).try_acquire_owned()
        {
            let (source, range) = (Arc::clone(&source), self.take_range());
            let read = async move { (source.read(range).await, permit) };
            self.ahead.push_back(boomfs_io::spawn(read));
        }
        self.delivered += 1;
        let piece = match first {
            Ok(task) => task.await.map_err(std::io::Error::other)?.0,
            Err(range) => source.read(range).await,
        };
        if piece.number >= self.checked {
            self.checked = source.pieces_read.load(Ordering::Relaxed);
            self.valid_until_ns = source.pin().await?;
        }
        let chunks = piece.data?;
        let times = chunks.overwritten_ns.zip(self.valid_until_ns);
        if times.is_some_and(|(overwritten_ns, until_ns)| overwritten_ns > until_ns) {
            return Err(Box::pin(source.report_overwrite()).await);
        }
        let (metrics, bytes) = (&source.context.metrics, chunks.data.len() as u64);
        metrics.read_bytes.fetch_add(bytes, Ordering::Relaxed);
        if chunks.is_short_circuit {
            metrics
                .short_circuit_bytes
                .fetch_add(bytes, Ordering::Relaxed);
        }
        Ok(chunks)
    }
}
