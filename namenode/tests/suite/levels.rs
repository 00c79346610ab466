//! Rule levels: a log entry means to today's rules what it meant to the release that wrote it.

use crate::driver::*;
use crate::order::{ALL_OPS, LEVEL_0_OPS, LEVEL_1_OPS, draw, seed, stage};
use crate::salvage::{file, rejoin_with, run_salvage};
use overlog::ir::Program;
use overlog::{CompileOptions, Row, Value, compile};
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

/// The release that introduced each rule level.
const RELEASES: [&str; 4] = ["0.1.1", "0.1.2", "0.2.0", "0.3.0"];

fn untar(level: usize, args: &[&str]) -> String {
    let root = env!("CARGO_MANIFEST_DIR");
    let rules = format!("{root}/../tests/fixtures/{}/rules.tar.gz", RELEASES[level]);
    let mut tar = std::process::Command::new("tar");
    let ran = tar.args(["-xzf", &rules]).args(args).output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
    String::from_utf8(ran.stdout).unwrap()
}

fn released(level: usize, file: &str) -> Arc<Program> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    untar(level, &["-C", path]);
    let compiled = compile(file, &read_sources(path), &[], CompileOptions::default());
    Arc::new(compiled.unwrap().0)
}

/// A new store that runs the released rules of a level.
fn old_store(level: usize) -> Driver {
    static RULES: [OnceLock<Arc<Program>>; RELEASES.len()] = [const { OnceLock::new() }; _];
    let rules = RULES[level].get_or_init(|| {
        let mut old = Arc::unwrap_or_clone(released(level, "main.olg"));
        // The driver uses today's names.
        let today = boomfs_namenode::rules::program().unwrap();
        for (name, released) in [
            ("becomes_leader", "begins"),
            ("read_request", "ask"),
            ("incremental_report", "received"),
        ] {
            if old.find(name).is_none() {
                old.aliases
                    .insert((old.find(released).unwrap(), None), name.to_owned());
            }
        }
        for relation in &mut old.relations {
            if let Some(rel) = today.find(&relation.name).filter(|_| relation.is_table()) {
                relation.name.clone_from(&today.relation(rel).name);
            }
        }
        Arc::new(old)
    });
    Driver::running(Arc::clone(rules))
}

/// Applies a log under both programs and compares the replicated tables after every slot. Returns today's store.
pub(crate) fn replay(level: usize, log: &[Value]) -> Driver {
    let (mut old, mut new) = (old_store(level), Driver::blank());
    for batch in log {
        old.decide(batch.clone());
        new.decide(batch.clone());
        let mut expected = old.replicated();
        for answer in expected.get_mut("reply_cache").unwrap() {
            let mut values = answer.values();
            if values[2] != s("") {
                values[3] = none();
                *answer = Row::new(&values);
            }
        }
        for (table, rows) in new.replicated() {
            assert_eq!(
                rows,
                expected.remove(&table).unwrap_or_default(),
                "{table} after {batch}"
            );
        }
        assert!(expected.is_empty(), "tables were removed: {expected:?}");
    }
    new
}

#[test]
fn random_logs_of_level_0_keep_their_meaning() {
    replay_random_logs(0, LEVEL_0_OPS);
}

#[test]
fn random_logs_of_level_1_keep_their_meaning() {
    replay_random_logs(1, LEVEL_1_OPS);
}

#[test]
fn random_logs_of_level_2_keep_their_meaning() {
    replay_random_logs(2, ALL_OPS);
}

#[test]
fn random_logs_of_level_3_keep_their_meaning() {
    replay_random_logs(3, ALL_OPS);
}

fn replay_random_logs(level: usize, ops: usize) {
    let config = ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(cases().div_ceil(8))
    };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &seed()));
    let batches = prop::collection::vec(prop::collection::vec(draw(ops), 1..12), 40);
    let check = |batches: Vec<Vec<_>>| {
        let mut stage = stage(old_store(level).configured(2));
        let mut log = stage.cluster.log.clone();
        for (stamp, draws) in (stage.cluster.wall + 1..).zip(&batches) {
            let batch = list([i(stamp), list(stage.proposal(draws))]);
            stage.cluster.decide(batch.clone());
            log.push(batch);
        }
        replay(level, &log);
        Ok(())
    };
    runner.run(&batches, check).unwrap();
}

/// What differs between levels 0 and 1: the mode after root's chown and after an outsider's truncate, the result of an
/// authorized mkdir and of a rename with a whiteout, and the allocated bytes of a sparse file.
fn probe(c: &mut Driver, name: &str) -> (i64, i64, bool, bool, i64) {
    let a = &mut c.client(name);
    let dir = c.attr(a, mkdir(1, name)).ino;
    let file = c.attr(a, create_with(dir, "f", true, true, 0)).ino;
    let set = |mode, uid, size| {
        setattr(
            file,
            "",
            Set {
                mode,
                uid,
                size,
                ..Set::default()
            },
        )
    };
    c.ok(a, set(Some(0o6666), None, None));
    let chowned = c.attr(a, set(None, Some(5), None)).mode;
    c.ok(a, set(Some(0o6666), None, None));
    let truncated = c.attr(a, set(None, None, Some(0)).by(7, 7, &[])).mode;
    let made = c.run_one(a, mkdir(dir, "d").by(7, 7, &[-1]));
    let moved = c.run_one(a, whiteout(dir, "f", "g"));
    let block = c.ok(a, cmd("add_block", file, "", [i(0), none()]))[1]
        .as_int()
        .unwrap();
    let sparse = crate::holes::commit_sparse(file, 9000, block, 9000, 8192);
    let allocated = c.attr(a, applied_at(c.wall, sparse)).allocated;
    (chowned, truncated, made.is_ok(), moved.is_ok(), allocated)
}

fn whiteout(dir: i64, from: &str, to: &str) -> Command {
    let mut command = rename(dir, from, dir, to);
    command.args.push(b(true));
    command
}

#[test]
fn new_behaviour_starts_when_the_level_is_decided() {
    let mut log = old_store(0).configured(1).log;
    let mut c = replay(0, &log);
    c.activate_leader();
    c.datanode("d", 1);
    assert_eq!(probe(&mut c, "a"), (0o666, 0o2666, false, false, 9000));
    let mut gateway = c.client("g");
    assert_eq!(
        c.err(&mut gateway, create_stream(1, "s", "job", false)),
        "EOPNOTSUPP"
    );
    // The old rules agree with everything that was proposed so far.
    log.append(&mut c.log);
    replay(0, &log);
    c.pass(1);
    assert_eq!(c.column("rule_level", 0), [1]);
    assert_eq!(probe(&mut c, "b"), (0o2666, 0o666, true, true, 808));
}

#[test]
fn level_1_logs_stay_readable_by_its_release_until_the_upgrade_finishes() {
    let mut log = old_store(1).configured(1).log;
    let mut c = replay(1, &log);
    c.activate_leader();
    let nodes = vec![("d1".to_owned(), c.datanode("d1", 1))];
    let mut a = c.client("a");
    let (ino, _) = file(&mut c, &mut a, "f", &nodes, &[100]);
    let report = vec![Value::addr("d1"), i(nodes[0].1), list([1, 1, 1].map(i))];
    c.feed("reports_position", report);
    rejoin_with(&mut c, &nodes[0], &[]);
    run_salvage(&mut c, &a, &nodes, 40);
    assert_eq!(
        c.column("missing", 1),
        [ino],
        "a salvage could not be undone"
    );
    log.append(&mut c.log);
    replay(1, &log);
    let members = list(c.column("namenode", 0).into_iter().map(i));
    crate::restore::by_leader(&mut c, "set_level", 0, list([i(2), members]));
    run_salvage(&mut c, &a, &nodes, 35);
    assert_eq!(c.column("lost", 1), [ino]);
    assert_eq!(c.column("logged_position", 0), [nodes[0].1]);
}

#[test]
fn level_2_logs_stay_readable_by_its_release_until_the_upgrade_finishes() {
    let mut log = old_store(2).configured(1).log;
    let mut c = replay(2, &log);
    c.activate_leader();
    let mut a = c.client("a");
    c.ok(&mut a, create_with(1, "f", true, true, 0));
    assert_eq!(c.err(&mut a, cmd("prepare_file", 99, "", [])), "EOPNOTSUPP");
    let make = cmd("make_directories", 1, "a/b", [none()]);
    assert_eq!(c.err(&mut a, make.clone()), "EOPNOTSUPP");
    assert_eq!(c.err(&mut a, once("key", make)), "EOPNOTSUPP");
    assert_eq!(c.err(&mut a, once("key", mkdir(1, "a"))), "EINVAL");
    c.pass(13);
    let mut temporary = c.client("t");
    let reclaim = crate::reclaim::reclaim(&c, &a, 2, 2);
    assert_eq!(c.err(&mut temporary, reclaim), "EOPNOTSUPP");
    log.append(&mut c.log);
    assert_eq!(replay(2, &log).sessions(), [temporary.session]);
}

#[test]
fn level_3_logs_stay_readable_by_its_release_until_the_upgrade_finishes() {
    let mut log = old_store(3).configured(1).log;
    let mut c = replay(3, &log);
    c.activate_leader();
    let mut a = c.client("a");
    let change_log = [b(true), i(60 * SECOND), i(1 << 20)];
    c.ok(&mut a, cmd("set_change_log", 0, "", change_log));
    c.ok(&mut a, create_with(1, "f", true, true, 0));
    let modes = list([list([i(0o777), i(0o022)])]);
    let make = cmd("make_directories", 1, "a/b", [modes]);
    c.ok(&mut a, once("key", make));
    c.pass(13);
    let mut temporary = c.client("t");
    let reclaim = crate::reclaim::reclaim(&c, &a, 3, 3);
    c.ok(&mut temporary, reclaim);
    log.append(&mut c.log);
    assert_eq!(replay(3, &log).column("rule_level", 0), [3]);
}

#[test]
fn the_level_waits_for_every_namenode() {
    let mut c = replay(0, &old_store(0).configured(1).log);
    c.feed("becomes_leader", vec![list([i(1), i(9)])]);
    let tick = c.row("every_second", vec![i(c.wall)]);
    let proposed = c.proposal(vec![tick]);
    assert_eq!(proposed[0].as_list().unwrap()[7], s("set_level"));
    let mut a = c.client("a");
    c.ok(&mut a, cmd("add_namenode", 0, "", [s("nn:2"), i(22), i(0)]));
    c.decide(list([i(c.wall + 1), list(proposed)]));
    c.pass(3);
    assert_eq!(c.rows("rule_level").len(), 0);
}

/// Otherwise a NameNode could confirm a level and then be downgraded.
#[test]
fn every_level_raises_the_directory_format() {
    let level = Driver::new(1).column("rule_level", 0)[0];
    assert_eq!(i64::from(boomfs_namenode::store::record::FORMAT), 3 + level);
}

#[test]
fn a_whiteout_is_a_device_that_counts_against_the_quota() {
    let mut c = Driver::new(1);
    let a = &mut c.client("a");
    let dir = c.attr(a, mkdir_mode(1, "d", 0o777)).ino;
    c.ok(a, cmd("set_quota", dir, "", [i(3), i(0)]));
    let file = c.attr(a, create(dir, "f")).ino;
    assert_eq!(c.attr(a, whiteout(dir, "f", "g").by(7, 8, &[])).ino, file);
    let left = c.lookup(dir, "f", false).unwrap();
    assert_eq!(
        (&*left.kind, left.rdev, left.mode, left.uid, left.gid),
        ("char", 0, 0, 7, 8)
    );
    assert_eq!(c.err(a, whiteout(dir, "g", "h")), "EDQUOT");
}

#[test]
fn a_retry_gets_its_errno_also_when_the_message_is_gone() {
    let mut c = Driver::new(1);
    let mut a = c.client("a");
    let command = unlink(1, "f");
    c.err(&mut a, command.clone());
    let first = c.taken();
    c.send(&a, 1, 0, &command);
    assert_eq!(c.taken(), first);
    c.restart();
    c.hello("a", a.session, 0);
    assert_eq!(c.send(&a, 1, 0, &command), Some(Err("ENOENT".to_owned())));
}

#[test]
fn released_relations_keep_their_stored_names_columns_and_keys() {
    let today = boomfs_namenode::rules::program().unwrap();
    let released = [0, 1].map(|level| released(level, "namenode.olg"));
    for old in released.iter().flat_map(|program| &program.relations) {
        let is_peer_message = old.location.is_some_and(|at| old.columns[at].name == "To");
        if old.is_event() && !is_peer_message || old.name.starts_with('$') {
            continue;
        }
        let rel = today.find(&old.name).expect(&old.name);
        let new = today.relation(rel);
        let mut columns = new.columns.clone();
        for (at, column) in columns.iter_mut().enumerate() {
            // Messages are positional.
            let released = old
                .columns
                .get(at)
                .map(|old| &*old.name)
                .filter(|_| is_peer_message);
            column.name = released
                .or(today.alias(rel, Some(at)))
                .unwrap_or(&column.name)
                .to_owned();
        }
        assert_eq!(
            (today.stored_name(rel), &columns, &new.keys),
            (&*old.name, &old.columns, &old.keys)
        );
    }
}

/// From 0.2.0 on, a release has aliases itself, so both names of a relation must stay.
#[test]
fn relations_from_level_2_on_keep_their_names_columns_and_keys() {
    (2..RELEASES.len()).for_each(assert_relations_are_kept);
}

fn assert_relations_are_kept(level: usize) {
    let today = boomfs_namenode::rules::program().unwrap();
    let released = released(level, "namenode.olg");
    for old in &released.relations {
        let is_peer_message = old.location.is_some_and(|at| old.columns[at].name == "To");
        if old.is_event() && !is_peer_message || old.name.starts_with('$') {
            continue;
        }
        let [old_rel, rel] =
            [&*released, &today].map(|rules| rules.find(&old.name).expect(&old.name));
        let new = today.relation(rel);
        assert_eq!(
            (today.stored_name(rel), &new.columns, &new.keys),
            (released.stored_name(old_rel), &old.columns, &old.keys)
        );
    }
}

/// During an upgrade, the command line and the console query NameNodes of the previous release.
#[test]
fn built_in_queries_use_released_names() {
    let today = boomfs_namenode::rules::program().unwrap();
    let renamed = today.aliases.keys().filter(|(_, column)| column.is_none());
    let names = Vec::from_iter(renamed.map(|(rel, _)| &*today.relation(*rel).name));
    let pattern = format!(
        r"(:-|\? |^ +)(.*[ {{])?({})[(#]([A-Z_[]|insert|delete)",
        names.join("|")
    );
    let mut grep = std::process::Command::new("grep");
    grep.current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["-rnE", &pattern]);
    let found = grep
        .args([
            "src/queries/fsck.olg",
            "src/policy",
            "../cli/console/assets",
            "../cli/src",
        ])
        .output()
        .unwrap();
    assert_eq!(
        found.status.code(),
        Some(1),
        "{}",
        String::from_utf8_lossy(&found.stdout)
    );
}

/// During a rolling upgrade, `boomfs fsck` may query a NameNode of the earlier release.
#[test]
fn fsck_needs_no_new_relation_on_the_earlier_release() {
    let (today, released) = (
        boomfs_namenode::rules::program().unwrap(),
        untar(3, &["-O"]),
    );
    let new_relations = |query: String| -> BTreeSet<String> {
        let calls = query.split_inclusive(|c: char| !c.is_alphanumeric() && c != '_');
        let is_new = |call: &&str| {
            let name = call
                .strip_suffix('(')
                .filter(|name| today.find(name).is_some());
            name.is_some_and(|name| {
                !released.contains(&format!(" {call}"))
                    && !released.contains(&format!("alias {name} = "))
            })
        };
        calls.filter(is_new).map(str::to_owned).collect()
    };
    let checks = boomfs_namenode::fsck::checks;
    assert!(checks().any(|check| new_relations(check.query(b"/")).contains("unreadable_range(")));
    for check in checks().map(|check| check.for_earlier_release()) {
        assert_eq!(
            new_relations(check.query(b"/")),
            BTreeSet::new(),
            "{}",
            check.name
        );
    }
}

/// A new constant or capitalized word would capture a variable of that name in an existing query.
#[test]
fn queries_see_the_same_constants() {
    let names = |text: &str| -> BTreeSet<String> {
        let code = text.lines().filter_map(|line| line.split("//").next());
        code.flat_map(|line| line.split('"').step_by(2))
            .flat_map(|code| code.split(|c: char| !c.is_alphanumeric() && c != '_'))
            .filter(|word| {
                word.len() > 1
                    && word.starts_with(char::is_uppercase)
                    && !word.contains(char::is_lowercase)
            })
            .map(str::to_owned)
            .collect()
    };
    let released = names(&untar(0, &["-O"]));
    assert!(released.contains("SET_GID"));
    assert_eq!(names(&boomfs_namenode::rules::text()), released);
}
