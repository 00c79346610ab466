//! Fetching a page of a directory.

use super::call::Call;
use crate::exception::{Result, unexpected};
use boomfs_client::{Answer, Attr, Ino, Kind, ReadOp, errno};
use overlog::packed::{self, LIST, LIST_END};
use std::ops::Range;

/// The size of a directory is this many bytes per entry.
pub(crate) const ENTRY_BYTES: u64 = 32;

/// Directory entries. Their names share one buffer.
#[derive(Default)]
pub(crate) struct Entries {
    pub names: Vec<u8>,
    /// The position of each name in `names`, with the attributes.
    pub list: Vec<(Range<usize>, Attr)>,
}

impl Entries {
    #[inline]
    pub(crate) fn push(&mut self, name: &[u8], attr: Attr) {
        let start = self.names.len();
        self.names.extend_from_slice(name);
        self.list.push((start..self.names.len(), attr));
    }
}

/// The rest of a packed page (`overlog::packed`). Lists are entered without finding their end first.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    #[inline]
    fn value(&mut self) -> &'a [u8] {
        let first;
        (first, self.0) = packed::split_first(self.0);
        first
    }

    /// Consumes the start or the end of a list, if it comes next.
    #[inline]
    fn take(&mut self, tag: u8) -> Option<()> {
        self.0 = self.0.strip_prefix(&[tag])?;
        Some(())
    }

    #[inline(always)]
    fn number<T: TryFrom<i64>>(&mut self) -> Option<T> {
        let number;
        (number, self.0) = packed::split_int(self.0)?;
        number.try_into().ok()
    }

    /// Names and kinds contain no zero byte, so nothing in them is escaped.
    fn text(&mut self) -> Option<&'a [u8]> {
        self.value().get(1..)?.strip_suffix(&[0, 0])
    }

    /// The attributes that no HDFS client sees are 0.
    fn entry(&mut self) -> Option<(&'a [u8], Attr)> {
        self.take(LIST)?;
        let name = self.text()?;
        let mut attr = Attr {
            ino: Ino(self.number()?),
            kind: match self.text()? {
                b"file" => Kind::File,
                b"dir" => Kind::Dir,
                b"symlink" => Kind::Symlink,
                // Special files all look the same.
                _ => Kind::Fifo,
            },
            mode: self.number()?,
            uid: self.number()?,
            gid: self.number()?,
            size: self.number()?,
            rdev: self.number()?,
            atime_ns: self.number()?,
            mtime_ns: self.number()?,
            block_size: self.number()?,
            replication: self.number()?,
            extended: self.number::<u64>()? > 0,
            allocated: 0,
            nlink: 0,
            ctime_ns: 0,
            crtime_ns: 0,
            contents: 0,
        };
        self.take(LIST)?;
        if self.take(LIST).is_some() {
            (attr.size, attr.mtime_ns) = (self.number::<u64>()? * ENTRY_BYTES, self.number()?);
            self.take(LIST_END)?;
        }
        self.take(LIST_END)?;
        self.take(LIST_END)?;
        Some((name, attr))
    }
}

fn decode(page: &[u8]) -> Option<Entries> {
    let mut page = Fields(packed::list_elements(page)?);
    // An entry rarely takes fewer bytes.
    let count = page.0.len() / 48;
    let mut entries = Entries {
        names: Vec::with_capacity(16 * count),
        list: Vec::with_capacity(count),
    };
    while !page.0.is_empty() {
        let (name, attr) = page.entry()?;
        entries.push(name, attr);
    }
    Some(entries)
}

/// Up to `limit` entries after a name, and whether they are the last.
pub(crate) async fn page(
    call: &Call<'_>,
    path: &str,
    ino: Ino,
    after: Vec<u8>,
    limit: u32,
) -> Result<(Entries, bool)> {
    let op = ReadOp::ListPacked {
        ino,
        after: after.clone(),
        limit,
    };
    match call.read(path, op).await {
        Ok(Answer::PackedNames(page)) => {
            let entries = decode(&page.0).ok_or_else(unexpected)?;
            // The client library fetches the attributes of another partition's top directory.
            let is_partition = |(_, attr): &(_, Attr)| attr.kind == Kind::Dir && attr.rdev != 0;
            if !entries.list.iter().any(is_partition) {
                let is_last = entries.list.len() < limit as usize;
                return Ok((entries, is_last));
            }
        }
        Err(error) if error.errno != errno::EOPNOTSUPP => return Err(error),
        _ => {}
    }
    let listed = call
        .context
        .reader
        .list_names(call.caller(), ino, &after, limit);
    let (listed, is_last) = call.about(path, Box::pin(listed).await)?;
    let mut entries = Entries::default();
    for entry in listed {
        entries.push(&entry.name, entry.attr);
    }
    Ok((entries, is_last))
}
