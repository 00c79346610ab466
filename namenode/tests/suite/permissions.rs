//! The POSIX permission checks of each operation, for owner, group, others and root.

use crate::driver::*;
use overlog::Value;

const OWNER: i64 = 10;
const MEMBER: i64 = 20;
const OUTSIDER: i64 = 30;
const GROUP: i64 = 100;

/// A NameNode with one client.
struct Fixture {
    driver: Driver,
    client: Client,
}

impl Fixture {
    fn new() -> Fixture {
        let (driver, client) = Driver::with_client(3);
        Fixture { driver, client }
    }

    fn attr(&mut self, command: Command) -> Attr {
        self.driver.attr(&mut self.client, command)
    }

    fn ok(&mut self, command: Command) {
        self.driver.ok(&mut self.client, command);
    }

    /// The error of a command; empty if it succeeds.
    fn errno(&mut self, command: Command) -> String {
        let answer = self.driver.run_one(&mut self.client, command);
        answer.err().unwrap_or_default()
    }

    fn lookup(&mut self, uid: i64, base: i64, path: &str) -> Answer {
        let args = vec![b(false)];
        let answer = self.driver.read_as(uid, "lookup", base, path, args);
        answer.unwrap()
    }

    /// A directory of the owner and the group.
    fn dir(&mut self, name: &str, mode: i64) -> i64 {
        let ino = self.attr(mkdir_mode(1, name, mode)).ino;
        self.give_to_owner(ino, None);
        ino
    }

    /// A file of the owner and the group.
    fn file(&mut self, name: &str, mode: i64) -> i64 {
        let ino = self.attr(create(1, name)).ino;
        self.give_to_owner(ino, Some(mode));
        self.attr(chmod(ino, mode));
        ino
    }

    fn give_to_owner(&mut self, ino: i64, mode: Option<i64>) {
        let set = Set {
            mode,
            uid: Some(OWNER),
            gid: Some(GROUP),
            ..Set::default()
        };
        self.attr(setattr(ino, "", set));
    }
}

fn owner(command: Command) -> Command {
    command.by(OWNER, GROUP, &[])
}

/// Of the group only by a supplementary one.
fn member(command: Command) -> Command {
    command.by(MEMBER, 200, &[300, GROUP])
}

fn outsider(command: Command) -> Command {
    command.by(OUTSIDER, 300, &[])
}

// Directories.

#[test]
fn changing_a_directory_needs_write_and_search_permission() {
    let mut fs = Fixture::new();
    let f = fs.file("target", 0o666);
    // The mode, and whether the owner, a group member and others are allowed.
    for (mode, may) in [
        (0o700, [true, false, false]),
        (0o070, [false, true, false]),
        (0o007, [false, false, true]),
        (0o555, [false, false, false]),
        (0o666, [false, false, false]),
        (0o333, [true, true, true]),
    ] {
        let d = fs.dir(&format!("{mode:o}"), mode);
        for (caller, may) in [owner, member, outsider].into_iter().zip(may) {
            let expected = if may { "" } else { "EACCES" };
            let steps = [
                create(d, "f"),
                mkdir(d, "d"),
                symlink(d, "s", "x"),
                node_of("fifo", d, "p"),
                link(f, d, "l"),
                rename(d, "f", d, "g"),
                unlink(d, "l"),
                rmdir(d, "d"),
                unlink(d, "s"),
                unlink(d, "p"),
                unlink(d, "g"),
            ];
            for step in steps {
                let text = format!("{mode:o} {step:?}");
                assert_eq!(fs.errno(caller(step)), expected, "{text}");
            }
        }
        assert_eq!(fs.attr(create(d, "root")).uid, 0, "root may always");
    }
}

/// As with Linux's fs.protected_hardlinks, others link only files that they could copy, and no set-ID programs.
#[test]
fn link_by_non_owner_needs_read_and_write_permission() {
    let mut fs = Fixture::new();
    let d = fs.dir("d", 0o777);
    for (mode, may) in [
        (0o600, [true, false, false]),
        (0o664, [true, true, false]),
        (0o466, [true, true, true]),
        (0o646, [true, false, true]),
        (0o4777, [true, false, false]),
        (0o2777, [true, false, false]),
        (0o2767, [true, true, true]),
    ] {
        let f = fs.file(&format!("{mode:o}"), mode);
        for (caller, may) in [owner, member, outsider].into_iter().zip(may) {
            let expected = if may { "" } else { "EPERM" };
            let command = caller(link(f, d, "l"));
            let text = format!("{mode:o} {command:?}");
            assert_eq!(fs.errno(command), expected, "{text}");
            fs.errno(unlink(d, "l"));
        }
        fs.ok(link(f, d, "l"));
        fs.ok(unlink(d, "l"));
    }
    let pipe = fs.attr(node_of("fifo", 1, "p")).ino;
    fs.attr(chmod(pipe, 0o666));
    let other = outsider(link(pipe, d, "l"));
    assert_eq!(fs.errno(other.clone()), "EPERM");
    // What a mount has answered by itself its kernel has allowed.
    let now = fs.driver.wall;
    fs.ok(applied_at(now, other));
}

#[test]
fn a_rename_needs_both_directories() {
    let mut fs = Fixture::new();
    let from = fs.dir("from", 0o777);
    let to = fs.dir("to", 0o755);
    fs.attr(create(from, "f"));
    fs.attr(create(to, "g"));
    assert_eq!(fs.errno(outsider(rename(from, "f", to, "f"))), "EACCES");
    assert_eq!(fs.errno(outsider(rename(to, "g", from, "g"))), "EACCES");
    assert_eq!(fs.errno(outsider(exchange(from, "f", to, "g"))), "EACCES");
    assert_eq!(fs.errno(owner(rename(from, "f", to, "f"))), "");
}

#[test]
fn a_directory_that_changes_its_parent_must_be_writable_itself() {
    let mut fs = Fixture::new();
    let from = fs.dir("from", 0o777);
    let to = fs.dir("to", 0o777);
    fs.attr(mkdir_mode(from, "root's", 0o755));
    fs.attr(mkdir_mode(from, "all's", 0o777));
    fs.attr(create(to, "f"));
    assert_eq!(
        fs.errno(outsider(rename(from, "root's", to, "x"))),
        "EACCES"
    );
    assert_eq!(
        fs.errno(outsider(rename(from, "root's", from, "x"))),
        "",
        "here it does not"
    );
    // Nor does an exchange move one, from either side.
    assert_eq!(fs.errno(outsider(exchange(from, "x", to, "f"))), "EACCES");
    assert_eq!(fs.errno(outsider(exchange(to, "f", from, "x"))), "EACCES");
    assert_eq!(fs.errno(outsider(rename(from, "all's", to, "y"))), "");
    assert_eq!(fs.errno(outsider(exchange(to, "f", to, "y"))), "");
}

#[test]
fn every_directory_on_the_way_must_be_searchable() {
    let mut fs = Fixture::new();
    let d = fs.dir("d", 0o766);
    fs.attr(mkdir_mode(d, "e", 0o777));
    fs.attr(create(d, "e/f"));
    fs.attr(symlink(1, "link", "d/e"));
    for path in [
        "d/e/new",
        "link/new",
        "d/e/../e/new",
        "d/nothing/new",
        "d/e/f/new",
    ] {
        assert_eq!(fs.errno(outsider(create(1, path))), "EACCES", "{path}");
        assert_eq!(fs.errno(member(create(1, path))), "EACCES", "{path}");
    }
    let names = ["d/e/f", "d/e", "link/f", "d/..", "d/nothing"];
    for path in names {
        let asked = fs.lookup(OUTSIDER, 1, path);
        assert_eq!(asked.unwrap_err(), "EACCES", "{path}");
        let set = setattr(
            1,
            path,
            Set {
                mode: Some(0),
                ..Set::default()
            },
        );
        assert_eq!(fs.errno(outsider(set)), "EACCES", "{path}");
    }
    assert!(fs.lookup(OUTSIDER, 1, "d").is_ok());
    assert!(fs.lookup(OUTSIDER, d, "").is_ok(), "no way, no search");
    for path in &names[..4] {
        assert!(fs.lookup(OWNER, 1, path).is_ok(), "{path}");
        assert!(fs.lookup(0, 1, path).is_ok(), "{path}");
    }
    // Where to is a path, too.
    fs.attr(create(1, "g"));
    fs.attr(chmod(1, 0o777));
    assert_eq!(fs.errno(outsider(rename(1, "g", 1, "d/e/g"))), "EACCES");
    assert_eq!(fs.errno(owner(rename(1, "g", 1, "d/e/g"))), "");
}

#[test]
fn only_the_first_matching_permission_class_applies() {
    let mut fs = Fixture::new();
    // Others may, and owner and group may not.
    let d = fs.dir("d", 0o007);
    assert_eq!(fs.errno(owner(create(d, "f"))), "EACCES");
    assert_eq!(fs.errno(member(create(d, "f"))), "EACCES");
    assert_eq!(
        fs.errno(create(d, "f").by(OUTSIDER, GROUP, &[])),
        "EACCES",
        "by its own group"
    );
    assert_eq!(fs.errno(outsider(create(d, "f"))), "");
}

#[test]
fn sticky_directory_restricts_removal_to_owners() {
    let mut fs = Fixture::new();
    let d = fs.dir("tmp", 0o1777);
    for name in ["f", "g", "h"] {
        fs.attr(member(create(d, name)));
    }
    fs.attr(member(mkdir(d, "dir")));
    fs.attr(outsider(create(d, "mine")));
    fs.attr(outsider(mkdir(d, "my_dir")));
    for step in [
        unlink(d, "f"),
        rmdir(d, "dir"),
        rename(d, "f", d, "x"),
        rename(d, "mine", d, "f"),
        rename(d, "my_dir", d, "dir"),
        exchange(d, "mine", d, "f"),
        exchange(d, "f", d, "mine"),
    ] {
        let text = format!("{step:?}");
        assert_eq!(fs.errno(outsider(step)), "EPERM", "{text}");
    }
    assert_eq!(fs.errno(outsider(rename(d, "mine", d, "new"))), "");
    assert_eq!(fs.errno(outsider(unlink(d, "new"))), "");
    assert_eq!(
        fs.errno(member(unlink(d, "f"))),
        "",
        "the owner of the file"
    );
    assert_eq!(
        fs.errno(owner(unlink(d, "g"))),
        "",
        "the owner of the directory"
    );
    assert_eq!(fs.errno(unlink(d, "h")), "", "root");
    assert_eq!(fs.errno(member(rmdir(d, "dir"))), "");
}

#[test]
fn new_names_in_a_set_gid_directory_have_its_group() {
    let mut fs = Fixture::new();
    let plain = fs.dir("plain", 0o777);
    let d = fs.dir("d", 0o2777);
    let made = fs.attr(outsider(create(plain, "f")));
    assert_eq!((made.uid, made.gid), (OUTSIDER, 300));
    let made = fs.attr(outsider(create(d, "f")));
    assert_eq!((made.uid, made.gid, made.mode), (OUTSIDER, GROUP, 0o644));
    assert_eq!(fs.attr(outsider(symlink(d, "s", "x"))).gid, GROUP);
    let made = fs.attr(outsider(mkdir(d, "e")));
    assert_eq!(
        (made.gid, made.mode),
        (GROUP, 0o2755),
        "and directories hand it on"
    );
    assert_eq!(fs.attr(outsider(create(made.ino, "f"))).gid, GROUP);
}

#[test]
fn non_member_cannot_create_a_setgid_executable() {
    let mut fs = Fixture::new();
    let d = fs.dir("d", 0o2777);
    let program = |name: &str| {
        let mut command = create(d, name);
        command.args[1] = i(0o2755);
        command
    };
    assert_eq!(fs.attr(outsider(program("f"))).mode, 0o755);
    assert_eq!(fs.attr(member(program("g"))).mode, 0o2755);
    assert_eq!(fs.attr(program("h")).mode, 0o2755);
}

// Attributes.

#[test]
fn the_owner_changes_the_mode() {
    let mut fs = Fixture::new();
    for ino in [fs.file("f", 0o777), fs.dir("d", 0o777)] {
        assert_eq!(fs.errno(member(chmod(ino, 0o700))), "EPERM");
        assert_eq!(fs.errno(outsider(chmod(ino, 0o700))), "EPERM");
        assert_eq!(fs.attr(owner(chmod(ino, 0o4711))).mode, 0o4711);
        assert_eq!(fs.attr(chmod(ino, 0o1600)).mode, 0o1600);
    }
}

#[test]
fn set_gid_is_for_members_of_the_group() {
    let mut fs = Fixture::new();
    let f = fs.file("f", 0o755);
    let d = fs.dir("d", 0o755);
    let outside = |command: Command| command.by(OWNER, 200, &[]);
    assert_eq!(fs.attr(outside(chmod(f, 0o2755))).mode, 0o755);
    assert_eq!(
        fs.attr(outside(chmod(d, 0o2755))).mode,
        0o2755,
        "on directories it is no privilege"
    );
    assert_eq!(
        fs.attr(chmod(f, 0o2755).by(OWNER, 200, &[GROUP])).mode,
        0o2755
    );
    assert_eq!(fs.attr(chmod(f, 0o2711).by(0, 0, &[])).mode, 0o2711);
}

#[test]
fn only_root_changes_the_owner() {
    let mut fs = Fixture::new();
    let f = fs.file("f", 0o644);
    for caller in [owner, member, outsider] {
        assert_eq!(fs.errno(caller(chown(f, OUTSIDER))), "EPERM");
    }
    assert_eq!(fs.errno(owner(chown(f, OWNER))), "", "to whom it belongs");
    assert_eq!(fs.attr(chown(f, OUTSIDER)).uid, OUTSIDER);
    assert_eq!(
        fs.errno(owner(chown(f, OWNER))),
        "EPERM",
        "nor does one take them back"
    );
}

#[test]
fn owner_changes_the_group_only_to_its_own_groups() {
    let mut fs = Fixture::new();
    let f = fs.file("f", 0o644);
    let mine = |gid: i64| chgrp(f, gid).by(OWNER, 200, &[300, 400]);
    assert_eq!(fs.attr(mine(GROUP)).gid, GROUP, "what it has already");
    for gid in [200, 300, 400] {
        assert_eq!(fs.attr(mine(gid)).gid, gid);
    }
    assert_eq!(fs.errno(mine(GROUP)), "EPERM");
    assert_eq!(fs.errno(member(chgrp(f, GROUP))), "EPERM", "the owner does");
    assert_eq!(fs.attr(chgrp(f, 500)).gid, 500);
}

#[test]
fn a_new_owner_or_group_takes_set_id_bits_off() {
    let mut fs = Fixture::new();
    for (n, command) in [chown as fn(i64, i64) -> Command, chgrp]
        .into_iter()
        .enumerate()
    {
        let f = fs.file(&format!("f{n}"), 0o7755);
        assert_eq!(fs.attr(command(f, 500)).mode, 0o1755, "also root's");
        let d = fs.dir(&format!("d{n}"), 0o7755);
        assert_eq!(fs.attr(command(d, 500)).mode, 0o7755, "not a directory's");
    }
    let f = fs.file("f", 0o7755);
    assert_eq!(fs.attr(chgrp(f, 200).by(OWNER, 200, &[])).mode, 0o1755);
    // An explicit mode is applied if the caller may set it.
    let both = Set {
        mode: Some(0o4711),
        uid: Some(OUTSIDER),
        ..Set::default()
    };
    assert_eq!(fs.attr(setattr(f, "", both)).mode, 0o4711);
}

#[test]
fn explicit_times_need_ownership_and_now_needs_write_permission() {
    let mut fs = Fixture::new();
    let f = fs.file("f", 0o664);
    let (now, old) = (Some(None), Some(Some(5)));
    for (atime, mtime) in [
        (old, old),
        (old, None),
        (None, old),
        (old, now),
        (now, old),
        (now, None),
        (None, now),
    ] {
        assert_eq!(
            fs.errno(member(utimes(f, atime, mtime))),
            "EPERM",
            "{atime:?} {mtime:?}"
        );
        assert_eq!(fs.errno(outsider(utimes(f, atime, mtime))), "EPERM");
        assert_eq!(fs.errno(owner(utimes(f, atime, mtime))), "");
    }
    assert_eq!(fs.errno(member(utimes(f, now, now))), "");
    assert_eq!(fs.errno(outsider(utimes(f, now, now))), "EACCES");
    let set = fs.attr(owner(utimes(f, Some(Some(-7)), Some(Some(8)))));
    assert_eq!((set.atime, set.mtime), (-7, 8));
    assert!(set.ctime > START);
    assert_eq!(fs.errno(utimes(f, old, old)), "", "root may");
}

#[test]
fn truncate_needs_write_permission() {
    let mut fs = Fixture::new();
    let f = fs.file("f", 0o464);
    assert_eq!(fs.errno(outsider(resize(f, 0))), "EACCES");
    assert_eq!(fs.errno(member(resize(f, 0))), "");
    // The owner may have it open since before it was made read-only.
    assert_eq!(fs.errno(owner(resize(f, 0))), "");
    let with_time = Set {
        size: Some(0),
        mtime: Some(None),
        ..Set::default()
    };
    assert_eq!(
        fs.errno(member(setattr(f, "", with_time))),
        "",
        "the time of the truncation"
    );
    let d = fs.dir("d", 0o777);
    let p = fs.attr(node_of("fifo", 1, "p")).ino;
    assert_eq!(fs.errno(resize(d, 0)), "EISDIR");
    assert_eq!(fs.errno(resize(p, 0)), "EINVAL");
    assert_eq!(fs.errno(resize(f, -1)), "EINVAL");
}

#[test]
fn create_of_an_existing_file_checks_the_file_not_the_directory() {
    let mut fs = Fixture::new();
    let d = fs.dir("d", 0o755);
    let f = fs.attr(owner(create(d, "f"))).ino;
    let open = |lease: bool| create_with(d, "f", false, lease, 0);
    assert_eq!(fs.attr(outsider(open(false))).ino, f);
    assert_eq!(
        fs.errno(outsider(open(true))),
        "EACCES",
        "it is opened for writing"
    );
    fs.attr(chmod(f, 0o602));
    assert_eq!(fs.errno(outsider(open(false))), "EACCES");
    assert_eq!(fs.errno(member(open(true))), "EACCES");
    assert_eq!(fs.driver.rows("lease").len(), 0);
    assert_eq!(fs.attr(outsider(open(true))).ino, f);
    assert_eq!(fs.driver.column("lease", 0), [f]);
    fs.attr(chmod(f, 0));
    assert_eq!(fs.attr(open(true)).ino, f, "root may");
    assert_eq!(
        fs.errno(outsider(create_with(d, "new", false, false, 0))),
        "EACCES"
    );
}

/// An ACL with permission bits for each named user and group.
fn access(mode: i64, group: i64, users: &[(i64, i64)], groups: &[(i64, i64)]) -> Value {
    let named = |all: &[(i64, i64)]| {
        let each = all.iter().map(|(id, bits)| list([i(*id), i(*bits)]));
        list(each.collect::<Vec<_>>())
    };
    list([i(mode), i(group), b(true), named(users), named(groups)])
}

/// A mount whose kernel has checked the rights counts as any of its users, and so may what one of these may.
#[test]
fn mount_has_the_permissions_of_any_of_its_users() {
    const ANY_USER: i64 = 4_294_967_295;
    const NOBODY: i64 = 65_534;
    let mut fs = Fixture::new();
    let lists = [
        none(),
        access(0o600, 0, &[(OUTSIDER, 2)], &[]),
        access(0o660, 4, &[(MEMBER, 0)], &[(300, 6)]),
        access(0o606, 2, &[(OWNER, 0)], &[(GROUP, 0)]),
        access(0o620, 2, &[(OUTSIDER, 2)], &[]),
    ];
    let mut allowed = 0;
    for (number, names) in lists.into_iter().enumerate() {
        for mode in [0o600, 0o200, 0o020, 0o002, 0o060, 0o404, 0o000] {
            let ino = fs.file(&format!("{number}-{mode:o}"), mode);
            if names != none() {
                let name = "system.posix_acl_access";
                fs.ok(setxattr(ino, name, Some(names.clone()), None));
            }
            for (first, last) in [(1, 9), (10, 10), (10, 29), (20, 100), (30, 300), (100, 100)] {
                let is_in = |id: &i64| (first..=last).contains(id);
                let mut users = vec![NOBODY];
                users.extend([OWNER, MEMBER, OUTSIDER].into_iter().filter(is_in));
                let groups: Vec<i64> = [GROUP, 300].into_iter().filter(is_in).collect();
                let one = users.iter().any(|user| {
                    [vec![], groups.clone()].iter().any(|groups| {
                        let cut = resize(ino, 0).by(*user, NOBODY, groups);
                        fs.errno(cut).is_empty()
                    })
                });
                let any = resize(ino, 0).by(ANY_USER, ANY_USER, &[first, last]);
                let any = fs.errno(any).is_empty();
                assert_eq!(any, one, "{number} {mode:o} {first}-{last}");
                allowed += usize::from(any);
            }
        }
    }
    assert!(allowed > 20, "{allowed}");
    // Only root gives a file away.
    let ino = fs.file("kept", 0o600);
    let given = chown(ino, OUTSIDER).by(ANY_USER, ANY_USER, &[1, 1000]);
    assert_eq!(fs.errno(given), "EPERM");
}

#[test]
fn readdir_needs_read_and_search_permission() {
    let mut fs = Fixture::new();
    for (mode, errno) in [(0o744, "EACCES"), (0o711, "EACCES"), (0o755, "")] {
        let d = fs.dir(&format!("d{mode:o}"), mode);
        let asked = fs
            .driver
            .read_as(OUTSIDER, "readdir", d, "", vec![i(0), i(10)]);
        assert_eq!(asked.unwrap().err().unwrap_or_default(), errno, "{mode:o}");
    }
}

#[test]
fn only_root_makes_device_nodes() {
    let mut fs = Fixture::new();
    let d = fs.dir("d", 0o777);
    for (kind, errno) in [
        ("char", "EPERM"),
        ("block", "EPERM"),
        ("fifo", ""),
        ("file", ""),
    ] {
        let made = fs.errno(outsider(node_of(kind, d, kind)));
        assert_eq!(made, errno, "{kind}");
    }
    let mut empty = node_of("char", d, "whiteout");
    empty.args[2] = i(0);
    assert_eq!(fs.errno(outsider(empty)), "", "it is no device");
}
