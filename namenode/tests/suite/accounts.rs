//! The accounts and credentials of HDFS clients.

use crate::driver::*;
use overlog::Value;

fn set_account(name: &str, uid: Option<i64>) -> Command {
    let identity = uid.map(|uid| list([i(uid), i(100), list([i(4)])]));
    cmd("set_account", 0, "", [s(name), list(identity)])
}

fn find(c: &mut Driver, op: &str, key: &str, value: Value) -> String {
    let answer = c.read_request(op, 0, "", vec![list([s(key), value])]);
    answer.unwrap().unwrap()[1].to_string()
}

#[test]
fn names_and_ids_map_both_ways() {
    let mut c = Driver::new(1);
    let a = &mut c.client("a");
    c.ok(a, set_account("spark", Some(7)));
    c.ok(a, set_account("alias", Some(7)));
    c.ok(a, cmd("set_group", 0, "", [s("staff"), some(100)]));
    assert_eq!(
        find(&mut c, "find_account", "name", s("spark")),
        r#"[["spark", [7, 100, [4]]]]"#
    );
    assert_eq!(
        find(&mut c, "find_account", "id", i(7)),
        r#"[["alias", [7, 100, [4]]]]"#
    );
    assert_eq!(find(&mut c, "find_account", "id", i(8)), "[]");
    assert_eq!(
        find(&mut c, "find_group", "name", s("staff")),
        r#"[["staff", 100]]"#
    );
    assert_eq!(
        find(&mut c, "find_group", "id", i(100)),
        r#"[["staff", 100]]"#
    );
    assert_eq!(
        c.err(a, set_account("bypass", Some(u32::MAX.into()))),
        "EINVAL"
    );
    assert_eq!(c.err(a, set_account("nobody", None)), "ENOENT");
}

#[test]
fn a_credential_ends_by_expiry_revocation_or_the_removal_of_its_account() {
    let mut c = Driver::new(1);
    let a = &mut c.client("a");
    let issue = |name, seconds| cmd("issue_credential", 0, "", [s(name), i(seconds * SECOND)]);
    assert_eq!(c.err(a, issue("spark", 1)), "ENOENT");
    c.ok(a, set_account("spark", Some(7)));
    let ids = [2, 100, 100].map(|seconds| c.ok(a, issue("spark", seconds))[1].clone());
    let valid = |c: &mut Driver| {
        ids.clone().map(|id| {
            c.read_request("credential", 0, "", vec![id])
                .unwrap()
                .is_ok()
        })
    };
    assert_eq!(valid(&mut c), [true, true, true]);
    c.pass(3);
    assert_eq!(valid(&mut c), [false, true, true]);
    c.ok(a, cmd("revoke_credential", 0, "", [ids[1].clone()]));
    assert_eq!(valid(&mut c), [false, false, true]);
    c.ok(a, set_account("spark", None));
    c.ok(a, set_account("spark", Some(8)));
    assert_eq!(valid(&mut c), [false, false, false]);
}
