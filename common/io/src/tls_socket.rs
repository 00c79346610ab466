//! The socket under a TLS connection. It passes bulk data to the kernel in packets of whole records.
//!
//! With segmentation offload, the kernel moves up to 64 KiB as one packet. Four records are slightly more than that. A
//! full packet also exceeds a traffic shaper's burst of 64 KiB, which then handles each segment separately.

use rustix::net::{SendAncillaryBuffer, SendFlags, sendmsg};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

/// What TLS encrypts for one write: three records.
pub(crate) const WRITE_BYTES: usize = 48 << 10;
/// A smaller write may share its packet with the next one.
const BULK_BYTES: usize = 8 << 10;

#[derive(Debug)]
pub(crate) struct TlsSocket {
    pub tcp: TcpStream,
}

impl AsyncRead for TlsSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_read(cx, buf)
    }
}

impl AsyncWrite for TlsSocket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if bufs.iter().map(|buf| buf.len()).sum::<usize>() < BULK_BYTES {
            return Pin::new(&mut self.tcp).poll_write_vectored(cx, bufs);
        }
        // `MSG_EOR` keeps the kernel from appending later writes to the packet.
        let (tcp, flags) = (&self.tcp, SendFlags::EOR | SendFlags::NOSIGNAL);
        let send = || {
            Ok(sendmsg(
                tcp,
                bufs,
                &mut SendAncillaryBuffer::default(),
                flags,
            )?)
        };
        loop {
            ready!(tcp.poll_write_ready(cx))?;
            match tcp.try_io(Interest::WRITABLE, send) {
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                sent => return Poll::Ready(sent),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}
