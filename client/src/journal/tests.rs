//! Which committed writes a journal stores again.

use crate::journal::contents::{Contents, LeasedFile};
use crate::journal::record::{Change, Mark, Position, Record, Sent, Write};
use crate::metadata::tests::attr;
use boomfs_wire::{Answer, Attr, Caller, Ino, Kind, Op};
use std::collections::BTreeMap;

const FILE: Ino = Ino(7);

/// The records of one leased file.
#[derive(Default)]
struct Log {
    contents: Contents,
    end: Position,
}

impl Log {
    fn add(&mut self, change: Change) {
        self.end.offset += 1;
        let record = Record::Partition(0, change);
        self.contents.apply(record, self.end, None);
    }

    fn run(&mut self, op: Op, stores: Option<Position>, size: u64) {
        let (seq, operation, call) = (self.end.offset, None, None);
        let sent = Sent {
            caller: Caller::CHECKED,
            op,
            expected: Vec::new(),
            at_ns: None,
            mark: Mark {
                operation,
                call,
                stores,
            },
        };
        self.add(Change::Sent(seq, Box::new(sent)));
        let attr = Attr {
            size,
            ..attr(FILE.0, Kind::File)
        };
        self.add(Change::Answered(seq, Some(Answer::Attr(attr))));
    }

    /// Writes one byte, and commits the file with this size.
    fn store(&mut self, offset: i64, size: u64) {
        self.add(Change::Write(Write {
            ino: FILE,
            offset,
            length: 1,
            crc: 0,
            at_ns: 0,
            is_append: false,
            call: None,
            locks: Vec::new(),
        }));
        let commit = Op::Commit {
            ino: FILE,
            size,
            blocks: Vec::new(),
            mtime: None,
            release: false,
        };
        self.run(commit, Some(self.end), size);
    }

    /// The offsets of the writes that stay committed, and of those to store.
    fn rewind_overwrites(&mut self) -> [Vec<i64>; 2] {
        self.add(Change::OverwritesRewound(FILE));
        let backlog = &self.contents.partitions[&0];
        let offsets = |files: &BTreeMap<Ino, LeasedFile>| {
            let extents = files.values().flat_map(|file| &file.extents);
            extents.map(|extent| extent.offset).collect()
        };
        [&backlog.unsynced, &backlog.files].map(offsets)
    }
}

#[test]
fn only_the_writes_from_the_first_open_overwrite_on_are_rewound() {
    let mut log = Log::default();
    log.run(Op::AcquireLease { ino: FILE }, None, 0);
    log.store(0, 1);
    log.store(1, 2);
    assert_eq!(log.rewind_overwrites(), [vec![0, 1], vec![]]);
    log.store(0, 2);
    log.store(2, 3);
    assert_eq!(log.rewind_overwrites(), [vec![0, 1], vec![0, 2]]);
}
