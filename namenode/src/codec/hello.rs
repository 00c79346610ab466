//! Converts handshake messages to events.

use super::conn_id::ConnId;
use super::errno;
use super::packer::{Packer, bounded};
use boomfs_io::trust::{Principal, digest, digest_number};
use boomfs_wire::{Failure, Site};
use overlog::Row;

/// Maximum length of a name in a handshake, in bytes.
const MAX_NAME: usize = 255;

/// Checks a randomly chosen ID. 0 means none, and a DataNode's lowest bit is ignored, so 1 is reserved too.
fn check_number(number: u64) -> Result<(), Failure> {
    if number < 2 {
        let why = format!("invalid certificate ID or nonce {number}: it must be at least 2");
        return Err(errno::failure(errno::EINVAL, why));
    }
    Ok(())
}

/// A nonce proves ownership of a session and tables can be queried, so the rules get only its digest.
pub(super) fn nonce_digest(nonce: u64) -> u64 {
    digest_number(&nonce.to_le_bytes())
}

/// A client's hello as the event `hello_client`.
///
/// # Errors
/// A number out of range.
pub fn client(
    arrival: u64,
    conn: ConnId,
    session: u64,
    nonce: u64,
    name: &str,
    badge: u64,
) -> Result<Row, Failure> {
    let mut p = Packer::new();
    p.uint(arrival)
        .conn(conn)
        .uint(session)
        .uint(nonce_digest(nonce))
        .text(name.as_bytes())
        .uint(badge);
    bounded(p)
}

/// A DataNode's handshake.
#[derive(Clone, Copy, Debug)]
pub struct DataNode<'a> {
    /// Its id, or 0.
    pub node: u64,
    /// The nonce of its data directory.
    pub nonce: u64,
    /// Its number of starts.
    pub incarnation: u64,
    /// Where it listens.
    pub addr: &'a str,
    /// Its host and rack.
    pub site: &'a Site,
    /// Bytes.
    pub capacity: u64,
    /// Bytes.
    pub free: u64,
}

/// A DataNode's hello as the event `hello_datanode`.
///
/// # Errors
/// The nonce is invalid or a name is too long.
pub fn datanode(arrival: u64, conn: ConnId, hello: DataNode<'_>) -> Result<Row, Failure> {
    check_number(hello.nonce)?;
    // These names are logged in every command that places a block on the DataNode.
    for name in [hello.addr, &hello.site.host, &hello.site.rack] {
        if name.len() > MAX_NAME {
            let why = "a DataNode's address, host and rack must each be at most 255 bytes long";
            return Err(errno::failure(errno::EINVAL, why));
        }
    }
    let mut p = Packer::new();
    p.uint(arrival)
        .conn(conn)
        .uint(hello.node)
        .uint(hello.nonce >> 1)
        .uint(hello.incarnation);
    p.text(hello.addr.as_bytes())
        .size(hello.capacity)
        .size(hello.free)
        .text(hello.site.host.as_bytes())
        .text(hello.site.rack.as_bytes());
    bounded(p)
}

/// An observer's certificate ID as the event `observes`.
///
/// # Errors
/// A number out of range.
pub fn observer(conn: ConnId, badge: u64) -> Result<Row, Failure> {
    let mut p = Packer::new();
    p.conn(conn).uint(badge);
    p.row()
}

/// A certificate request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Enrollment<'a> {
    /// The principal of the requester's current certificate, if any.
    pub shown: Option<&'a Principal>,
    /// The join token.
    pub token: &'a [u8],
    /// The requested principal.
    pub wanted: &'a Principal,
    /// The public key to certify.
    pub key: &'a [u8],
}

/// The event `hello_enrollment`.
///
/// # Errors
/// The requested ID or role is invalid.
pub(crate) fn enrollment(
    arrival: u64,
    conn: ConnId,
    hello: Enrollment<'_>,
) -> Result<Row, Failure> {
    check_number(hello.wanted.number)?;
    if hello.wanted.role.len() > MAX_NAME {
        let why = "invalid role: the name must be at most 255 bytes long";
        return Err(errno::failure(errno::EINVAL, why));
    }
    let (role, number) = hello.shown.map_or(("", 0), |b| (b.role.as_str(), b.number));
    let mut p = Packer::new();
    p.uint(arrival)
        .conn(conn)
        .text(role.as_bytes())
        .uint(number);
    p.text(digest(hello.token).as_bytes());
    p.text(hello.wanted.role.as_bytes())
        .uint(hello.wanted.number);
    p.text(digest(hello.key).as_bytes());
    bounded(p)
}
