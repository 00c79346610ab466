//! Extended attributes: permissions, limits and removal. ACL permissions are tested in `model.rs`.

use crate::driver::*;
use overlog::Value;

fn bytes(length: usize) -> Option<Value> {
    Some(s(&"x".repeat(length)))
}

/// The names and values that a read request returns for an inode.
fn xattrs_of(c: &mut Driver, ino: i64) -> Vec<(String, Value)> {
    let answer = c.read_request("xattrs", ino, "", vec![]).unwrap().unwrap();
    assert_eq!(answer[0], s("xattrs"));
    let pair = |row: &Value| {
        let row = row.as_list().unwrap();
        let name = String::from_utf8(row[0].as_bytes().unwrap().to_vec());
        (name.unwrap(), row[1].clone())
    };
    answer[1].as_list().unwrap().iter().map(pair).collect()
}

/// A list that lets user 7 read.
fn acl(mode: i64) -> Value {
    let named = list([list([i(7), i(4)])]);
    list([i(mode), i(4), b(true), named, list([])])
}

#[test]
fn xattrs_are_set_replaced_and_removed() {
    let (mut c, mut a) = Driver::with_client(3);
    let file = c.attr(&mut a, create(1, "f"));
    assert!(!file.extended);
    let ino = file.ino;
    let attr = c.attr(&mut a, setxattr(ino, "user.a", Some(s("1")), Some(false)));
    assert!(attr.extended && attr.ctime > file.ctime && attr.mtime == file.mtime);
    c.ok(&mut a, setxattr(ino, "user.a", Some(s("2")), Some(true)));
    c.ok(&mut a, setxattr(ino, "trusted.b", Some(s("")), None));
    let both = [
        ("trusted.b".to_owned(), s("")),
        ("user.a".to_owned(), s("2")),
    ];
    assert_eq!(xattrs_of(&mut c, ino), both);
    assert!(c.attr_of(ino).unwrap().extended);
    c.ok(&mut a, setxattr(ino, "user.a", None, Some(true)));
    c.ok(&mut a, setxattr(ino, "trusted.b", None, None));
    assert_eq!(xattrs_of(&mut c, ino), []);
    assert!(!c.attr_of(ino).unwrap().extended);
}

#[test]
fn invalid_xattr_requests_are_refused_and_change_nothing() {
    let (mut c, mut a) = Driver::with_client(3);
    let file = c.attr(&mut a, create(1, "f")).ino;
    let link = c.attr(&mut a, symlink(1, "l", "f")).ino;
    c.ok(&mut a, setxattr(file, "user.there", bytes(30_000), None));
    let long = format!("user.{}", "n".repeat(251));
    let many = list((0..501).map(|id| list([i(id), i(4)])));
    let long_list = list([i(0o644), i(4), b(true), many, list([])]);
    let access = "system.posix_acl_access";
    for (ino, name, value, there, errno) in [
        (file, "user.there", bytes(1), Some(false), "EEXIST"),
        (file, "user.none", bytes(1), Some(true), "ENODATA"),
        (file, "user.none", None, Some(true), "ENODATA"),
        (file, "mine", bytes(1), None, "EOPNOTSUPP"),
        (file, "system.other", bytes(1), None, "EOPNOTSUPP"),
        (file, long.as_str(), bytes(1), None, "ERANGE"),
        (file, "user.large", bytes(65_537), None, "E2BIG"),
        (file, "user.more", bytes(36_000), None, "ENOSPC"),
        (file, access, Some(long_list), None, "E2BIG"),
        (file, access, bytes(9), None, "EINVAL"),
        (file, "user.list", Some(acl(0o644)), None, "EINVAL"),
        (link, "user.a", bytes(1), None, "EPERM"),
        (99_999, "user.a", bytes(1), None, "ENOENT"),
    ] {
        assert_eq!(
            c.err(&mut a, setxattr(ino, name, value, there)),
            errno,
            "{name} of {ino}"
        );
    }
    assert_eq!(c.column("xattr", 0), [file]);
    c.ok(&mut a, setxattr(file, "user.there", bytes(60_000), None));
}

#[test]
fn each_xattr_namespace_has_its_own_permissions() {
    let (mut c, mut a) = Driver::with_client(3);
    let made = create(1, "f").by(5, 50, &[]);
    c.ok(&mut a, chmod(1, 0o777));
    let file = c.attr(&mut a, made).ino;
    let list = "system.posix_acl_access";
    for (name, value, owner, outsider) in [
        ("user.a", s("1"), None, Some("EACCES")),
        (list, acl(0o644), None, Some("EPERM")),
        ("trusted.a", s("1"), Some("EPERM"), Some("EPERM")),
        ("security.a", s("1"), Some("EPERM"), Some("EPERM")),
    ] {
        for (uid, errno) in [(5, owner), (6, outsider), (0, None)] {
            let command = setxattr(file, name, Some(value.clone()), None).by(uid, uid * 10, &[]);
            match errno {
                Some(errno) => assert_eq!(c.err(&mut a, command), errno, "{name} by {uid}"),
                None => drop(c.ok(&mut a, command)),
            }
        }
    }
}

#[test]
fn acl_reflects_the_file_mode() {
    let (mut c, mut a) = Driver::with_client(3);
    let ino = c.attr(&mut a, create(1, "f")).ino;
    let name = "system.posix_acl_access";
    let attr = c.attr(&mut a, setxattr(ino, name, Some(acl(0o640)), None));
    assert_eq!(attr.mode, 0o640);
    c.ok(&mut a, chmod(ino, 0o4600));
    assert_eq!(xattrs_of(&mut c, ino), [(name.to_owned(), acl(0o600))]);
    // A list that says no more than the mode is none.
    let plain = list([i(0o644), i(4), b(false), list([]), list([])]);
    let attr = c.attr(&mut a, setxattr(ino, name, Some(plain), None));
    assert_eq!(attr.mode, 0o4644);
    assert_eq!(xattrs_of(&mut c, ino), []);
}

#[test]
fn xattrs_are_freed_with_the_inode_and_chown_clears_capabilities() {
    let (mut c, mut a) = Driver::with_client(3);
    let file = c.attr(&mut a, create(1, "f")).ino;
    let dir = c.attr(&mut a, mkdir(1, "d")).ino;
    for ino in [file, dir] {
        c.ok(&mut a, setxattr(ino, "user.a", bytes(1), None));
        c.ok(&mut a, setxattr(ino, "security.capability", bytes(1), None));
    }
    c.ok(&mut a, chown(file, 5));
    assert_eq!(xattrs_of(&mut c, file), [("user.a".to_owned(), s("x"))]);
    c.ok(&mut a, rmdir(1, "d"));
    c.ok(&mut a, unlink(1, "f"));
    assert_eq!(c.column("xattr", 0), [file]);
    c.pass(40);
    assert_eq!(c.column("xattr", 0), [] as [i64; 0], "it was not reaped");
}

/// T6.
#[test]
fn write_clears_setuid_and_file_capabilities() {
    const SOMEBODY: i64 = 4_294_967_295;
    let (mut c, mut a) = Driver::with_client(1);
    c.datanode("d", 1);
    for (mode, owner, writer, groups, left, keeps) in [
        (0o6755, 5, 0, vec![], 0o6755, true),
        (0o6755, 5, 5, vec![], 0o6755, false),
        (0o6777, 5, 6, vec![], 0o777, false),
        (0o4755, 5, SOMEBODY, vec![1, 9], 0o4755, false),
        (0o4777, 5, SOMEBODY, vec![6, 9], 0o777, false),
    ] {
        let file = c.attr(&mut a, create_with(1, "f", true, true, 0)).ino;
        let set = |mode, uid| Set {
            mode,
            uid,
            ..Set::default()
        };
        c.ok(&mut a, setattr(file, "", set(None, Some(owner))));
        c.ok(&mut a, setattr(file, "", set(Some(mode), None)));
        c.ok(
            &mut a,
            setxattr(file, "security.capability", Some(s("all")), None),
        );
        let block = add_block(file, 0).by(writer, writer, &groups);
        let block = c.ok(&mut a, block);
        assert_eq!(
            c.attr_of(file).unwrap().mode,
            left,
            "before it is written: {writer}"
        );
        let block = block[1].as_int().unwrap();
        let written = commit(file, 9, &[(block, 1, 9)]).by(writer, writer, &groups);
        let attr = c.attr(&mut a, written);
        assert_eq!(
            (attr.mode, attr.mode),
            (left, c.attr_of(file).unwrap().mode),
            "{writer}"
        );
        assert_eq!(!xattrs_of(&mut c, file).is_empty(), keeps, "{writer}");
        c.ok(&mut a, unlink(1, "f"));
    }
    // Truncation clears the bits too.
    for (mode, gid, left) in [(0o6777, 0, 0o777), (0o6767, 0, 0o2767), (0o6767, 6, 0o767)] {
        let cut = |file| resize(file, 0);
        let hole = |file| cmd("punch", file, "", [i(0), i(9)]);
        for change in [&cut as &dyn Fn(i64) -> Command, &hole] {
            let file = c.attr(&mut a, create_with(1, "f", true, true, 0)).ino;
            c.ok(&mut a, chmod(file, mode));
            let value = Some(s("all"));
            c.ok(&mut a, setxattr(file, "security.capability", value, None));
            let attr = c.attr(&mut a, change(file).by(6, gid, &[]));
            assert_eq!((attr.mode, c.attr_of(file).unwrap().mode), (left, left));
            assert!(xattrs_of(&mut c, file).is_empty());
            c.ok(&mut a, unlink(1, "f"));
        }
    }
}
