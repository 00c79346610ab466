//! Removing a tree in bounded steps.

use crate::driver::*;

#[test]
fn a_tree_vanishes_at_once_and_is_deleted_in_steps() {
    let mut c = Driver::new(1);
    let a = &mut c.client("a");
    let top = c.attr(a, mkdir(1, "top")).ino;
    c.ok(a, cmd("set_quota", top, "", [i(100_000), i(0)]));
    let tree = c.attr(a, mkdir(top, "tree")).ino;
    let below = c.attr(a, mkdir(tree, "below")).ino;
    c.ok(a, mkdir(below, "empty"));
    let [linked, kept] = ["linked", "kept"].map(|name| c.attr(a, create(below, name)).ino);
    c.ok(a, link(linked, below, "twice"));
    c.ok(a, link(kept, top, "outside"));
    for chunk in 0..5 {
        let creates: Vec<_> = (0..1000)
            .map(|n| create(tree, &format!("f{chunk}-{n}")))
            .collect();
        c.batch(a, &creates);
    }
    c.ok(a, remove_tree(top, "tree"));
    assert_eq!(c.lookup(top, "tree", false), Err("ENOENT".to_owned()));
    assert_eq!(c.lookup(tree, "..", false), Err("ENOENT".to_owned()));
    let slots = c.slot;
    c.pass(1);
    assert!(c.slot - slots >= 16, "a step removes at most 256 entries");
    assert_eq!(c.rows("detached").len(), 0);
    assert_eq!(c.column("dirstat", 0), [1, top]);
    assert_eq!(c.rows("orphan").len(), 5001);
    assert_eq!(c.attr_of(kept).unwrap().nlink, 1);
    assert_eq!(c.column("quota", 3), [2]);
}

#[test]
fn a_directory_that_the_remover_may_not_empty_is_rescued() {
    let mut c = Driver::new(1);
    let a = &mut c.client("a");
    c.ok(a, chmod(1, 0o777));
    let tree = c.attr(a, mkdir(1, "tree").by(7, 7, &[])).ino;
    let [private, sticky] = [("private", 0o755), ("sticky", 0o1777)].map(|(name, mode)| {
        let dir = c.attr(a, mkdir_mode(tree, name, mode)).ino;
        c.ok(a, create(dir, "secret"));
        dir
    });
    let check = |c: &mut Driver, dir| {
        c.read_as(7, "list_names", dir, "", vec![s(""), i(10), b(true)])
            .unwrap()
            .err()
    };
    assert_eq!(
        [tree, private, sticky].map(|dir| check(&mut c, dir)),
        [None, Some("EACCES".into()), Some("EPERM".into())]
    );
    assert_eq!(
        c.err(a, remove_tree(tree, "private").by(7, 7, &[])),
        "EACCES"
    );
    assert_eq!(c.err(a, remove_tree(private, "secret")), "ENOTDIR");
    c.ok(a, remove_tree(1, "tree").by(7, 7, &[]));
    c.pass(5);
    let found = c.lookup(1, "lost+found", false).unwrap();
    assert_eq!((found.mode, found.uid, found.nlink), (0o700, 0, 4));
    assert_eq!(c.column("dirstat", 0), [1, private, sticky, found.ino]);
    assert_eq!((c.rows("detached").len(), c.rows("orphan").len()), (0, 0));
}

#[test]
fn a_delegated_directory_is_recalled_before_it_is_swept() {
    let mut c = Driver::new(1);
    let (mut mount, mut other) = (c.client("mount"), c.client("other"));
    let tree = c.attr(&mut other, mkdir(1, "tree")).ino;
    let made = c.ok(
        &mut mount,
        cmd("mkdir", tree, "d", [i(0o755), i(0), b(true)]),
    );
    let delegated = Attr::from(&made[1]).ino;
    c.ok(&mut other, remove_tree(1, "tree"));
    c.pass(2);
    assert!(
        c.taken()
            .iter()
            .any(|(event, row)| event == "recall" && row[1] == i(delegated))
    );
    c.ok(&mut mount, applied_at(c.wall, create(delegated, "late")));
    c.ok(&mut mount, cmd("return_loans", 0, "", []));
    c.pass(1);
    assert_eq!(
        (c.column("dirstat", 0), c.rows("orphan").len()),
        (vec![1], 1)
    );
}

#[test]
fn a_sweep_pauses_for_a_client_until_the_next_background_step_or_many_commands() {
    let mut c = Driver::new(1);
    let a = &mut c.client("a");
    let tree = c.attr(a, mkdir(1, "tree")).ino;
    let creates = |dir, count| Vec::from_iter((0..count).map(|n| create(dir, &format!("f{n}"))));
    c.batch(a, &creates(tree, 1000));
    c.ok(a, remove_tree(1, "tree"));
    // Lets a client's request arrive while a step is proposed, and then decides that step.
    let interrupt = |c: &mut Driver, timer: &str| {
        let step = c.proposal(vec![c.row(timer, vec![i(c.wall)])]);
        let stamp = c.rows("job_pending")[0][1].clone();
        let request = c.request(a, 1_000, 0, &mkdir(1, "never decided"));
        c.proposal(vec![request]);
        c.decide(list([stamp, list(step)]));
    };
    interrupt(&mut c, "every_second");
    assert_eq!(c.rows("orphan").len(), 128);
    interrupt(&mut c, "background_step");
    assert_eq!(c.rows("orphan").len(), 256);
    let b = &mut c.client("b");
    assert_eq!(c.rows("orphan").len(), 256);
    for batch in creates(1, 80).chunks(40) {
        c.batch(b, batch);
    }
    c.ok(b, mkdir(1, "last"));
    assert_eq!(c.rows("orphan").len(), 1000);
}
