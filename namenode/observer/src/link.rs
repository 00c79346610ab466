//! Carries timely's messages over an authenticated connection to another observer.
//!
//! timely's threads panic when a connection fails. They therefore get a [`Pipe`], which delivers only whole messages and
//! ends like an orderly shutdown.

use boomfs_wire::frame::write_flushed;
use std::io::{self, Cursor, Read, Write};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use timely::communication::allocator::zero_copy::stream::Stream as TimelyStream;
use timely::communication::networking::MessageHeader;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::sync::mpsc;
use tokio::time::timeout;

/// An idle connection carries an empty chunk this often.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
const SILENCE: Duration = Duration::from_secs(10);
const MAX_CHUNK: usize = 1 << 20;
const QUEUED_CHUNKS: usize = 16;
/// A header of six zeros ends timely's stream.
const END: [u8; 48] = [0; 48];

/// timely's end of a connection.
#[derive(Clone)]
pub(crate) struct Pipe {
    incoming: Arc<Mutex<Incoming>>,
    outgoing: mpsc::Sender<Vec<u8>>,
}

struct Incoming {
    /// `None` after the end.
    messages: Option<mpsc::Receiver<Vec<u8>>>,
    unread: Cursor<Vec<u8>>,
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let incoming = &mut *self.incoming.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let length = Read::read(&mut incoming.unread, buffer)?;
            let Some(messages) = incoming.messages.as_mut().filter(|_| length == 0) else {
                return Ok(length);
            };
            let next = messages.blocking_recv();
            incoming.messages.take_if(|_| next.is_none());
            incoming.unread = Cursor::new(next.unwrap_or_else(|| END.to_vec()));
        }
    }
}

impl Write for Pipe {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = bytes.get(..MAX_CHUNK).unwrap_or(bytes);
        // After a failure, the workers are about to be stopped.
        _ = self.outgoing.blocking_send(chunk.to_vec());
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl TimelyStream for Pipe {
    fn try_clone(&self) -> io::Result<Pipe> {
        Ok(self.clone())
    }

    fn set_nonblocking(&self, _: bool) -> io::Result<()> {
        Ok(())
    }

    fn shutdown(&self, _: std::net::Shutdown) -> io::Result<()> {
        Ok(())
    }
}

/// Returns timely's end, and the future that moves the bytes until the connection fails or the future is dropped.
pub(crate) fn open(stream: boomfs_io::Stream) -> (Pipe, impl Future<Output = io::Error>) {
    let (reader, writer) = stream.into_split();
    let ((outgoing, chunks), (deliver, messages)) =
        (mpsc::channel(QUEUED_CHUNKS), mpsc::channel(QUEUED_CHUNKS));
    let incoming = Incoming {
        messages: Some(messages),
        unread: Cursor::default(),
    };
    let pipe = Pipe {
        incoming: Arc::new(Mutex::new(incoming)),
        outgoing,
    };
    let run = async {
        let outcome = tokio::select! {
            outcome = send(chunks, writer) => outcome,
            outcome = receive(reader, deliver) => outcome,
        };
        outcome
            .err()
            .unwrap_or_else(|| io::Error::other("it has stopped its workers"))
    };
    (pipe, run)
}

async fn send(
    mut chunks: mpsc::Receiver<Vec<u8>>,
    mut writer: boomfs_io::WriteHalf,
) -> io::Result<()> {
    while let Some(chunk) = timeout(KEEP_ALIVE, chunks.recv())
        .await
        .unwrap_or(Some(Vec::new()))
    {
        write_flushed(
            &mut writer,
            &[&(chunk.len() as u32).to_be_bytes()[..], &chunk].concat(),
        )
        .await?;
    }
    Ok(())
}

async fn receive(reader: boomfs_io::ReadHalf, deliver: mpsc::Sender<Vec<u8>>) -> io::Result<()> {
    let (clock, meter) = (boomfs_io::Io::real(), reader.meter());
    let (mut reader, mut buffer) = (BufReader::new(reader), Vec::new());
    loop {
        let read = async {
            let length = reader.read_u32().await?;
            let read = (&mut reader)
                .take(length.into())
                .read_to_end(&mut buffer)
                .await?;
            Ok::<_, io::Error>(read == length as usize)
        };
        let is_whole = clock
            .idle_timeout(SILENCE, || meter.received(), read)
            .await
            .map_err(|_| io::Error::other("it does not respond"))?;
        if !is_whole.unwrap_or(false) {
            return Err(io::Error::other("the connection was lost"));
        }
        let mut end = 0;
        while let Some(header) = buffer.get(end..).and_then(MessageHeader::try_read) {
            if header.length == 0 {
                return Ok(());
            }
            end += header.required_bytes();
        }
        if end > 0 {
            let rest = buffer.split_off(end);
            _ = deliver.send(std::mem::replace(&mut buffer, rest)).await;
        }
    }
}
