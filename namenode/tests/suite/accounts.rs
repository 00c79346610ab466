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

const DAY: i64 = 86_400 * SECOND;

fn is_valid(c: &mut Driver, id: &Value) -> bool {
    let answer = c.read_request("credential", 0, "", vec![id.clone()]);
    answer.unwrap().is_ok()
}

/// T15.
#[test]
fn a_delegation_token_needs_renewals_and_ends_with_its_parent() {
    let mut c = Driver::new(1);
    let a = &mut c.client("a");
    c.ok(a, set_account("spark", Some(7)));
    let parent = c.ok(a, cmd("issue_credential", 0, "", [s("spark"), i(30 * DAY)]))[1].clone();
    let issue = |parent: &Value| {
        cmd(
            "issue_delegation_token",
            0,
            "",
            [parent.clone(), s("spark"), s("yarn")],
        )
    };
    let by = |op, id: &Value, user| cmd(op, 0, "", [id.clone(), s(user)]);
    let (renew, cancel) = ("renew_delegation_token", "cancel_delegation_token");
    let [renewed, forgotten, cancelled] = [0; 3].map(|_| c.ok(a, issue(&parent))[1].clone());
    assert_eq!(c.err(a, issue(&renewed)), "EACCES");
    assert_eq!(c.err(a, by(renew, &renewed, "spark")), "EACCES");
    assert_eq!(c.err(a, by(cancel, &cancelled, "other")), "EACCES");
    assert_eq!(c.err(a, by(cancel, &parent, "spark")), "EACCES");
    c.ok(a, by(cancel, &cancelled, "spark"));
    assert!(!is_valid(&mut c, &cancelled));
    for half_day in 1..=15 {
        c.wall += DAY / 2 - SECOND;
        c.mono += DAY / 2 - SECOND;
        let renewal = c.run_one(a, by(renew, &renewed, "yarn"));
        assert_eq!(renewal.is_ok(), half_day <= 14, "{half_day}");
        assert_eq!(is_valid(&mut c, &renewed), half_day <= 14);
        assert_eq!(is_valid(&mut c, &forgotten), half_day <= 2);
    }
    let last = c.ok(a, issue(&parent))[1].clone();
    assert_eq!(c.rows("delegation_token").len(), 1);
    c.ok(a, cmd("revoke_credential", 0, "", [parent]));
    assert!(!is_valid(&mut c, &last));
}

/// T15.
#[test]
fn a_proxy_user_acts_only_for_listed_users_from_listed_networks() {
    let mut c = Driver::new(1);
    let a = &mut c.client("a");
    c.ok(a, set_account("hive", Some(7)));
    c.ok(a, cmd("set_group", 0, "", [s("staff"), some(100)]));
    c.ok(a, cmd("set_group", 0, "", [s("supergroup"), some(200)]));
    let texts = |all: &[&str]| list(all.iter().map(|text| s(text)));
    let allow = |users, groups, networks| {
        cmd(
            "set_proxy_user",
            0,
            "",
            [s("hive"), texts(users), texts(groups), texts(networks)],
        )
    };
    let allowed = |c: &mut Driver, network| {
        let users = [
            ("clerk", 1, 100),
            ("guest", 2, 2),
            ("admin", 3, 200),
            ("root", 0, 100),
        ];
        let is_allowed = |&(name, uid, gid): &(&str, i64, i64)| {
            let account = list([s(name), list([i(uid), i(gid), none()])]);
            let proxy = list([list([s("hive"), i(0), texts(&["0.0.0.0/0", network])])]);
            c.read_request("authorize_login", 0, "", vec![account, proxy])
                .unwrap()
                .is_ok()
        };
        Vec::from_iter(users.into_iter().filter(is_allowed).map(|user| user.0)).join(" ")
    };
    let (inside, outside) = ("10.0.0.0/8", "11.0.0.0/8");
    assert_eq!(allowed(&mut c, inside), "");
    c.ok(a, allow(&["*"], &[], &[]));
    assert_eq!(allowed(&mut c, outside), "clerk guest");
    c.ok(a, allow(&["admin"], &["staff"], &["10.0.0.0/8"]));
    assert_eq!(allowed(&mut c, inside), "clerk admin");
    assert_eq!(allowed(&mut c, outside), "");
    c.ok(a, set_account("hive", None));
    c.ok(a, set_account("hive", Some(7)));
    assert_eq!(allowed(&mut c, inside), "");
}
