//! Accepts a bounded number of connections, with or without TLS, and closes those that stall.

use crate::tls::Tls;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep};

/// Further connections are closed at once, which leaves the process its file descriptors.
const MAX_CONNECTIONS: usize = 128;
/// A connection to which nothing was written for this long is closed. This covers slow handshakes, slow requests, idle
/// connections and peers that do not read. It differs from the usual scrape intervals, to avoid racing with a scrape.
const STALL_TIMEOUT: Duration = Duration::from_secs(25);

pub(crate) trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Transport for T {}

pub(crate) struct Listener {
    socket: TcpListener,
    tls: Option<Tls>,
    slots: Arc<Semaphore>,
    handshakes: JoinSet<io::Result<(Box<dyn Transport>, SocketAddr)>>,
}

impl Listener {
    pub fn new(socket: TcpListener, tls: Option<Tls>) -> Listener {
        Listener {
            socket,
            tls,
            slots: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
            handshakes: JoinSet::new(),
        }
    }

    fn start_handshake(&mut self, stream: TcpStream, peer: SocketAddr) {
        let Ok(slot) = self.slots.clone().try_acquire_owned() else {
            return tracing::debug!(%peer, "too many HTTP connections");
        };
        let acceptor = self.tls.as_mut().map(Tls::acceptor);
        self.handshakes.spawn(async move {
            stream.set_nodelay(true)?;
            let connection = Connection {
                stream,
                deadline: Box::pin(sleep(STALL_TIMEOUT)),
                _slot: slot,
            };
            let transport: Box<dyn Transport> = match acceptor {
                Some(acceptor) => Box::new(acceptor.accept(connection).await?),
                None => Box::new(connection),
            };
            Ok((transport, peer))
        });
    }
}

impl axum::serve::Listener for Listener {
    type Io = Box<dyn Transport>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            tokio::select! {
                biased;
                Some(Ok(handshake)) = self.handshakes.join_next() => match handshake {
                    Ok(accepted) => return accepted,
                    Err(error) => tracing::debug!("HTTPS handshake failed: {error}"),
                },
                (stream, peer) = axum::serve::Listener::accept(&mut self.socket) => {
                    self.start_handshake(stream, peer);
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

struct Connection {
    stream: TcpStream,
    deadline: Pin<Box<Sleep>>,
    _slot: OwnedSemaphorePermit,
}

impl Connection {
    fn check_deadline(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        match self.deadline.as_mut().poll(context) {
            Poll::Ready(()) => Err(io::ErrorKind::TimedOut.into()),
            Poll::Pending => Ok(()),
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_deadline(context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_deadline(context)?;
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        if written.is_ready() {
            self.deadline.as_mut().reset(Instant::now() + STALL_TIMEOUT);
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
