//! DataTransfer connections, which read, write and checksum virtual blocks ([`crate::block`]).

pub mod packet;
mod read;
mod write;

use crate::context::{Context, HANDSHAKE_TIMEOUT};
use crate::proto::data::{
    BaseHeader, ChecksumBlock, ReadBlock, Response, VERSION, WriteBlock, op, status,
};
use crate::tokens;
use boomfs_client::{FileReader, Ino};
use boomfs_io::{ConnectionSlot, ReadHalf, WriteHalf};
use packet::read_delimited;
use prost::Message;
use std::io;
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

struct Connection<'a> {
    context: &'a Context,
    input: BufReader<ReadHalf>,
    output: WriteHalf,
    /// The file that was read last. Its cached block locations serve the next read.
    reader: Option<FileReader>,
}

enum Request {
    Read(ReadBlock),
    Write(WriteBlock),
    Checksum(ChecksumBlock),
}

pub async fn serve(
    context: &Context,
    input: BufReader<ReadHalf>,
    output: WriteHalf,
    slot: ConnectionSlot,
) -> io::Result<()> {
    let mut connection = Connection {
        context,
        input,
        output,
        reader: None,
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
                (ino, Request::Read(request)) => self.read(ino, &request).await?,
                (ino, Request::Write(request)) => return self.write(ino, &request).await,
                (ino, Request::Checksum(request)) => return self.checksum(ino, &request).await,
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
    async fn request(&mut self) -> Result<(Ino, Request), Failure> {
        let input = &mut self.input;
        let version = input.read_u16().await?;
        if version != VERSION {
            let why = format!(
                "DataTransfer version {version} is not supported; the gateway speaks {VERSION}"
            );
            return Err(Failure::Status(status::ERROR, why));
        }
        let request = match input.read_u8().await? {
            op::READ => Request::Read(read_delimited(input).await?),
            op::WRITE => Request::Write(read_delimited(input).await?),
            op::CHECKSUM => Request::Checksum(read_delimited(input).await?),
            other => {
                return Err(Failure::Status(
                    status::UNSUPPORTED,
                    format!("DataTransfer operation {other} is not supported"),
                ));
            }
        };
        let (header, epoch) = match &request {
            Request::Read(read) => (&read.header.base, None),
            Request::Write(write) => (&write.header.base, Some(write.epoch())),
            Request::Checksum(checksum) => (&checksum.header, None),
        };
        Ok((authorize(self.context, header, epoch).await?, request))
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
) -> Result<Ino, Failure> {
    let foreign = || {
        Failure::Status(
            status::INVALID,
            "the block was not issued by a boomfs gateway".to_owned(),
        )
    };
    let ino = header.block.ino().ok_or_else(foreign)?;
    if context.own.simple {
        return Ok(ino);
    }
    let invalid = || {
        Failure::Status(
            status::BAD_TOKEN,
            "the block token is invalid, expired or revoked".to_owned(),
        )
    };
    let token = header.token.as_ref().ok_or_else(invalid)?;
    let id = tokens::claimed_credential(token, ino, epoch, context.now_ms()).ok_or_else(invalid)?;
    match context.accounts.credential(id).await {
        Ok(credential) if tokens::is_genuine(token, &credential) => Ok(ino),
        Err(error) if error.is_standby() => Err(Failure::Status(status::ERROR, error.message)),
        _ => Err(invalid()),
    }
}
