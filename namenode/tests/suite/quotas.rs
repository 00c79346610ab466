//! Directory quotas: accounting and refusals. invariants.olg checks the usage after every step.

use crate::driver::*;
use crate::helpers::Random;
use overlog::Value;

fn quota(dir: i64, files: i64, bytes: i64) -> Command {
    cmd("set_quota", dir, "", [i(files), i(bytes)])
}

/// Runs a command as a client does, with a retry after the NameNode has counted a subtree.
fn retrying(c: &mut Driver, a: &mut Client, command: Command) -> Answer {
    match c.run_one(a, command.clone()) {
        Err(errno) if errno == "EAGAIN" => c.run_one(a, command),
        answer => answer,
    }
}

/// A rename by a gateway, with the inodes and bytes that it has measured.
fn across(mut rename: Command, files: i64, bytes: i64) -> Command {
    rename.args.extend([b(false), list([i(files), i(bytes)])]);
    rename
}

/// Inodes and bytes that count for a quota.
fn has(c: &mut Driver, dir: i64) -> (i64, i64) {
    let rows = c.rows("quota");
    let row = rows.iter().find(|row| row[0] == i(dir)).unwrap();
    (row[3].as_int().unwrap(), row[4].as_int().unwrap())
}

/// Writes a block of a file.
fn write(c: &mut Driver, a: &mut Client, ino: i64, offset: i64, length: i64) -> Answer {
    let block = c.run_one(a, add_block(ino, offset))?;
    let (block, size) = (block[1].as_int().unwrap(), offset + length);
    c.run_one(a, commit(ino, size, &[(block, 1, length)]))
}

#[test]
fn a_directory_holds_no_more_than_its_quota() {
    let (mut c, mut a) = Driver::with_client(1);
    c.datanode("d", 1);
    let d = c.attr(&mut a, mkdir(1, "d")).ino;
    let below = c.attr(&mut a, mkdir(d, "below")).ino;
    let file = c.attr(&mut a, create_with(below, "f", true, true, 0)).ino;
    write(&mut c, &mut a, file, 0, 1000).unwrap();
    for (wrong, errno) in [
        (quota(d, 5, 0).by(7, 7, &[]), "EPERM"),
        (quota(file, 5, 0), "ENOTDIR"),
        (quota(99, 5, 0), "ENOTDIR"),
        (quota(d, -1, 0), "EINVAL"),
    ] {
        assert_eq!(c.err(&mut a, wrong), errno);
    }
    retrying(&mut c, &mut a, quota(d, 5, 2000)).unwrap();
    assert_eq!(has(&mut c, d), (3, 1000));
    c.ok(&mut a, create(below, "g"));
    c.ok(&mut a, symlink(d, "h", "f"));
    for more in [create(d, "i"), mkdir(below, "i"), tmpfile(d, 0o600)] {
        assert_eq!(c.err(&mut a, more), "EDQUOT");
    }
    // What is there is opened, linked and renamed.
    c.ok(&mut a, create_with(below, "g", false, false, 0));
    c.ok(&mut a, link(file, d, "again"));
    c.ok(&mut a, rename(below, "f", d, "f"));
    // Bytes: the last block may go over it.
    let size = c.attr_of(file).unwrap().block_size;
    write(&mut c, &mut a, file, size, 1500).unwrap();
    assert_eq!(has(&mut c, d), (5, 2500));
    let more = write(&mut c, &mut a, file, 2 * size, 1);
    assert_eq!(more, Err("EDQUOT".to_owned()));
    c.ok(&mut a, resize(file, 10));
    write(&mut c, &mut a, file, size, 1500).unwrap();
    // What is removed makes room at once; what is written to it while it is open counts.
    c.ok(&mut a, unlink(d, "f"));
    c.ok(&mut a, unlink(d, "again"));
    assert_eq!(has(&mut c, d), (4, 0));
    write(&mut c, &mut a, file, 2 * size, 30).unwrap();
    assert_eq!(has(&mut c, d), (4, 30));
    c.ok(&mut a, resize(file, 0));
    assert_eq!(has(&mut c, d), (4, 0));
    c.ok(&mut a, create(d, "i"));
    retrying(&mut c, &mut a, quota(d, 0, 0)).unwrap();
    assert!(c.rows("quota_root").is_empty());
    c.ok(&mut a, mkdir(below, "i"));
}

#[test]
fn nearly_full_quota_prevents_delegation() {
    let (mut c, mut a) = Driver::with_client(1);
    let delegated_mkdir =
        |base: i64, name: &str| cmd("mkdir", base, name, [i(0o755), i(0), b(true)]);
    let ino = |answer: &[Value]| Attr::from(&answer[1]).ino;
    let d = c.ok(&mut a, delegated_mkdir(1, "d"));
    assert_eq!((d.len(), c.column("delegation", 0)), (2, vec![ino(&d)]));
    let d = ino(&d);
    let e = c.ok(&mut a, delegated_mkdir(1, "e"));
    let e = ino(&e);
    // All delegations are recalled first, because their holders would ignore the quota.
    let mut other = c.client("bb");
    let wrong = quota(d, 3, 0).by(7, 7, &[]);
    assert_eq!(c.err(&mut other, wrong), "EPERM");
    assert_eq!(
        c.count_sent("a", "recall"),
        0,
        "by a caller without permission"
    );
    assert_eq!(c.err(&mut other, quota(d, 3, 0)), "EAGAIN");
    assert_eq!(c.count_sent("a", "recall"), 1);
    assert_eq!(c.err(&mut a, quota(d, 3, 0)), "EAGAIN");
    c.ok(&mut a, cmd("return_loans", 0, "", []));
    c.ok(&mut other, quota(d, 3, 0));
    c.ok(&mut a, create(e, "f"));
    let kept = c.ok(&mut a, delegated_mkdir(d, "kept"));
    assert_eq!((kept.len(), &kept[2]), (3, &s("kept")));
    let made: Vec<_> = (0..3).map(|n| create(d, &format!("{n}"))).collect();
    let made = c.batch(&mut a, &made);
    let full = Err("EDQUOT".to_owned());
    assert!(
        made[0].is_ok() && made[1..] == [full.clone(), full],
        "{made:?}"
    );
    assert!(c.column("delegation", 0).is_empty());
    // Where much is left, directories are. What is made in them is never refused, for it was told to be done.
    c.ok(&mut a, quota(d, 4_200, 0));
    let f = c.ok(&mut a, delegated_mkdir(d, "f"));
    let f = ino(&f);
    let mut count = 0;
    let mut make = |c: &mut Driver, a: &mut Client, most: i64| {
        while count < most {
            let now = c.wall;
            let made: Vec<_> = (0..200)
                .map(|n| applied_at(now, create(f, &format!("{}", count + n))))
                .collect();
            assert!(c.batch(a, &made).iter().all(Result::is_ok));
            count += 200;
        }
    };
    c.sent.clear();
    make(&mut c, &mut a, 400);
    assert_eq!(c.count_sent("a", "recall"), 1);
    let within = applied_at(c.wall, delegated_mkdir(f, "within"));
    let within = c.ok(&mut a, within);
    assert_eq!(within.len(), 2, "its holder knows it as delegated");
    make(&mut c, &mut a, 4_400);
    assert!(has(&mut c, d).0 > 4_400);
    assert_eq!(c.err(&mut a, create(f, "more")), "EDQUOT", "it waits");
}

/// The tree as one looks at it from outside.
struct Listing {
    /// Directory, name, inode.
    names: Vec<(i64, String, i64)>,
    dirs: Vec<i64>,
    /// Directory, most inodes, inodes.
    quotas: Vec<(i64, i64, i64)>,
}

impl Listing {
    fn new(c: &mut Driver) -> Listing {
        let int = |value: &Value| value.as_int().unwrap();
        let text = |value: &Value| String::from_utf8(value.as_bytes().unwrap().to_vec()).unwrap();
        let names = c.rows("dentry");
        let names = names
            .iter()
            .map(|row| (int(&row[0]), text(&row[1]), int(&row[2])));
        let quotas = c.rows("quota");
        let quotas = quotas
            .iter()
            .map(|row| (int(&row[0]), int(&row[1]), int(&row[3])));
        Listing {
            names: names.collect(),
            quotas: quotas.collect(),
            dirs: c.column("dirstat", 0),
        }
    }

    /// The quota that applies to a directory, found by walking up to the root.
    fn quota(&self, mut dir: i64) -> Option<&(i64, i64, i64)> {
        loop {
            if let Some(quota) = self.quotas.iter().find(|quota| quota.0 == dir) {
                return Some(quota);
            }
            dir = self.names.iter().find(|name| name.2 == dir)?.0;
        }
    }
}

#[test]
fn quota_usage_stays_correct_under_random_commands() {
    let seed = std::env::var("BOOMFS_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut chance = Random(seed);
    let (mut c, mut made) = (Driver::new(1), 0);
    let mut a = c.client("a");
    c.datanode("d", 1);
    let (mut refused, mut nameless) = ([0, 0], 99);
    for step in 0..500 {
        let seen = Listing::new(&mut c);
        let dir = seen.dirs[chance.below(seen.dirs.len())];
        let other = seen.dirs[chance.below(seen.dirs.len())];
        let name = format!("{}", chance.below(6));
        let old = match seen.names.len() {
            0 => (1, "none".to_owned(), 1),
            all => seen.names[chance.below(all)].clone(),
        };
        let quota_root = |dir| seen.quota(dir).map(|quota| quota.0);
        let (command, comes, moves) = match chance.below(14) {
            0 | 1 => (mkdir(dir, &name), true, false),
            2..=4 => (create_with(dir, &name, true, true, 0), true, false),
            5 => (unlink(old.0, &old.1), false, false),
            6 => (rmdir(old.0, &old.1), false, false),
            7 | 8 => (
                rename(old.0, &old.1, other, &name),
                false,
                quota_root(old.0) != quota_root(other),
            ),
            9 => (link(old.2, dir, &name), false, false),
            10 => (
                quota(dir, i64::try_from(chance.below(9)).unwrap(), 0),
                false,
                false,
            ),
            11 => (tmpfile(dir, 0o600), true, false),
            12 => (link(nameless, dir, &name), false, false),
            _ => {
                c.pass(1);
                c.renew(&a, &[]);
                let _ = write(&mut c, &mut a, old.2, 0, 1 + step);
                continue;
            }
        };
        let full = seen
            .quota(dir)
            .is_some_and(|(_, most, has)| *most > 0 && has >= most);
        let (is_quota, has_no_name) = (command.op == "set_quota", command.op == "tmpfile");
        let answer = retrying(&mut c, &mut a, command);
        if let (true, Ok(made)) = (has_no_name, &answer) {
            nameless = Attr::from(&made[1]).ino;
        }
        let errno = answer.err().unwrap_or_default();
        match errno.as_str() {
            "EDQUOT" => {
                assert!(comes && full, "step {step}");
                refused[0] += 1;
            }
            "EXDEV" => {
                assert!(moves || !comes, "step {step}");
                refused[1] += 1;
            }
            "" => {
                assert!(!(moves || comes && full), "step {step}");
                made += usize::from(comes);
            }
            _ => assert!(!is_quota, "step {step}: {errno}"),
        }
    }
    assert!(
        made > 10 && refused.iter().all(|times| *times > 3),
        "{made} {refused:?}"
    );
}

#[test]
fn failed_block_is_replaced_regardless_of_the_quota() {
    let (mut c, mut a) = Driver::with_client(1);
    let nodes = [c.datanode("d1", 1), c.datanode("d2", 2)];
    let d = c.attr(&mut a, mkdir(1, "d")).ino;
    let [f, g] = ["f", "g"].map(|name| c.attr(&mut a, create_with(d, name, true, true, 0)).ino);
    retrying(&mut c, &mut a, quota(d, 0, 1000)).unwrap();
    let add = |offset, failed| cmd("add_block", f, "", [i(offset), failed]);
    let given = c.ok(&mut a, add(0, none()));
    write(&mut c, &mut a, g, 0, 2000).unwrap();
    let failed = nodes
        .map(i)
        .into_iter()
        .find(|node| format!("{:?}", given[5]).contains(&format!("[{node:?},")));
    let other = c.ok(&mut a, add(0, list([failed.unwrap()])));
    assert_ne!(given[1], other[1]);
    let size = c.attr_of(f).unwrap().block_size;
    assert_eq!(c.err(&mut a, add(size, none())), "EDQUOT");
}

/// Commits one batch in which a step of the count follows every third command.
fn interleave(c: &mut Driver, a: &mut Client, commands: &[Command]) {
    let ack = a.seq;
    let requests = commands.iter().map(|command| {
        a.seq += 1;
        c.request(a, a.seq, ack, command)
    });
    let requests = requests.collect();
    let [zero, none] = [i(0), none()];
    let mut step = vec![zero.clone(); 6];
    step.extend([none.clone(), s("recount_quota"), zero, none.clone(), none]);
    let entries = c.proposal(requests);
    let mixed = entries
        .chunks(3)
        .flat_map(|some| [some, &[list(step.clone())]].concat());
    c.wall += 1_000_000;
    c.decide(list([i(c.wall), list(mixed)]));
}

/// The usage of every quota equals a count of the tree, whatever moved while the NameNode counted.
#[test]
fn a_count_in_steps_follows_concurrent_changes() {
    for seed in 0..u64::from(cases().div_ceil(8)) {
        let mut chance = Random(seed);
        let mut c = Driver::new(1);
        let a = &mut c.client("a");
        let mut dirs = vec![1];
        for n in 0..40 {
            let parent = dirs[dirs.len() - 1 - chance.below(dirs.len().min(4))];
            dirs.push(c.attr(a, mkdir(parent, &format!("d{n}"))).ino);
            c.ok(a, create(parent, &format!("f{n}")));
        }
        if seed == 0 {
            for half in 0..2 {
                let many = (0..600).map(|n| create(dirs[8], &format!("g{half}-{n}")));
                c.batch(a, &many.collect::<Vec<_>>());
            }
        }
        for round in 0..6 {
            let seen = Listing::new(&mut c);
            let dir = match seen.quotas.first() {
                Some(quota) if round % 3 == 2 => quota.0,
                _ => seen.dirs[chance.below(10)],
            };
            let mut commands = vec![quota(dir, if round % 3 == 2 { 0 } else { 1 << 20 }, 0)];
            for n in 0..30 {
                let [old, other] = [0; 2].map(|_| &seen.names[chance.below(seen.names.len())]);
                let to = seen.dirs[chance.below(seen.dirs.len())];
                let name = format!("a{round}-{n}");
                commands.push(match chance.below(8) {
                    0 => create(to, &name),
                    1 => mkdir(to, &name),
                    2 => unlink(old.0, &old.1),
                    3 => exchange(old.0, &old.1, other.0, &other.1),
                    4 | 5 => across(rename(old.0, &old.1, to, &name), 1, 0),
                    _ => rename(old.0, &old.1, to, &name),
                });
            }
            interleave(&mut c, a, &commands);
            assert!(c.rows("quota_recount").is_empty());
            let seen = Listing::new(&mut c);
            for (dir, _, has) in &seen.quotas {
                let inodes = seen.names.iter().map(|name| name.2).chain([1]);
                let counted =
                    inodes.filter(|ino| seen.quota(*ino).is_some_and(|root| root.0 == *dir));
                assert_eq!(
                    usize::try_from(*has),
                    Ok(counted.count()),
                    "seed {seed}, round {round}"
                );
            }
        }
    }
}

#[test]
fn a_new_leader_continues_a_count_and_delegates_nothing_meanwhile() {
    let mut c = Driver::new(1);
    let a = &mut c.client("a");
    let dir = c.attr(a, mkdir(1, "d")).ino;
    c.ok(a, create(dir, "f"));
    a.seq += 1;
    let request = c.request(a, a.seq, 0, &quota(dir, 9, 0));
    let entries = c.proposal(vec![request]);
    c.feed("steps_down", vec![list([i(1), i(2)])]);
    c.decide(list([i(c.wall + 1), list(entries)]));
    assert_eq!(
        (c.rows("quota_recount").len(), has(&mut c, dir)),
        (1, (1, 0))
    );
    c.activate_leader();
    c.hello("a", a.session, 0);
    c.ok(a, cmd("mkdir", 1, "e", [i(0o755), i(0), b(true)]));
    assert!(c.rows("delegation").is_empty());
    assert_eq!(c.err(a, quota(1, 9, 0)), "EAGAIN");
    c.pass(1);
    assert_eq!(
        (c.rows("quota_recount").len(), has(&mut c, dir)),
        (0, (2, 0))
    );
    c.ok(a, quota(dir, 9, 0));
}

#[test]
fn a_gateways_rename_takes_the_usage_along_if_it_fits() {
    let (mut c, mut a) = Driver::with_client(1);
    let a = &mut a;
    c.datanode("d", 1);
    let [old, new] = ["old", "new"].map(|name| c.attr(a, mkdir(1, name)).ino);
    c.ok(a, quota(old, 100, 0));
    c.ok(a, quota(new, 4, 1000));
    let tree = c.attr(a, mkdir(old, "tree")).ino;
    for (dir, name, length) in [(old, "f", 600), (old, "g", 700), (tree, "h", 300)] {
        let file = c.attr(a, create_with(dir, name, true, true, 0)).ino;
        write(&mut c, a, file, 0, length).unwrap();
    }
    assert_eq!(c.err(a, rename(old, "f", new, "f")), "EXDEV");
    c.ok(a, across(rename(old, "f", new, "f"), 0, 0));
    assert_eq!([has(&mut c, old), has(&mut c, new)], [(4, 1000), (2, 600)]);
    assert_eq!(c.err(a, across(rename(old, "g", new, "g"), 0, 0)), "EDQUOT");
    // The replaced file makes room.
    c.ok(a, across(rename(old, "g", new, "f"), 0, 0));
    assert_eq!(
        c.err(a, across(rename(old, "tree", new, "tree"), 3, 300)),
        "EDQUOT"
    );
    c.ok(
        a,
        once("key", across(rename(old, "tree", new, "tree"), 2, 300)),
    );
    assert_eq!([has(&mut c, old), has(&mut c, new)], [(1, 0), (4, 1000)]);
    c.ok(a, across(rename(new, "tree", 1, "tree"), 2, 300));
    assert_eq!(has(&mut c, new), (2, 700));
}

#[test]
fn at_level_1_no_rename_crosses_a_quota() {
    let mut c = Driver::at_level(1);
    let mut a = c.client("a");
    let dir = c.attr(&mut a, mkdir(1, "d")).ino;
    c.ok(&mut a, quota(dir, 9, 0));
    c.ok(&mut a, create(1, "f"));
    let moved = across(rename(1, "f", dir, "f"), 1, 0);
    assert_eq!(c.err(&mut a, moved.clone()), "EOPNOTSUPP");
    assert_eq!(c.err(&mut a, once("key", moved)), "EOPNOTSUPP");
}

#[test]
fn reservations_share_what_is_left_and_end_with_the_lease() {
    let (mut c, mut a) = Driver::with_client(1);
    c.datanode("d", 1);
    let d = c.attr(&mut a, mkdir(1, "d")).ino;
    retrying(&mut c, &mut a, quota(d, 0, 9000)).unwrap();
    let [f, g] = ["f", "g"].map(|name| c.attr(&mut a, create_with(d, name, true, true, 0)).ino);
    let reserve = |file, needed| cmd("reserve_space", file, "", [i(needed)]);
    // What is needed, and an eighth of the rest.
    assert_eq!(c.ok(&mut a, reserve(f, 1000))[1], i(2000));
    assert_eq!(c.err(&mut a, reserve(g, 7001)), "EDQUOT");
    assert_eq!(c.ok(&mut a, reserve(g, 7000))[1], i(7000));
    write(&mut c, &mut a, f, 0, 1500).unwrap();
    assert_eq!(c.column("space_reservation", 2), [500, 7000]);
    assert_eq!(c.err(&mut a, reserve(f, 501)), "EDQUOT");
    assert_eq!(c.err(&mut a, reserve(f, -1)), "EINVAL");
    c.ok(&mut a, cmd("release", g, "", []));
    assert_eq!(c.ok(&mut a, reserve(f, 7500))[1], i(7500));
    c.pass(13);
    assert!(c.rows("space_reservation").is_empty());
}
