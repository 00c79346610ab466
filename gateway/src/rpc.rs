//! Hadoop RPC connections. Calls run concurrently, and each is answered when it finishes.

pub(crate) mod digest;
pub(crate) mod frame;
mod handshake;

use crate::accounts::Login;
use crate::context::{Context, HANDSHAKE_TIMEOUT};
use crate::exception::{Exception, class};
use crate::namenode::{self, Call, Links};
use crate::peers::Reach;
use crate::proto::rpc::{CLIENT_PROTOCOL, MethodHeader, PROTOBUF, RequestHeader, call, detail};
use boomfs_io::{ConnectionSlot, ReadHalf, WriteHalf, address};
use bytes::Bytes;
use frame::Fatal;
use futures_util::stream::{FuturesUnordered, StreamExt};
use futures_util::{FutureExt, stream};
use std::io;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

/// The most calls in progress on one connection. Further ones are not read.
const CALLS: usize = 256;
/// The largest request, in bytes.
const REQUEST: usize = 4 << 20;
/// Finished responses are sent together until they have this many bytes, so that the client can start on them.
const WRITE: usize = 32 << 10;
/// A connection is closed after this long without a request.
const IDLE: Duration = Duration::from_secs(3600);
/// The time for a client to accept a response.
const SEND: Duration = Duration::from_secs(480);
/// How long input is discarded after a fatal error, so that a TCP reset does not destroy the error.
const LINGER: Duration = Duration::from_secs(2);
/// How long a call that continues an open file waits for a leader, and the pause between its attempts.
const OUTAGE_NS: u64 = 600_000_000_000;
const RETRY: Duration = Duration::from_secs(1);

struct Connection<'a> {
    context: &'a Context,
    login: Login,
    links: Links,
    /// Stands in for the ID of a client that sends none.
    nonce: u64,
}

pub(crate) async fn serve(
    context: &Context,
    mut input: BufReader<ReadHalf>,
    mut output: WriteHalf,
    peer: &str,
    mut slot: ConnectionSlot,
) -> io::Result<()> {
    let io = &context.io;
    let login = io.timeout(
        HANDSHAKE_TIMEOUT,
        handshake::run(context, &mut input, &mut output, address::split(peer).0),
    );
    let ended = match slot.during(login).await?? {
        Ok(login) => {
            drop(slot);
            let connection = Connection {
                context,
                login,
                links: Links::default(),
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
            context
                .metrics
                .refused_logins
                .fetch_add(1, Ordering::Relaxed);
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
            if let Some(request) = frame::take_buffered(input) {
                return Some((Ok(Some(request)), input));
            }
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
                    while responses.len() < WRITE && let Some(Some(response)) = calls.next().now_or_never() {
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
        if method.protocol != CLIENT_PROTOCOL {
            let why = format!("Unknown protocol: {}", method.protocol);
            let error = Exception::new(class::NO_SUCH_PROTOCOL, why);
            return Ok(frame::response(&header, Err(error)));
        }
        let (context, method) = (self.context, method.method.as_str());
        let (started_ns, call_id) = (context.io.mono_ns(), header.call_id.to_be_bytes());
        let mut is_retry = header.retry_count.is_some_and(|count| count > 0);
        if context.peers.reach.get() == Reach::CutOff {
            let why = "this gateway cannot reach the NameNodes, but another can";
            return Ok(frame::response(
                &header,
                Err(Exception::new(class::STANDBY, why)),
            ));
        }
        loop {
            let result = match context.accounts.user(&self.login).await {
                Ok(user) => {
                    let call = Call {
                        context,
                        user: &user,
                        client: &self.login.address,
                        links: &self.links,
                        identity: [client_id, &call_id, &whole],
                        is_retry,
                    };
                    let result = namenode::dispatch(&call, method, request.clone())?.await;
                    context.count_call(method, started_ns, &result);
                    result
                }
                // A new connection lets the client use another token.
                Err(error) if error.class == class::INVALID_TOKEN => {
                    return Err(Fatal::of_call(&header, error));
                }
                Err(error) => {
                    context
                        .metrics
                        .refused_logins
                        .fetch_add((!error.is_standby()).into(), Ordering::Relaxed);
                    Err(error)
                }
            };
            let waits = result.as_ref().is_err_and(Exception::is_standby)
                && namenode::continues_open_file(method)
                && context.peers.reach.get() != Reach::CutOff
                && context.io.mono_ns() - started_ns < OUTAGE_NS;
            if !waits {
                return Ok(frame::response(&header, result));
            }
            is_retry = true;
            Box::pin(context.io.sleep(RETRY)).await;
        }
    }
}
