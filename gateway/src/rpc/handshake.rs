//! The start of an RPC connection: the preamble, SASL and the connection context.

use super::digest::{self, Exchange, REALM};
use super::frame::{self, Fatal};
use crate::accounts::{Identity, Login, foreign_token};
use crate::context::Context;
use crate::exception::{Exception, class};
use crate::proto::rpc::{
    ConnectionContext, MAGIC, RequestHeader, Sasl, SaslMethod, VERSION, call, detail, sasl,
};
use crate::tokens;
use boomfs_io::{ReadHalf, WriteHalf};
use bytes::Bytes;
use md5::{Digest, Md5};
use prost::Message;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};

/// The largest frame from a client that has not authenticated, in bytes.
const FRAME: usize = 16 << 10;

const NOT_HTTP: &str = "HTTP/1.1 404 Not Found\r\nContent-Type: text/plain\r\nConnection: close\r\n\r\n\
    This is a boomfs gateway for hdfs:// clients. It does not serve HTTP on this port; see --webhdfs.\r\n";

fn refused(class: &str, why: &str) -> Fatal {
    Fatal::new(detail::UNAUTHORIZED, &Exception::new(class, why))
}

const NEEDS_TOKEN: &str = "SIMPLE authentication is not enabled.  Available:[TOKEN]; create a token with `boomfs hdfs config`";

async fn receive(input: &mut BufReader<ReadHalf>) -> Result<(RequestHeader, Bytes), Fatal> {
    let closed = || std::io::Error::from(std::io::ErrorKind::UnexpectedEof);
    let mut request = frame::read(input, FRAME).await?.ok_or_else(closed)?;
    Ok((frame::take(&mut request)?, request))
}

/// Reads a frame that must have this call ID.
async fn expect<M: Message + Default>(
    input: &mut BufReader<ReadHalf>,
    call_id: i32,
) -> Result<(RequestHeader, M), Fatal> {
    let (header, mut request) = receive(input).await?;
    if header.call_id != call_id {
        let why = format!(
            "expected call ID {call_id} during the handshake, got {}",
            header.call_id
        );
        return Err(Fatal::malformed(detail::INVALID_HEADER, why));
    }
    Ok((header, frame::take(&mut request)?))
}

pub(crate) async fn run(
    context: &Context,
    input: &mut BufReader<ReadHalf>,
    output: &mut WriteHalf,
    address: &str,
) -> Result<Login, Fatal> {
    let mut preamble = [0; 7];
    input.read_exact(&mut preamble).await?;
    let [magic @ .., version, _service_class, protocol] = preamble;
    if [b"GET ", b"PUT ", b"POST", b"HEAD"].contains(&&magic) {
        return Err(Fatal::Reply {
            bytes: NOT_HTTP.into(),
            why: "an HTTP request".to_owned(),
        });
    }
    if magic != *MAGIC || version != VERSION {
        let why = format!(
            "Server IPC version {VERSION} cannot communicate with client version {version}"
        );
        return Err(Fatal::new(
            detail::VERSION_MISMATCH,
            &Exception::new(class::VERSION_MISMATCH, why),
        ));
    }
    let credential = match i32::from(protocol.cast_signed()) {
        0 => None,
        call::SASL => negotiate(context, input, output).await?,
        other => {
            return Err(Fatal::malformed(
                detail::INVALID_HEADER,
                format!("unknown authentication protocol {other}"),
            ));
        }
    };
    let (_, claims): (_, ConnectionContext) = expect(input, call::CONTEXT).await?;
    let user = claims.user.unwrap_or_default();
    let login = |identity, acts_for| Login {
        identity,
        acts_for,
        address: address.to_owned(),
    };
    let why = match (credential, user.effective, user.real) {
        // Without a real user, a client merely repeats its login name, which need not be that of its token.
        (Some(id), name, real) => return Ok(login(Identity::Credential(id), real.and(name))),
        _ if !context.own.simple => NEEDS_TOKEN,
        (None, Some(name), Some(real)) => return Ok(login(Identity::Claimed(real), Some(name))),
        (None, Some(name), None) => return Ok(login(Identity::Claimed(name), None)),
        (None, None, _) => "the connection context names no user",
    };
    let (first_call, _) = receive(input).await?;
    Err(Fatal::of_call(
        &first_call,
        Exception::new(class::ACCESS, why),
    ))
}

/// Runs SASL. Returns the credential's ID, or `None` if the client chose simple authentication.
async fn negotiate(
    context: &Context,
    input: &mut BufReader<ReadHalf>,
    output: &mut WriteHalf,
) -> Result<Option<u64>, Fatal> {
    let nonce = digest::hex(&context.io.random_secret()?);
    let mut methods = vec![SaslMethod {
        method: "TOKEN".to_owned(),
        mechanism: "DIGEST-MD5".to_owned(),
        protocol: Some(String::new()),
        server: Some(REALM.to_owned()),
        challenge: Some(digest::challenge(&nonce).into()),
    }];
    if context.own.simple {
        methods.push(SaslMethod {
            method: "SIMPLE".to_owned(),
            ..SaslMethod::default()
        });
    }
    let reply = |header: &RequestHeader, state, token, methods| {
        frame::response(
            header,
            Ok(Sasl {
                state,
                token,
                methods,
            }
            .encode_length_delimited_to_vec()),
        )
    };
    let (header, _): (_, Sasl) = expect(input, call::SASL).await?;
    output
        .write_all(&reply(&header, sasl::NEGOTIATE, None, methods))
        .await?;
    let (header, choice): (_, Sasl) = expect(input, call::SASL).await?;
    match choice.methods.as_slice() {
        [chosen] if choice.state == sasl::INITIATE && chosen.method == "SIMPLE" => return Ok(None),
        [chosen] if choice.state == sasl::INITIATE && chosen.method == "TOKEN" => {}
        _ => {
            return Err(refused(
                class::ACCESS,
                "the client must choose one of the offered SASL methods",
            ));
        }
    }
    let response = String::from_utf8_lossy(choice.token.as_deref().unwrap_or_default());
    let (id, proof) = verify(context, &nonce, &response).await?;
    let proof = Some(format!("rspauth={proof}").into());
    output
        .write_all(&reply(&header, sasl::SUCCESS, proof, Vec::new()))
        .await?;
    Ok(Some(id))
}

/// Checks a DIGEST-MD5 response. Returns the credential's ID and the server's proof.
async fn verify(context: &Context, nonce: &str, response: &str) -> Result<(u64, String), Fatal> {
    let fields = digest::fields(response);
    let field = |name| fields.get(name).copied().unwrap_or_default();
    let foreign = || Fatal::new(detail::UNAUTHORIZED, &foreign_token());
    let identifier = digest::decode(field("username")).ok_or_else(foreign)?;
    let id = tokens::credential_id(&identifier).ok_or_else(foreign)?;
    let credential = context.accounts.credential(id).await;
    let credential = credential.map_err(|error| Fatal::new(detail::UNAUTHORIZED, &error))?;
    let exchange = Exchange {
        user: field("username"),
        realm: field("realm"),
        password: &digest::encode(&credential.secrets.as_ref().ok_or_else(foreign)?.password),
        nonce,
        client_nonce: field("cnonce"),
        uri: field("digest-uri"),
    };
    // Comparing hashes reveals nothing about the expected value through timing.
    if Md5::digest(exchange.client_proof()) != Md5::digest(field("response")) {
        return Err(refused(
            class::SASL,
            "DIGEST-MD5: the token's password is wrong",
        ));
    }
    Ok((id, exchange.server_proof()))
}
