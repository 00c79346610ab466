//! The authentication handshake of a new connection.

use crate::net::{Met, Stream, StreamInner};
use crate::trust::{Badge, Fingerprint, Keys, server_name};
use rustls::{AlertDescription, CertificateError};
use std::fmt;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// The first byte of a TLS ClientHello. No boomfs frame starts with it.
const HANDSHAKE: u8 = 0x16;

fn denied(why: &dyn fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.to_string())
}

/// Explains a TLS handshake failure. Network errors pass through unchanged.
fn failed(error: io::Error) -> io::Error {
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

/// The peer's identity.
fn met<T>(stream: &TlsStream<T>) -> Met {
    let (_, session) = stream.get_ref();
    let certificate = session.peer_certificates().and_then(|chain| chain.first());
    match certificate.and_then(Badge::of) {
        Some(badge) => Met::Known(badge),
        None => Met::Stranger,
    }
}

/// The client side. The server must have the role `part`.
pub(crate) async fn ask(stream: Stream, keys: &Keys, part: &str) -> io::Result<Stream> {
    let keys = keys.held();
    match stream.into_inner() {
        StreamInner::Real(tcp) => {
            let connector = TlsConnector::from(Arc::clone(&keys.client));
            let secret = connector.connect(server_name(part)?, tcp).await;
            let secret = TlsStream::from(secret.map_err(failed)?);
            let met = met(&secret);
            Ok(Stream::new(StreamInner::Secret(Box::new(secret)), met))
        }
        sim @ StreamInner::Sim(_) => {
            let mut stream = Stream::new(sim, Met::Anybody);
            let (authority, theirs) = hear(&mut stream).await?;
            let mine = keys.badges.iter().find(|(known, _)| *known == authority);
            let (_, mine) = mine.ok_or_else(|| denied(&"the peer's CA is unknown"))?;
            say(&mut stream, &authority, mine.as_ref()).await?;
            match theirs {
                Some(badge) if badge.part == part => {
                    Ok(Stream::new(stream.into_inner(), Met::Known(badge)))
                }
                other => Err(denied(&format!(
                    "the peer must have role {part}, but is {other:?}"
                ))),
            }
        }
        other @ StreamInner::Secret(_) => Ok(Stream::new(other, Met::Anybody)),
    }
}

/// The server side.
pub(crate) async fn answer(stream: Stream, keys: &Keys) -> io::Result<Stream> {
    let keys = keys.held();
    let Some(server) = &keys.server else {
        return Err(denied(&"this server has no certificate"));
    };
    match stream.into_inner() {
        StreamInner::Real(tcp) => {
            let mut first = [0];
            if tcp.peek(&mut first).await? == 1 && first != [HANDSHAKE] {
                return Ok(Stream::new(StreamInner::Real(tcp), Met::InClear));
            }
            let secret = TlsAcceptor::from(Arc::clone(server)).accept(tcp).await;
            let secret = TlsStream::from(secret.map_err(failed)?);
            let met = met(&secret);
            Ok(Stream::new(StreamInner::Secret(Box::new(secret)), met))
        }
        sim @ StreamInner::Sim(_) => {
            let Some((authority, mine)) = keys.badges.first() else {
                return Err(denied(&"this server has no certificate"));
            };
            let mut stream = Stream::new(sim, Met::Anybody);
            say(&mut stream, authority, mine.as_ref()).await?;
            let met = match hear(&mut stream).await? {
                (theirs, _) if theirs != *authority => {
                    return Err(denied(&"the peer's certificate is from another CA"));
                }
                (_, Some(badge)) => Met::Known(badge),
                (_, None) => Met::Stranger,
            };
            Ok(Stream::new(stream.into_inner(), met))
        }
        other @ StreamInner::Secret(_) => Ok(Stream::new(other, Met::Anybody)),
    }
}

/// The simulated handshake: sends a CA fingerprint and a principal in plaintext.
async fn say(
    stream: &mut Stream,
    authority: &Fingerprint,
    badge: Option<&Badge>,
) -> io::Result<()> {
    let (part, number) = badge.map_or(("", 0), |badge| (badge.part.as_str(), badge.number));
    let mut bytes = authority.to_vec();
    bytes.extend(number.to_le_bytes());
    bytes.push(u8::try_from(part.len()).map_err(io::Error::other)?);
    bytes.extend(part.as_bytes());
    stream.write_all(&bytes).await?;
    stream.flush().await
}

async fn hear(stream: &mut Stream) -> io::Result<(Fingerprint, Option<Badge>)> {
    let mut authority = Fingerprint::default();
    stream.read_exact(&mut authority).await?;
    let number = stream.read_u64_le().await?;
    let mut part = vec![0; usize::from(stream.read_u8().await?)];
    stream.read_exact(&mut part).await?;
    let part = String::from_utf8(part).map_err(io::Error::other)?;
    let badge = (!part.is_empty()).then_some(Badge { part, number });
    Ok((authority, badge))
}
