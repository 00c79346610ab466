//! The day of each file's last read.

use crate::driver::*;

const DAY: i64 = 86_400 * SECOND;

/// Reports a read, and returns how many of its effects were new.
pub(crate) fn report(c: &mut Driver, ino: i64, atime: Option<i64>) -> Answer {
    let reads = list([list([i(ino), i(atime.unwrap_or(0))])]);
    let args = vec![reads, b(atime.is_some())];
    let answer = c.read_request("report_reads", 0, "", args).unwrap();
    answer.map(|payload| payload[1..].to_vec())
}

#[test]
fn a_file_costs_one_entry_a_day_and_keeps_its_attributes() {
    let (mut c, mut a) = Driver::with_client(1);
    let file = c.attr(&mut a, create(1, "f"));
    for _ in 0..2 {
        let slot = c.slot;
        assert_eq!(report(&mut c, file.ino, None), Ok(vec![i(1)]));
        assert_eq!(report(&mut c, file.ino, None), Ok(vec![i(0)]));
        assert_eq!(report(&mut c, 1, None), Ok(vec![i(0)]), "a directory");
        assert_eq!(c.slot, slot + 1);
        assert_eq!(c.rows("last_read"), [[i(file.ino), i(c.wall / DAY)]]);
        (c.wall, c.mono) = (c.wall + DAY, c.mono + DAY);
    }
    assert_eq!(c.attr_of(file.ino).unwrap(), file);
    c.ok(&mut a, unlink(1, "f"));
    c.pass(30);
    assert_eq!(c.column("last_read", 0), [0; 0]);
}

#[test]
fn atime_follows_the_first_read_after_a_change_but_undoes_no_later_change() {
    let (mut c, mut a) = Driver::with_client(1);
    let ino = c.attr(&mut a, create(1, "f")).ino;
    let mut atime_after_read = |c: &mut Driver, then: Option<Command>| {
        c.pass(1);
        let read = c.wall;
        then.into_iter()
            .for_each(|command| drop(c.ok(&mut a, command)));
        report(c, ino, Some(read)).unwrap();
        (c.attr_of(ino).unwrap().atime, read)
    };
    let (atime, first) = atime_after_read(&mut c, None);
    assert_eq!(atime, first);
    assert_eq!(atime_after_read(&mut c, None).0, first);
    assert_eq!(
        atime_after_read(&mut c, Some(utimes(ino, Some(Some(5)), None))).0,
        5
    );
    let (atime, last) = atime_after_read(&mut c, None);
    assert_eq!(atime, last);
}

#[test]
fn reads_are_not_recorded_before_level_3() {
    let mut c = Driver::at_level(2);
    let mut a = c.client("a");
    let ino = c.attr(&mut a, create(1, "f")).ino;
    assert_eq!(report(&mut c, ino, None), Err("EOPNOTSUPP".to_owned()));
    assert_eq!(c.column("last_read", 0), [0; 0]);
}
