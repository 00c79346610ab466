use super::*;

const INO: Ino = Ino(9);

fn version(contents: u64, size: u64) -> Version {
    Version {
        contents,
        mtime_ns: 7,
        size,
    }
}

fn attr(contents: u64, size: u64) -> Attr {
    Attr {
        ino: INO,
        kind: Kind::File,
        mode: 0,
        uid: 0,
        gid: 0,
        size,
        allocated: 0,
        nlink: 1,
        rdev: 0,
        atime_ns: 0,
        mtime_ns: 7,
        ctime_ns: 0,
        crtime_ns: 0,
        block_size: 0,
        replication: 0,
        contents,
        extended: false,
    }
}

fn open(inodes: &Inodes, version: Version, fresh: bool) -> OpenAdvice {
    inodes.opening(INO);
    inodes.opened(INO, version, fresh, None)
}

fn advice(keep_cache: bool, forget_attributes: bool) -> OpenAdvice {
    OpenAdvice {
        keep_cache,
        forget_attributes,
    }
}

#[test]
fn inode_is_dropped_when_forgotten_and_closed() {
    let inodes = Inodes::default();
    inodes.record_reply(&attr(1, 1), true, None);
    inodes.record_reply(&attr(1, 1), true, None);
    open(&inodes, version(1, 1), false);
    inodes.forget(INO, 2);
    assert_eq!(inodes.len(), 1);
    inodes.closed(INO);
    assert_eq!(inodes.len(), 0);
    inodes.forget(INO, 5);
    inodes.record_reply(&attr(1, 1), false, None);
    assert_eq!(inodes.len(), 0);
}

#[test]
fn pages_are_kept_only_over_opens_of_one_version() {
    let inodes = Inodes::default();
    inodes.record_reply(&attr(1, 1), true, None);
    assert_eq!(open(&inodes, version(1, 1), false), advice(false, false));
    inodes.closed(INO);
    assert_eq!(open(&inodes, version(1, 1), false), advice(true, false));
    inodes.closed(INO);
    assert_eq!(open(&inodes, version(2, 1), false), advice(false, true));
    assert_eq!(open(&inodes, version(2, 1), false), advice(true, false));
}

#[test]
fn a_size_that_the_kernel_may_have_ignored_is_requested_again_after_open() {
    let inodes = Inodes::default();
    // A row of an old listing, and a concurrent lookup.
    inodes.record_reply(&attr(1, 10), true, None);
    inodes.backdate(INO, Instant::now() - 2 * REPLY_OVERLAP);
    inodes.record_reply(&attr(2, 20), true, None);
    assert_eq!(open(&inodes, version(2, 20), false), advice(false, true));
    inodes.will_read(INO);
    assert!(inodes.would_expose_padding(&attr(2, 20)));

    inodes.kernel_extended(INO, 20);
    assert_eq!(open(&inodes, version(2, 20), false), advice(true, false));
}

fn turn(begun: u64, contents: u64) -> LeasePeriod {
    LeasePeriod { begun, contents }
}

fn wrote(turn: LeasePeriod, size: u64) -> WriteOutcome {
    WriteOutcome {
        offset: 0,
        size,
        mtime_ns: 8,
        turn,
    }
}

#[test]
fn own_writes_keep_their_pages() {
    let inodes = Inodes::default();
    inodes.record_reply(&attr(1, 0), true, None);
    assert_eq!(open(&inodes, version(1, 0), true), advice(true, false));
    assert!(!inodes.wrote(INO, &wrote(turn(1, 1), 100)));
    assert!(!inodes.record_reply(&attr(6, 100), false, Some(turn(1, 6))));
    assert!(!inodes.record_reply(&attr(5, 100), false, Some(turn(1, 6))));
    inodes.committed(INO, turn(1, 9));
    inodes.closed(INO);
    assert_eq!(open(&inodes, version(9, 100), false), advice(true, false));
}

#[test]
fn an_open_during_a_background_commit_keeps_the_pages() {
    let inodes = Inodes::default();
    open(&inodes, version(1, 0), true);
    inodes.wrote(INO, &wrote(turn(1, 1), 100));
    // Under a delegation, attributes show the new version as soon as the commit is queued.
    let during = inodes.opened(INO, version(5, 100), false, Some(turn(1, 1)));
    assert!(during.keep_cache);
    inodes.committed(INO, turn(1, 5));
    assert!(open(&inodes, version(5, 100), false).keep_cache);
    let later = inodes.opened(INO, version(7, 100), false, Some(turn(7, 7)));
    assert!(!later.keep_cache, "another mount wrote in between");
}

#[test]
fn change_between_lease_periods_drops_pages() {
    let inodes = Inodes::default();
    open(&inodes, version(1, 10), false);
    assert!(inodes.wrote(INO, &wrote(turn(2, 2), 30)));
    inodes.committed(INO, turn(2, 3));
    assert_eq!(open(&inodes, version(3, 30), false), advice(false, true));
    // The next lease starts from this mount's version, and the one after it from another mount's.
    assert!(!inodes.wrote(INO, &wrote(turn(3, 3), 40)));
    inodes.committed(INO, turn(3, 4));
    assert!(inodes.wrote(INO, &wrote(turn(5, 5), 60)));
}

#[test]
fn change_after_lease_period_counts_as_remote() {
    let inodes = Inodes::default();
    open(&inodes, version(1, 0), true);
    inodes.wrote(INO, &wrote(turn(1, 1), 10));
    inodes.committed(INO, turn(1, 2));
    assert!(inodes.record_reply(&attr(3, 20), false, None));
    open(&inodes, version(3, 20), false);
    assert!(inodes.record_reply(&attr(4, 30), false, Some(turn(4, 4))));
}

#[test]
fn attributes_of_another_version_drop_the_pages_of_an_open_file() {
    let inodes = Inodes::default();
    inodes.record_reply(&attr(1, 10), true, None);
    open(&inodes, version(1, 10), false);
    assert!(inodes.record_reply(&attr(2, 10), false, None));
    assert!(
        !inodes.record_reply(&attr(3, 10), false, None),
        "they are being dropped already"
    );
    inodes.closed(INO);
    open(&inodes, version(3, 10), false);
    inodes.closed(INO);
    assert!(
        !inodes.record_reply(&attr(4, 10), false, None),
        "nobody has it open: the next open drops them"
    );
    assert_eq!(open(&inodes, version(4, 10), false), advice(false, false));
}

#[test]
fn page_writes_are_tracked_until_flushed() {
    let inodes = Inodes::default();
    inodes.opening(INO);
    assert_eq!(inodes.unflushed_pages(INO), None);
    inodes.wrote_pages(INO);
    assert_eq!(inodes.unflushed_pages(INO), Some(1));
    // Another one comes while the first is on its way.
    inodes.wrote_pages(INO);
    inodes.mark_pages_flushed(INO, 1);
    assert_eq!(inodes.unflushed_pages(INO), Some(2));
    inodes.mark_pages_flushed(INO, 2);
    assert_eq!(inodes.unflushed_pages(INO), None);
}

#[test]
fn a_directory_or_pipe_that_is_removed_keeps_its_attributes() {
    let inodes = Inodes::default();
    inodes.record_reply(&attr(1, 0), true, None);
    assert_eq!(inodes.removed(INO), None, "a file has none");
    for kind in [Kind::Dir, Kind::Fifo] {
        let used = Attr {
            kind,
            nlink: 2,
            ..attr(1, 64)
        };
        inodes.record_reply(&used, true, None);
        let removed = inodes.removed(INO).unwrap();
        assert_eq!((removed.kind, removed.nlink, removed.size), (kind, 0, 0));
    }
    inodes.forget(INO, 3);
    assert_eq!(inodes.removed(INO), None);
}
