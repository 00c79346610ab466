//! Directory totals, compared with their definition over all files.

use crate::driver::*;
use crate::helpers::{Random, run_query};
use boomfs_namenode::rules;
use overlog::api::{Options, Time};
use overlog::check::{CompileOptions, compile};
use overlog::node::Node;
use overlog::plan::lag::late_views;
use overlog::{Row, Value};
use std::sync::Arc;

/// The definition of `dir_usage`. It reads no kept view.
const ORACLE: &str = "
    under(Dir, Dir) :- dirstat(Dir);
    under(Dir, Below) :- under(Dir, Parent), dirstat(Below, Parent), Below != Parent;
    share(Dir, Below, 0, 1, 0, 0) :- under(Dir, Below);
    share(Dir, Ino, 1, 0, Size, Allocated) :-
        under(Dir, Below), dentry(Below, _, Ino), inode(Ino, Kind, Size: Size, Allocated: Allocated), Kind != dir;
    ? r(Dir, sum<Files>, sum<Dirs>, sum<Bytes>, sum<Allocated>) :- share(Dir, _, Files, Dirs, Bytes, Allocated);";

/// As [`run_query`], for rows of integers.
fn evaluate(node: &mut Node, text: &str) -> (Vec<Vec<i64>>, usize) {
    let (rows, slices) = run_query(node, text);
    let ints = |row: &Vec<Value>| row.iter().filter_map(Value::as_int).collect();
    (rows.iter().map(ints).collect(), slices)
}

fn query(c: &mut Driver, text: &str) -> Vec<Vec<i64>> {
    evaluate(&mut c.node, text).0
}

/// An existing entry and its inode, or else the root.
fn random_entry(random: &mut Random, entries: &[Vec<Value>]) -> (i64, String, i64) {
    let Some(row) = entries.get(random.below(entries.len().max(1))) else {
        return (1, "none".into(), 1);
    };
    let name = String::from_utf8_lossy(row[1].as_bytes().unwrap());
    (
        row[0].as_int().unwrap(),
        name.into(),
        row[2].as_int().unwrap(),
    )
}

/// Runs a random operation, which may fail.
fn operate(c: &mut Driver, a: &mut Client, random: &mut Random) {
    let (dirs, entries) = (c.column("dirstat", 0), c.rows("dentry"));
    let (dir, name) = (
        dirs[random.below(dirs.len())],
        &format!("n{}", random.below(6)),
    );
    let (parent, old, ino) = random_entry(random, &entries);
    let command = match random.below(24) {
        0..=4 => mkdir(dir, name),
        5 => create(dir, name),
        6..=8 => {
            let name = format!("w{}", a.seq);
            let file = create_with(dir, &name, true, true, 0);
            if c.run_one(a, file).is_err() {
                return;
            }
            let ino = c.lookup(dir, &name, false).unwrap().ino;
            let (block, length) = (
                c.add_block(a, ino, 0).block,
                1 + random.below(60_000) as i64,
            );
            last_commit(ino, length, &[(block, 1, length)])
        }
        9 => symlink(dir, name, "target"),
        10..=13 => link(ino, dir, name),
        14 => resize(ino, (random.below(1000) as i64) << random.below(40)),
        15 => unlink(parent, &old),
        16 => rmdir(parent, &old),
        17..=19 => rename(parent, &old, dir, name),
        20 => {
            let (other, name, _) = random_entry(random, &entries);
            exchange(parent, &old, other, &name)
        }
        21 => remove_tree(parent, &old),
        22 => match c.rows("trashed").last() {
            Some(row) => cmd("undelete", dir, name, [row[0].clone(), row[1].clone()]),
            None => cmd("set_trash", 0, "", [b(true), i(3600 * SECOND), i(5)]),
        },
        _ => {
            c.renew(a, &[]);
            for row in c.rows("node") {
                let conn = String::from_utf8_lossy(row[1].as_bytes().unwrap());
                c.beat(&conn, row[0].as_int().unwrap());
            }
            return c.pass(1);
        }
    };
    let _may_fail = c.run_one(a, command);
}

#[test]
fn totals_equal_their_definition_after_random_operations() {
    // Without the invariants, which are slow and would flush the tables after every command.
    let (program, _) = compile(
        "main.olg",
        &rules::sources(),
        &[],
        CompileOptions::default(),
    )
    .unwrap();
    let (program, mut corrected) = (Arc::new(program), 0);
    for seed in 0..cases().div_ceil(2) {
        let mut c = Driver::running(Arc::clone(&program)).configured(1);
        let mut a = c.client("a");
        c.datanode("d1", 1);
        let random = &mut Random(seed.into());
        for step in 1..=150 {
            operate(&mut c, &mut a, random);
            if step == 100 {
                c.restart();
                c.datanode("d2", 2);
                a = c.client("b");
            }
            if step % 10 == 0 {
                let expected = query(&mut c, ORACLE);
                let all = query(&mut c, "? dir_usage(Dir);");
                assert_eq!(all, expected, "seed {seed}, step {step}");
                let one = &expected[random.below(expected.len())];
                let text = format!("? dir_usage({});", one[0]);
                assert_eq!(query(&mut c, &text), std::slice::from_ref(one));
            }
        }
        let shares = "? r(Dir, sum<F>, sum<D>, sum<B>, sum<A>) :- usage_share(Dir, _, F, D, B, A);";
        assert_eq!(query(&mut c, shares), query(&mut c, ORACLE));
        corrected += query(&mut c, "? r(Dir) :- repeated_totals(Dir, N), N > 0;").len();
    }
    assert!(corrected > 0);
}

#[test]
fn a_total_beyond_64_bits_has_no_row_and_affects_no_other() {
    let (mut c, mut a) = Driver::with_client(1);
    let a = &mut a;
    for name in ["x", "y"] {
        let dir = c.attr(a, mkdir(1, name)).ino;
        let file = c.attr(a, create(dir, "f")).ino;
        c.ok(a, resize(file, i64::MAX));
        c.ok(a, link(file, dir, "again"));
    }
    assert_eq!(query(&mut c, r#"? du("/x");"#), [[1, 1, i64::MAX, 0]]);
    assert_eq!(query(&mut c, r#"? du("/");"#).len(), 0);
    c.ok(a, remove_tree(1, "y"));
    assert_eq!(query(&mut c, r#"? du("/");"#), [[1, 2, i64::MAX, 0]]);
}

/// A NameNode that starts with directories `d2` and so on, each with two files of 10 bytes.
fn restored(directories: i64, parent_of: impl Fn(i64) -> i64) -> Node {
    let program = Arc::new(rules::program().unwrap());
    let mut node = Node::new(Arc::clone(&program), Options::new(Value::addr("nn"))).unwrap();
    let inode = |ino, kind, size, links| {
        let row = [ino, 0, 0o755, 0, 0, size, 0, links, 0, 0, 0, 0, 0, 0, 1, 0];
        let mut row = row.map(i);
        row[1] = s(kind);
        Row::new(&row)
    };
    let (mut inodes, mut entries, mut stats) = (Vec::new(), Vec::new(), Vec::new());
    for dir in 1..=directories {
        let parent = parent_of(dir).max(1);
        inodes.push(inode(dir, "dir", 0, 2));
        stats.push(Row::new(&[dir, parent, 0, 0, 0, 0].map(i)));
        let mut entry = |parent, name: &str, ino| {
            entries.push(Row::new(&[i(parent), s(name), i(ino), i(ino)]));
        };
        if dir > 1 {
            entry(parent, &format!("d{dir}"), dir);
        }
        // The first file of the last directory has a second name in the root.
        for (name, ino) in [("a", 1_000_000 + dir), ("b", 2_000_000 + dir)] {
            let is_linked = ino == 1_000_000 + directories;
            inodes.push(inode(ino, "file", 10, 1 + i64::from(is_linked)));
            entry(dir, name, ino);
            if is_linked {
                entry(1, "link", ino);
            }
        }
    }
    for (name, rows) in [("inode", inodes), ("dentry", entries), ("dirstat", stats)] {
        node.restore(program.find(name).unwrap(), rows).unwrap();
    }
    node.start(false, Time::default()).unwrap();
    node
}

#[test]
fn du_reads_few_rows_of_a_large_tree() {
    let node = &mut restored(5_000, |dir| dir / 10);
    let mut lookup = |text: &str| {
        let (rows, work) = evaluate(node, text);
        assert!(work < 30, "{text}: {work}");
        rows
    };
    assert_eq!(lookup(r#"? du("/");"#), [[10_000, 5_000, 100_000, 0]]);
    assert_eq!(lookup(r#"? du("/d2");"#), [[2_222, 1_111, 22_220, 0]]);
    let children =
        r#"? r(Sub, Files) :- fqpath("/d2", Dir), dentry(Dir, _, Sub), dir_usage(Sub, Files);"#;
    assert_eq!(lookup(children).len(), 10);
    let permitted = "? r(Files) :- totals_match_walk(caller(0, 0, []), 1), dir_usage(1, Files);";
    assert_eq!(lookup(permitted), [[10_000]]);
}

#[test]
fn only_ancestors_of_a_delegated_directory_wait_for_its_mount() {
    let node = &mut restored(5_000, |dir| dir / 10);
    let delegation = node.program().find("delegation").unwrap();
    let rows = vec![Row::new(&[i(234), i(7)])];
    node.restore(delegation, rows).unwrap();
    for (dir, expected) in [(1, true), (2, true), (234, true), (3, false), (2340, false)] {
        let text = format!("? r(Dir) :- Dir := {dir}, contains_delegation(Dir);");
        let (rows, work) = evaluate(node, &text);
        assert_eq!(!rows.is_empty(), expected, "{dir}");
        assert!(work < 30, "{dir}: {work}");
    }
}

#[test]
fn du_covers_a_very_deep_tree() {
    let node = &mut restored(12_000, |dir| dir - 1);
    let rows = evaluate(node, r#"? du("/");"#).0;
    assert_eq!(rows, [[24_000, 12_000, 240_000, 0]]);
}

#[test]
fn totals_match_a_walk_only_if_the_caller_may_list_every_directory() {
    let (mut c, mut a) = Driver::with_client(1);
    let top = c.attr(&mut a, mkdir(1, "top")).ino;
    let open = c.attr(&mut a, mkdir(top, "open")).ino;
    let private = c.attr(&mut a, mkdir_mode(top, "private", 0o711)).ino;
    let mut permitted = |uid| {
        let text = format!("? r(Dir) :- totals_match_walk(caller({uid}, 7, []), Dir);");
        query(&mut c, &text).concat()
    };
    assert_eq!(permitted(7), [open]);
    assert_eq!(permitted(0), [1, top, open, private]);
}

/// Views that share a table are stepped together, so reading another one would flush the namespace's tables.
#[test]
fn totals_lag_and_share_no_table_with_other_kept_views() {
    let program = rules::program().unwrap();
    let late = late_views(&program);
    let tables = ["inode", "dentry", "dirstat"].map(|name| program.find(name).unwrap());
    let mut readers = Vec::new();
    for (rel, relation) in (0..).map(overlog::ir::RelId).zip(&program.relations) {
        if matches!(relation.kind, overlog::ir::RelKind::View { kept: true, .. }) {
            let read = overlog::plan::graph::through(&program, [rel].into());
            if tables.iter().any(|table| read.contains(table)) {
                assert!(late.contains_key(&rel), "{} does not lag", relation.name);
                readers.push(relation.name.as_str());
            }
        }
    }
    let links = [
        "linked_inode",
        "hard_link",
        "linked_tree",
        "linked_subdirectory",
    ];
    assert_eq!(readers, [&["tree_totals"][..], &links].concat());
}
