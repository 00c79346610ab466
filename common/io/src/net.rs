//! The socket interface of the real and simulated backends.

use crate::meter::Meter;
use crate::tls_socket::TlsSocket;
use crate::trust::{Fingerprint, Principal, fingerprint};
use crate::{real, sim};
use std::fmt::Debug;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsStream;

/// Maximum bytes drained from a peer after the final message.
const UNREAD: u64 = 1 << 20;

/// Waits for connections; dropping it stops listening.
#[derive(Debug)]
pub struct Listener(ListenerInner);

#[derive(Debug)]
enum ListenerInner {
    Real(TcpListener),
    Sim(sim::SimListener),
}

impl Listener {
    pub(crate) fn real(listener: TcpListener) -> Listener {
        Listener(ListenerInner::Real(listener))
    }

    pub(crate) fn sim(listener: sim::SimListener) -> Listener {
        Listener(ListenerInner::Sim(listener))
    }

    /// Where it listens, `host:port`; empty if the system does not know.
    #[must_use]
    pub fn local_addr(&self) -> String {
        match &self.0 {
            ListenerInner::Real(l) => l.local_addr().map(|a| a.to_string()).unwrap_or_default(),
            ListenerInner::Sim(l) => l.local_addr(),
        }
    }

    /// The next connection and its peer address. Retries transient errors such as EMFILE. Cancel-safe.
    ///
    /// # Errors
    /// The listener has failed permanently.
    pub async fn accept(&self) -> io::Result<(Stream, String)> {
        match &self.0 {
            ListenerInner::Real(l) => {
                let (stream, peer) = real::accept(l).await?;
                Ok((Stream::real(stream), peer))
            }
            ListenerInner::Sim(l) => {
                let (stream, peer) = l.accept().await?;
                Ok((Stream::sim(stream), peer))
            }
        }
    }
}

/// The authentication state of a connection's peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAuth {
    /// Authentication is disabled on this side.
    Anybody,
    /// The peer uses plaintext although this side requires TLS.
    InClear,
    /// The peer uses TLS but presented no certificate.
    Stranger,
    /// The peer authenticated as this principal.
    Known(Principal),
}

impl PeerAuth {
    /// The peer's principal, if it authenticated.
    #[must_use]
    pub fn badge(&self) -> Option<&Principal> {
        match self {
            PeerAuth::Known(badge) => Some(badge),
            _ => None,
        }
    }
}

/// A connection: bytes in both directions, in order.
#[derive(Debug)]
pub struct Stream {
    inner: StreamInner,
    met: PeerAuth,
}

#[derive(Debug)]
pub(crate) enum StreamInner {
    Real(TcpStream),
    Tls(Box<TlsStream<TlsSocket>>),
    Sim(sim::SimStream),
    /// The bytes pass through another connection.
    Tunnel(Box<dyn Duplex>),
}

impl Stream {
    pub(crate) fn real(stream: TcpStream) -> Stream {
        Stream::new(StreamInner::Real(stream), PeerAuth::Anybody)
    }

    pub(crate) fn sim(stream: sim::SimStream) -> Stream {
        Stream::new(StreamInner::Sim(stream), PeerAuth::Anybody)
    }

    pub(crate) fn new(inner: StreamInner, met: PeerAuth) -> Stream {
        Stream { inner, met }
    }

    /// Makes a simulated stream keep unflushed bytes, so that a simulation without keys also finds a missing flush.
    pub(crate) fn buffered_like_tls(mut self) -> Stream {
        if let StreamInner::Sim(stream) = &mut self.inner {
            stream.write_half().buffers = true;
        }
        self
    }

    pub(crate) fn into_inner(self) -> StreamInner {
        self.inner
    }

    /// The fingerprint of the CA that issued the peer's certificate.
    #[must_use]
    pub fn authority(&self) -> Option<Fingerprint> {
        let StreamInner::Tls(stream) = &self.inner else {
            return None;
        };
        let (_, session) = stream.get_ref();
        session.peer_certificates()?.last().map(fingerprint)
    }

    /// The peer's authentication state.
    #[must_use]
    pub fn met(&self) -> &PeerAuth {
        &self.met
    }

    /// The next byte, which remains to be read; `None` at the end of the stream.
    ///
    /// # Errors
    /// The connection broke, or uses TLS.
    pub async fn peek(&mut self) -> io::Result<Option<u8>> {
        match &mut self.inner {
            StreamInner::Real(s) => {
                let mut byte = [0];
                Ok((s.peek(&mut byte).await? > 0).then_some(byte[0]))
            }
            StreamInner::Tls(_) | StreamInner::Tunnel(_) => Err(io::ErrorKind::Unsupported.into()),
            StreamInner::Sim(s) => s.read_half().peek().await,
        }
    }

    /// Has the current runtime wait for a plaintext socket, instead of the one that accepted it.
    ///
    /// # Errors
    /// The kernel lacks memory.
    pub fn move_here(mut self) -> io::Result<Stream> {
        if let StreamInner::Real(s) = self.inner {
            self.inner = StreamInner::Real(TcpStream::from_std(s.into_std()?)?);
        }
        Ok(self)
    }

    /// Splits the stream for use by two tasks. The peer sees EOF when the write half is shut down or dropped.
    #[must_use]
    pub fn into_split(self) -> (ReadHalf, WriteHalf) {
        self.into_metered(Meter::default())
    }

    /// Like [`Stream::into_split`], and counts the traffic of the halves in this meter.
    #[must_use]
    pub fn into_metered(self, meter: Meter) -> (ReadHalf, WriteHalf) {
        fn boxed(
            (r, w): (impl Reads + 'static, impl Writes + 'static),
        ) -> (Box<dyn Reads>, Box<dyn Writes>) {
            (Box::new(r), Box::new(w))
        }
        let (reader, writer) = match self.inner {
            StreamInner::Real(s) => boxed(s.into_split()),
            StreamInner::Tls(s) => boxed(tokio::io::split(s)),
            StreamInner::Tunnel(s) => boxed(tokio::io::split(s)),
            StreamInner::Sim(s) => boxed(s.into_split()),
        };
        (
            ReadHalf {
                inner: reader,
                meter: meter.clone(),
            },
            WriteHalf {
                inner: writer,
                meter,
            },
        )
    }

    /// Closes the connection if sent data stays unacknowledged for `limit` (`TCP_USER_TIMEOUT`). Otherwise exponential
    /// retransmission backoff can stall it long after a partition heals. Simulated connections resume immediately, so
    /// this does not affect them.
    pub fn end_when_stuck(&self, limit: Duration) -> io::Result<()> {
        let ms = u32::try_from(limit.as_millis()).unwrap_or(u32::MAX);
        let tcp = match &self.inner {
            StreamInner::Real(s) => s,
            StreamInner::Tls(s) => &s.get_ref().0.tcp,
            StreamInner::Sim(_) | StreamInner::Tunnel(_) => return Ok(()),
        };
        Ok(rustix::net::sockopt::set_tcp_user_timeout(tcp, ms)?)
    }

    /// Sends a final message and closes the connection. Input is drained first, because closing with unread data sends
    /// a reset that may discard the message.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn say_last(mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes).await?;
        self.shutdown().await?;
        let mut rest = self.take(UNREAD);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await?;
        Ok(())
    }

    /// Address of the other side; empty if the system does not know.
    #[must_use]
    pub fn peer_addr(&self) -> String {
        let tcp = match &self.inner {
            StreamInner::Real(s) => s,
            StreamInner::Tls(s) => &s.get_ref().0.tcp,
            StreamInner::Sim(s) => return s.peer_addr(),
            StreamInner::Tunnel(_) => return String::new(),
        };
        tcp.peer_addr().map(|a| a.to_string()).unwrap_or_default()
    }
}

/// The reading half of a [`Stream`].
#[derive(Debug)]
pub struct ReadHalf {
    inner: Box<dyn Reads>,
    meter: Meter,
}

/// The writing half of a [`Stream`].
#[derive(Debug)]
pub struct WriteHalf {
    inner: Box<dyn Writes>,
    meter: Meter,
}

pub(crate) trait Reads: AsyncRead + Debug + Send + Sync + Unpin {}
impl<T: AsyncRead + Debug + Send + Sync + Unpin> Reads for T {}

pub(crate) trait Duplex: Reads + Writes {}
impl<T: Reads + Writes> Duplex for T {}

pub(crate) trait Writes: AsyncWrite + Debug + Send + Sync + Unpin {}
impl<T: AsyncWrite + Debug + Send + Sync + Unpin> Writes for T {}

impl ReadHalf {
    /// The traffic of both halves.
    #[must_use]
    pub fn meter(&self) -> Meter {
        self.meter.clone()
    }
}

impl WriteHalf {
    /// The traffic of both halves.
    #[must_use]
    pub fn meter(&self) -> Meter {
        self.meter.clone()
    }

    fn count(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.meter.add_sent(bytes);
        }
        written
    }
}

impl StreamInner {
    fn reader(&mut self) -> Pin<&mut dyn Reads> {
        Pin::<&mut dyn Reads>::new(match self {
            StreamInner::Real(s) => s,
            StreamInner::Tls(s) => s,
            StreamInner::Tunnel(s) => s,
            StreamInner::Sim(s) => s.read_half(),
        })
    }

    fn writer(&mut self) -> Pin<&mut dyn Writes> {
        Pin::<&mut dyn Writes>::new(match self {
            StreamInner::Real(s) => s,
            StreamInner::Tls(s) => s,
            StreamInner::Tunnel(s) => s,
            StreamInner::Sim(s) => s.write_half(),
        })
    }
}

/// Treats a missing TLS close_notify, as after a crash, as EOF. Messages are length-prefixed, so truncation is still
/// detected.
fn ended(read: Poll<io::Result<()>>) -> Poll<io::Result<()>> {
    match read {
        Poll::Ready(Err(e)) if e.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
        other => other,
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ended(self.get_mut().inner.reader().poll_read(cx, buf))
    }
}

impl AsyncRead for ReadHalf {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = ended(Pin::new(&mut self.inner).poll_read(cx, buf));
        self.meter.add_received(buf.filled().len() - before);
        read
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().inner.writer().poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().inner.writer().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().inner.writer().poll_shutdown(cx)
    }
}

impl AsyncWrite for WriteHalf {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(cx, buf);
        self.count(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write_vectored(cx, bufs);
        self.count(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
