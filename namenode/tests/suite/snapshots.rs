//! Snapshots and clones. The oracle for a snapshot is what the live tree returned when it was taken.

use crate::datanodes::{Nodes, cluster, pass};
use crate::driver::*;
use crate::helpers::*;
use crate::salvage::{BLOCK, file, lost, rejoin_with, run_salvage};
use boomfs_namenode::rules;
use overlog::api::{Options, Time};
use overlog::{Node, Row, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) fn create_snapshot(dir: i64, name: &str) -> Command {
    let progress = list([none(), i(0), none()]);
    cmd(
        "create_snapshot",
        dir,
        "",
        [s(name), b(false), s(""), progress],
    )
}

pub(crate) fn delete_snapshot(dir: i64, name: &str) -> Command {
    cmd("delete_snapshot", dir, "", [s(name)])
}

pub(crate) fn clone(source: i64, target: i64, contents: i64, first: i64) -> Command {
    cmd(
        "clone_blocks",
        target,
        "",
        [i(source), i(contents), i(first)],
    )
}

pub(crate) fn report_sync(c: &mut Driver, nodes: &[(String, i64)]) {
    let paused = c.column("pending_snapshot", 2)[0];
    for (conn, node) in nodes {
        c.feed("reports_sync", vec![Value::addr(conn), i(*node), i(paused)]);
    }
}

/// Takes a snapshot, and returns its top directory.
pub(crate) fn take(c: &mut Driver, a: &mut Client, nodes: &Nodes, dir: i64, name: &str) -> i64 {
    assert_eq!(c.err(a, create_snapshot(dir, name)), "EAGAIN");
    report_sync(c, nodes);
    c.ok(a, create_snapshot(dir, name));
    c.lookup(dir, &format!(".snapshot/{name}"), false)
        .unwrap()
        .ino
}

fn read(c: &mut Driver, op: &str, ino: i64, args: &[Value]) -> Vec<Value> {
    c.read_request(op, ino, "", args.to_vec()).unwrap().unwrap()
}

fn items(value: &Value) -> Vec<Vec<Value>> {
    let all = value.as_list().unwrap();
    all.iter()
        .map(|item| item.as_list().unwrap().to_vec())
        .collect()
}

/// The ID, offset and length of each block that has data.
pub(crate) fn blocks(c: &mut Driver, ino: i64) -> Vec<[i64; 3]> {
    let located = items(&read(c, "locate", ino, &[i(0), i(1 << 40)])[3]);
    let mut all = Vec::from_iter(
        located
            .iter()
            .map(|block| [0, 1, 3].map(|at| block[at].as_int().unwrap())),
    );
    all.retain(|[_, _, length]| *length > 0);
    all.sort_unstable();
    all
}

/// All that reads tell about a tree, except for inode numbers.
fn describe(c: &mut Driver, ino: i64, path: &str, out: &mut BTreeMap<String, String>) {
    let attr = read(c, "lookup", ino, &[b(false)])[1].as_list().unwrap()[1..].to_vec();
    let mut text = format!("{attr:?} {:?}", read(c, "xattrs", ino, &[]));
    if attr[0] == s("file") {
        text += &format!("{:?}", blocks(c, ino));
    } else if attr[0] == s("dir") {
        for entry in items(&read(c, "readdir", ino, &[i(0), i(100)])[2]) {
            let child = entry[2].as_list().unwrap()[0].as_int().unwrap();
            describe(c, child, &format!("{path}/{}", entry[1]), out);
        }
    }
    out.insert(path.to_owned(), text);
}

pub(crate) fn tree(c: &mut Driver, ino: i64) -> BTreeMap<String, String> {
    let mut out = BTreeMap::new();
    describe(c, ino, "", &mut out);
    out
}

/// Makes a block of a file longer, as a client does: a shared block is replaced by a copy first.
pub(crate) fn write(c: &mut Driver, a: &mut Client, ino: i64, offset: i64, more: i64) {
    let size = c.attr(a, cmd("acquire", ino, "", [])).size;
    let old = blocks(c, ino).into_iter().find(|block| block[1] == offset);
    let (block, generation, length) = match old {
        None => {
            let new = c.add_block(a, ino, offset);
            (new.block, new.generation, 0)
        }
        Some([original, _, length]) => {
            let unshare = cmd("unshare_block", ino, "", [i(original), none(), b(false)]);
            let copy = Block::from(c.ok(a, unshare).as_slice());
            c.ok(a, cmd("replace_block", ino, "", [i(copy.block), i(length)]));
            (copy.block, copy.generation, length)
        }
    };
    let length = BLOCK.min(length + more);
    let node = c.column("up", 0)[0];
    c.received("d1", node, &[(block, generation, length)], &[]);
    c.ok(
        a,
        last_commit(
            ino,
            size.max(offset + length),
            &[(block, generation, length)],
        ),
    );
}

/// The rows that queries return for the tree of a directory. Paths start at that directory.
fn query_tree(c: &mut Driver, top: i64, snapshot: Option<i64>) -> Vec<Vec<Vec<Value>>> {
    // On a snapshot, the relations must have no other rows.
    let context = match snapshot {
        Some(id) => format!("at_snapshot({id}); fn inside(I) :- I > 0;"),
        None => format!(
            "under({top}); under(I) :- under(D), dentry(D, _, I); fn inside(I) :- under(I);"
        ),
    };
    let relative = format!(
        "fqpath(Top, {top}), starts_with(P, Top + \"/\"), Path := substr(P, size(Top), size(P))"
    );
    let queries = [
        "r(I, K, M, S, A, N, T) :- inode(I, K, M, _, _, S, A, N, Mtime: T)".to_owned(),
        "r(I, N, F, C) :- dentry(I, N, F, C)".to_owned(),
        "r(I, E, S, M) :- dirstat(I, _, E, S, M)".to_owned(),
        "r(I, O, B) :- fileblock(I, O, B), block(B, Length: L), L > 0".to_owned(),
        "r(I, T) :- symlink(I, T)".to_owned(),
        "r(I, N, V) :- xattr(I, N, V)".to_owned(),
        "r(I, E, S, L, P, B, A, R) :- tree_totals(I, E, S, L, P, _, B, _, A, _, R)".to_owned(),
        "r(I, F, D, B, A) :- dir_usage(I, F, D, B, A)".to_owned(),
        format!("r(I, Path) :- fqpath(P, I), {relative}"),
        format!("r(I, Path, S) :- file(P, I, S), {relative}"),
        format!("r(I, Path) :- dirstat(I), fqpath(P, I), {relative}"),
        format!("r(I, Path, N) :- entry(Parent: P, Name: N, Kind: file, Ino: I), {relative}"),
    ];
    // Aggregates would count a row that is derived twice.
    let totals = [
        "r(count<*>, sum<N>) :- inode(I, Nlink: N)",
        "r(K, count<*>) :- inode(I, K), dirstat(I)",
        "r(I, count<*>) :- dentry(I, _, F), inode(F)",
        "r(top<3, [T, I]>) :- inode(I, Mtime: T)",
        "r(least<3, I>) :- inode(I)",
        "r(K, count<*>, sum<S>) :- entry(_, _, K, S, Ino: I), K == dir",
    ];
    let queries = queries.iter().map(String::as_str).chain(totals);
    let run = |query| run_query(&mut c.node, &format!("{context} ? {query}, inside(I);")).0;
    queries.map(run).collect()
}

const DIRS: [&str; 5] = ["t", "t/a", "t/a/b", "u", "u/a"];

/// A change that may fail.
fn random_change(c: &mut Driver, random: &mut Random) -> Command {
    let [here, there] = [(); 2].map(|()| DIRS[random.below(DIRS.len())]);
    let [from, to] = [here, there].map(|dir| format!("{dir}/f{}", random.below(2)));
    let [ino, other] = [&from, &to].map(|path| c.lookup(1, path, false).map_or(0, |attr| attr.ino));
    let bytes = random.below(3 * BLOCK as usize) as i64;
    match random.below(19) {
        0..=2 => mkdir(1, here),
        3..=5 => create(1, &from),
        6 => unlink(1, &from),
        7 => rename(1, &from, 1, &to),
        8 => link(ino, 1, &to),
        9 if here.len() > 1 && there.len() > 1 => exchange(1, here, 1, there),
        10 if here.len() > 1 => remove_tree(1, here),
        11 => resize(ino, bytes),
        12 => setxattr(
            ino,
            "user.a",
            (bytes % 3 > 0).then(|| Value::bytes(bytes.to_le_bytes())),
            None,
        ),
        13 => clone(ino, other, 0, 0),
        14 => chmod(ino, bytes % 0o777),
        15 => symlink(1, &format!("{from}.link"), &to),
        16 => cmd("clone_inode", 1, &to, [i(ino), b(true), b(false)]),
        17 => cmd("restore_inode", other, "", [i(ino)]),
        _ => exchange(1, &from, 1, &to),
    }
}

#[test]
fn snapshots_never_change_and_all_space_returns() {
    for seed in 0..u64::from(cases().div_ceil(7)) {
        let (mut c, mut a, nodes) = cluster(1, 1);
        let (c, a, mut random) = (&mut c, &mut a, Random(seed));
        c.batch(a, &DIRS.map(|dir| mkdir(1, dir)));
        // With these, a snapshot of t has most inodes, and queries scan it in another way.
        let padding = (0..seed % 2 * 60).map(|n| create(1, &format!("t/p{n}")));
        c.batch(a, &Vec::from_iter(padding.chain([create(1, "t/p")])));
        let mut taken = Vec::new();
        for round in 0..10 {
            for _ in 0..4 {
                let changes = [(); 6].map(|()| random_change(c, &mut random));
                c.batch(a, &changes);
                let path = format!("{}/f{}", DIRS[random.below(DIRS.len())], random.below(2));
                if let Ok(attr) = c.lookup(1, &path, false) {
                    write(
                        c,
                        a,
                        attr.ino,
                        random.below(3) as i64 * BLOCK,
                        1 + random.below(40_000) as i64,
                    );
                }
            }
            if let Ok(dir) = c.lookup(1, DIRS[random.below(DIRS.len())], false) {
                let (name, live) = (format!("s{round}"), tree(c, dir.ino));
                let rows = query_tree(c, dir.ino, None);
                let top = take(c, a, &nodes, dir.ino, &name);
                let id = c.column("newest_snapshot", 0)[0];
                taken.push((dir.ino, name, top, live, id, rows));
            }
            if random.below(3) == 0 && !taken.is_empty() {
                let (dir, name, ..) = taken.remove(random.below(taken.len()));
                c.ok(a, delete_snapshot(dir, &name));
            }
            pass(c, a, &nodes, 1);
        }
        for (dir, name, .., id, rows) in &taken {
            let found = query_tree(c, *dir, Some(*id));
            assert_eq!(found, *rows, "seed {seed}, snapshot {name}");
        }
        // Deleted files are freed first, so that only the snapshots free blocks below.
        pass(c, a, &nodes, 5);
        while !taken.is_empty() {
            for (_, name, top, live, ..) in &taken {
                assert_eq!(tree(c, *top), *live, "seed {seed}, snapshot {name}");
            }
            let (dir, name, .., id, _) = taken.remove(random.below(taken.len()));
            let stored = |c: &mut Driver| c.column("block", 4).iter().sum::<i64>();
            let query = format!("? r(Bytes) :- snapshot_space({id}, Bytes);");
            let (before, (predicted, _)) = (stored(c), run_query(&mut c.node, &query));
            c.ok(a, delete_snapshot(dir, &name));
            pass(c, a, &nodes, 2);
            let freed = i(before - stored(c));
            assert_eq!(predicted, [[freed]], "seed {seed}, snapshot {name}");
        }
        c.batch(a, &[remove_tree(1, "t"), remove_tree(1, "u")]);
        pass(c, a, &nodes, 30);
        for table in [
            "block",
            "block_ref",
            "past_block",
            "past_inode",
            "past_dentry",
            "snapshot_slot",
        ] {
            assert_eq!(c.rows(table).len(), 0, "seed {seed}, {table}");
        }
    }
}

#[test]
fn a_scan_of_a_snapshot_takes_about_the_steps_of_a_live_one() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    for dir in ["a", "b", "c", "d"] {
        c.ok(a, mkdir(1, dir));
        for part in 0..10 {
            let files = (0..200).map(|n| create(1, &format!("{dir}/f{part}-{n}")));
            c.batch(a, &Vec::from_iter(files));
        }
    }
    take(c, a, &nodes, 1, "s");
    let id = c.column("newest_snapshot", 0)[0];
    c.batch(a, &[unlink(1, "a/f0-0"), create(1, "a/new")]);
    for query in [
        "? r(U, count<I>, sum<S>) :- inode(I, Uid: U, Size: S);",
        "? r(count<N>) :- dentry(_, N, _, _), N != \"\";",
        "? r(U, count<*>) :- entry(Kind: file, User: U, First: true);",
        "? r(P) :- file(P), ends_with(P, \"9-199\");",
    ] {
        let (live, live_steps) = run_query(&mut c.node, query);
        let (past, steps) = run_query(&mut c.node, &format!("at_snapshot({id}); {query}"));
        assert_eq!(past.len(), live.len(), "{query}");
        // Planning the cases takes a fixed number of steps.
        assert!(
            steps < 3 * live_steps + 100_000,
            "{query}: {steps}, {live_steps}"
        );
    }
}

#[test]
fn a_snapshot_waits_until_all_datanodes_that_answer_have_synced() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    assert_eq!(c.err(&mut a, create_snapshot(1, "s")), "EAGAIN");
    assert_eq!(
        ["d1", "d2", "d3"].map(|conn| c.count_sent(conn, "request_sync")),
        [1; 3]
    );
    assert_eq!(c.err(&mut a, create_with(1, "f", true, true, 0)), "EAGAIN");
    report_sync(&mut c, &nodes[..2]);
    for _ in 0..2 {
        assert_eq!(c.err(&mut a, create_snapshot(1, "s")), "EAGAIN");
        assert_eq!(
            ["d1", "d2", "d3"].map(|conn| c.count_sent(conn, "request_sync")),
            [0, 0, 1]
        );
        pass(&mut c, &a, &nodes[..2], 1);
    }
    c.ok(&mut a, create_snapshot(1, "s"));
    // The next snapshot needs another sync.
    for _ in 0..2 {
        assert_eq!(c.err(&mut a, create_snapshot(1, "t")), "EAGAIN");
    }
}

#[test]
fn no_data_enters_a_tree_between_the_sync_and_the_snapshot() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    c.batch(a, &DIRS.map(|dir| mkdir(1, dir)));
    let [inside, outside] = ["t/a/f", "u/f"].map(|path| c.attr(a, create(1, path)).ino);
    let top = c.lookup(1, "t", false).unwrap().ino;
    let entering = || {
        [
            clone(outside, inside, 0, 0),
            link(outside, 1, "t/a/link"),
            exchange(1, "t/a/f", 1, "u/f"),
            rename(1, "u/f", 1, "t/a/moved"),
        ]
    };
    assert_eq!(c.err(a, create_snapshot(top, "s")), "EAGAIN");
    for command in entering() {
        assert_eq!(c.err(a, command), "EAGAIN");
    }
    c.ok(a, rename(1, "t/a/b", 1, "t/a/c"));
    c.ok(a, rename(1, "t/a/c", 1, "u/c"));
    report_sync(c, &nodes);
    c.ok(a, create_snapshot(top, "s"));
    for command in entering() {
        c.ok(a, command);
    }
}

#[test]
fn a_change_before_the_purge_of_a_snapshot_leaves_older_ones_unchanged() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    let [dir, other] = ["t", "u"].map(|name| c.attr(a, mkdir(1, name)).ino);
    let ino = c.attr(a, create(dir, "f")).ino;
    let [older, _] = ["older", "newer"].map(|name| take(c, a, &nodes, dir, name));
    take(c, a, &nodes, other, "newest");
    let before = tree(c, older);
    c.ok(a, chmod(ino, 0o111));
    c.batch(a, &[delete_snapshot(dir, "newer"), chmod(ino, 0o222)]);
    pass(c, a, &nodes, 2);
    assert_eq!(c.attr_of(ino).unwrap().mode, 0o222);
    assert_eq!((tree(c, older), c.rows("past_inode").len()), (before, 1));
}

#[test]
fn the_work_of_a_diff_is_linear_in_the_size_of_a_new_directory() {
    let work = |names: i64| {
        let (mut c, mut a, nodes) = cluster(1, 1);
        take(&mut c, &mut a, &nodes, 1, "s");
        let id = c.column("snapshot", 0)[0];
        let dir = c.attr(&mut a, mkdir(1, "d")).ino;
        let ino = c.attr(&mut a, create(dir, "f")).ino;
        // The program without the driver's invariants accepts entries that no command has made.
        let program = Arc::new(rules::program().unwrap());
        let mut node = Node::new(Arc::clone(&program), Options::new(Value::addr("nn"))).unwrap();
        for (table, mut rows) in c.replicated() {
            let entry = |n| Row::new(&[i(dir), s(&format!("{n:0>255}")), i(ino), i(ino + n)]);
            rows.extend((1..=names).filter(|_| table == "dentry").map(entry));
            node.restore(program.find(&table).unwrap(), rows).unwrap();
        }
        node.start(false, Time::default()).unwrap();
        let text = format!(
            "compare_snapshots({id}, present()); ? snapshot_diff(\"created\", Path, _, _);"
        );
        let (rows, slices) = run_query(&mut node, &text);
        assert_eq!(rows.len() as i64, names + 2);
        slices
    };
    assert!(work(2_000) < 5 * work(500));
}

#[test]
fn the_work_of_listing_space_does_not_grow_with_the_snapshots_that_share_a_block() {
    let work = |snapshots: usize| {
        let (mut c, mut a, nodes) = cluster(1, 1);
        let (c, a) = (&mut c, &mut a);
        c.batch(a, &DIRS.map(|dir| mkdir(1, dir)));
        let (ino, _) = file(c, a, "t/a/b/f", &nodes, &[100; 100]);
        for number in 0..snapshots {
            take(c, a, &nodes, 1, &format!("s{number}"));
        }
        c.ok(a, resize(ino, 0));
        assert_eq!(c.rows("past_block").len(), 100);
        let (rows, slices) = run_query(&mut c.node, "? r(Id) :- snapshot_space(Id, 0);");
        assert_eq!(rows.len(), snapshots);
        slices
    };
    assert!(work(20) < 2 * work(2));
}

#[test]
fn a_saved_directory_does_not_bring_later_entries_into_a_snapshot() {
    let (mut c, mut a, nodes) = crate::datanodes::with_datanodes(Driver::at_level(3), 1);
    let (c, a) = (&mut c, &mut a);
    let [dir, _] = ["t", "u"].map(|name| c.attr(a, mkdir(1, name)).ino);
    let [first, second, replaced, added, replacing] =
        ["t/f", "t/g", "t/h", "u/f", "u/g"].map(|path| c.attr(a, create(1, path)).ino);
    let top = take(c, a, &nodes, dir, "s");
    let (before, id) = (tree(c, top), c.column("snapshot", 0)[0]);
    c.ok(a, chmod(first, 0o111));
    let diff = format!("compare_snapshots({id}, present()); ? r(P) :- snapshot_diff(_, P, _, _);");
    assert_eq!(run_query(&mut c.node, &diff).0, [[s("/t/f")]]);
    c.ok(a, rename(1, "u/f", 1, "t/new"));
    c.ok(a, rename(1, "u/g", 1, "t/h"));
    c.batch(a, &[second, added, replacing].map(|ino| chmod(ino, 0o111)));
    assert_eq!(c.column("past_inode", 0), [dir, first, second, replaced]);
    assert_eq!(tree(c, top), before);
    crate::levels::replay(2, &c.log);
}

#[test]
fn a_diff_finds_changes_that_keep_the_mode_and_modification_time() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    let [tagged, same] = ["tagged", "same"].map(|name| c.attr(a, create(1, name)));
    take(c, a, &nodes, 1, "s");
    c.ok(
        a,
        setxattr(tagged.ino, "user.a", Some(Value::bytes([1])), None),
    );
    c.ok(a, chmod(same.ino, same.mode));
    let id = c.column("snapshot", 0)[0];
    let diff =
        format!("compare_snapshots({id}, present()); ? snapshot_diff(Change, Path, _, Kind);");
    assert_eq!(
        run_query(&mut c.node, &diff).0,
        [["modified", "/tagged", "", "file"].map(s)]
    );
}

#[test]
fn a_snapshot_that_is_being_restored_cannot_be_deleted() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (top, mut restorer) = (take(&mut c, &mut a, &nodes, 1, "s"), c.client("bb"));
    c.ok(&mut restorer, cmd("hold_snapshot", top, "", []));
    assert_eq!(c.err(&mut a, delete_snapshot(1, "s")), "EBUSY");
    pass(&mut c, &a, &nodes, 15);
    c.ok(&mut a, delete_snapshot(1, "s"));
    assert_eq!(c.err(&mut a, cmd("hold_snapshot", top, "", [])), "ENOENT");
}

#[test]
fn a_clone_of_more_than_one_step_fails_if_its_source_changes() {
    let (mut c, mut a, _) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    let [source, target] = ["source", "target"].map(|name| c.attr(a, create(1, name)).ino);
    for block in [0, 1023, 1024, 2047] {
        write(c, a, source, block * BLOCK, 100);
    }
    for block in [1, 1024, 3000] {
        write(c, a, target, block * BLOCK, 7);
    }
    let attr = c.ok(a, clone(source, target, 0, 0))[1]
        .as_list()
        .unwrap()
        .to_vec();
    let contents = attr[15].as_int().unwrap();
    c.ok(a, clone(source, target, contents, 1024));
    assert_eq!(blocks(c, target), blocks(c, source));
    assert_eq!(c.attr_of(target).unwrap().size, 2047 * BLOCK + 100);
    write(c, a, source, 0, 1);
    assert_eq!(c.err(a, clone(source, target, contents, 1024)), "ESTALE");
}

/// A schedule is due as soon as the cluster is back from a power failure, and so before the salvage.
#[test]
fn files_that_share_an_incomplete_block_are_salvaged() {
    salvage_shared_block(Driver::new(1));
    crate::levels::replay(2, &salvage_shared_block(Driver::at_level(2)));
}

/// Returns the log.
fn salvage_shared_block(c: Driver) -> Vec<overlog::Value> {
    let (mut c, mut a, nodes) = crate::datanodes::with_datanodes(c, 1);
    let (c, a) = (&mut c, &mut a);
    let (ino, ids) = file(c, a, "f", &nodes, &[100, 100]);
    rejoin_with(c, &nodes[0], &[(ids[1], 1, 70)]);
    let top = take(c, a, &nodes, 1, "s");
    let before = tree(c, top);
    run_salvage(c, a, &nodes, 34);
    let mut losses = lost(c);
    losses.sort_unstable();
    assert_eq!(losses, [(ino, 0, 100, true), (ino, BLOCK + 70, 30, false)]);
    assert_eq!(blocks(c, ino), [[ids[1], BLOCK, 70]]);

    // The copy for a write comes from the short replica.
    c.ok(a, cmd("acquire", ino, "", []));
    c.ok(
        a,
        cmd("unshare_block", ino, "", [i(ids[1]), none(), b(true)]),
    );
    c.ok(a, cmd("release", ino, "", []));
    run_salvage(c, a, &nodes, 34);
    assert_eq!(
        (tree(c, top), c.column("missing", 0)),
        (before, ids.clone())
    );

    c.ok(a, delete_snapshot(1, "s"));
    run_salvage(c, a, &nodes, 66);
    assert_eq!(
        (c.column("missing", 0), c.column("block", 4), lost(c).len()),
        (vec![], vec![70], 2)
    );
    c.log.clone()
}

#[test]
fn shared_blocks_are_repaired_and_drained() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let (c, a) = (&mut c, &mut a);
    let (source, ids) = file(c, a, "f", &nodes[..1].to_vec(), &[100]);
    let target = c.attr(a, create(1, "g")).ino;
    c.ok(a, clone(source, target, 0, 0));
    let copy = |c: &mut Driver, a: &Client| {
        pass(c, a, &nodes, 12);
        let (_, block, _, _, to) = c.copies().pop().expect("a copy");
        let (conn, _) = nodes.iter().find(|(_, node)| *node == to).unwrap();
        c.received(conn, to, &[(block, 1, 100)], &[]);
        (block, to)
    };
    let (repaired, second) = copy(c, a);
    c.ok(a, cmd("drain_datanode", 0, "", [i(second)]));
    let (drained, third) = copy(c, a);
    assert_eq!([repaired, drained], [ids[0]; 2]);
    assert!(![nodes[0].1, second].contains(&third));
}

#[test]
fn locking_a_file_in_a_snapshot_needs_the_permission_that_it_had_then() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    let file = c.attr(a, create(1, "f")).ino;
    c.ok(a, chown(file, 7));
    let [private, public] = [("private", 0o200), ("public", 0o644)].map(|(name, mode)| {
        c.ok(a, chmod(file, mode));
        let top = take(c, a, &nodes, 1, name);
        c.lookup(top, "f", false).unwrap().ino
    });
    let lock = |ino, uid| {
        let shared = list([list([i(0), i(9), b(false)])]);
        cmd("set_locks", ino, "", [shared, b(false), b(false)]).by(uid, uid, &[])
    };
    assert_eq!(c.err(a, lock(private, 8)), "EACCES");
    assert!(c.rows("locks").is_empty());
    c.ok(a, chmod(file, 0o600));
    assert_eq!(c.err(a, lock(file, 8)), "EACCES");
    c.ok(a, lock(public, 8));
    c.ok(a, lock(private, 7));
    assert_eq!(c.rows("locks").len(), 2);
}

#[test]
fn retried_calls_on_snapshots_take_effect_once() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    let create = once("create", create_snapshot(1, "s"));
    assert_eq!(c.err(a, create.clone()), "EAGAIN");
    report_sync(c, &nodes);
    let rename = once("rename", cmd("rename_snapshot", 1, "", [s("s"), s("t")]));
    let calls = [create, rename, once("delete", delete_snapshot(1, "t"))];
    let answers = calls.clone().map(|call| c.ok(a, call));
    take(c, a, &nodes, 1, "t");
    let before = c.rows("snapshot");
    assert_eq!(calls.map(|call| c.ok(a, call)), answers);
    assert_eq!(c.rows("snapshot"), before);
    assert!(c.rows("pending_snapshot").is_empty(), "writers are paused");
}
