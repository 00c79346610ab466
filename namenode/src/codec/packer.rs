//! Builds the packed row of an event.

use super::conn_id::ConnId;
use super::errno;
use boomfs_wire::{Caller, Failure};
use overlog::{Row, Value, packed};

/// The largest command or read request as a packed row, in bytes.
pub const MAX_REQUEST: usize = 1 << 20;

/// The largest disk size that a DataNode can report: 1 PiB.
const MAX_DISK: u64 = 1 << 50;

/// The tags that delimit a packed list.
pub(super) const LIST: u8 = 0x40;
pub(super) const LIST_END: u8 = 0x00;

pub(crate) struct Packer {
    bytes: Vec<u8>,
    columns: usize,
    depth: usize,
    /// A number exceeded `i64::MAX`.
    overflow: bool,
}

impl Packer {
    pub(crate) fn new() -> Packer {
        Packer {
            bytes: Vec::with_capacity(192),
            columns: 0,
            depth: 0,
            overflow: false,
        }
    }

    fn value(&mut self) {
        if self.depth == 0 {
            self.columns += 1;
        }
    }

    pub(crate) fn int(&mut self, i: i64) -> &mut Packer {
        self.value();
        packed::pack_int(i, &mut self.bytes);
        self
    }

    pub(crate) fn uint(&mut self, u: u64) -> &mut Packer {
        let i = i64::try_from(u).unwrap_or_else(|_| {
            self.overflow = true;
            0
        });
        self.int(i)
    }

    /// A disk size in bytes, clamped so that sums cannot overflow.
    pub(crate) fn size(&mut self, bytes: u64) -> &mut Packer {
        self.uint(bytes.min(MAX_DISK))
    }

    pub(crate) fn bool(&mut self, b: bool) -> &mut Packer {
        self.values(&[Value::Bool(b)])
    }

    pub(crate) fn text(&mut self, bytes: &[u8]) -> &mut Packer {
        self.values(&[Value::str(bytes)])
    }

    pub(crate) fn values(&mut self, values: &[Value]) -> &mut Packer {
        for value in values {
            self.value();
            packed::pack(value, &mut self.bytes);
        }
        self
    }

    pub(crate) fn conn(&mut self, conn: ConnId) -> &mut Packer {
        self.addr(conn.addr(&mut Default::default()))
    }

    pub(crate) fn addr(&mut self, addr: impl AsRef<[u8]>) -> &mut Packer {
        self.value();
        packed::pack_addr(addr.as_ref(), &mut self.bytes);
        self
    }

    pub(crate) fn open(&mut self) -> &mut Packer {
        self.value();
        self.depth += 1;
        self.bytes.push(LIST);
        self
    }

    pub(crate) fn close(&mut self) -> &mut Packer {
        self.depth = self.depth.saturating_sub(1);
        self.bytes.push(LIST_END);
        self
    }

    pub(crate) fn ints(&mut self, items: impl IntoIterator<Item = u64>) -> &mut Packer {
        self.open();
        for i in items {
            self.uint(i);
        }
        self.close()
    }

    pub(super) fn caller(&mut self, caller: &Caller) -> &mut Packer {
        self.uint(caller.uid.into()).uint(caller.gid.into());
        self.ints(caller.groups.iter().map(|g| u64::from(*g)))
    }

    /// The caller of a request. The mark of an authorized call becomes -1, which no log of rule level 0 contains.
    pub(super) fn requester(&mut self, caller: &Caller) -> &mut Packer {
        let Some((_mark, groups)) = caller
            .groups
            .split_last()
            .filter(|_| caller.is_authorized())
        else {
            return self.caller(caller);
        };
        self.uint(caller.uid.into()).uint(caller.gid.into()).open();
        for group in groups {
            self.uint((*group).into());
        }
        self.int(-1).close()
    }

    pub(crate) fn row(self) -> Result<Row, Failure> {
        if self.overflow {
            return Err(out_of_range());
        }
        let columns = self.columns;
        Row::check(self.bytes, columns)
            .ok_or_else(|| errno::failure(errno::EIO, "internal error: malformed event row"))
    }
}

pub(super) fn out_of_range() -> Failure {
    errno::failure(errno::EINVAL, "a number in the request exceeds 2^63 - 1")
}

pub(super) fn bounded(p: Packer) -> Result<Row, Failure> {
    if p.bytes.len() > MAX_REQUEST {
        let why = format!(
            "the request is {} bytes long; the limit is {MAX_REQUEST}",
            p.bytes.len()
        );
        return Err(errno::failure(errno::EMSGSIZE, why));
    }
    p.row()
}
