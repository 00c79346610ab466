//! The records of the change log.

use crate::driver::*;
use crate::order::{ALL_OPS, Draw, draw, seed, stage};
use crate::restore::by_leader;
use overlog::Value;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng, TestRunner};
use std::collections::{BTreeMap, BTreeSet};

fn text(value: &Value) -> String {
    String::from_utf8(value.as_bytes().unwrap().to_vec()).unwrap()
}

fn configure(enabled: bool, keep_seconds: i64) -> Command {
    let args = [b(enabled), i(keep_seconds * SECOND), i(1 << 20)];
    cmd("set_change_log", 0, "", args)
}

/// The records since the last call, each as its action and paths.
fn taken(c: &mut Driver) -> Vec<String> {
    let line = |record: Vec<Value>| Vec::from_iter(record[2..5].iter().map(text)).join(" ");
    let records = std::mem::take(&mut c.changes).into_iter();
    records
        .map(|record| line(record).trim_end().to_owned())
        .collect()
}

/// The inodes by path, from the tables.
fn tree(c: &mut Driver) -> BTreeMap<String, i64> {
    let (entries, mut tree) = (c.rows("dentry"), BTreeMap::new());
    let mut left = vec![(String::new(), 1)];
    while let Some((path, ino)) = left.pop() {
        let children = entries.iter().filter(|entry| entry[0] == i(ino));
        left.extend(children.map(|entry| {
            (
                format!("{path}/{}", text(&entry[1])),
                entry[2].as_int().unwrap(),
            )
        }));
        tree.insert(
            if path.is_empty() {
                "/".to_owned()
            } else {
                path
            },
            ino,
        );
    }
    tree
}

/// Applies a record to a copy of the tree. Returns false for one that tells a consumer to list a directory.
fn replay(copy: &mut BTreeMap<String, i64>, record: &[Value]) -> bool {
    let [action, path, new_path] = [2, 3, 4].map(|at| text(&record[at]));
    let ino = record[6].as_int().unwrap();
    let is_new = ["create", "link"].contains(&action.as_str());
    // An exchange with an entry outside the tree replaces the one inside.
    if action == "attach" || action == "link" && copy.contains_key(&path) {
        return false;
    }
    assert_eq!(copy.get(&path), (!is_new).then_some(&ino), "{record:?}");
    let mut take = |top: &str| {
        let is_below =
            |path: &String, _: &mut i64| format!("{path}/").starts_with(&format!("{top}/"));
        Vec::from_iter(
            copy.extract_if(.., is_below)
                .map(|(path, ino)| (path[top.len()..].to_owned(), ino)),
        )
    };
    let added = match action.as_str() {
        "create" | "link" => vec![(&path, vec![(String::new(), ino)])],
        "delete" => {
            take(&path);
            vec![]
        }
        "rename" => vec![(&new_path, take(&path))],
        "exchange" => vec![(&new_path, take(&path)), (&path, take(&new_path))],
        _ => vec![],
    };
    for (top, entries) in added {
        let parent = top.rsplit_once('/').unwrap().0;
        assert!(parent.is_empty() || copy.contains_key(parent), "{record:?}");
        for (rest, ino) in entries {
            assert_eq!(copy.insert(format!("{top}{rest}"), ino), None, "{record:?}");
        }
    }
    true
}

/// What `stat` shows of each inode, except what follows from its names.
fn attributes(c: &mut Driver) -> BTreeMap<i64, Vec<Value>> {
    let shown = |row: Vec<Value>| {
        let columns = [2, 3, 4, 5, 9, 10, 14].map(|at| row[at].clone());
        (row[0].as_int().unwrap(), columns.to_vec())
    };
    c.rows("inode").into_iter().map(shown).collect()
}

fn check(batches: &[Vec<Draw>]) {
    let mut stage = stage(Driver::new(2));
    let mut admin = stage.cluster.client("admin");
    stage.cluster.ok(&mut admin, configure(true, 3_600));
    for (number, draws) in (1..).zip(batches) {
        let (old_tree, old) = (tree(&mut stage.cluster), attributes(&mut stage.cluster));
        let commands = stage.proposal(draws);
        let c = &mut stage.cluster;
        c.decide(list([i(c.wall + number * 1_000), Value::list(commands)]));
        let (records, mut copy) = (std::mem::take(&mut c.changes), old_tree.clone());
        if !records.iter().all(|record| replay(&mut copy, record)) {
            continue;
        }
        assert_eq!(copy, tree(c), "{records:?}");
        let logged = BTreeSet::from_iter(records.iter().map(|record| record[6].as_int().unwrap()));
        let new = attributes(c);
        for ino in copy
            .values()
            .filter(|ino| old_tree.values().any(|old| old == *ino))
        {
            assert!(
                old[ino] == new[ino] || logged.contains(ino),
                "inode {ino} is not in {records:?}"
            );
        }
    }
}

#[test]
fn the_records_of_random_batches_rebuild_the_tree() {
    let mut config = ProptestConfig::with_cases(cases() * 2);
    config.failure_persistence = None;
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &seed()));
    let batches = prop::collection::vec(prop::collection::vec(draw(ALL_OPS), 8..32), 6);
    let passes = |batches: Vec<Vec<Draw>>| {
        check(&batches);
        Ok(())
    };
    runner.run(&batches, passes).unwrap();
}

fn logging() -> (Driver, Client) {
    let (mut c, mut a) = Driver::with_client(1);
    c.ok(&mut a, configure(true, 100));
    (c, a)
}

#[test]
fn changes_below_a_directory_precede_its_move_in_the_same_tick() {
    let (mut c, mut a) = logging();
    c.ok(&mut a, cmd("make_directories", 1, "a/b/c", [none()]));
    assert_eq!(taken(&mut c), ["create /a", "create /a/b", "create /a/b/c"]);
    let below = c.lookup(1, "a/b", false).unwrap().ino;
    let commands = [
        rename(1, "a", 1, "z"),
        create(below, "f"),
        rmdir(below, "c"),
    ];
    assert!(c.batch(&mut a, &commands).iter().all(Result::is_ok));
    assert_eq!(c.ticks, 1);
    assert_eq!(
        taken(&mut c),
        ["create /a/b/f", "delete /a/b/c", "rename /a /z"]
    );
}

#[test]
fn a_record_names_its_user_and_every_hard_link() {
    let (mut c, mut a) = logging();
    c.ok(&mut a, chmod(1, 0o777));
    let file = c.attr(&mut a, create(1, "f").by(7, 7, &[])).ino;
    assert_eq!(c.changes[1][5..9], [s("file"), i(file), i(7), s(&a.conn)]);
    c.ok(&mut a, link(file, 1, "g"));
    c.ok(&mut a, resize(file, 5));
    c.ok(&mut a, setxattr(file, "user.a", Some(s("x")), None));
    assert_eq!(c.err(&mut a, mkdir(1, "f")), "EEXIST");
    let expected = "setattr /,create /f,link /g,write /f,write /g,setxattr /f,setxattr /g";
    assert_eq!(taken(&mut c).join(","), expected);
}

#[test]
fn a_removed_tree_is_one_record_and_what_escapes_from_it_is_attached() {
    let (mut c, mut a) = logging();
    c.ok(&mut a, cmd("make_directories", 1, "a/b/c", [none()]));
    let below = c.lookup(1, "a/b", false).unwrap().ino;
    taken(&mut c);
    let commands = [remove_tree(1, "a"), rename(below, "c", 1, "c")];
    assert!(c.batch(&mut a, &commands).iter().all(Result::is_ok));
    c.pass(3);
    assert_eq!(taken(&mut c), ["delete /a", "attach /c"]);
}

#[test]
fn the_oldest_files_expire_by_size_and_by_age() {
    let (mut c, a) = logging();
    let expired = |c: &mut Driver| c.column("change_log", 5)[0];
    let (start, now) = (expired(&mut c), c.wall);
    let files = [
        (1, now, 3 << 19),
        (2, now, 1 << 20),
        (3, now + 50 * SECOND, 1 << 19),
    ];
    let files = list(files.map(|(slot, time, bytes)| list([start + slot, time, bytes].map(i))));
    c.feed("stored_changes", vec![files.clone()]);
    assert_eq!(expired(&mut c), start + 1);
    for _ in 0..22 {
        c.renew(&a, &[]);
        c.pass(5);
    }
    c.feed("stored_changes", vec![files]);
    assert_eq!(expired(&mut c), start + 2);
}

#[test]
fn only_switching_the_log_restarts_it() {
    let (mut c, mut a) = logging();
    let id = c.column("change_log", 3);
    c.ok(&mut a, configure(true, 5));
    assert_eq!(c.column("change_log", 3), id);
    c.ok(&mut a, configure(false, 5));
    c.ok(&mut a, create(1, "f"));
    c.ok(&mut a, configure(true, 5));
    assert_ne!(c.column("change_log", 3), id);
    assert_eq!(c.changes, Vec::<Vec<Value>>::new());

    let mut old = Driver::at_level(2);
    let mut a = old.client("a");
    assert_eq!(old.err(&mut a, configure(true, 5)), "EOPNOTSUPP");
}

#[test]
fn a_restore_expires_the_first_records_for_a_reader_without_a_position() {
    let (mut c, mut a) = logging();
    let start = c.column("change_log", 4);
    c.ok(&mut a, create(1, "f"));
    by_leader(&mut c, "restart_change_log", 0, none());
    assert_eq!(c.column("change_log", 4), start);
    assert!(c.column("change_log", 5) > start);
}
