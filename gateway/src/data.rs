//! DataTransfer connections, which read, write and checksum virtual blocks ([`crate::block`]).

pub(crate) mod packet;
mod read;
mod write;

use crate::context::{Context, HANDSHAKE_TIMEOUT};
use crate::exception::Exception;
use crate::peers::Reach;
use crate::proto::data::{
    BaseHeader, ChecksumBlock, ReadBlock, Response, VERSION, WriteBlock, op, status,
};
use crate::reading::Version;
use crate::tokens;
use boomfs_client::BlockReader;
use boomfs_io::{ConnectionSlot, ReadHalf, WriteHalf};
use packet::read_delimited;
use prost::Message;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

/// How long a client may stall a transfer, as in HDFS.
const STALL_TIMEOUT: Duration = Duration::from_secs(480);

#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The connection is unusable.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The client can be told this status and message.
    #[error("{1}")]
    Status(i32, String),
}

impl From<boomfs_client::Error> for Failure {
    fn from(error: boomfs_client::Error) -> Failure {
        Failure::Status(status::ERROR, error.to_string())
    }
}

impl From<Exception> for Failure {
    fn from(error: Exception) -> Failure {
        Failure::Status(status::ERROR, error.message)
    }
}

struct Connection<'a> {
    context: &'a Arc<Context>,
    input: BufReader<ReadHalf>,
    output: WriteHalf,
    /// Keeps the block locations of the last read cached for the next.
    last_read: Option<Arc<BlockReader>>,
}

enum Request {
    Read(Version, ReadBlock),
    Write(Version, WriteBlock),
    Checksum(Version, ChecksumBlock),
    /// A request that accesses no data, with its response.
    Answered(Response),
}

pub(crate) async fn serve(
    context: &Arc<Context>,
    input: BufReader<ReadHalf>,
    output: WriteHalf,
    slot: ConnectionSlot,
) -> io::Result<()> {
    let mut connection = Connection {
        context,
        input,
        output,
        last_read: None,
    };
    let (status, message) = match connection.run(slot).await {
        Ok(()) => return Ok(()),
        Err(Failure::Io(error)) => return Err(error),
        Err(Failure::Status(status, message)) => (status, message),
    };
    tracing::info!("HDFS data transfer failed: {message}");
    connection
        .respond(Response {
            status,
            message: Some(message),
            ..Response::default()
        })
        .await
}

impl Connection<'_> {
    /// Serves requests until one ends the connection. Only a read leaves it open.
    async fn run(&mut self, mut slot: ConnectionSlot) -> Result<(), Failure> {
        let io = &self.context.io;
        let first = slot
            .during(io.timeout(HANDSHAKE_TIMEOUT, self.request()))
            .await?;
        let mut next = first.map_err(io::Error::from)??;
        drop(slot);
        loop {
            match next {
                Request::Read(version, request) => self.read(version, &request).await?,
                Request::Write(version, request) => return self.write(version.ino, &request).await,
                Request::Checksum(version, request) => {
                    return self.checksum(version, &request).await;
                }
                Request::Answered(response) => return Ok(self.respond(response).await?),
            }
            // A client that wants to reuse the connection first reports the result of its read.
            let again = async {
                read_delimited::<Response>(&mut self.input).await?;
                self.request().await
            };
            next = io
                .timeout(STALL_TIMEOUT, again)
                .await
                .map_err(io::Error::from)??;
        }
    }

    /// Reads and authorizes the next request.
    async fn request(&mut self) -> Result<Request, Failure> {
        let (context, input) = (&**self.context, &mut self.input);
        let version = input.read_u16().await?;
        if version != VERSION {
            let why = format!(
                "DataTransfer version {version} is not supported; the gateway speaks {VERSION}"
            );
            return Err(Failure::Status(status::ERROR, why));
        }
        Ok(match input.read_u8().await? {
            op::READ => {
                let read: ReadBlock = read_delimited(input).await?;
                Request::Read(authorize(context, &read.header.base, None).await?, read)
            }
            op::WRITE => {
                let write: WriteBlock = read_delimited(input).await?;
                Request::Write(
                    authorize(context, &write.header.base, Some(write.epoch())).await?,
                    write,
                )
            }
            op::CHECKSUM => {
                let checksum: ChecksumBlock = read_delimited(input).await?;
                Request::Checksum(authorize(context, &checksum.header, None).await?, checksum)
            }
            // A client asks for a copy of its block on the gateway that joins its pipeline. Every gateway has the data.
            op::TRANSFER => {
                read_delimited::<()>(input).await?;
                Request::Answered(Response::default())
            }
            op::STATUS => Request::Answered(Response {
                status: match context.peers.reach.get() {
                    Reach::Connected => status::SUCCESS,
                    _ => status::ERROR,
                },
                message: context.webhdfs_url.get().cloned(),
                ..Response::default()
            }),
            other => {
                let why = format!("DataTransfer operation {other} is not supported");
                return Err(Failure::Status(status::UNSUPPORTED, why));
            }
        })
    }

    async fn respond(&mut self, response: Response) -> io::Result<()> {
        let bytes = response.encode_length_delimited_to_vec();
        self.context
            .io
            .timeout(STALL_TIMEOUT, self.output.write_all(&bytes))
            .await?
    }
}

/// Checks the block token of a read, or of a write under `epoch`. Returns the file.
async fn authorize(
    context: &Context,
    header: &BaseHeader,
    epoch: Option<u64>,
) -> Result<Version, Failure> {
    let foreign = || {
        Failure::Status(
            status::INVALID,
            "the block was not issued by a boomfs gateway".to_owned(),
        )
    };
    let version = header.block.version().ok_or_else(foreign)?;
    if context.own.simple {
        return Ok(version);
    }
    let invalid = || {
        context
            .metrics
            .refused_logins
            .fetch_add(1, Ordering::Relaxed);
        Failure::Status(
            status::BAD_TOKEN,
            "the block token is invalid, expired or revoked".to_owned(),
        )
    };
    let token = header.token.as_ref().ok_or_else(invalid)?;
    let id = tokens::claimed_credential(token, version.ino, epoch, context.now_ms())
        .ok_or_else(invalid)?;
    match context.accounts.credential(id).await {
        Ok(credential) if tokens::is_genuine(token, &credential) => Ok(version),
        Err(error) if error.is_standby() => Err(Failure::Status(status::ERROR, error.message)),
        _ => Err(invalid()),
    }
}
