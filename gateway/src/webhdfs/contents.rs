//! Downloads, uploads and checksums. Bodies are streamed, so memory does not grow with their size.
//!
//! HDFS redirects these operations to a DataNode. Clients rely on that, so the gateway redirects them to itself.

use super::request::Request;
use crate::checksums;
use crate::exception::{Exception, Result, class, found, unexpected};
use crate::namenode::{check_new_name, pipelines, writing};
use crate::proto::namenode::{Append, Complete, Create, Text, flag};
use crate::reading::{Pieces, Version};
use crate::rpc::digest;
use axum::Json;
use axum::body::{Body, BodyDataStream};
use axum::http::{StatusCode, header, uri::Authority};
use axum::response::{IntoResponse, Response};
use boomfs_client::{Attr, FileWriter, Ino, Kind};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use percent_encoding::{CONTROLS, utf8_percent_encode};
use serde_json::json;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often an upload renews its lease.
const RENEWAL: Duration = Duration::from_secs(20);

/// The parameter that marks the second request.
const DATA: &str = "data";

/// The URL of the second request, under the name by which the client has reached the gateway.
fn location(request: &Request) -> Result<String> {
    let host = request
        .head
        .headers
        .get(header::HOST)
        .and_then(|host| Authority::try_from(host.as_bytes()).ok());
    let host = host.ok_or_else(|| {
        Exception::new(
            class::ILLEGAL_PARAMETER,
            "the request needs a valid Host header",
        )
    })?;
    let (uri, scheme) = (
        &request.head.uri,
        if request.is_https() { "https" } else { "http" },
    );
    let url = format!(
        "{scheme}://{host}{}?{DATA}=true&{}",
        uri.path(),
        uri.query().unwrap_or_default()
    );
    // Java sends the UTF-8 of a path unescaped, which a header cannot carry.
    Ok(utf8_percent_encode(&url, CONTROLS).to_string())
}

/// Sends the client to the second request.
fn redirection(request: &Request) -> Result<Response> {
    let location = location(request)?;
    Ok(match request.parameters.flag("noredirect", false)? {
        true => Json(json!({"Location": location})).into_response(),
        false => (
            StatusCode::TEMPORARY_REDIRECT,
            [(header::LOCATION, location)],
        )
            .into_response(),
    })
}

async fn readable(request: &Request) -> Result<(Attr, Version)> {
    let (call, path) = (request.call(), &request.path);
    let attr = call.resolve_file(path).await?;
    call.check_access(path, attr.ino, 0o4).await?;
    call.about(path, Version::of(call.context, &attr).await)
}

/// A range of a file that is read block by block.
struct Download {
    request: Arc<Request>,
    version: Version,
    block_size: u64,
    /// The part after the current block.
    left: Range<u64>,
    block: Option<Pieces>,
}

impl Download {
    async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(block) = self.block.as_mut().filter(|block| !block.is_done()) {
                return Ok(Some(block.next().await?.data));
            }
            if self.left.is_empty() {
                return Ok(None);
            }
            let start = self.left.start;
            self.left.start = self
                .left
                .end
                .min((start / self.block_size + 1).saturating_mul(self.block_size));
            self.block = Some(
                Pieces::open(&self.request.context, self.version, start..self.left.start).await?,
            );
        }
    }
}

pub(crate) async fn open(request: &Arc<Request>) -> Result<Response> {
    let offset = request.parameters.number("offset")?.unwrap_or(0);
    let length = request.parameters.number("length")?.unwrap_or(u64::MAX);
    let (attr, version) = readable(request).await?;
    if offset > attr.size {
        let why = format!(
            "Offset={offset} out of the range [0, {}); OPEN, path={}",
            attr.size, request.path
        );
        return Err(Exception::new(class::IO, why));
    }
    if !request.parameters.flag(DATA, false)? {
        return redirection(request);
    }
    let length = length.min(attr.size - offset);
    let mut download = Download {
        request: Arc::clone(request),
        version,
        block_size: attr.block_size.max(1),
        left: offset..offset + length,
        block: None,
    };
    // Only the first piece can fail with a message. After it, the client sees a response that is too short.
    let first = stream::iter(download.next().await?.map(Ok));
    let rest = stream::try_unfold(download, |mut download| async move {
        let piece = download
            .next()
            .await
            .inspect_err(|error| tracing::warn!("a WebHDFS download failed: {error}"));
        piece.map(|piece| piece.map(|piece| (piece, download)))
    });
    let headers = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, length.to_string()),
    ];
    Ok((headers, Body::from_stream(first.chain(rest))).into_response())
}

pub(crate) async fn checksum(request: &Request) -> Result<Response> {
    let (attr, version) = readable(request).await?;
    if !request.parameters.flag(DATA, false)? {
        return redirection(request);
    }
    let (algorithm, bytes) = checksums::of_file(&request.context, &attr, version).await?;
    let checksum =
        json!({"algorithm": algorithm, "bytes": digest::hex(&bytes), "length": bytes.len()});
    Ok(Json(json!({"FileChecksum": checksum})).into_response())
}

pub(crate) async fn write(request: &Arc<Request>, body: Body, appends: bool) -> Result<Response> {
    let (request, mut body) = (Arc::clone(request), body.into_data_stream());
    // A task of its own closes the file even if the client disconnects.
    let task = boomfs_io::spawn(async move {
        let result = match request.parameters.flag(DATA, false)? {
            true => upload(&request, &mut body, appends).await,
            false => redirect(&request, appends).await,
        };
        // Most clients read the response only after they have sent the whole body.
        if !request.head.headers.contains_key(header::EXPECT) {
            while let Some(Ok(_)) = body.next().await {}
        }
        result
    });
    task.await.map_err(std::io::Error::other)?
}

fn creation(request: &Request, client: String) -> Result<Create> {
    let parameters = &request.parameters;
    let overwrites =
        parameters.flag("overwrite", false)? || parameters.lists("createflag", "OVERWRITE");
    Ok(Create {
        path: request.path.clone(),
        masked: parameters.permission_or(0o644)?,
        unmasked: parameters.permission("unmaskedpermission")?,
        client,
        flags: flag::CREATE | if overwrites { flag::OVERWRITE } else { 0 },
        create_parent: parameters.flag("createparent", true)?,
        replication: parameters.number("replication")?.unwrap_or(0),
        block_size: parameters.number("blocksize")?.unwrap_or(0),
        erasure_coding: None,
        storage_policy: parameters.get("storagepolicy").map(str::to_owned),
    })
}

/// Reports the usual errors before the client sends any data.
async fn redirect(request: &Request, appends: bool) -> Result<Response> {
    let (call, path) = (request.call(), &request.path);
    if appends {
        call.check_access(path, call.resolve_file(path).await?.ino, 0o2)
            .await?;
    } else {
        check_new_name(path)?;
        let overwrites = creation(request, String::new())?.flags & flag::OVERWRITE != 0;
        if found(call.lookup(path, false).await)?
            .is_some_and(|attr| attr.kind == Kind::Dir || !overwrites)
        {
            return Err(Exception::new(
                class::EXISTS,
                format!("{path} already exists"),
            ));
        }
    }
    redirection(request)
}

/// As in HDFS, an interrupted upload leaves the part that has arrived.
async fn upload(request: &Request, body: &mut BodyDataStream, appends: bool) -> Result<Response> {
    let (call, path) = (&request.call(), request.path.clone());
    let _running = call.context.uploads.read().await;
    let client = format!("webhdfs-{}", digest::hex(&request.id));
    let status = match appends {
        true => {
            writing::append(
                call,
                &Append {
                    path: path.clone(),
                    client: client.clone(),
                    flags: 0,
                },
            )
            .await?
            .status
        }
        false => writing::create(call, &creation(request, client.clone())?)
            .await?
            .status
            .ok_or_else(unexpected)?,
    };
    let mut body = body.take_until(Box::pin(call.context.stopping()));
    let mut received = receive(request, &client, Ino(status.file_id), &mut body).await;
    if body.take_result().is_some() {
        let why = format!("{path}: the gateway is stopping; append the rest of the upload");
        received = received.and(Err(Exception::new(class::IO, why)));
    }
    let close = Complete {
        path,
        client,
        last: None,
        file_id: status.file_id,
    };
    received.and(writing::complete(&request.step("close"), &close).await)?;
    Ok(if appends {
        StatusCode::OK
    } else {
        StatusCode::CREATED
    }
    .into_response())
}

async fn receive(
    request: &Request,
    client: &str,
    ino: Ino,
    body: &mut (impl stream::Stream<Item = Result<Bytes, axum::Error>> + Unpin),
) -> Result<()> {
    let (call, context, path) = (&request.call(), &request.context, &request.path);
    // An empty body needs no write lease.
    let mut body = std::pin::pin!(body.peekable());
    let renewing = async {
        loop {
            context.io.sleep(RENEWAL).await;
            // A write reports the loss of the lease.
            let _ = writing::renew_lease(
                call,
                &Text {
                    text: client.to_owned(),
                },
            )
            .await;
        }
    };
    let writing = async {
        if body.as_mut().peek().await.is_none() {
            return Ok(());
        }
        let (attr, epoch) = pipelines::held_stream(call, path, ino, client).await?;
        let superseded = || {
            Exception::new(
                class::LEASE_EXPIRED,
                format!("{path}: another client has taken the file over"),
            )
        };
        let mut guard = context
            .writers
            .acquire(ino, epoch)
            .await
            .ok_or_else(superseded)?;
        let writer = call.about(path, context.client.open_stream(ino, epoch).await)?;
        let copied = tokio::select! {
            biased;
            () = guard.superseded.closed() => Err(superseded()),
            copied = copy(request, &mut body, &writer, attr.size) => copied,
        };
        copied.and(call.about(path, writer.close().await))
    };
    tokio::select! {
        biased;
        written = writing => written,
        never = renewing => never,
    }
}

async fn copy(
    request: &Request,
    body: &mut (impl stream::Stream<Item = Result<Bytes, axum::Error>> + Unpin),
    writer: &FileWriter,
    mut offset: u64,
) -> Result<()> {
    while let Some(data) = body.next().await {
        let data = data.map_err(|why| {
            Exception::new(
                class::IO,
                format!("{}: the upload was interrupted: {why}", request.path),
            )
        })?;
        let length = data.len() as u64;
        request
            .call()
            .about(&request.path, writer.write_at(offset, data).await)?;
        request
            .context
            .metrics
            .written_bytes
            .fetch_add(length, Ordering::Relaxed);
        offset += length;
    }
    Ok(())
}
