//! The two directions of a connection from a client or the previous member of a pipeline.

use super::intake::{MIN_PROGRESS, Request, TRANSFER_TIMEOUT};
use crate::body::Body;
use crate::context::Context;
use crate::metrics::count;
use boomfs_io::{PeerAuth, WriteHalf};
use boomfs_wire::FromDataNode;
use boomfs_wire::frame::{FrameError, write_message};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Must be shorter than the difference between the timeouts of two neighbors in a pipeline.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Requests {
    pub context: Arc<Context>,
    pub met: PeerAuth,
    pub arrived: mpsc::Receiver<Result<Request, FrameError>>,
}

impl Requests {
    /// The next request; `None` on disconnect, after `idle`, or if the peer's certificate or `holder` is revoked.
    pub(crate) async fn next(
        &mut self,
        idle: Duration,
        holder: Option<u64>,
    ) -> Result<Option<Request>, FrameError> {
        let read = tokio::select! {
            biased;
            () = self.context.authorizer.until_revoked(&self.met, holder) => return Ok(None),
            read = self.context.io.timeout(idle, self.arrived.recv()) => read.ok().flatten().transpose(),
        };
        if let Err(e) = &read
            && !matches!(e, FrameError::Io(_) | FrameError::Truncated { .. })
        {
            count(&self.context.metrics.malformed_frames);
        }
        read
    }
}

pub(super) struct Replies {
    pub context: Arc<Context>,
    pub writer: WriteHalf,
    /// The peer has asked for [`FromDataNode::Progress`].
    pub reports_progress: bool,
}

impl Replies {
    pub(crate) async fn send(
        &mut self,
        answer: &FromDataNode,
        body: &[u8],
    ) -> Result<(), FrameError> {
        let is_data = !body.is_empty() && *answer != FromDataNode::Probed;
        let _transfer = is_data.then(|| self.context.network.transfer());
        let meter = self.writer.meter();
        let sending = write_message(&mut self.writer, answer, body);
        let sent =
            self.context
                .io
                .idle_timeout(TRANSFER_TIMEOUT, || meter.sent() / MIN_PROGRESS, sending);
        sent.await.map_err(std::io::Error::from)?
    }

    /// Does the work of a request, and meanwhile tells the peer that its data is moving. The peer cannot see beyond its
    /// own socket. Fails if the body does not arrive.
    pub(crate) async fn during<T>(
        &mut self,
        body: &Body,
        work: impl Future<Output = T>,
    ) -> Result<T, FrameError> {
        let mut work = pin!(async { tokio::join!(biased; work, body.whole()) });
        let mut reported_ns = body.progress_ns();
        loop {
            if let Ok((output, whole)) = self.context.io.timeout(PROGRESS_INTERVAL, &mut work).await
            {
                whole.map_err(std::io::Error::other)?;
                return Ok(output);
            }
            let progress_ns = body.progress_ns();
            if std::mem::replace(&mut reported_ns, progress_ns) != progress_ns
                && self.reports_progress
            {
                self.send(&FromDataNode::Progress, &[]).await?;
            }
        }
    }
}
