//! The rules of a rolling upgrade, as the next release will run them.

use crate::driver::*;
use boomfs_namenode::rules::FILES;
use overlog::{CompileOptions, Sources, Value, compile};
use std::sync::Arc;

fn lead(c: &mut Driver, round: i64) {
    let settings = vec![i(1), i(65_536), i(1), s("nn:1"), Value::addr("nn")];
    c.feed("configure", settings);
    c.feed("becomes_leader", vec![list([i(round), i(1)])]);
}

/// The leader of two NameNodes. It runs the next release, on a cluster that this release created. Also returns the
/// active level.
fn upgraded_leader() -> (Driver, Client, i64) {
    let mut old = Driver::blank();
    lead(&mut old, 1);
    let level = old.column("rule_level", 0)[0];
    let declaration = |level| format!("fn supported_level() = {level};");
    let mut sources = Sources::new();
    for (name, text) in FILES {
        sources.add(
            *name,
            text.replace(&declaration(level), &declaration(level + 1)),
        );
    }
    let (program, _) = compile("main.olg", &sources, &[], CompileOptions::default()).unwrap();
    let mut c = Driver::running(Arc::new(program));
    old.log.into_iter().for_each(|batch| c.decide(batch));
    lead(&mut c, 2);
    c.feed("release_started", vec![s("1"), s("new")]);
    let mut admin = c.client("a");
    c.ok(
        &mut admin,
        cmd("add_namenode", 0, "", [s("nn:2"), i(22), i(0)]),
    );
    (c, admin, level)
}

/// A report from the second NameNode.
fn report(c: &mut Driver, rules: &str, supported: i64, confirmed: i64) {
    let to = Value::addr("nn");
    let row = vec![to, i(2), s("1"), s(rules), i(supported), i(confirmed)];
    c.feed("release_report", row);
}

fn finish() -> Command {
    cmd("finish_upgrade", 0, "", [])
}

#[track_caller]
fn assert_state(c: &mut Driver, state: &str, level: i64, next: i64) {
    assert_eq!(c.rows("upgrade_state"), [[s(state), i(level), i(next)]]);
}

#[test]
fn an_upgrade_is_finished_only_when_every_namenode_has_the_level() {
    let (mut c, mut admin, old) = upgraded_leader();
    let new = old + 1;
    assert_state(&mut c, "waiting", old, new);
    assert_eq!(c.err(&mut admin, finish()), "EBUSY");
    report(&mut c, "old", old, old);
    assert_state(&mut c, "mixed", old, new);
    assert_eq!(c.err(&mut admin, finish()), "EBUSY");
    report(&mut c, "new", new, old);
    c.pass(3);
    assert_state(&mut c, "ready", old, new);
    // The NameNode has stopped, perhaps for a rollback.
    c.pass(3);
    assert_state(&mut c, "waiting", old, new);
    assert_eq!(c.err(&mut admin, finish()), "EBUSY");
}

#[test]
fn the_level_waits_for_every_directory_and_survives_a_failover() {
    for leader_is_last in [false, true] {
        let (mut c, mut admin, old) = upgraded_leader();
        let new = old + 1;
        report(&mut c, "new", new, old);
        c.ok(&mut admin, finish());
        c.feed("steps_down", vec![list([i(2), i(1)])]);
        lead(&mut c, 3);
        for is_leader in [!leader_is_last, leader_is_last] {
            c.pass(2);
            assert_state(&mut c, "finishing", old, new);
            match is_leader {
                true => c.feed("format_raised", vec![i(new)]),
                false => report(&mut c, "new", new, new),
            }
        }
        c.pass(1);
        assert_state(&mut c, "current", new, new);
        c.ok(&mut admin, finish());
        assert_state(&mut c, "current", new, new);
    }
}
