//! The authentication handshake of a new connection.

use crate::net::{PeerAuth, Stream, StreamInner};
use crate::task::Boxed;
use crate::tls_socket::{TlsSocket, WRITE_BYTES};
use crate::trust::{Fingerprint, Keys, Principal, server_name};
use rustls::{AlertDescription, CertificateError};
use std::sync::Arc;
use std::{fmt, io};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// The first byte of a TLS ClientHello. No boomfs frame starts with it.
const CLIENT_HELLO: u8 = 0x16;

fn denied(why: &dyn fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.to_string())
}

/// Explains a TLS handshake failure. Network errors pass through unchanged.
fn explain_failure(error: io::Error) -> io::Error {
    match error
        .get_ref()
        .and_then(|e| e.downcast_ref::<rustls::Error>())
    {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            denied(&"the peer belongs to another cluster: its certificate is from an unknown CA")
        }
        Some(
            rustls::Error::AlertReceived(AlertDescription::CertificateExpired)
            | rustls::Error::InvalidCertificate(
                CertificateError::Expired | CertificateError::ExpiredContext { .. },
            ),
        ) => denied(
            &"the local or the peer's certificate has expired; check both clocks, then see `boomfs namenode renew \
              --help`",
        ),
        Some(rustls::Error::AlertReceived(_)) => {
            denied(&"the peer rejected the TLS handshake; it probably belongs to another cluster")
        }
        Some(rustls::Error::InvalidMessage(_)) => denied(
            &"the peer does not speak TLS; if the cluster runs without authentication, pass --insecure",
        ),
        Some(why) => denied(&format!("TLS handshake failed: {why}")),
        None => error,
    }
}

fn peer_auth<T>(stream: &TlsStream<T>) -> PeerAuth {
    let (_, session) = stream.get_ref();
    let certificate = session.peer_certificates().and_then(|chain| chain.first());
    match certificate.and_then(Principal::of) {
        Some(principal) => PeerAuth::Known(principal),
        None => PeerAuth::Stranger,
    }
}

async fn connect_tls<T: AsyncRead + AsyncWrite + Unpin>(
    transport: T,
    keys: &Keys,
    role: &str,
) -> io::Result<(PeerAuth, Box<TlsStream<T>>)> {
    let connector = TlsConnector::from(Arc::clone(&keys.held().client));
    let tls = connector
        .connect_with(server_name(role)?, transport, |tls| {
            tls.set_buffer_limit(Some(WRITE_BYTES))
        })
        .await;
    let tls = TlsStream::from(tls.map_err(explain_failure)?);
    Ok((peer_auth(&tls), Box::new(tls)))
}

/// The client side. The server must have the role `role`.
///
/// The future is boxed, because every crate that awaits an `async fn` compiles its body again.
pub(crate) fn connect<'a>(
    stream: Stream,
    keys: &'a Keys,
    role: &'a str,
    is_simulated: bool,
) -> Boxed<'a, io::Result<Stream>> {
    Box::pin(authenticate_server(stream, keys, role, is_simulated))
}

async fn authenticate_server(
    stream: Stream,
    keys: &Keys,
    role: &str,
    is_simulated: bool,
) -> io::Result<Stream> {
    match stream.into_inner() {
        StreamInner::Real(tcp) => {
            let (peer_auth, tls) = connect_tls(TlsSocket { tcp }, keys, role).await?;
            Ok(Stream::new(StreamInner::Tls(tls), peer_auth))
        }
        StreamInner::Tunnel(pipe) if !is_simulated => {
            let (peer_auth, tls) = connect_tls(pipe, keys, role).await?;
            Ok(Stream::new(StreamInner::Tunnel(tls), peer_auth))
        }
        sim @ (StreamInner::Sim(_) | StreamInner::Tunnel(_)) => {
            let keys = keys.held();
            let mut stream = Stream::new(sim, PeerAuth::Anybody);
            let (authority, theirs) = receive_identity(&mut stream).await?;
            let mine = keys.badges.iter().find(|(known, _)| *known == authority);
            let (_, mine) = mine.ok_or_else(|| denied(&"the peer's CA is unknown"))?;
            send_identity(&mut stream, &authority, mine.as_ref()).await?;
            match theirs {
                Some(principal) if principal.role == role => {
                    Ok(Stream::new(stream.into_inner(), PeerAuth::Known(principal)))
                }
                other => Err(denied(&format!(
                    "the peer must have role {role}, but is {other:?}"
                ))),
            }
        }
        other @ StreamInner::Tls(_) => Ok(Stream::new(other, PeerAuth::Anybody)),
    }
}

/// The server side.
pub(crate) async fn accept(stream: Stream, keys: &Keys) -> io::Result<Stream> {
    let keys = keys.held();
    let Some(server) = &keys.server else {
        return Err(denied(&"this server has no certificate"));
    };
    match stream.into_inner() {
        StreamInner::Real(tcp) => {
            let mut first = [0];
            if tcp.peek(&mut first).await? == 1 && first != [CLIENT_HELLO] {
                return Ok(Stream::new(StreamInner::Real(tcp), PeerAuth::InClear));
            }
            let tls = TlsAcceptor::from(Arc::clone(server))
                .accept_with(TlsSocket { tcp }, |tls| {
                    tls.set_buffer_limit(Some(WRITE_BYTES))
                })
                .await;
            let tls = TlsStream::from(tls.map_err(explain_failure)?);
            let peer_auth = peer_auth(&tls);
            Ok(Stream::new(StreamInner::Tls(Box::new(tls)), peer_auth))
        }
        sim @ StreamInner::Sim(_) => {
            let Some((authority, mine)) = keys.badges.first() else {
                return Err(denied(&"this server has no certificate"));
            };
            let mut stream = Stream::new(sim, PeerAuth::Anybody);
            send_identity(&mut stream, authority, mine.as_ref()).await?;
            let peer_auth = match receive_identity(&mut stream).await? {
                (theirs, _) if theirs != *authority => {
                    return Err(denied(&"the peer's certificate is from another CA"));
                }
                (_, Some(principal)) => PeerAuth::Known(principal),
                (_, None) => PeerAuth::Stranger,
            };
            Ok(Stream::new(stream.into_inner(), peer_auth))
        }
        other @ StreamInner::Tls(_) => Ok(Stream::new(other, PeerAuth::Anybody)),
        StreamInner::Tunnel(_) => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// The simulated handshake: sends a CA fingerprint and a principal in plaintext.
async fn send_identity(
    stream: &mut Stream,
    authority: &Fingerprint,
    principal: Option<&Principal>,
) -> io::Result<()> {
    let (role, number) = principal.map_or(("", 0), |principal| {
        (principal.role.as_str(), principal.number)
    });
    let mut bytes = authority.to_vec();
    bytes.extend(number.to_le_bytes());
    bytes.push(u8::try_from(role.len()).map_err(io::Error::other)?);
    bytes.extend(role.as_bytes());
    stream.write_all(&bytes).await?;
    stream.flush().await
}

async fn receive_identity(stream: &mut Stream) -> io::Result<(Fingerprint, Option<Principal>)> {
    let mut authority = Fingerprint::default();
    stream.read_exact(&mut authority).await?;
    let number = stream.read_u64_le().await?;
    let mut role = vec![0; usize::from(stream.read_u8().await?)];
    stream.read_exact(&mut role).await?;
    let role = String::from_utf8(role).map_err(io::Error::other)?;
    let principal = (!role.is_empty()).then_some(Principal { role, number });
    Ok((authority, principal))
}
