//! Converts incoming messages to the packed rows of events.

pub use super::packer::MAX_REQUEST;

use super::conn_id::ConnId;
use super::errno;
use super::operations::Call;
use super::packer::{LIST, LIST_END, Packer, bounded};
use boomfs_wire::{
    At, Caller, DiskState, Failure, Ino, Kind, MAX_EXPECTED_NAMES, Op, ReadOp, ReplicaInfo,
};
use overlog::ir::Relation;
use overlog::{Row, Value, packed};

/// The highest slot and ballot round accepted from another NameNode. No cluster reaches them, and they leave room for
/// arithmetic in the rules and for the 16-bit node ID in a ballot number.
const MAX_SLOT: i64 = 1 << 60;
const MAX_ROUND: i64 = 1 << 46;

/// The rules' name for a file type.
pub fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::File => "file",
        Kind::Dir => "dir",
        Kind::Symlink => "symlink",
        Kind::Fifo => "fifo",
        Kind::Socket => "socket",
        Kind::CharDevice => "char",
        Kind::BlockDevice => "block",
    }
}

/// The position of a command in its session and in the server's queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Numbers {
    /// The arrival order among all connections.
    pub arrival: u64,
    pub conn: ConnId,
    pub session: u64,
    /// The command's number.
    pub seq: u64,
    /// The client has received all replies up to this number.
    pub ack: u64,
}

/// A command as the event `request`.
///
/// # Errors
/// The command is invalid, unsupported or too large.
pub fn request(
    numbers: Numbers,
    caller: &Caller,
    op: &Op,
    at_ns: Option<i64>,
) -> Result<Row, Failure> {
    Call::command(op, None)?.request(numbers, caller, at_ns)
}

impl Call {
    /// The command as the event `request`.
    pub(crate) fn request(
        &self,
        numbers: Numbers,
        caller: &Caller,
        at_ns: Option<i64>,
    ) -> Result<Row, Failure> {
        let mut p = numbered(numbers);
        self.pack(p.requester(caller), at_ns)?;
        bounded(p)
    }

    /// The read request as the event `ask`.
    pub(crate) fn ask(&self, conn: ConnId, req: i64, caller: &Caller) -> Result<Row, Failure> {
        let mut p = Packer::new();
        self.pack(p.conn(conn).int(req).requester(caller), None)?;
        bounded(p)
    }
}

fn numbered(numbers: Numbers) -> Packer {
    let mut p = Packer::new();
    p.uint(numbers.arrival)
        .conn(numbers.conn)
        .uint(numbers.session)
        .uint(numbers.seq)
        .uint(numbers.ack);
    p
}

/// A rejected command as the event `request`. It fails in its turn, so the session's sequence has no gap.
///
/// # Errors
/// A sequence number is out of range.
pub fn refused(numbers: Numbers, failure: &Failure) -> Result<Row, Failure> {
    let mut p = numbered(numbers);
    p.caller(&Caller::default());
    p.text(b"refuse").int(0).ints([]);
    p.open()
        .text(errno::name(failure.errno).as_bytes())
        .text(failure.message.as_bytes())
        .close();
    p.row()
}

/// The conditions of an [`Op::IfPaths`] as the event `expected_paths`, and their cost in rule steps.
pub(crate) fn expected_paths(arrival: u64, paths: &[(At, Ino)]) -> Result<(Row, usize), Failure> {
    let names: usize = paths.iter().map(|(at, _)| at.path.len().max(1)).sum();
    if names > MAX_EXPECTED_NAMES {
        let why = format!(
            "the expected paths have {names} components; the limit is {MAX_EXPECTED_NAMES}"
        );
        return Err(errno::failure(errno::EINVAL, why));
    }
    let mut p = Packer::new();
    p.uint(arrival).open();
    for (at, ino) in paths {
        p.open().uint(at.base.0).open();
        for name in &at.path {
            p.text(name);
        }
        p.close().uint(ino.0).close();
    }
    p.close();
    Ok((bounded(p)?, names))
}

/// A read request as the event `ask`.
///
/// # Errors
/// As [`request`].
pub fn ask(conn: ConnId, req: i64, caller: &Caller, op: &ReadOp) -> Result<Row, Failure> {
    Call::read(op, None)?.ask(conn, req, caller)
}

/// The event `renew`: one fragment of a renewal, with inodes that the session has open. `ends` marks the last one.
///
/// # Errors
/// A number out of range, or too many.
pub fn renew(
    conn: ConnId,
    session: u64,
    open: &[Ino],
    number: u64,
    ends: bool,
) -> Result<Row, Failure> {
    let mut p = Packer::new();
    p.conn(conn).uint(session).ints(open.iter().map(|i| i.0));
    p.uint(number).bool(ends);
    bounded(p)
}

/// The event `bringing`: recalled inodes that the session is still flushing.
///
/// # Errors
/// As [`renew`].
pub(crate) fn bringing(conn: ConnId, session: u64, inodes: &[Ino]) -> Result<Row, Failure> {
    let mut p = Packer::new();
    p.conn(conn).uint(session).ints(inodes.iter().map(|i| i.0));
    bounded(p)
}

pub fn closed(conn: ConnId) -> Row {
    Row::new(&[Value::addr(conn.to_string())])
}

/// The event `heartbeat`.
///
/// # Errors
/// A number out of range.
pub fn heartbeat(conn: ConnId, node: u64, capacity: u64, free: u64) -> Result<Row, Failure> {
    let mut p = Packer::new();
    p.conn(conn).uint(node).size(capacity).size(free);
    p.row()
}

/// The event `disk_state`.
///
/// # Errors
/// A number out of range.
pub(crate) fn disk_state(conn: ConnId, node: u64, state: &DiskState) -> Result<Row, Failure> {
    let mut p = Packer::new();
    // The ID only distinguishes disks, so 63 bits are enough.
    p.conn(conn).uint(node).uint(state.disk >> 1);
    p.size(state.capacity).size(state.free).size(state.trash);
    p.uint(state.scrubbed_ns.max(0).unsigned_abs())
        .uint(state.scrub_percent.into())
        .uint(state.bad);
    p.row()
}

fn replicas(p: &mut Packer, replicas: &[ReplicaInfo]) {
    p.open();
    for r in replicas {
        p.ints([r.block.0, r.generation.0, r.length]);
    }
    p.close();
}

/// The event `report`.
///
/// # Errors
/// A number out of range.
pub fn report(
    conn: ConnId,
    node: u64,
    first: bool,
    last: bool,
    list: &[ReplicaInfo],
) -> Result<Row, Failure> {
    let mut p = Packer::new();
    p.conn(conn).uint(node).bool(first).bool(last);
    replicas(&mut p, list);
    p.row()
}

/// The event `received`.
///
/// # Errors
/// A number out of range.
pub fn received(
    conn: ConnId,
    node: u64,
    list: &[ReplicaInfo],
    gone: impl IntoIterator<Item = u64>,
) -> Result<Row, Failure> {
    let mut p = Packer::new();
    p.conn(conn).uint(node);
    replicas(&mut p, list);
    p.ints(gone);
    p.row()
}

pub fn timer(wall_ns: i64) -> Row {
    Row::new(&[Value::Int(wall_ns)])
}

/// The event `configure`: the defaults and the bootstrap node of a new cluster.
///
/// # Errors
/// A number out of range.
pub fn configure(
    replication: u32,
    block_size: u64,
    nonce: u64,
    host: &str,
) -> Result<Row, Failure> {
    let mut p = Packer::new();
    p.uint(replication.into())
        .uint(block_size)
        .uint(nonce)
        .text(host.as_bytes())
        .addr(peer_addr(nonce));
    p.row()
}

/// The rules' address for the NameNode with this nonce.
pub(crate) fn peer_addr(nonce: u64) -> String {
    format!("n{nonce}")
}

/// The inverse of [`peer_addr`].
pub(crate) fn peer_nonce(addr: &[u8]) -> Option<u64> {
    let digits = addr.strip_prefix(b"n")?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// The packed value in a packed vote, which is a list of a ballot and a value.
pub(crate) fn vote_value(vote: &[u8]) -> Option<&[u8]> {
    let items = vote.strip_prefix(&[LIST])?;
    let (_ballot, rest) = packed::split_first(items);
    let (value, end) = packed::split_first(rest);
    (end == [LIST_END]).then_some(value)
}

/// The slot in a row of `vote`.
pub(crate) fn voted_slot(vote: &Row) -> Option<u64> {
    let slot = (0..3).fold(vote.as_bytes(), |rest, _| packed::split_first(rest).1);
    u64::try_from(packed::unpack_int(slot)?).ok()
}

/// Whether the ballot, slots and counts in another NameNode's message are small enough for the rules' arithmetic.
pub(crate) fn is_in_range(message: &Relation, row: &Row) -> bool {
    let mut rest = row.as_bytes();
    let last = message.columns.len().saturating_sub(1);
    message.columns.iter().enumerate().all(|(at, column)| {
        // Finding the end of a batch would be costly.
        let value = match at == last {
            true => rest,
            false => rest.split_off(..packed::skip(rest)).unwrap_or_default(),
        };
        let (number, most) = match column.name.as_str() {
            "Ballot" => {
                let items = value.strip_prefix(&[LIST]).unwrap_or_default();
                (packed::split_first(items).0, MAX_ROUND)
            }
            "Slot" | "CommitIndex" | "Low" | "Kept" | "DataNodes" => (value, MAX_SLOT),
            _ => return true,
        };
        packed::unpack_int(number).is_some_and(|number| number <= most)
    })
}

pub(crate) fn be(nonce: u64, founder: bool) -> Row {
    Row::new(&[Value::addr(peer_addr(nonce)), Value::Bool(founder)])
}

/// The event `decided` with an empty batch, for a slot whose batch every NameNode drops.
pub fn nothing(slot: u64) -> Row {
    let slot = i64::try_from(slot).unwrap_or(i64::MAX);
    let batch = Value::list([Value::Int(0), Value::list([])]);
    Row::new(&[Value::Int(slot), batch])
}

pub(crate) fn confirm(reads: usize) -> Row {
    Row::new(&[Value::Int(i64::try_from(reads).unwrap_or(i64::MAX))])
}

pub fn space(full: bool) -> Row {
    Row::new(&[Value::Bool(full)])
}

/// The event `state`: the digest of the replicated tables after a slot.
pub fn state(slot: u64, digest: u64) -> Row {
    Row::new(&[
        Value::Int(i64::try_from(slot).unwrap_or(i64::MAX)),
        Value::Int(digest.cast_signed()),
    ])
}

/// The event `quits` for the NameNode with this nonce.
pub(crate) fn quits(nonce: u64) -> Row {
    Row::new(&[Value::addr(peer_addr(nonce))])
}

/// The first column of a vote or decision, without decoding its batch.
pub(crate) fn slot_of(row: &Row) -> u64 {
    let (slot, _) = overlog::packed::split_first(row.as_bytes());
    let slot = overlog::packed::unpack_int(slot).and_then(|slot| u64::try_from(slot).ok());
    slot.unwrap_or(0)
}

pub fn truncate(slot: u64) -> Row {
    Row::new(&[Value::Int(i64::try_from(slot).unwrap_or(i64::MAX))])
}
