//! Holes inside blocks. invariants.olg checks the totals of inodes and quotas after every step.

use crate::driver::*;

/// Commits one block of generation 1 with so many bytes of holes.
pub(crate) fn commit_sparse(file: i64, size: i64, block: i64, length: i64, holes: i64) -> Command {
    let mut command = commit(file, size, &[(block, 1, length)]);
    command
        .args
        .extend([b(false), list([list([i(block), i(holes)])])]);
    command
}

/// A leased file with one empty block, in a directory with a quota of 20,000 bytes.
fn file_with_block() -> (Driver, Client, i64, i64) {
    let (mut c, mut a) = Driver::with_client(1);
    c.datanode("d", 1);
    let dir = c.attr(&mut a, mkdir(1, "d")).ino;
    c.ok(&mut a, cmd("set_quota", dir, "", [i(0), i(20_000)]));
    let file = c.attr(&mut a, create_with(dir, "f", true, true, 0)).ino;
    let block = c.ok(&mut a, add_block(file, 0))[1].as_int();
    (c, a, file, block.unwrap())
}

#[test]
fn holes_are_not_allocated() {
    let (mut c, mut a, file, block) = file_with_block();
    let sparse = |holes| commit_sparse(file, 60_000, block, 60_000, holes);
    for (command, allocated) in [
        (sparse(50_000), 10_000),
        (sparse(40_000), 20_000),
        (resize(file, 30_000), 20_000),
        (punch(file, 5_000, 65_536), 5_000),
        (sparse(i64::MAX), 1),
        (commit(file, 60_000, &[(block, 1, 60_000)]), 60_000),
        (sparse(50_000), 10_000),
        (resize(file, 0), 0),
    ] {
        assert_eq!(c.attr(&mut a, command).allocated, allocated);
        assert_eq!(c.column("quota", 4), [allocated]);
    }
}

#[test]
fn filling_holes_stops_over_the_quota_and_removal_frees_them() {
    let (mut c, mut a, file, block) = file_with_block();
    let reopen = cmd("reserve_generation", file, "", [i(block)]);
    c.ok(&mut a, commit_sparse(file, 60_000, block, 60_000, 50_000));
    c.ok(&mut a, reopen.clone());
    c.ok(&mut a, commit_sparse(file, 60_000, block, 60_000, 30_000));
    assert_eq!(c.err(&mut a, reopen), "EDQUOT");
    c.ok(&mut a, cmd("renew_generation", file, "", [i(block)]));
    c.ok(&mut a, unlink(1, "d/f"));
    c.ok(&mut a, cmd("close_session", 0, "", []));
    c.pass(20);
    assert_eq!(c.rows("block_holes").len(), 0);
    assert_eq!(c.column("quota", 4), [0]);
}
