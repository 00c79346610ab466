//! A small HDFS client for drills and simulations. It retries calls and recovers pipelines as Hadoop's Java client does,
//! but with shorter timeouts, and runs on any [`Io`].

mod writer;

pub use writer::Writer;

use crate::data::packet::{Packet, read_delimited};
use crate::exception::{Exception, Result, class};
use crate::proto::data::{self, BaseHeader, ClientHeader, ReadBlock, Response};
use crate::proto::namenode::{
    self, Datanode, Flag, LocatedBlock, LocationsReply, PathAndFlag, Permission, Text,
};
use crate::proto::rpc::{
    self, ConnectionContext, MethodHeader, RequestHeader, ResponseHeader, Sasl, UserInformation,
};
use crate::rpc::digest::{self, Exchange};
use crate::rpc::frame;
use crate::tokens;
use boomfs_io::{Io, Stream, address};
use boomfs_wire::Credential;
use bytes::Bytes;
use prost::Message;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, BufReader};

/// The default of [`Probe::with_timeout`], and the time limit for connecting.
const TIMEOUT: Duration = Duration::from_secs(8);
/// The attempts of a call or a read, and the pause between them.
const ATTEMPTS: (i32, Duration) = (300, Duration::from_millis(100));

type Socket = BufReader<Stream>;

/// An HDFS client.
pub struct Probe {
    io: Io,
    gateways: Vec<String>,
    credential: Credential,
    id: Vec<u8>,
    calls: i32,
    /// How long a gateway may be silent before the client turns to another.
    timeout: Duration,
    /// The connection to the first of `gateways`.
    connection: Option<Socket>,
    /// The number of repeated calls and recovered pipelines.
    pub retries: u64,
}

impl Probe {
    /// A client that authenticates with `credential`. If that has no secrets, it only claims the account's name.
    #[must_use]
    pub fn new(io: &Io, gateways: Vec<String>, credential: Credential) -> Probe {
        let id = [io.random_u64(), io.random_u64()]
            .map(u64::to_be_bytes)
            .concat();
        Probe {
            io: io.in_clear(),
            gateways,
            credential,
            id,
            calls: 0,
            timeout: TIMEOUT,
            connection: None,
            retries: 0,
        }
    }

    /// Sets how long a gateway may be silent. Hadoop's client waits for over a minute.
    #[must_use]
    pub fn with_timeout(self, timeout: Duration) -> Probe {
        Probe { timeout, ..self }
    }

    fn name(&self) -> String {
        format!("DFSClient_probe-{}", digest::hex(&self.id))
    }

    fn header(&self, call_id: i32, attempt: i32) -> RequestHeader {
        RequestHeader {
            kind: Some(rpc::PROTOBUF),
            call_id,
            client_id: self.id.clone(),
            retry_count: Some(attempt),
        }
    }

    async fn connect(&self) -> io::Result<Result<Socket>> {
        let addr = self.gateways.first().map_or("", String::as_str);
        let mut socket = BufReader::new(self.io.connect(addr, "", TIMEOUT).await?);
        let protocol = self
            .credential
            .secrets
            .as_ref()
            .map_or(0, |_| rpc::call::SASL as u8);
        socket
            .write_all(&[rpc::MAGIC.as_slice(), &[rpc::VERSION, 0, protocol]].concat())
            .await?;
        if let Some(secrets) = &self.credential.secrets {
            let request = |sasl: Sasl| {
                frame::encode(
                    &self.header(rpc::call::SASL, -1),
                    &sasl.encode_length_delimited_to_vec(),
                )
            };
            let negotiate = request(Sasl {
                state: rpc::sasl::NEGOTIATE,
                ..Sasl::default()
            });
            let offer: Sasl = exchange(&mut socket, &negotiate)
                .await?
                .map_err(io::Error::other)?;
            let method = offer.methods.into_iter().next().unwrap_or_default();
            let challenge = String::from_utf8_lossy(method.challenge()).into_owned();
            let (user, realm) = (
                digest::encode(&tokens::identifier(&self.credential)),
                digest::REALM,
            );
            let nonce = digest::fields(&challenge)
                .get("nonce")
                .copied()
                .unwrap_or_default();
            let password = digest::encode(&secrets.password);
            let proof = Exchange {
                user: &user,
                realm,
                password: &password,
                nonce,
                client_nonce: "probe",
                uri: "/default",
            }
            .client_proof();
            let response = format!(
                "username=\"{user}\",realm=\"{realm}\",cnonce=\"probe\",digest-uri=\"/default\",response={proof}"
            );
            let initiate = request(Sasl {
                state: rpc::sasl::INITIATE,
                token: Some(response.into()),
                methods: vec![method],
            });
            if let Err(error) = exchange::<Sasl>(&mut socket, &initiate).await? {
                return Ok(Err(error));
            }
        }
        let user = Some(UserInformation {
            effective: Some(self.credential.account.name.clone()),
            real: None,
        });
        let context = ConnectionContext {
            user,
            protocol: Some(rpc::CLIENT_PROTOCOL.to_owned()),
        };
        socket
            .write_all(&frame::encode(
                &self.header(rpc::call::CONTEXT, -1),
                &context.encode_length_delimited_to_vec(),
            ))
            .await?;
        Ok(Ok(socket))
    }

    /// Makes a call. After a network error it repeats the call, with the same ID, through the next gateway.
    async fn call<R: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<R> {
        let method = MethodHeader {
            method: method.to_owned(),
            protocol: rpc::CLIENT_PROTOCOL.to_owned(),
            version: 1,
        };
        let body = [
            method.encode_length_delimited_to_vec(),
            request.encode_length_delimited_to_vec(),
        ]
        .concat();
        R::decode_length_delimited(self.send(&body).await?)
            .map_err(|error| io::Error::other(error).into())
    }

    fn send<'a>(&'a mut self, body: &'a [u8]) -> boomfs_io::Boxed<'a, Result<Bytes>> {
        Box::pin(async move {
            self.calls += 1;
            let mut last = Exception::new(class::IO, "no gateway");
            for attempt in 0..ATTEMPTS.0 {
                let connection = self.connection.take();
                let once = async {
                    let mut socket = match connection {
                        Some(socket) => socket,
                        None => match self.connect().await? {
                            Ok(socket) => socket,
                            Err(error) => return Ok((None, Err(error))),
                        },
                    };
                    let result = roundtrip(
                        &mut socket,
                        &frame::encode(&self.header(self.calls, attempt), body),
                    )
                    .await?;
                    Ok::<_, io::Error>((Some(socket), result))
                };
                last = match self
                    .io
                    .timeout(self.timeout, once)
                    .await
                    .unwrap_or_else(|late| Err(late.into()))
                {
                    Ok((_, Err(error))) if error.is_standby() => error,
                    Ok((socket, result)) => {
                        self.connection = socket;
                        return result;
                    }
                    Err(error) => error.into(),
                };
                self.gateways.rotate_left(1);
                self.retries += 1;
                self.io.sleep(ATTEMPTS.1).await;
            }
            Err(last)
        })
    }

    /// Creates a directory and its parents.
    pub async fn mkdirs(&mut self, path: &str) -> Result<()> {
        let request = namenode::Mkdirs {
            path: path.to_owned(),
            masked: Permission { bits: 0o755 },
            create_parent: true,
            unmasked: None,
        };
        self.call::<Flag>("mkdirs", &request).await.map(drop)
    }

    /// Renames without overwriting. Returns false if the source is missing or the destination exists.
    pub async fn rename(&mut self, from: &str, to: &str) -> Result<bool> {
        let request = namenode::Rename {
            from: from.to_owned(),
            to: to.to_owned(),
            ..namenode::Rename::default()
        };
        Ok(self.call::<Flag>("rename", &request).await?.value)
    }

    /// Deletes recursively. Returns false if the path does not exist.
    pub async fn delete(&mut self, path: &str) -> Result<bool> {
        let request = PathAndFlag {
            path: path.to_owned(),
            flag: true,
        };
        Ok(self.call::<Flag>("delete", &request).await?.value)
    }

    /// Appends the sources to the target and deletes them.
    pub async fn concat(&mut self, target: &str, sources: Vec<String>) -> Result<()> {
        self.call(
            "concat",
            &namenode::Concat {
                target: target.to_owned(),
                sources,
            },
        )
        .await
    }

    /// Closes a file that another client has open.
    pub async fn recover_lease(&mut self, path: &str) -> Result<()> {
        self.call::<Flag>(
            "recoverLease",
            &Text {
                text: path.to_owned(),
            },
        )
        .await
        .map(drop)
    }

    /// Reads a whole file.
    pub async fn read(&mut self, path: &str) -> Result<Vec<u8>> {
        let request = namenode::GetBlockLocations {
            path: path.to_owned(),
            offset: 0,
            length: u64::MAX,
        };
        let mut attempts = 1..ATTEMPTS.0;
        loop {
            let reply: LocationsReply = self.call("getBlockLocations", &request).await?;
            let read = async {
                let mut data = Vec::new();
                for block in &reply.locations.blocks {
                    self.io
                        .timeout(self.timeout, self.read_block(block, &mut data))
                        .await??;
                }
                Ok::<_, io::Error>(data)
            };
            match read.await {
                Err(_) if attempts.next().is_some() => self.io.sleep(ATTEMPTS.1).await,
                result => return Ok(result?),
            }
        }
    }

    async fn read_block(&self, block: &LocatedBlock, data: &mut Vec<u8>) -> io::Result<()> {
        let request = ReadBlock {
            header: self.data_header(block),
            offset: 0,
            length: block.block.length,
            send_checksums: None,
        };
        let (mut socket, response) = self
            .open_data(block.nodes.first(), data::op::READ, &request)
            .await?;
        let checksum = response.read.unwrap_or_default().checksum;
        loop {
            let packet = Packet::read(&mut socket).await?;
            if !packet.is_intact(&checksum) {
                return Err(io::Error::other("checksum error"));
            }
            data.extend(packet.data);
            if packet.header.last {
                return Ok(());
            }
        }
    }

    fn data_header(&self, block: &LocatedBlock) -> ClientHeader {
        ClientHeader {
            base: BaseHeader {
                block: block.block.clone(),
                token: Some(block.token.clone()),
            },
            client: self.name(),
        }
    }

    /// Starts a DataTransfer operation.
    async fn open_data(
        &self,
        node: Option<&Datanode>,
        op: u8,
        request: &impl Message,
    ) -> io::Result<(Socket, Response)> {
        let id = &node
            .ok_or_else(|| io::Error::other("all gateways have failed"))?
            .id;
        let addr = address::join(&id.ip, &id.port.to_string());
        let mut socket = BufReader::new(self.io.connect(&addr, "", TIMEOUT).await?);
        let request = request.encode_length_delimited_to_vec();
        socket
            .write_all(&[&data::VERSION.to_be_bytes()[..], &[op], &request].concat())
            .await?;
        match read_delimited::<Response>(&mut socket).await? {
            response if response.status == data::status::SUCCESS => Ok((socket, response)),
            response => Err(io::Error::other(response.message().to_owned())),
        }
    }
}

/// Sends a frame and returns the result in the response.
async fn roundtrip(socket: &mut Socket, request: &[u8]) -> io::Result<Result<Bytes>> {
    socket.write_all(request).await?;
    let response = frame::read(socket, usize::MAX)
        .await
        .map_err(io::Error::other)?;
    let mut response = response.ok_or(io::ErrorKind::UnexpectedEof)?;
    let header: ResponseHeader = frame::take(&mut response).map_err(io::Error::other)?;
    Ok(match header.status {
        rpc::status::SUCCESS => Ok(response),
        _ => Err(Exception::new(header.class(), header.message())),
    })
}

async fn exchange<R: Message + Default>(
    socket: &mut Socket,
    request: &[u8],
) -> io::Result<Result<R>> {
    match roundtrip(socket, request).await? {
        Ok(mut response) => Ok(Ok(frame::take(&mut response).map_err(io::Error::other)?)),
        Err(error) => Ok(Err(error)),
    }
}
