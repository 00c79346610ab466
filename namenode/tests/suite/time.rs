//! File timestamps when the leader's clock jumps.

use crate::datanodes::pass;
use crate::driver::*;

const YEAR: i64 = 365 * 24 * 3600 * SECOND;

/// How far the time of a new directory is from true time, and that stamps grow.
fn off(c: &mut Driver, a: &mut Client, last: &mut i64, name: &str, jumped: i64) -> i64 {
    let made = c.attr(a, mkdir(1, name)).ctime;
    assert!(made > *last, "{made} after {last}");
    *last = made;
    (made - (c.wall - jumped)).abs()
}

#[test]
fn clock_jump_is_accepted_after_a_minute() {
    let (mut c, mut a) = Driver::with_client(1);
    let mut last = 0;
    pass(&mut c, &a, &[], 5);
    assert!(off(&mut c, &mut a, &mut last, "a", 0) < SECOND);
    for jump in [70 * YEAR, -20 * YEAR] {
        let name = |step: &str| format!("{step}{jump}");
        c.wall += jump;
        pass(&mut c, &a, &[], 50);
        assert!(off(&mut c, &mut a, &mut last, &name("held"), jump) < SECOND);
        // It is right again, and nothing has come of it.
        c.wall -= jump;
        pass(&mut c, &a, &[], 50);
        assert!(off(&mut c, &mut a, &mut last, &name("back"), 0) < SECOND);
    }
    // A machine that slept: its monotonic clock did not go on.
    c.wall += SECOND * 3600;
    pass(&mut c, &a, &[], 62);
    assert!(off(&mut c, &mut a, &mut last, "woke", 0) < SECOND);
}

#[test]
fn small_clock_step_is_followed_and_timestamps_stay_monotonic() {
    let (mut c, mut a) = Driver::with_client(1);
    let mut last = 0;
    pass(&mut c, &a, &[], 5);
    // Going back takes as long as the clock went back: stamps wait for it.
    for (name, step, seconds, most) in [("a", 8, 1, 1), ("b", -8, 1, 8), ("c", 0, 8, 1)] {
        c.wall += step * SECOND;
        pass(&mut c, &a, &[], seconds);
        let most = most * SECOND;
        assert!(off(&mut c, &mut a, &mut last, name, 0) < most);
    }
}
