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

/// What one listener allows its clients.
#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// Further connections are closed at once, which leaves the process its file descriptors.
    connections: usize,
    /// A connection to which nothing was written for this long is closed. This covers slow handshakes, slow requests,
    /// idle connections and peers that do not read.
    stall: Duration,
    /// Received data keeps a connection open too.
    has_uploads: bool,
}

impl Limits {
    /// The timeout differs from the usual scrape intervals, to avoid racing with a scrape.
    pub(crate) const CONSOLE: Limits = Limits {
        connections: 128,
        stall: Duration::from_secs(25),
        has_uploads: false,
    };
    /// A transfer may pause for as long as in HDFS.
    pub(crate) const FILES: Limits = Limits {
        connections: 4096,
        stall: Duration::from_secs(480),
        has_uploads: true,
    };
}

pub(crate) trait Transport: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Transport for T {}

pub(crate) struct Listener {
    socket: TcpListener,
    tls: Option<Tls>,
    limits: Limits,
    slots: Arc<Semaphore>,
    handshakes: JoinSet<io::Result<(Box<dyn Transport>, SocketAddr)>>,
}

impl Listener {
    pub(crate) fn new(socket: TcpListener, tls: Option<Tls>, limits: Limits) -> Listener {
        Listener {
            socket,
            tls,
            limits,
            slots: Arc::new(Semaphore::new(limits.connections)),
            handshakes: JoinSet::new(),
        }
    }

    fn start_handshake(&mut self, stream: TcpStream, peer: SocketAddr) {
        let Ok(slot) = self.slots.clone().try_acquire_owned() else {
            return tracing::debug!(%peer, "too many HTTP connections");
        };
        let (acceptor, limits) = (self.tls.as_mut().map(Tls::acceptor), self.limits);
        self.handshakes.spawn(async move {
            stream.set_nodelay(true)?;
            let connection = Connection {
                stream,
                deadline: Box::pin(sleep(limits.stall)),
                limits,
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
    limits: Limits,
    _slot: OwnedSemaphorePermit,
}

impl Connection {
    fn note_progress(&mut self) {
        let deadline = Instant::now() + self.limits.stall;
        self.deadline.as_mut().reset(deadline);
    }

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
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_ready() && self.limits.has_uploads {
            self.note_progress();
        }
        read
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
            self.note_progress();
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
