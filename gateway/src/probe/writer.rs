//! Writing a file, with pipeline recovery.

use super::{Probe, Socket};
use crate::data::packet::{self, CHUNK, CRC32C, read_delimited};
use crate::exception::{Exception, Result, class};
use crate::proto::data::{self, Ack, PacketHeader, WriteBlock};
use crate::proto::namenode::{
    self, AppendReply, Block, BlockReply, FileStatus, Flag, LocatedBlock, Permission, StatusReply,
    flag,
};
use std::collections::BTreeSet;
use std::io;

/// The data in one packet.
const PACKET: usize = 32 << 10;

/// A file that a [`Probe`] has open.
pub struct Writer {
    path: String,
    status: FileStatus,
    /// The block being written, with its acknowledged length and the gateways that have not failed.
    block: Option<LocatedBlock>,
    previous: Option<Block>,
    socket: Option<Socket>,
    /// The acknowledged part of the last chunk, which the next packet repeats.
    partial: Vec<u8>,
}

impl Probe {
    /// Creates a file that must not exist, and its parent directories.
    pub async fn create(&mut self, path: &str, block_size: u64) -> Result<Writer> {
        let request = namenode::Create {
            path: path.to_owned(),
            masked: Permission { bits: 0o644 },
            client: self.name(),
            flags: flag::CREATE,
            create_parent: true,
            block_size,
            ..namenode::Create::default()
        };
        let reply: StatusReply = self.call("create", &request).await?;
        Ok(Writer::new(path, reply.status.unwrap_or_default(), None))
    }

    /// Opens a file for appending.
    pub async fn append(&mut self, path: &str) -> Result<Writer> {
        let request = namenode::Append {
            path: path.to_owned(),
            client: self.name(),
            flags: 0,
        };
        let reply: AppendReply = self.call("append", &request).await?;
        Ok(Writer::new(path, reply.status, reply.last))
    }
}

impl Writer {
    fn new(path: &str, status: FileStatus, block: Option<LocatedBlock>) -> Writer {
        Writer {
            path: path.to_owned(),
            status,
            block,
            previous: None,
            socket: None,
            partial: Vec::new(),
        }
    }

    /// Writes data and waits for its acknowledgment, like `write` and `hflush`, or with `sync` like `hsync`.
    pub async fn write(&mut self, probe: &mut Probe, mut data: &[u8], sync: bool) -> Result<()> {
        while !data.is_empty() {
            if self.block.is_none() {
                let request = namenode::AddBlock {
                    path: self.path.clone(),
                    client: probe.name(),
                    previous: self.previous.clone(),
                    exclude: Vec::new(),
                    file_id: self.status.file_id,
                };
                self.block = Some(probe.call::<BlockReply>("addBlock", &request).await?.block);
            }
            let free =
                self.status.block_size - self.block.as_ref().map_or(0, |block| block.block.length);
            let (now, later) = data.split_at(data.len().min(free as usize));
            self.deliver(probe, now, sync).await?;
            if now.len() as u64 == free {
                self.end_block(probe).await?;
            }
            data = later;
        }
        Ok(())
    }

    /// The number of gateways that can still take the current block.
    #[must_use]
    pub fn gateways(&self) -> usize {
        let nodes = self.block.iter().flat_map(|block| &block.nodes);
        BTreeSet::from_iter(nodes.map(|node| (&node.id.ip, node.id.port))).len()
    }

    /// Closes the file.
    pub async fn close(mut self, probe: &mut Probe) -> Result<()> {
        self.end_block(probe).await?;
        let request = namenode::Complete {
            path: self.path,
            client: probe.name(),
            last: self.previous,
            file_id: self.status.file_id,
        };
        probe.call::<Flag>("complete", &request).await.map(drop)
    }

    async fn end_block(&mut self, probe: &mut Probe) -> Result<()> {
        self.partial.clear();
        self.deliver(probe, &[], false).await?;
        self.socket = None;
        if let Some(block) = self.block.take() {
            self.previous = Some(block.block);
        }
        Ok(())
    }

    /// Sends data, or the last packet if there is none, until a gateway has acknowledged it.
    async fn deliver(&mut self, probe: &mut Probe, data: &[u8], sync: bool) -> Result<()> {
        let Some(block) = &mut self.block else {
            return Ok(());
        };
        let payload = [&self.partial, data].concat();
        let offset = block.block.length - self.partial.len() as u64;
        loop {
            let sending = send(probe, block, self.socket.take(), offset, &payload, sync);
            let error = match Box::pin(sending).await {
                Ok(socket) => {
                    self.socket = Some(socket);
                    break;
                }
                Err(error) => error,
            };
            block.nodes.drain(..block.nodes.len().min(1));
            let request = namenode::AddDatanode {
                path: self.path.clone(),
                block: block.block.clone(),
                existing: block.nodes.clone(),
                count: 1,
                client: probe.name(),
            };
            match probe
                .call::<BlockReply>("getAdditionalDatanode", &request)
                .await
            {
                Ok(reply) => block.nodes = reply.block.nodes,
                // The gateway runs an earlier release.
                Err(error) if error.class == class::NO_SUCH_METHOD => {}
                Err(error) => return Err(error),
            }
            let request = namenode::UpdateBlock {
                block: block.block.clone(),
                client: probe.name(),
            };
            let updated = probe
                .call::<BlockReply>("updateBlockForPipeline", &request)
                .await?
                .block;
            if block.nodes.is_empty() {
                return Err(Exception::new(
                    class::IO,
                    format!("all gateways have failed, the last with: {error}"),
                ));
            }
            (block.block.generation, block.token) = (updated.block.generation, updated.token);
            probe.retries += 1;
        }
        block.block.length += data.len() as u64;
        let partial = (block.block.length as usize % CHUNK).min(payload.len());
        self.partial = payload.split_at(payload.len() - partial).1.to_vec();
        Ok(())
    }
}

async fn send(
    probe: &Probe,
    block: &LocatedBlock,
    socket: Option<Socket>,
    offset: u64,
    payload: &[u8],
    sync: bool,
) -> io::Result<Socket> {
    let (io, limit) = (&probe.io, probe.timeout);
    let mut socket = match socket {
        Some(socket) => socket,
        None => {
            let targets = block.nodes.iter().skip(1).cloned().collect();
            let request = WriteBlock {
                header: probe.data_header(block),
                targets,
                checksum: CRC32C,
                ..WriteBlock::default()
            };
            let opening = probe.open_data(block.nodes.first(), data::op::WRITE, &request);
            io.timeout(limit, opening).await??.0
        }
    };
    let parts: Vec<_> = payload
        .chunks(PACKET)
        .chain(payload.is_empty().then_some(payload))
        .collect();
    for (seqno, part) in (0..).zip(&parts) {
        let offset = offset.cast_signed() + seqno * PACKET as i64;
        let header = PacketHeader {
            offset,
            seqno,
            last: part.is_empty(),
            sync: Some(sync),
            length: 0,
        };
        let bytes = [&packet::prefix(header, &CRC32C, &[], part), *part].concat();
        io.timeout(
            limit,
            boomfs_wire::frame::write_flushed(&mut socket, &bytes),
        )
        .await??;
    }
    for seqno in 0..parts.len() as i64 {
        let expected = Ack {
            seqno,
            replies: vec![data::status::SUCCESS; block.nodes.len()],
        };
        let mut ack: Ack = io.timeout(limit, read_delimited(&mut socket)).await??;
        while ack.seqno == data::HEARTBEAT {
            ack = io.timeout(limit, read_delimited(&mut socket)).await??;
        }
        if ack != expected {
            return Err(io::Error::other(format!(
                "expected {expected:?}, got {ack:?}"
            )));
        }
    }
    Ok(socket)
}
