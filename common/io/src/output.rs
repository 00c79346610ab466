//! The writing half of a connection with the bytes that it has not accepted yet.

use crate::net::WriteHalf;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::AsyncWrite;

/// A write in progress. Unlike a future, it can be started on one thread and continued by a task on another.
#[derive(Debug)]
pub struct OutputBuffer {
    writer: WriteHalf,
    bytes: Vec<u8>,
    /// How many of `bytes` the writer has accepted. TLS may hold them until it is flushed.
    written: usize,
}

impl OutputBuffer {
    /// Creates an empty buffer.
    #[must_use]
    pub fn new(writer: WriteHalf) -> OutputBuffer {
        OutputBuffer {
            writer,
            bytes: Vec::new(),
            written: 0,
        }
    }

    /// Whether everything is written and flushed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The number of bytes that the writer has not accepted.
    #[must_use]
    pub fn len(&self) -> usize {
        self.bytes.len() - self.written
    }

    /// Adds bytes to write.
    pub fn push(&mut self, bytes: Vec<u8>) {
        match self.is_empty() {
            true => self.bytes = bytes,
            false => self.bytes.extend(bytes),
        }
    }

    /// Writes and flushes all bytes. After an error, the buffer is not empty.
    pub fn poll_write(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(rest) = self.bytes.get(self.written..).filter(|r| !r.is_empty()) {
            match ready!(Pin::new(&mut self.writer).poll_write(cx, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n => self.written += n,
            }
        }
        ready!(Pin::new(&mut self.writer).poll_flush(cx))?;
        (self.bytes, self.written) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }
}
