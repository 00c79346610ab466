//! Carries messages between the nodes of a program, over TLS.
//!
//! The shared key is a CA, with which each node issues its own certificate. A connection carries messages in one
//! direction. Both sides first send the digest of their program. A batch is then its length as 8 bytes, and for each row
//! the packed name of its relation and the packed row.

use super::members::Members;
use crate::log::{self, note};
use anyhow::{Context, anyhow, bail, ensure};
use boomfs_io::trust::{Authority, Credentials, Keys, Principal, digest, digest_number};
use boomfs_io::{ConnectionSlot, Io, Listener, Stream, UnauthenticatedSlots};
use boomfs_wire::frame::write_flushed;
use overlog::ir::{Program, RelId};
use overlog::{Row, Value, packed};
use std::collections::BTreeSet;
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, BufReader};
use tokio::sync::mpsc;

const ROLE: &str = "overlog";
/// Part of the digest, so that another version of this protocol is refused.
const PROTOCOL: &str = "1";
const HANDSHAKE: Duration = Duration::from_secs(5);
/// A connection ends when sent data is unacknowledged for this long.
const STUCK: Duration = Duration::from_secs(10);
const RECONNECT: Duration = Duration::from_millis(100);
const RENEWAL: Duration = Duration::from_secs(24 * 3600);
/// Further messages for a node are lost while this many bytes wait for it.
const QUEUE_BYTES: usize = 16 << 20;
/// Input lines wait while this many bytes wait for a connected node.
const CONGESTED_BYTES: usize = 256 << 10;
const RECEIVED_BATCHES: usize = 16;
/// Connections in their handshake, in total and from one host. With the peers, they fit the usual 1,024 open files.
const MAX_UNAUTHENTICATED: (usize, usize) = (256, 64);
/// The number of different warnings that are printed.
const MAX_WARNINGS: usize = 1_000;

pub(crate) type Rows = Vec<(RelId, Row)>;

struct Shared {
    io: Io,
    members: Arc<Members>,
    program: Arc<Program>,
    digest: String,
    /// The name of the key file.
    key: String,
    warnings: Mutex<BTreeSet<String>>,
}

#[derive(Default)]
struct Backlog {
    bytes: AtomicUsize,
    is_connected: AtomicBool,
}

struct Queue {
    batches: mpsc::UnboundedSender<Vec<u8>>,
    backlog: Arc<Backlog>,
}

pub(crate) struct Network {
    /// Where the node listens.
    pub address: String,
    shared: Arc<Shared>,
    /// By the index of the node.
    queues: Vec<Queue>,
    received: mpsc::Receiver<Rows>,
}

/// Reads the key. If there is none, one of the nodes that start together creates it.
fn authority(io: &Io, path: &Path) -> std::io::Result<Authority> {
    if !path.try_exists()? {
        let directory = std::path::absolute(path)?.with_file_name("");
        let mut file = tempfile::NamedTempFile::new_in(directory)?;
        file.write_all(Authority::found(io)?.to_pem().as_bytes())?;
        file.as_file().sync_all()?;
        match file.persist_noclobber(path) {
            Ok(_) => note!(
                "created the key {}; nodes on other hosts need a copy",
                path.display()
            ),
            Err(why) if why.error.kind() == ErrorKind::AlreadyExists => {}
            Err(why) => return Err(why.error),
        }
    }
    Authority::from_pem(&std::fs::read(path)?)
}

fn principal(name: &str) -> Principal {
    Principal {
        role: ROLE.to_owned(),
        number: digest_number(name.as_bytes()),
    }
}

impl Shared {
    /// Prints each warning once.
    fn warn(&self, text: String) {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        if warnings.len() < MAX_WARNINGS && warnings.insert(text.clone()) {
            log::queue_line(format!("boomfs: warning: {text}"));
        }
    }

    fn explain(&self, why: std::io::Error) -> anyhow::Error {
        match why.kind() {
            ErrorKind::PermissionDenied => anyhow!(
                "authentication failed; all nodes need the same {}",
                self.key
            ),
            _ => why.into(),
        }
    }

    /// Returns the index of the authenticated peer, if it has the same program.
    async fn compare_programs(&self, stream: &mut Stream) -> anyhow::Result<usize> {
        let mut all = self.members.all.iter();
        let peer = all.position(|(name, _)| stream.met().badge() == Some(&principal(name)));
        let peer = peer.context("it has no certificate of a node in --peers")?;
        let mut theirs = vec![0; self.digest.len()];
        let exchange = async {
            write_flushed(stream, self.digest.as_bytes()).await?;
            stream.read_exact(&mut theirs).await
        };
        let exchanged = self.io.timeout(HANDSHAKE, exchange).await;
        exchanged
            .map_err(std::io::Error::from)?
            .map_err(|why| self.explain(why))?;
        ensure!(
            theirs == self.digest.as_bytes(),
            "node {} has another program or other node names; start all nodes with the same files",
            self.members.get(peer).0
        );
        Ok(peer)
    }

    async fn connect(&self, peer: usize) -> anyhow::Result<Stream> {
        let connected = self
            .io
            .connect(self.members.get(peer).1, ROLE, HANDSHAKE)
            .await;
        let mut stream = connected.map_err(|why| self.explain(why))?;
        stream.end_when_stuck(STUCK)?;
        let found = self.compare_programs(&mut stream).await?;
        ensure!(
            found == peer,
            "node {} has its address; correct --peers",
            self.members.get(found).0
        );
        Ok(stream)
    }

    /// Keeps a connection to a peer, so that a mismatch is reported before any message is sent.
    async fn transmit(
        &self,
        peer: usize,
        mut batches: mpsc::UnboundedReceiver<Vec<u8>>,
        backlog: &Backlog,
    ) {
        loop {
            backlog.is_connected.store(false, Ordering::Relaxed);
            let mut stream = match self.connect(peer).await {
                Ok(stream) => stream,
                Err(why) => {
                    self.warn(format!(
                        "cannot reach node {}: {why}",
                        self.members.get(peer).0
                    ));
                    self.io.sleep(RECONNECT).await;
                    continue;
                }
            };
            backlog.is_connected.store(true, Ordering::Relaxed);
            loop {
                let batch = tokio::select! {
                    biased;
                    // The peer sends nothing, so this is the end of the connection.
                    _ = stream.read_u8() => break,
                    batch = batches.recv() => batch,
                };
                let Some(batch) = batch else { return };
                let written = write_flushed(&mut stream, &batch).await;
                backlog.bytes.fetch_sub(batch.len(), Ordering::Relaxed);
                if written.is_err() {
                    break;
                }
            }
        }
    }

    fn decode(&self, mut bytes: &[u8]) -> Option<Rows> {
        let mut rows = Vec::new();
        while !bytes.is_empty() {
            let (name, rest) = packed::unpack(bytes, 0)?;
            let rel = self.program.find(str::from_utf8(name.as_bytes()?).ok()?)?;
            let relation = self.program.relation(rel);
            let row;
            (row, bytes) = Row::check_first(rest, relation.columns.len())?;
            rows.push((relation.is_event().then_some(rel)?, row));
        }
        Some(rows)
    }

    async fn receive(
        &self,
        stream: Stream,
        mut slot: ConnectionSlot,
        received: mpsc::Sender<Rows>,
    ) -> anyhow::Result<()> {
        let greeted = slot.during(self.io.greet(stream, HANDSHAKE)).await?;
        let mut stream = greeted.map_err(|why| self.explain(why))?;
        drop(slot);
        self.compare_programs(&mut stream).await?;
        let mut stream = BufReader::new(stream);
        while let Ok(length) = stream.read_u64_le().await {
            let mut bytes = Vec::new();
            let read = (&mut stream).take(length).read_to_end(&mut bytes).await;
            if read.is_err() || (bytes.len() as u64) < length {
                break;
            }
            let Some(rows) = self.decode(&bytes) else {
                bail!("it sent a malformed message");
            };
            if received.send(rows).await.is_err() {
                break;
            }
        }
        Ok(())
    }

    async fn accept(self: Arc<Self>, listener: Listener, received: mpsc::Sender<Rows>) {
        let slots = UnauthenticatedSlots::new(MAX_UNAUTHENTICATED.0, MAX_UNAUTHENTICATED.1);
        loop {
            let (stream, from) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(why) => {
                    self.warn(format!("cannot accept connections: {why}"));
                    self.io.sleep(HANDSHAKE).await;
                    continue;
                }
            };
            let (own, slot, received) = (Arc::clone(&self), slots.take(&from), received.clone());
            boomfs_io::spawn(async move {
                if let Err(why) = own.receive(stream, slot, received).await {
                    let host = from.rsplit_once(':').map_or("", |(host, _)| host);
                    own.warn(format!("refused a connection from {host}: {why}"));
                }
            });
        }
    }
}

impl Network {
    pub(crate) async fn start(
        members: &Arc<Members>,
        program: &Arc<Program>,
        canonical: &str,
        key: &Path,
        listen: Option<&str>,
    ) -> anyhow::Result<Network> {
        let (io, (name, address)) = (Io::real(), members.get(members.me));
        let authority =
            authority(&io, key).with_context(|| format!("cannot use the key {}", key.display()))?;
        let me = principal(name);
        let issue = move |io: &Io| -> std::io::Result<[Credentials; 1]> {
            Ok([authority.credentials(io, &me)?])
        };
        let io = io.with_keys(Arc::new(Keys::new(&issue(&io)?)?));
        let address = listen.unwrap_or(address);
        let listener = io
            .listen(address)
            .await
            .with_context(|| format!("cannot listen on {address}"))?;
        let address = listener.local_addr();
        let shared = Arc::new(Shared {
            io,
            members: Arc::clone(members),
            program: Arc::clone(program),
            digest: digest(format!("{PROTOCOL}\n{canonical}").as_bytes()),
            key: key.display().to_string(),
            warnings: Mutex::default(),
        });

        let own = Arc::clone(&shared);
        boomfs_io::spawn(async move {
            loop {
                own.io.sleep(RENEWAL).await;
                if let Err(why) = issue(&own.io).and_then(|new| own.io.renew(&new)) {
                    own.warn(format!("cannot renew the certificate: {why}"));
                }
            }
        });
        let (sender, received) = mpsc::channel(RECEIVED_BATCHES);
        boomfs_io::spawn(Arc::clone(&shared).accept(listener, sender));
        let queues = (0..members.all.len()).map(|peer| {
            let ((batches, receiver), backlog) =
                (mpsc::unbounded_channel(), Arc::<Backlog>::default());
            let (own, state) = (Arc::clone(&shared), Arc::clone(&backlog));
            if peer != members.me {
                boomfs_io::spawn(async move { own.transmit(peer, receiver, &state).await });
            }
            Queue { batches, backlog }
        });
        Ok(Network {
            address,
            queues: queues.collect(),
            shared,
            received,
        })
    }

    /// Queues rows that arrive together or not at all.
    pub(crate) fn send(&self, peer: usize, rows: &Rows) {
        let Some(queue) = self.queues.get(peer) else {
            return;
        };
        if queue.backlog.bytes.load(Ordering::Relaxed) >= QUEUE_BYTES {
            let name = self.shared.members.get(peer).0;
            return self.shared.warn(format!(
                "dropping messages for node {name}, which is down or too slow"
            ));
        }
        let mut body = Vec::new();
        for (rel, row) in rows {
            packed::pack(
                &Value::str(&self.shared.program.relation(*rel).name),
                &mut body,
            );
            body.extend_from_slice(row.as_bytes());
        }
        let batch = [&(body.len() as u64).to_le_bytes()[..], &body].concat();
        queue
            .backlog
            .bytes
            .fetch_add(batch.len(), Ordering::Relaxed);
        // The task ends only with the process.
        let _ = queue.batches.send(batch);
    }

    pub(crate) fn is_congested(&self) -> bool {
        self.queues.iter().any(|Queue { backlog, .. }| {
            backlog.is_connected.load(Ordering::Relaxed)
                && backlog.bytes.load(Ordering::Relaxed) >= CONGESTED_BYTES
        })
    }

    /// The next batch from any peer. Canceling this loses nothing.
    pub(crate) async fn receive(&mut self) -> Option<Rows> {
        self.received.recv().await
    }
}
