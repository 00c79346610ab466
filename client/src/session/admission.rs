//! Obtaining a certificate from the cluster's CA.

use crate::error::Error;
use crate::limits;
use crate::retry::{Backoff, Deadline};
use boomfs_io::Io;
use boomfs_io::trust::{Credentials, Principal, PrivateKey};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{FromNameNode, Peer, ToNameNode, errno, role};
use std::io::ErrorKind;
use std::time::Duration;

/// The credentials issued to a joining node or client.
#[derive(Debug)]
pub struct Admission {
    /// The certificate and its private key.
    pub credentials: Credentials,
    /// For a NameNode, the CA certificate and its private key, as PEM.
    pub authority: Option<String>,
}

/// Requests a certificate for the principal `badge` from the leader. With a join token, `io` must trust the CA that the
/// token names. Without one, `io` must hold credentials that may request certificates.
///
/// # Errors
/// EACCES if the token is invalid; ETIMEDOUT if no leader responds within the deadline.
pub async fn request_certificate(
    io: &Io,
    namenodes: &[String],
    badge: &Principal,
    token: &[u8],
    deadline: Duration,
) -> Result<Admission, Error> {
    let what = format!("request a certificate for role {}", badge.role);
    let failed = |why: std::io::Error| Error::data(errno::EIO, &what, why);
    let secret = PrivateKey::new(io).map_err(failed)?;
    let hello = ToNameNode::Hello {
        cluster: None,
        peer: Peer::Enrolling {
            token: token.to_vec(),
            role: badge.role.clone(),
            number: badge.number,
            key: secret.public(),
        },
    };
    let (deadline, mut backoff) = (Deadline::after(io, deadline), Backoff::new());
    loop {
        let (mut reasons, mut next) = (Vec::new(), namenodes.to_vec());
        let (mut asked, mut untrusted) = (0, 0);
        while let Some(addr) = next.get(asked).cloned() {
            asked += 1;
            match send_hello(io, &addr, &hello, limits::HELLO_DEADLINE * 2).await {
                Ok(FromNameNode::Admitted {
                    certificate,
                    authority,
                }) => {
                    let credentials = Credentials::new(&secret, &certificate).map_err(failed)?;
                    return Ok(Admission {
                        credentials,
                        authority,
                    });
                }
                Ok(FromNameNode::Refused { failure }) => return Err(Error::Refused(failure)),
                Ok(FromNameNode::NotLeader { leader }) => {
                    reasons.push(format!("{addr} is not the leader"));
                    next.extend(leader.filter(|leader| !next.contains(leader)));
                }
                Ok(_) => reasons.push(format!("{addr} sent an unexpected reply")),
                Err(why) => {
                    untrusted += usize::from(why.kind() == ErrorKind::PermissionDenied);
                    reasons.push(why.to_string());
                }
            }
        }
        if untrusted > 0 && untrusted == asked {
            return Err(Error::Refused(errno::failure(
                errno::EACCES,
                reasons.join("; "),
            )));
        }
        if !backoff.wait_within(io, deadline).await {
            return Err(Error::timed_out(what, deadline.span(), reasons.join("; ")));
        }
    }
}

/// Sends `hello` on a new connection and returns the first reply.
async fn send_hello(
    io: &Io,
    addr: &str,
    hello: &ToNameNode,
    within: Duration,
) -> Result<FromNameNode, std::io::Error> {
    let stream = io.connect(addr, role::NAMENODE, limits::CONNECT_DEADLINE);
    let mut stream = stream.await?;
    let asked = async {
        write_message(&mut stream, hello, &[]).await?;
        read_message::<FromNameNode, _>(&mut stream).await
    };
    match io.timeout(within, asked).await {
        Ok(Ok(Some((answer, _)))) => Ok(answer),
        Ok(Ok(None)) => Err(std::io::Error::other(format!(
            "{addr} closed the connection"
        ))),
        Ok(Err(e)) => Err(std::io::Error::other(format!("{addr}: {e}"))),
        Err(e) => Err(std::io::Error::other(format!("{addr}: {e}"))),
    }
}
