//! A load generator that pipelines requests over a NameNode's socket.
#![allow(clippy::disallowed_methods, reason = "benches measure a real machine")]

use anyhow::{Context, Result, bail};
use boomfs_io::{Io, ReadHalf, WriteHalf};
use boomfs_wire::{
    Answer, At, Caller, FromNameNode, Ino, Kind, Op, Peer, ReadOp, ToNameNode, encode_message,
    read_message,
};
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::io::{AsyncWriteExt, BufReader};

/// A session with a NameNode.
pub struct Load {
    read: BufReader<ReadHalf>,
    write: WriteHalf,
    seq: u64,
    req: u64,
    acked: u64,
    renewed: Instant,
}

const RENEWAL: Duration = Duration::from_secs(3);

/// A request.
#[derive(Clone)]
pub enum Operation {
    /// A change.
    Command(Op),
    /// A read request.
    Read(ReadOp),
}

impl Load {
    /// Opens a session.
    pub async fn connect(io: &Io, addr: &str) -> Result<Load> {
        let stream = io.connect(addr, "namenode", Duration::from_secs(5)).await?;
        let (read, write) = stream.into_split();
        let mut load = Load {
            read: BufReader::with_capacity(1 << 20, read),
            write,
            seq: 0,
            req: 0,
            acked: 0,
            renewed: Instant::now(),
        };
        let peer = Peer::Client {
            session: None,
            nonce: std::process::id().into(),
            name: "bench".to_string(),
        };
        load.send(&[ToNameNode::Hello {
            cluster: None,
            peer,
        }])
        .await?;
        match load.receive().await? {
            FromNameNode::Welcome { .. } => Ok(load),
            other => bail!("handshake failed: {other:?}"),
        }
    }

    async fn send(&mut self, messages: &[ToNameNode]) -> Result<()> {
        let mut bytes = Vec::new();
        for m in messages {
            bytes.extend(encode_message(m, 0)?);
        }
        self.write.write_all(&bytes).await?;
        self.write.flush().await?;
        Ok(())
    }

    async fn receive(&mut self) -> Result<FromNameNode> {
        let (message, _) = read_message(&mut self.read)
            .await?
            .context("the NameNode closed the connection")?;
        Ok(message)
    }

    /// A renewal of the session, if one is due.
    fn renewal(&mut self) -> Option<ToNameNode> {
        (self.renewed.elapsed() > RENEWAL).then(|| {
            self.renewed = Instant::now();
            ToNameNode::Renew {
                open: Vec::new(),
                number: 0,
                ends: true,
            }
        })
    }

    /// Keeps an idle session from expiring, if it is called about every second.
    pub async fn keep_alive(&mut self) -> Result<()> {
        match self.renewal() {
            Some(renewal) => self.send(&[renewal]).await,
            None => Ok(()),
        }
    }

    fn message(&mut self, ask: Operation) -> (u64, ToNameNode) {
        let caller = Caller::default();
        match ask {
            Operation::Command(op) => {
                self.seq += 1;
                (
                    self.seq,
                    ToNameNode::Command {
                        seq: self.seq,
                        ack: self.acked,
                        caller,
                        op,
                        at_ns: None,
                    },
                )
            }
            Operation::Read(op) => {
                self.req += 1;
                (
                    1 << 40 | self.req,
                    ToNameNode::Read {
                        req: self.req,
                        caller,
                        op,
                    },
                )
            }
        }
    }

    /// Sends the requests, `in_flight` at a time. Returns the answers in order and the elapsed time.
    pub async fn run(
        &mut self,
        asks: Vec<Operation>,
        in_flight: usize,
    ) -> Result<(Vec<Answer>, Duration)> {
        let start = Instant::now();
        let total = asks.len();
        let mut waiting: HashMap<u64, usize> = HashMap::new();
        let mut answers: Vec<Option<Answer>> = vec![None; total];
        let mut asks = asks.into_iter().enumerate();
        let mut done = 0;
        let mut room = in_flight;
        while done < total {
            let mut out = Vec::new();
            while room > 0
                && let Some((at, ask)) = asks.next()
            {
                let (id, message) = self.message(ask);
                waiting.insert(id, at);
                out.push(message);
                room -= 1;
            }
            out.extend(self.renewal());
            if !out.is_empty() {
                self.send(&out).await?;
            }
            // Drain the buffered replies before sending more.
            loop {
                let (id, result) = match self.receive().await? {
                    FromNameNode::Answered { seq, result } => {
                        self.acked = self.acked.max(seq.saturating_sub(512));
                        (seq, result)
                    }
                    FromNameNode::ReadAnswered { req, result } => (1 << 40 | req, result),
                    FromNameNode::Renewed if self.read.buffer().is_empty() => break,
                    FromNameNode::Renewed => continue,
                    other => bail!("unexpected {other:?}"),
                };
                let at = waiting.remove(&id).context("reply to an unknown request")?;
                if let Some(slot) = answers.get_mut(at) {
                    *slot = Some(result.map_err(|f| anyhow::anyhow!("{f}"))?);
                }
                done += 1;
                room += 1;
                if self.read.buffer().is_empty() || done == total {
                    break;
                }
            }
        }
        Ok((answers.into_iter().flatten().collect(), start.elapsed()))
    }
}

/// A name in a directory.
pub fn at(base: Ino, name: String) -> At {
    At {
        base,
        path: vec![name.into_bytes()],
    }
}

/// Creates a file and takes its write lease.
pub fn create(base: Ino, name: String) -> Op {
    Op::Create {
        at: at(base, name),
        kind: Kind::File,
        mode: 0o644.into(),
        rdev: 0,
        exclusive: true,
        lease: true,
        block_size: 0,
        replication: 0,
        ino: Ino(0),
        block: false,
    }
}

/// The inode number in an answer.
pub fn ino(answer: &Answer) -> Result<Ino> {
    match answer {
        Answer::Attr(attr) => Ok(attr.ino),
        other => bail!("no attributes: {other:?}"),
    }
}

/// Creates a directory.
pub fn mkdir(base: Ino, name: String) -> Op {
    Op::Mkdir {
        at: at(base, name),
        mode: 0o755.into(),
        ino: Ino(0),
        delegate: false,
    }
}
