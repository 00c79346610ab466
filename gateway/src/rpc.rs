//! Hadoop RPC connections. Calls run concurrently, and each is answered when it finishes.

pub mod digest;
pub mod frame;
mod handshake;

use crate::context::{Context, HANDSHAKE_TIMEOUT};
use crate::exception::{Exception, class};
use crate::namenode::{self, Call};
use crate::proto::rpc::{CLIENT_PROTOCOL, MethodHeader, PROTOBUF, RequestHeader, call, detail};
use boomfs_io::{ConnectionSlot, ReadHalf, WriteHalf, address};
use bytes::Bytes;
use frame::Fatal;
use futures_util::stream::{FuturesUnordered, StreamExt};
use futures_util::{FutureExt, stream};
use handshake::Login;
use std::io;
use std::pin::pin;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

/// The most calls in progress on one connection. Further ones are not read.
const CALLS: usize = 256;
/// The largest request, in bytes.
const REQUEST: usize = 4 << 20;
/// A connection is closed after this long without a request.
const IDLE: Duration = Duration::from_secs(3600);
/// The time for a client to accept a response.
const SEND: Duration = Duration::from_secs(480);
/// How long input is discarded after a fatal error, so that a TCP reset does not destroy the error.
const LINGER: Duration = Duration::from_secs(2);

struct Connection<'a> {
    context: &'a Context,
    login: Login,
    /// The client's IP address.
    client: &'a str,
    /// Stands in for the ID of a client that sends none.
    nonce: u64,
}

pub async fn serve(
    context: &Context,
    mut input: BufReader<ReadHalf>,
    mut output: WriteHalf,
    peer: &str,
    mut slot: ConnectionSlot,
) -> io::Result<()> {
    let io = &context.io;
    let login = io.timeout(
        HANDSHAKE_TIMEOUT,
        handshake::run(context, &mut input, &mut output),
    );
    let ended = match slot.during(login).await?? {
        Ok(login) => {
            drop(slot);
            let connection = Connection {
                context,
                login,
                client: address::split(peer).0,
                nonce: io.random_u64(),
            };
            connection.run(&mut input, &mut output).await
        }
        Err(fatal) => Err(fatal),
    };
    match ended {
        Ok(()) => Ok(()),
        Err(Fatal::Io(error)) => Err(error),
        Err(Fatal::Reply { bytes, why }) => {
            tracing::info!(peer, "HDFS connection refused: {why}");
            let farewell = async {
                output.write_all(&bytes).await?;
                output.shutdown().await?;
                tokio::io::copy(&mut input.take(REQUEST as u64), &mut tokio::io::sink()).await
            };
            io.timeout(LINGER, farewell).await?.map(drop)
        }
    }
}

impl Connection<'_> {
    async fn run(
        &self,
        input: &mut BufReader<ReadHalf>,
        output: &mut WriteHalf,
    ) -> Result<(), Fatal> {
        let io = &self.context.io;
        // A stream keeps a partly read frame while a finished call is answered.
        let mut requests = pin!(stream::unfold(input, |input| async {
            let request = io.timeout(IDLE, frame::read(input, REQUEST)).await;
            Some((request.unwrap_or(Ok(None)), input))
        }));
        let mut calls = FuturesUnordered::new();
        let mut is_reading = true;
        loop {
            tokio::select! {
                biased;
                request = requests.next(), if is_reading && calls.len() < CALLS => match request.transpose()?.flatten() {
                    Some(request) => calls.push(Box::pin(self.answer(request))),
                    None => is_reading = false,
                },
                Some(response) = calls.next() => {
                    let mut responses: Vec<u8> = response?;
                    while let Some(Some(response)) = calls.next().now_or_never() {
                        responses.extend(response?);
                    }
                    io.timeout(SEND, output.write_all(&responses)).await.map_err(io::Error::from)??;
                }
                else => return Ok(()),
            }
        }
    }

    /// The response to one request; empty for a ping.
    async fn answer(&self, mut request: Bytes) -> Result<Vec<u8>, Fatal> {
        let header: RequestHeader = frame::take(&mut request)?;
        if header.call_id == call::PING {
            return Ok(Vec::new());
        }
        if header.call_id < 0 || header.kind != Some(PROTOBUF) {
            return Err(Fatal::malformed(
                detail::INVALID_HEADER,
                "expected a protobuf call with a non-negative ID",
            ));
        }
        let (nonce, whole) = (self.nonce.to_be_bytes(), request.clone());
        let client_id: &[u8] = if header.client_id.is_empty() {
            &nonce
        } else {
            &header.client_id
        };
        let method: MethodHeader = frame::take(&mut request)?;
        let user = match self.login.user(self.context).await {
            Ok(user) => user,
            Err(error) if error.is_standby() => return Ok(frame::response(&header, Err(error))),
            Err(error) => return Err(Fatal::of_call(&header, error)),
        };
        if method.protocol != CLIENT_PROTOCOL {
            let why = format!("Unknown protocol: {}", method.protocol);
            return Ok(frame::response(
                &header,
                Err(Exception::new(class::NO_SUCH_PROTOCOL, why)),
            ));
        }
        let call = Call {
            context: self.context,
            user,
            client: self.client,
            identity: [client_id, &header.call_id.to_be_bytes(), &whole],
            is_retry: header.retry_count.is_some_and(|count| count > 0),
        };
        let result = namenode::dispatch(&call, &method.method, request)?.await;
        if let Err(error) = &result {
            tracing::debug!(method.method, "HDFS call failed: {error}");
        }
        Ok(frame::response(&header, result))
    }
}
