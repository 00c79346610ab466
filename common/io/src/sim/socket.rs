//! The listeners and streams of a simulated node.

use super::net::{Conn, End, Listening, Pipe, Side};
use super::{Node, STREAM_BUFFER, State};
use crate::shortage::RETRY_PAUSE;
use bytes::{Buf, Bytes};
use rand::RngExt;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep};

/// Connections that wait for accept before others are refused.
const BACKLOG: usize = 128;

impl State {
    /// A port on which the node is not listening.
    fn free_port(&mut self, name: &Arc<str>) -> u16 {
        loop {
            let node = self.node(name);
            let port = node.next_port;
            node.next_port = port.checked_add(1).unwrap_or(40_000);
            if !self.net.listeners.contains_key(&(name.clone(), port)) {
                return port;
            }
        }
    }
}

fn bad_addr(addr: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidInput,
        format!("{addr:?} is not of the form host:port"),
    )
}

impl Node {
    /// Node and port that an address means to this node.
    fn resolve(&self, addr: &str) -> io::Result<(Arc<str>, u16)> {
        let (host, port) = addr.rsplit_once(':').ok_or_else(|| bad_addr(addr))?;
        let port = port.parse().map_err(|_| bad_addr(addr))?;
        let own = matches!(host, "127.0.0.1" | "localhost" | "0.0.0.0");
        Ok((if own { self.name.clone() } else { host.into() }, port))
    }

    pub(crate) async fn listen(&self, addr: &str) -> io::Result<SimListener> {
        let (name, port) = self.resolve(addr)?;
        if name != self.name {
            let why = format!("cannot listen on {addr}: this node is {}", self.name);
            return Err(io::Error::new(io::ErrorKind::AddrNotAvailable, why));
        }
        self.act(|state| {
            self.socket_call(state, "listen")?;
            let port = if port == 0 {
                state.free_port(&self.name)
            } else {
                port
            };
            let key = (self.name.clone(), port);
            if state.net.listeners.contains_key(&key) {
                let why = format!("cannot listen on {addr}: address in use");
                return Err(io::Error::new(io::ErrorKind::AddrInUse, why));
            }
            let id = state.net.id();
            state.net.listeners.insert(
                key,
                Listening {
                    id,
                    backlog: VecDeque::new(),
                    waiting: Vec::new(),
                },
            );
            state.note(&self.name, format_args!("listen {port}"));
            Ok(SimListener {
                node: self.clone(),
                port,
                id,
            })
        })
        .await
    }

    pub(crate) async fn connect(&self, addr: &str) -> io::Result<SimStream> {
        let (to, port) = self.resolve(addr)?;
        self.act(|state| self.socket_call(state, "connect")).await?;
        loop {
            self.wait_for(&to).await;
            self.latency().await;
            if self.act(|state| state.net.reachable(&self.name, &to)).await {
                break;
            }
        }
        let (stream, waiting) = self.act(|state| self.call(state, &to, port)).await;
        waiting.into_iter().for_each(Waker::wake);
        // The reply has latency too, even if it is a refusal.
        self.latency().await;
        stream.ok_or_else(|| io::Error::new(io::ErrorKind::ConnectionRefused, "connection refused"))
    }

    /// Waits until no partition is between this node and another.
    async fn wait_for(&self, other: &str) {
        loop {
            let changed = self.shared.changed.notified();
            if self
                .act(|state| state.net.reachable(&self.name, other))
                .await
            {
                return;
            }
            changed.await;
        }
    }

    /// Puts a connection into a listener's backlog.
    fn call(&self, state: &mut State, to: &Arc<str>, port: u16) -> (Option<SimStream>, Vec<Waker>) {
        let key = (to.clone(), port);
        let listening = state.net.listeners.get(&key);
        let pair = (self.name.to_string(), to.to_string());
        if state.net.refusals.contains(&pair)
            || listening.is_none_or(|l| l.backlog.len() >= BACKLOG)
        {
            state.note(&self.name, format_args!("connect {to}:{port} refused"));
            return (None, Vec::new());
        }
        let own_port = state.free_port(&self.name);
        let end = |node: &Arc<str>, port: u16| End {
            node: node.clone(),
            addr: format!("{node}:{port}"),
            halves: 2,
            sent: Pipe::default(),
        };
        let id = state.net.id();
        let conn = Conn {
            caller: end(&self.name, own_port),
            callee: end(to, port),
            reset: false,
        };
        let (own_addr, addr) = (conn.caller.addr.clone(), conn.callee.addr.clone());
        state.net.conns.insert(id, conn);
        state.note(
            &self.name,
            format_args!("connect {own_addr} to {addr} as {id}"),
        );
        let mut waiting = Vec::new();
        if let Some(listening) = state.net.listeners.get_mut(&key) {
            listening.backlog.push_back((id, own_addr));
            waiting = std::mem::take(&mut listening.waiting);
        }
        (
            Some(SimStream::new(self.clone(), id, Side::Caller, addr)),
            waiting,
        )
    }
}

/// Waits for connections on a simulated node.
#[derive(Debug)]
pub(crate) struct SimListener {
    node: Node,
    port: u16,
    id: u64,
}

impl SimListener {
    pub(crate) fn local_addr(&self) -> String {
        format!("{}:{}", self.node.name, self.port)
    }

    fn key(&self) -> (Arc<str>, u16) {
        (self.node.name.clone(), self.port)
    }

    pub(crate) async fn accept(&self) -> io::Result<(SimStream, String)> {
        loop {
            match self.try_accept().await {
                // The connection stays in the backlog, as with a real listener.
                Err(_) => self.node.sleep(RETRY_PAUSE).await,
                accepted => return accepted,
            }
        }
    }

    async fn try_accept(&self) -> io::Result<(SimStream, String)> {
        poll_fn(|cx| {
            let accepted = self.node.poll_with(cx, |state| {
                if let Err(e) = self.node.socket_call(state, "accept") {
                    return Some(Err(e));
                }
                let listening = state.net.listeners.get_mut(&self.key())?;
                let Some((id, peer)) = listening.backlog.pop_front() else {
                    if !listening.waiting.iter().any(|w| w.will_wake(cx.waker())) {
                        listening.waiting.push(cx.waker().clone());
                    }
                    return None;
                };
                state.note(&self.node.name, format_args!("accept {peer} as {id}"));
                let stream = SimStream::new(self.node.clone(), id, Side::Callee, peer.clone());
                Some(Ok((stream, peer)))
            });
            match accepted.flatten() {
                Some(accepted) => Poll::Ready(accepted),
                None => Poll::Pending,
            }
        })
        .await
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        let listening = self.node.with(|state| {
            let mine = state
                .net
                .listeners
                .get(&self.key())
                .is_some_and(|l| l.id == self.id);
            if mine {
                state.net.listeners.remove(&self.key())
            } else {
                None
            }
        });
        // Closes the connections that were not accepted. This locks the world again.
        for (id, peer) in listening.flatten().into_iter().flat_map(|l| l.backlog) {
            drop(SimStream::new(self.node.clone(), id, Side::Callee, peer));
        }
    }
}

/// One side of a connection in a simulated network.
#[derive(Debug)]
pub(crate) struct SimStream {
    read: SimRead,
    write: SimWrite,
    peer: String,
}

impl SimStream {
    fn new(node: Node, conn: u64, side: Side, peer: String) -> SimStream {
        let link = Link { node, conn, side };
        let read = SimRead {
            link: link.clone(),
            timer: None,
            peeked: None,
        };
        SimStream {
            read,
            write: SimWrite {
                link,
                unflushed: Bytes::new(),
                buffers: false,
            },
            peer,
        }
    }

    pub(crate) fn into_split(self) -> (SimRead, SimWrite) {
        (self.read, self.write)
    }

    pub(crate) fn read_half(&mut self) -> &mut SimRead {
        &mut self.read
    }

    pub(crate) fn write_half(&mut self) -> &mut SimWrite {
        &mut self.write
    }

    pub(crate) fn peer_addr(&self) -> String {
        self.peer.clone()
    }
}

/// A stream half's reference to its connection.
#[derive(Clone)]
struct Link {
    node: Node,
    conn: u64,
    side: Side,
}

impl fmt::Debug for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} of connection {} at {:?}",
            self.side, self.conn, self.node
        )
    }
}

impl Link {
    /// Closes one half. The connection is removed with its last half.
    fn close(&self, writer: bool) {
        let mut wakers = Vec::new();
        {
            let mut state = self.node.shared.lock();
            if writer {
                self.end(&mut state, &mut wakers);
            }
            let Some(conn) = state.net.conns.get_mut(&self.conn) else {
                return;
            };
            let end = conn.end(self.side);
            end.halves = end.halves.saturating_sub(1);
            if end.halves == 0 {
                // Wake the peer's writer so that it fails.
                wakers.extend(conn.end(self.side.other()).sent.writer.take());
            }
            if conn.caller.halves == 0 && conn.callee.halves == 0 {
                state.net.conns.remove(&self.conn);
            }
        }
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Shuts down this side's sending direction.
    fn end(&self, state: &mut State, wakers: &mut Vec<Waker>) {
        let latency = state.net.latency(&mut state.rng);
        let Some(conn) = state.net.conns.get_mut(&self.conn) else {
            return;
        };
        let pipe = &mut conn.end(self.side).sent;
        if pipe.end.is_none() {
            pipe.end = Some(pipe.arrival(latency));
            wakers.extend(pipe.reader.take());
            state.note(&self.node.name, format_args!("end {}", self.conn));
        }
    }
}

fn broken(kind: io::ErrorKind, why: &'static str) -> io::Error {
    io::Error::new(kind, why)
}

fn reset() -> io::Error {
    broken(io::ErrorKind::ConnectionReset, "connection reset by peer")
}

#[derive(Debug)]
pub(crate) struct SimRead {
    link: Link,
    timer: Option<Pin<Box<Sleep>>>,
    peeked: Option<u8>,
}

enum Found {
    Done(io::Result<()>),
    Arrives(Instant),
    Nothing,
}

impl SimRead {
    pub(crate) async fn peek(&mut self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        let length = tokio::io::AsyncReadExt::read(self, &mut byte).await?;
        self.peeked = (length > 0).then_some(byte[0]);
        Ok(self.peeked)
    }

    fn look(
        &self,
        state: &mut State,
        cx: &Context<'_>,
        buf: &mut ReadBuf<'_>,
        wakers: &mut Vec<Waker>,
    ) -> Found {
        if let Err(e) = self.link.node.socket_call(state, "receive") {
            return Found::Done(Err(e));
        }
        let passes = state.net.passes(self.link.conn, self.link.side.other());
        let Some(conn) = state.net.conns.get_mut(&self.link.conn) else {
            return Found::Done(Err(reset()));
        };
        if conn.reset && passes {
            return Found::Done(Err(reset()));
        }
        let pipe = &mut conn.end(self.link.side.other()).sent;
        if passes {
            let now = Instant::now();
            if let Some((at, bytes)) = pipe.segments.front_mut() {
                if *at <= now {
                    let n = bytes.len().min(buf.remaining());
                    buf.put_slice(&bytes.split_to(n));
                    if !bytes.has_remaining() {
                        pipe.segments.pop_front();
                    }
                    pipe.buffered = pipe.buffered.saturating_sub(n);
                    wakers.extend(pipe.writer.take());
                    let Link { node, conn, .. } = &self.link;
                    state.note(&node.name, format_args!("receive {conn} {n} bytes"));
                    return Found::Done(Ok(()));
                }
                pipe.reader = Some(cx.waker().clone());
                return Found::Arrives(*at);
            }
            if let Some(at) = pipe.end {
                if at <= now {
                    return Found::Done(Ok(()));
                }
                pipe.reader = Some(cx.waker().clone());
                return Found::Arrives(at);
            }
        }
        pipe.reader = Some(cx.waker().clone());
        Found::Nothing
    }
}

impl AsyncRead for SimRead {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if buf.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        if let Some(byte) = this.peeked.take() {
            buf.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        loop {
            let mut wakers = Vec::new();
            let found = this
                .link
                .node
                .poll_with(cx, |state| this.look(state, cx, buf, &mut wakers));
            wakers.into_iter().for_each(Waker::wake);
            match found {
                Some(Found::Done(result)) => {
                    this.timer = None;
                    return Poll::Ready(result);
                }
                Some(Found::Arrives(at)) => {
                    let timer = this
                        .timer
                        .get_or_insert_with(|| Box::pin(tokio::time::sleep_until(at)));
                    if timer.deadline() != at {
                        timer.as_mut().reset(at);
                    }
                    if timer.as_mut().poll(cx).is_pending() {
                        return Poll::Pending;
                    }
                    this.timer = None;
                }
                Some(Found::Nothing) | None => return Poll::Pending,
            }
        }
    }
}

impl Drop for SimRead {
    fn drop(&mut self) {
        self.link.close(false);
    }
}

#[derive(Debug)]
pub(crate) struct SimWrite {
    link: Link,
    /// Whether a write accepts more than the socket takes, as TLS does.
    pub(crate) buffers: bool,
    unflushed: Bytes,
}

impl SimWrite {
    fn poll_send(&self, cx: &Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let mut wakers = Vec::new();
        let put = self
            .link
            .node
            .poll_with(cx, |state| self.put(state, cx, buf, &mut wakers));
        wakers.into_iter().for_each(Waker::wake);
        put.unwrap_or(Poll::Pending)
    }

    /// Passes bytes to the socket.
    fn put(
        &self,
        state: &mut State,
        cx: &Context<'_>,
        buf: &[u8],
        wakers: &mut Vec<Waker>,
    ) -> Poll<io::Result<usize>> {
        let link = &self.link;
        link.node.socket_call(state, "send")?;
        let passes =
            state.net.passes(link.conn, Side::Caller) && state.net.passes(link.conn, Side::Callee);
        let (latency, now) = (state.net.latency_ms, state.now());
        let Some(conn) = state.net.conns.get_mut(&link.conn) else {
            return Poll::Ready(Err(reset()));
        };
        if conn.reset && passes {
            return Poll::Ready(Err(reset()));
        }
        if conn.end(link.side.other()).halves == 0 && passes {
            return Poll::Ready(Err(broken(
                io::ErrorKind::BrokenPipe,
                "the peer closed the connection",
            )));
        }
        let to = conn.end(link.side.other()).node.clone();
        let window = [&link.node.name, &to]
            .into_iter()
            .filter_map(|name| state.nodes.get(name))
            .fold(STREAM_BUFFER, |window, node| {
                window.min(node.interface.window())
            });
        let pipe = &mut conn.end(link.side).sent;
        if pipe.end.is_some() {
            return Poll::Ready(Err(broken(
                io::ErrorKind::BrokenPipe,
                "the connection is shut down for writing",
            )));
        }
        let n = buf.len().min(window.saturating_sub(pipe.buffered));
        if n == 0 && !buf.is_empty() {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let part = buf.get(..n).unwrap_or_default();
        let mut queue = |name: &str, is_outgoing| {
            let node = state.nodes.get_mut(name).filter(|_| to != link.node.name);
            node.map_or(Duration::ZERO, |node| {
                node.interface.queue(now, n, is_outgoing)
            })
        };
        let queued = queue(&link.node.name, true).max(queue(&to, false));
        let wait = queued + Duration::from_millis(state.rng.random_range(latency.0..=latency.1));
        let at = pipe.arrival(wait);
        pipe.segments.push_back((at, Bytes::copy_from_slice(part)));
        pipe.buffered += n;
        wakers.extend(pipe.reader.take());
        state.note(
            &link.node.name,
            format_args!(
                "send {} to {to} {n} bytes {:08x} takes {wait:?}",
                link.conn,
                crc32c::crc32c(part)
            ),
        );
        Poll::Ready(Ok(n))
    }
}

impl AsyncWrite for SimWrite {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if buf.is_empty() {
            return Poll::Ready(Ok(0));
        }
        ready!(self.as_mut().poll_flush(cx))?;
        let sent = ready!(self.poll_send(cx, buf))?;
        if self.buffers {
            let kept = buf.get(sent..buf.len().min(sent + STREAM_BUFFER));
            self.unflushed = Bytes::copy_from_slice(kept.unwrap_or_default());
        }
        Poll::Ready(Ok(sent + self.unflushed.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unflushed.is_empty() {
            let sent = ready!(self.poll_send(cx, &self.unflushed))?;
            self.unflushed.advance(sent);
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        let mut wakers = Vec::new();
        self.link
            .node
            .with(|state| self.link.end(state, &mut wakers));
        wakers.into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }
}

impl Drop for SimWrite {
    fn drop(&mut self) {
        self.link.close(true);
    }
}
