//! Enrollment, renewal and revocation of certificates.

use crate::driver::*;
use overlog::Value;

/// A peer that requests a certificate.
struct Applicant {
    certificate: &'static str,
    shown: i64,
    token: &'static str,
    role: &'static str,
    number: i64,
    key: &'static str,
}

/// A guest with this token.
fn guest(token: &'static str, role: &'static str, number: i64, key: &'static str) -> Applicant {
    Applicant {
        certificate: "",
        shown: 0,
        token,
        role,
        number,
        key,
    }
}

/// A peer that already has a certificate, with the ID 9.
fn enrolled(certificate: &'static str, role: &'static str, number: i64) -> Applicant {
    Applicant {
        certificate,
        shown: 9,
        ..guest("", role, number, "k")
    }
}

/// Requests a certificate and returns the errors.
fn enrollment_errors(c: &mut Driver, conn: &str, new: Applicant) -> Vec<String> {
    c.arrival += 1;
    let mut row = vec![
        i(c.arrival),
        Value::addr(conn),
        s(new.certificate),
        i(new.shown),
    ];
    row.extend([s(new.token), s(new.role), i(new.number), s(new.key)]);
    c.feed("hello_enrollment", row);
    c.refusals(conn)
}

fn make_token(token: &str, role: &str) -> Command {
    make_limited(token, role, none())
}

fn make_limited(token: &str, role: &str, limits: Value) -> Command {
    let args = [s(token), s(role), i(60_000_000_000), limits];
    cmd("make_token", 0, "", args)
}

#[test]
fn users_and_guests_are_bound_before_the_handshake_completes() {
    let (mut c, mut a) = Driver::with_client(3);
    let limits = |of: Value, dir, read_only| list([of, i(dir), b(read_only), b(false)]);
    let user = |uid| list([i(uid), i(uid), none()]);
    for (role, limits) in [
        ("user", none()),
        ("user", limits(none(), 0, false)),
        ("user", limits(user(0), 0, false)),
        ("guest", limits(user(5), 1, false)),
        ("guest", limits(list([i(5)]), 0, false)),
        ("mount", limits(none(), 0, true)),
    ] {
        let made = c.err(&mut a, make_limited("t", role, limits.clone()));
        assert_eq!(made, "EINVAL", "{role} {limits:?}");
    }
    let nowhere = make_limited("t", "guest", limits(none(), 99, false));
    assert_eq!(c.err(&mut a, nowhere), "ENOTDIR");
    // An administrator cannot request a user certificate without limits.
    assert_eq!(
        enrollment_errors(&mut c, "x", enrolled("admin", "user", 7)),
        ["EACCES"]
    );
    c.ok(&mut a, make_limited("t", "user", limits(user(5), 0, false)));
    assert!(enrollment_errors(&mut c, "y", guest("t", "user", 7, "k")).is_empty());
    c.sent.clear();
    c.arrival += 1;
    let row = vec![i(c.arrival), Value::addr("z"), i(0), i(78), s("b"), i(7)];
    c.feed("hello_client", row);
    let said: Vec<&str> = c.sent.iter().map(|(event, _)| event.as_str()).collect();
    assert_eq!(said, ["restrict_conn", "welcome_client"]);
    assert_eq!(c.sent[0].1[1], user(5));
}

#[test]
fn session_is_resumed_only_by_its_creator() {
    let (mut c, a) = Driver::with_client(3);
    let session = c.rows("session")[0].clone();
    let greets = |c: &mut Driver, conn: &str, nonce: Value| {
        c.arrival += 1;
        let name = s("thief");
        let row = vec![
            i(c.arrival),
            Value::addr(conn),
            i(a.session),
            nonce,
            name,
            i(0),
        ];
        c.feed("hello_client", row);
        c.refusals(conn)
    };
    assert_eq!(greets(&mut c, "x", i(12)), ["ESTALE"]);
    assert!(greets(&mut c, "y", session[1].clone()).is_empty());
}

#[test]
fn join_token_is_single_use_for_one_role_and_expires() {
    let (mut c, mut a) = Driver::with_client(3);
    assert_eq!(
        enrollment_errors(&mut c, "x", guest("t", "datanode", 1, "k1")),
        ["EACCES"]
    );
    assert_eq!(
        c.err(&mut a, make_token("t", "datanode").by(5, 5, &[])),
        "EPERM"
    );
    assert_eq!(c.err(&mut a, make_token("t", "king")), "EINVAL");
    c.ok(&mut a, make_token("t", "datanode"));
    assert_eq!(
        enrollment_errors(&mut c, "y", guest("t", "mount", 1, "k1")),
        ["EACCES"]
    );
    assert!(enrollment_errors(&mut c, "z", guest("t", "datanode", 1, "k1")).is_empty());
    assert_eq!(c.count_sent("z", "enrollment_approved"), 1);
    // Its answer may have been lost.
    assert!(enrollment_errors(&mut c, "z2", guest("t", "datanode", 1, "k1")).is_empty());
    assert_eq!(
        enrollment_errors(&mut c, "w", guest("t", "datanode", 2, "k2")),
        ["EACCES"]
    );
    c.ok(&mut a, make_token("u", "mount"));
    c.pass(61);
    assert_eq!(
        enrollment_errors(&mut c, "v", guest("u", "mount", 3, "k3")),
        ["EACCES"]
    );
    let mut b = c.client("b");
    c.ok(&mut b, make_token("w", "mount"));
    assert_eq!(c.rows("token").len(), 1, "old ones go");
}

#[test]
fn administrator_issues_tokens_until_revoked() {
    let (mut c, mut a) = Driver::with_client(3);
    for (at, role) in ["datanode", "mount", "namenode", "user"].iter().enumerate() {
        let asked = enrollment_errors(&mut c, &format!("x{at}"), enrolled(role, "datanode", 8));
        assert_eq!(asked, ["EACCES"], "{role}");
    }
    assert!(enrollment_errors(&mut c, "y", enrolled("admin", "datanode", 8)).is_empty());
    assert_eq!(c.column("certificate", 0), [8]);
    let revoke = |number| cmd("revoke", 0, "", [i(number)]);
    assert_eq!(c.err(&mut a, revoke(9).by(5, 5, &[])), "EPERM");
    let hello = |c: &mut Driver, conn: &str| {
        c.arrival += 1;
        let row = vec![i(c.arrival), Value::addr(conn), i(0), i(77), s("b"), i(9)];
        c.feed("hello_client", row);
        c.refusals(conn)
    };
    assert!(hello(&mut c, "b").is_empty());
    // Nor are the tokens good any more that it may have made.
    c.ok(&mut a, make_token("t", "mount"));
    c.ok(&mut a, revoke(8));
    assert_eq!(c.rows("token").len(), 1);
    c.ok(&mut a, revoke(9));
    assert!(c.rows("token").is_empty());
    assert_eq!(c.refusals("b"), ["EACCES"], "it is cut off");
    assert_eq!(hello(&mut c, "b2"), ["EACCES"]);
    assert_eq!(c.count_sent("b2", "welcome_client"), 0);
    // Nor does it get another certificate.
    assert_eq!(
        enrollment_errors(&mut c, "z", enrolled("admin", "mount", 10)),
        ["EACCES"]
    );
}

#[test]
fn renewal_issues_a_certificate_for_the_same_principal() {
    let (mut c, mut a) = Driver::with_client(3);
    c.ok(&mut a, make_token("t", "datanode"));
    assert!(enrollment_errors(&mut c, "x", guest("t", "datanode", 80, "k1")).is_empty());
    c.datanode("d", 40);
    let again = |role, number| Applicant {
        certificate: role,
        shown: number,
        ..guest("", role, number, "k2")
    };
    assert!(enrollment_errors(&mut c, "y", again("datanode", 80)).is_empty());
    assert_eq!(c.count_sent("y", "enrollment_approved"), 1);
    // One issued at bootstrap, of which there is no record.
    assert!(enrollment_errors(&mut c, "z", again("namenode", 99)).is_empty());
    let other = Applicant {
        shown: 99,
        ..again("datanode", 80)
    };
    assert_eq!(enrollment_errors(&mut c, "w", other), ["EACCES"]);
    // A DataNode's goes with the DataNode.
    assert_eq!(c.err(&mut a, cmd("revoke", 0, "", [i(80)])), "EINVAL");
    c.ok(&mut a, make_token("u", "datanode"));
    assert!(enrollment_errors(&mut c, "s", guest("u", "datanode", 90, "k3")).is_empty());
    let node = c.datanode("e", 45);
    let remove = cmd("remove_datanode", 0, "", [i(node), b(true)]);
    c.feed("conn_closed", vec![Value::addr("e")]);
    c.pass(11);
    let mut a = c.client("aa");
    c.ok(&mut a, remove);
    assert_eq!(
        enrollment_errors(&mut c, "r", again("datanode", 90)),
        ["EACCES"]
    );
}

#[test]
fn certificate_ids_are_unique() {
    let (mut c, mut a) = Driver::with_client(3);
    c.datanode("d", 40);
    for number in [80, 81] {
        let new = enrolled("admin", "datanode", number);
        assert_eq!(
            enrollment_errors(&mut c, "x", new).last().unwrap(),
            "EACCES",
            "{number}"
        );
    }
    c.ok(&mut a, make_token("t", "datanode"));
    assert!(enrollment_errors(&mut c, "y", guest("t", "datanode", 5, "mine")).is_empty());
    // A DataNode is removed with both numbers that have its nonce.
    let twin = enrollment_errors(&mut c, "v", enrolled("admin", "datanode", 4));
    assert_eq!(twin, ["EACCES"]);
    // A peer that has seen the token and the ID.
    assert_eq!(
        enrollment_errors(&mut c, "z", guest("t", "datanode", 5, "theirs")),
        ["EACCES"]
    );
    c.ok(&mut a, make_token("u", "datanode"));
    assert_eq!(
        enrollment_errors(&mut c, "w", guest("u", "datanode", 5, "theirs")),
        ["EACCES"]
    );
}

/// T9.
#[test]
fn sessions_are_limited_per_certificate() {
    let mut c = Driver::new(3);
    let hello = |c: &mut Driver, number: i64, certificate: i64| {
        c.arrival += 1;
        let conn = Value::addr(format!("c{number}"));
        c.row(
            "hello_client",
            vec![i(c.arrival), conn, i(0), i(number), s("s"), i(certificate)],
        )
    };
    for hundred in 0..11 {
        let numbers = 100 * hundred..100 * (hundred + 1);
        let rows = numbers.map(|number| hello(&mut c, 1000 + number, 7));
        let rows = rows.collect();
        c.run(rows);
    }
    assert_eq!(
        c.rows("session").len(),
        1100,
        "whoever comes at once gets in"
    );
    let more = hello(&mut c, 5000, 7);
    c.run(vec![more]);
    assert_eq!(c.refusals("c5000"), ["EMFILE"]);
    // One that has its session goes on with it, and others are let in.
    let (again, other) = (hello(&mut c, 1000, 7), hello(&mut c, 5001, 8));
    c.sent.clear();
    c.run(vec![again, other]);
    assert!(c.refusals("c1000").is_empty() && c.refusals("c5001").is_empty());
    c.pass(11);
    let more = hello(&mut c, 5002, 7);
    c.run(vec![more]);
    assert!(c.refusals("c5002").is_empty());
}

#[test]
fn id_of_the_bootstrap_node_is_never_issued() {
    let mut c = Driver::new(3);
    c.arrival += 1;
    let row = vec![i(c.arrival), Value::addr("f"), i(0), i(78), s("b"), i(7)];
    c.feed("hello_client", row);
    let mut a = c.client("a");
    c.ok(&mut a, make_token("t", "mount"));
    assert_eq!(
        enrollment_errors(&mut c, "x", guest("t", "mount", 7, "k")),
        ["EACCES"]
    );
    assert!(enrollment_errors(&mut c, "y", guest("t", "mount", 8, "k")).is_empty());
    // It is renewed as any other.
    let again = Applicant {
        certificate: "admin",
        shown: 7,
        ..guest("", "admin", 7, "k2")
    };
    assert!(enrollment_errors(&mut c, "z", again).is_empty());
    assert_eq!(c.column("certificate", 0), [7, 8]);
}

#[test]
fn enrollment_fields_are_limited_in_length() {
    let mut c = Driver::new(3);
    assert_eq!(
        enrollment_errors(&mut c, "x", guest("t", "king", 7, "k")),
        ["EINVAL"]
    );
    for (length, refusals) in [(255, 0), (256, 1)] {
        let (conn, name) = (format!("c{length}"), "n".repeat(length));
        c.arrival += 1;
        let nonce = i(c.arrival);
        let row = vec![
            i(c.arrival),
            Value::addr(&conn),
            i(0),
            nonce,
            s(&name),
            i(0),
        ];
        c.feed("hello_client", row);
        assert_eq!(c.refusals(&conn).len(), refusals);
    }
}

/// T3, T5. What a certificate may not do any more, a session that began with it does not with another one.
#[test]
fn session_stays_bound_to_its_certificate() {
    let mut c = Driver::new(3);
    let hello = |c: &mut Driver, conn: &str, session: i64, certificate: i64| {
        c.arrival += 1;
        let row = [
            i(c.arrival),
            Value::addr(conn),
            i(session),
            i(78),
            s("b"),
            i(certificate),
        ];
        c.feed("hello_client", row.to_vec());
        c.refusals(conn)
    };
    assert!(hello(&mut c, "x", 0, 7).is_empty());
    let session = c.rows("session")[0][0].as_int().unwrap();
    assert!(hello(&mut c, "y", session, 7).is_empty());
    for (conn, session) in [("z", session), ("w", 0)] {
        assert_eq!(hello(&mut c, conn, session, 8), ["ESTALE"]);
        assert_eq!(c.count_sent(conn, "welcome_client"), 0);
    }
}

#[test]
fn a_token_expires_while_the_time_of_the_log_is_ahead() {
    let (mut c, mut a) = Driver::with_client(3);
    c.decide(list([i(c.wall + 100 * 86_400 * SECOND), none()]));
    c.ok(&mut a, make_token("early", "mount"));
    c.ok(&mut a, make_token("late", "mount"));
    c.pass(59);
    assert!(enrollment_errors(&mut c, "x", guest("early", "mount", 10, "k1")).is_empty());
    c.pass(3);
    assert_eq!(
        enrollment_errors(&mut c, "y", guest("late", "mount", 20, "k2")),
        ["EACCES"]
    );
}
