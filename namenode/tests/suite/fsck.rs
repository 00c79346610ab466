//! The checks of `boomfs fsck`, on a sound state and on states with one injected inconsistency.

use crate::datanodes::{cluster, file};
use crate::driver::*;
use crate::helpers::declare_tree;
use crate::restore::by_leader;
use boomfs_namenode::{fsck, queries, rules};
use overlog::api::{Options, Time};
use overlog::node::{Node, Planned};
use overlog::query::{Limits, Selection, Status};
use overlog::{Row, Value};
use std::collections::{BTreeMap, BTreeSet};

type State = BTreeMap<String, Vec<Vec<Value>>>;

fn state(c: &mut Driver) -> State {
    let volatile = ["replica", "up"].map(String::from);
    let names = c.replicated().into_keys().chain(volatile);
    names.map(|name| (name.clone(), c.rows(&name))).collect()
}

/// The check and the first path, or else the inode, of each finding under `path`.
fn findings(planned: &Planned, state: &State, path: &str) -> BTreeSet<String> {
    let mut node = Node::of(planned, Options::new(Value::addr("nn"))).unwrap();
    let find = |name: &str| planned.program().find(name).unwrap();
    declare_tree(&mut node);
    for (name, rows) in state {
        node.restore(find(name), rows.iter().map(|row| Row::new(row)).collect())
            .unwrap();
    }
    node.start(false, Time::default()).unwrap();
    let mut found = BTreeSet::new();
    for check in fsck::checks() {
        let query = queries::prepare(&mut node, &check.query(path.as_bytes()), 0, &|_| None);
        let query = query.unwrap_or_else(|why| panic!("{}: {why}", check.name));
        let limits = Limits {
            steps: 1_000_000,
            bytes: 16 << 20,
        };
        let mut stream = node.select(&query, &Selection::default(), limits).unwrap();
        loop {
            let page = node.advance(&mut stream, 10_000).unwrap();
            for row in page.added.iter().map(Row::values) {
                let path = row[0].as_list().unwrap().first().and_then(Value::as_bytes);
                let subject = path.map_or(row[1].to_string(), |path| {
                    String::from_utf8_lossy(path).into()
                });
                found.insert(format!("{} {subject}", check.name));
            }
            if page.status == Status::Finished {
                break;
            }
        }
    }
    found
}

#[test]
fn each_check_names_the_path_of_its_damage() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let a = &mut a;
    let dir = c.attr(a, mkdir(1, "d")).ino;
    c.ok(a, cmd("set_quota", dir, "", [i(100), i(0)]));
    let sub = c.attr(a, mkdir(dir, "sub")).ino;
    let target = c.attr(a, symlink(1, "dl", "target")).ino;
    let file = c.attr(a, create_with(dir, "f", true, true, 0)).ino;
    let block = c.add_block(a, file, 0).block;
    for (conn, node) in &nodes {
        c.received(conn, *node, &[(block, 1, 100)], &[]);
    }
    c.attr(a, last_commit(file, 100, &[(block, 1, 100)]));
    // Neither a detached tree nor a file without a name is damage.
    let tree = c.attr(a, mkdir(1, "tree")).ino;
    c.ok(a, mkdir(tree, "below"));
    c.ok(a, remove_tree(1, "tree"));
    let nameless = c.attr(a, create(1, "nameless")).ino;
    c.ok(a, unlink(1, "nameless"));

    let sound = state(&mut c);
    let planned = rules::planned(rules::program().unwrap()).unwrap();
    let changed = |table: &str, change: &dyn Fn(&mut Vec<Vec<Value>>)| {
        let mut state = sound.clone();
        change(state.entry(table.to_owned()).or_default());
        state
    };
    let set = |table, key, column: usize, value| {
        changed(table, &|rows| {
            rows.iter_mut().find(|row| row[0] == i(key)).unwrap()[column] = i(value)
        })
    };
    let without = |table, key| changed(table, &|rows| rows.retain(|row| row[0] != i(key)));
    let with = |table, row: &[Value]| changed(table, &|rows| rows.push(row.to_vec()));
    let lost = [i(9), i(file), i(0), i(5), i(0), b(true)];
    let missing_with = |table: &str, row: &[Value]| {
        let mut state = without("replica", block);
        state.insert(table.to_owned(), vec![row.to_vec()]);
        state
    };
    let missing_in_cluster = ["missing_blocks /d/f", "missing_blocks 0"];
    let found = c.attr(a, mkdir(1, "lost+found")).ino;
    c.ok(a, mkdir(found, "conflict-1"));
    c.ok(a, mkdir(found, "other"));
    let mut damaged = changed("replica", &|rows| {
        rows.iter_mut().for_each(|row| row[2] = i(0))
    });
    let lost_ranges = list([list([i(0), i(10)])]);
    damaged.insert(
        "replica_damage".into(),
        vec![vec![i(block), i(100), lost_ranges]],
    );
    let cases: [(State, &[&str]); 26] = [
        (damaged, &["missing_blocks /d/f", "unreadable_ranges /d/f"]),
        (state(&mut c), &["conflicts /lost+found/conflict-1"]),
        (
            with("stripe_part", &[i(778), i(777), i(4096)]),
            &["stripes 0"],
        ),
        (
            with("block_ref", &[i(file), i(0), i(block), i(100), i(1)]),
            &["shared_blocks /d/f"],
        ),
        (
            missing_with("rollback_seen", &[i(nodes[0].1)]),
            &missing_in_cluster,
        ),
        (missing_with("rule_level", &[i(1)]), &missing_in_cluster),
        (sound.clone(), &[]),
        (without("orphan", nameless), &[]),
        (without("replica", block), &["missing_blocks /d/f"]),
        (with("lost", &lost), &["lost_data /d/f"]),
        (
            set("replica", block, 2, 0),
            &["corrupt_replicas /d/f", "under_replicated /d/f"],
        ),
        (
            changed("replica", &|rows| rows.truncate(1)),
            &["under_replicated /d/f"],
        ),
        (
            with("ahead_of_log", &[i(nodes[0].1)]),
            &["outdated_namenode 0"],
        ),
        (with("restoring", &[i(0), i(0), i(0)]), &["open_restore 0"]),
        (changed("usage", &|rows| rows[0][0] = i(1)), &["totals 0"]),
        (
            with("dentry", &[i(777), s("x"), i(nameless), i(1)]),
            &[&format!("entries {nameless}"), &format!("links {nameless}")],
        ),
        (set("inode", file, 7, 2), &["links /d/f"]),
        (with("orphan", &[i(file), i(0)]), &["links /d/f"]),
        (set("dirstat", dir, 2, 9), &["directories /d"]),
        (set("dirstat", sub, 1, sub), &["tree /d/sub"]),
        (without("symlink", target), &["attributes /dl"]),
        (set("inode", file, 5, 99), &["block_map /d/f"]),
        (
            without("fileblock", file),
            &["allocation /d/f", "block_map /d/f"],
        ),
        (set("quota", dir, 3, 50), &["quotas /d"]),
        (with("lease", &[i(file), i(777)]), &["sessions /d/f"]),
        (set("block", block, 3, 0), &["block_map /d/f"]),
    ];
    for (state, expected) in &cases {
        assert_eq!(Vec::from_iter(findings(&planned, state, "/")), *expected);
    }
    // tests/simulation/erasure.rs has the stripes for this one.
    for check in fsck::checks().filter(|check| check.name != "host_tolerance") {
        let mut expected = cases.iter().flat_map(|(_, expected)| *expected);
        assert!(
            expected.any(|found| found.starts_with(check.name)),
            "{}",
            check.name
        );
    }

    // A path selects itself and what is below it, but not its namesakes.
    let mut state = without("symlink", target);
    state.remove("replica");
    for (path, expected) in [("/d", "missing_blocks /d/f"), ("/dl", "attributes /dl")] {
        assert_eq!(Vec::from_iter(findings(&planned, &state, path)), [expected]);
    }
}

#[test]
fn the_trash_and_unfinished_background_jobs_are_not_damage() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let a = &mut a;
    c.ok(
        a,
        cmd("set_trash", 0, "", [b(true), i(3600 * SECOND), i(5)]),
    );
    let [counted, removed] = ["counted", "removed"].map(|name| {
        let top = c.attr(a, mkdir(1, name)).ino;
        let mut dir = top;
        for _ in 0..2 {
            file(&mut c, a, "new", &nodes);
            c.ok(a, rename(1, "new", dir, "file"));
            dir = c.attr(a, mkdir(dir, "sub")).ino;
        }
        top
    });
    file(&mut c, a, "trashed", &nodes);
    c.ok(a, unlink(1, "trashed"));

    let planned = rules::planned(rules::program().unwrap()).unwrap();
    let quota = |files| cmd("set_quota", counted, "", [i(files), i(0)]);
    for (command, job, pending) in [
        (quota(100), "recount_quota", "quota_recount"),
        (remove_tree(1, "removed"), "sweep", "detached"),
        (quota(0), "recount_quota", "quota_recount"),
    ] {
        // A follower proposes no steps, so the state can be checked after each one.
        a.seq += 1;
        let request = c.request(a, a.seq, 0, &command);
        let entries = c.proposal(vec![request]);
        c.feed("steps_down", vec![list([i(1), i(2)])]);
        c.decide(list([i(c.wall + 1), list(entries)]));
        for step in 0.. {
            let found = findings(&planned, &state(&mut c), "/");
            assert!(found.is_empty(), "{job}, step {step}: {found:?}");
            let dirs = c.column(pending, 0);
            if dirs.is_empty() {
                assert!(step > 1, "{job}");
                break;
            }
            assert!(step < 20, "{job}");
            let args = list([list(dirs.into_iter().map(i)), i(1)]);
            c.wall += 1_000_000;
            by_leader(&mut c, job, 0, if job == "sweep" { args } else { none() });
        }
        c.activate_leader();
        c.hello("a", a.session, 0);
    }
    assert!(c.column("trashed", 0).contains(&removed));
    assert_eq!(c.rows("trashed").len(), 6);
}

#[test]
fn damage_to_shared_blocks_is_found_under_every_path_that_has_them() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let (c, a) = (&mut c, &mut a);
    let [dir, ..] = ["d", "d/sub", "e"].map(|name| c.attr(a, mkdir(1, name)).ino);
    crate::snapshots::take(c, a, &nodes, dir, "early");
    let [(ino, lost), (source, short)] =
        ["d/sub/f", "g"].map(|name| crate::salvage::file(c, a, name, &nodes, &[100]));
    for name in ["s", "t"] {
        crate::snapshots::take(c, a, &nodes, dir, name);
    }
    c.batch(
        a,
        &[
            resize(ino, 0),
            rename(dir, "sub", 1, "moved"),
            cmd("clone_inode", 1, "e/g", [i(source), b(false), b(false)]),
        ],
    );
    c.received("d1", nodes[0].1, &[], &[lost[0], short[0]]);
    c.received("d2", nodes[1].1, &[], &lost);
    let (planned, state) = (rules::planned(rules::program().unwrap()).unwrap(), state(c));
    for (path, expected) in [
        ("/d", "missing_blocks /d/.snapshot/s/sub/f"),
        ("/d/sub", "missing_blocks /d/.snapshot/s/sub/f"),
        ("/d/.snapshot/t", "missing_blocks /d/.snapshot/t/sub/f"),
        ("/d/.snapshot/early", ""),
        ("/e", "under_replicated /e/g"),
    ] {
        assert_eq!(
            Vec::from_iter(findings(&planned, &state, path)).concat(),
            expected
        );
    }
}
