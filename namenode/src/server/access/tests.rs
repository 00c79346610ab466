use super::*;
use crate::codec::ConnId;
use crate::codec::tests::samples;
use boomfs_wire::{AllowedUsers, At};

const NOBODY: u32 = 65_534;
const LEASE: &str = r#"{"AcquireLease":{"ino":1}}"#;

fn restricted(whom: AllowedUsers, dir: u64, read_only: bool) -> Restriction {
    let limits = Limits {
        whom,
        dir: Ino(dir),
        read_only,
        queries: false,
    };
    Restriction::new(limits, MacKey::new(b"key"))
}

fn guest(restriction: &Restriction) -> Requester<'_> {
    Requester {
        role: "guest",
        restriction: Some(restriction),
    }
}

fn user(uid: u32, gid: u32, groups: &[u32]) -> Caller {
    let groups = groups.to_vec();
    Caller { uid, gid, groups }
}

/// The effective caller of a request in JSON and its Op, Base, Path and Args; or the errno.
fn send(
    from: Requester<'_>,
    mut caller: Caller,
    json: &str,
) -> Result<(Caller, String), &'static str> {
    let call = match serde_json::from_str(json) {
        Ok(op) => from.command(&op),
        Err(_) => from.read(&serde_json::from_str(json).expect(json)),
    };
    let row = call.and_then(|call| {
        from.authorize(&call, &mut caller)?;
        call.ask(ConnId(1), 1, &caller)
    });
    let row = row.map_err(|failure| errno::name(failure.errno))?;
    Ok((caller, format!("{:?}", &row.values()[5..])))
}

fn sample(variant: &str) -> &'static str {
    let is_it = |(json, _): &(&str, _)| json.split('"').nth(1) == Some(variant);
    samples().find(is_it).expect(variant).0
}

#[test]
fn inode_numbers_round_trip_and_cannot_be_guessed() {
    let all = restricted(AllowedUsers::Everybody, 0, false);
    let real = [0, 1, 2, 3, u64::MAX >> 1].map(Ino);
    let shown = real.map(|ino| all.shown(ino));
    assert_eq!(shown[..2], real[..2]);
    assert!(shown[2..].iter().all(|ino| ino.0 > 1 << 40), "{shown:?}");
    assert_eq!(shown.map(|ino| all.real(ino)), real);
}

#[test]
fn every_inode_of_a_request_is_translated_and_none_is_chosen_by_the_client() {
    let all = restricted(AllowedUsers::Everybody, 0, false);
    let row = |variant| {
        send(guest(&all), user(0, 0, &[]), sample(variant))
            .unwrap()
            .1
    };
    let [a, b, c] = [3, 4, 9].map(|number| all.real(Ino(number)));
    assert_eq!(row("Link"), format!(r#"["link", {a}, ["a"], [{c}]]"#));
    assert_eq!(row("Xattrs"), format!(r#"["xattrs", {c}, [], []]"#));
    assert!(row("Rename").starts_with(&format!(r#"["rename", {a}, ["a"], [{b}, "#)));
    assert!(row("Mkdir").ends_with("[1517, 0, false, 1535]]"));
    assert!(row("Create").ends_with("4096, 2, 0, 1535, true]]"));
    assert!(row("Symlink").ends_with(", 0]]"));
}

#[test]
fn each_operation_needs_its_privilege() {
    let writer = restricted(AllowedUsers::Everybody, 0, false);
    let reader = restricted(AllowedUsers::Everybody, 0, true);
    let [admin, mount] = ["admin", "mount"].map(|role| Requester {
        role,
        restriction: None,
    });
    let clients = [
        (admin, 0),
        (admin, 7),
        (mount, 0),
        (guest(&writer), 0),
        (guest(&reader), 0),
    ];
    for (expected, variants) in [
        (
            "ok ok ok ok ok",
            "CloseSession ReturnLoans SetLocks ReleaseLease Lookup ReadDir NextCookie ReadLink Xattrs Locate \
             StatFs Status ListNames Access Quota Gateways ClusterTime ReclaimSession EffectiveQuota NextSequence \
             LastLoss",
        ),
        (
            "ok ok ok ok EROFS",
            "Mkdir Create Symlink TmpFile Link Unlink Rmdir Rename RenameWhiteout SetAttr SetXattr AcquireLease \
             AddBlock CopyBlock ReserveGeneration RenewGeneration CommitGeneration Commit CommitSparse Punch \
             SetReplication SetErasureCode UnshareBlock ReplaceBlock CloneBlocks HoldSnapshot CloneInode CloneUnnamed \
             AttachDirectory RestoreInode RequestFence ReserveSpace",
        ),
        ("ok ok ok EPERM EPERM", "CallBack"),
        (
            "ok ok ok EPERM EROFS",
            "ReserveInodes PrepareFile AdoptInode RemoveTree Undelete",
        ),
        (
            "ok ok EPERM EPERM EROFS",
            "Concat Once CreateStream OpenStream FenceStream AcquireStreamLease CloseStream RecoverStream RenewStreams \
             RegisterGateway Stream Outcome FindAccount FindGroup Credential RenameAcrossQuotas IssueDelegationToken \
             RenewDelegationToken CancelDelegationToken AuthorizeLogin PinBlocks ListPacked MakeDirectories \
             SetHdfsSafeMode HdfsSafeMode CountRewrite CreateSnapshot DeleteSnapshot RenameSnapshot SnapshottableDirs",
        ),
        (
            "ok EPERM EPERM EPERM EROFS",
            "AddNameNode RemoveNameNode Transfer RemoveDataNode ForgetLoss Revoke SetQuota MakeToken SetAccount \
             SetGroup IssueCredential RevokeCredential SetTrash EmptyTrash FinishRestore AllowSnapshots ScheduleSnapshots",
        ),
        (
            "ok EPERM EPERM EPERM EROFS",
            "DrainDataNode MaintainDataNode ResumeDataNode StartBalancer StopBalancer SetPolicy RemovePolicy \
             AnnounceDemand CreateView DropView SetProxyUser",
        ),
        (
            "EPERM EPERM EPERM EPERM EROFS",
            "AnnounceObserver AuthorizeQuery",
        ),
    ] {
        for variant in variants.split(' ') {
            let results = clients.map(|(from, uid)| send(from, user(uid, 0, &[]), sample(variant)));
            let results = results.map(|result| result.err().unwrap_or("ok"));
            assert_eq!(results.join(" "), expected, "{variant}");
        }
    }
    assert_eq!(guest(&writer).authorize_query().unwrap_err().errno, 1);
    let mut analyst = reader.clone();
    analyst.limits.queries = true;
    assert_eq!(guest(&analyst).authorize_query(), Ok(()));
}

#[test]
fn an_observer_runs_queries_but_reads_no_files() {
    let observer = Requester {
        role: "observer",
        restriction: None,
    };
    assert_eq!(observer.authorize_query(), Ok(()));
    for (expected, variants) in [
        (None, "Partitions AnnounceObserver AuthorizeQuery"),
        (
            Some("EPERM"),
            "Lookup Locate Xattrs Mkdir CreateView MakeToken",
        ),
    ] {
        for variant in variants.split(' ') {
            assert_eq!(
                send(observer, user(0, 0, &[]), sample(variant)).err(),
                expected,
                "{variant}"
            );
        }
    }
}

#[test]
fn a_gateway_sets_quotas_as_root_but_administers_nothing_else() {
    let gateway = Requester {
        role: "gateway",
        restriction: None,
    };
    let result = |uid, variant| {
        send(gateway, user(uid, 0, &[]), sample(variant))
            .err()
            .unwrap_or("ok")
    };
    assert_eq!(
        [
            result(0, "SetQuota"),
            result(7, "SetQuota"),
            result(7, "Once")
        ],
        ["ok", "EPERM", "ok"]
    );
    for variant in ["MakeToken", "Revoke", "SetAccount", "IssueCredential"] {
        assert_eq!(result(0, variant), "EPERM", "{variant}");
    }
    let revoke = Op::Revoke { number: 1 }.once(Vec::new()).unwrap();
    let wrapped = serde_json::to_string(&revoke).unwrap();
    assert_eq!(
        send(gateway, user(0, 0, &[]), &wrapped).err(),
        Some("EPERM")
    );
}

#[test]
fn a_user_certificate_fixes_the_identity() {
    let seven = restricted(AllowedUsers::One(user(7, 8, &[9])), 0, false);
    let (caller, _) = send(guest(&seven), Caller::default(), LEASE).unwrap();
    assert_eq!(caller, user(7, 8, &[9]));
}

#[test]
fn ids_outside_the_range_of_a_guest_are_squashed() {
    let range = restricted(AllowedUsers::Among(1000, 1999), 0, false);
    let runs_as = |caller, json| send(guest(&range), caller, json).unwrap().0;
    let repeated = Vec::from_iter((900..1500).chain(900..1500));
    for (claimed, effective) in [
        (user(1000, 1999, &[4, 1500]), user(1000, 1999, &[1500])),
        (user(0, 0, &[0]), user(NOBODY, NOBODY, &[])),
        (user(2000, 1000, &[]), user(NOBODY, 1000, &[])),
        (Caller::CHECKED, user(u32::MAX, u32::MAX, &[1000, 1999])),
        (user(u32::MAX, 0, &[0, 9999]), user(NOBODY, NOBODY, &[])),
        (
            user(1000, 1000, &repeated),
            user(1000, 1000, &Vec::from_iter(1000..1256)),
        ),
    ] {
        assert_eq!(runs_as(claimed, LEASE), effective);
    }
    for creates in ["Mkdir", "Create", "Symlink", "TmpFile", "RenameWhiteout"] {
        assert_eq!(runs_as(Caller::CHECKED, sample(creates)).uid, NOBODY);
    }
}

#[test]
fn only_a_certificate_for_all_users_authorizes_calls() {
    let marked = user(7, 8, &[9]).authorized();
    for (whom, authorized) in [
        (AllowedUsers::Everybody, true),
        (AllowedUsers::One(marked.clone()), false),
        (AllowedUsers::Among(1, u32::MAX), false),
    ] {
        let restriction = restricted(whom, 0, false);
        let runs_as = |caller| send(guest(&restriction), caller, LEASE).unwrap().0;
        assert_eq!(runs_as(marked.clone()).is_authorized(), authorized);
        assert!(!runs_as(Caller::CHECKED).is_authorized());
    }
}

#[test]
fn paths_cannot_escape_an_exported_directory() {
    let export = restricted(AllowedUsers::Everybody, 44, false);
    let row = |json: &str| send(guest(&export), Caller::default(), json).map(|(_, row)| row);
    let lookup = |path: &[&str], follow| {
        let path = path.iter().map(|name| name.as_bytes().to_vec()).collect();
        let at = At { base: Ino(1), path };
        row(&serde_json::to_string(&ReadOp::Lookup { at, follow }).unwrap())
    };
    assert_eq!(
        lookup(&["a"], false).unwrap(),
        r#"["lookup", 44, ["a"], [false]]"#
    );
    assert_eq!(lookup(&[".."], false), Err("EPERM"));
    assert_eq!(lookup(&["a", "b"], false), Err("EPERM"));
    assert_eq!(lookup(&["a"], true), Err("EPERM"));
    // Only its destination has several components.
    assert_eq!(row(sample("Rename")), Err("EPERM"));
    assert_ne!(export.shown(Ino::ROOT), Ino::ROOT);
    let listing = |parent| FromNameNode::ReadAnswered {
        req: 1,
        result: Ok(Answer::Entries {
            parent,
            entries: Vec::new(),
            end: true,
        }),
    };
    let mut listed = listing(export.shown(Ino::ROOT));
    export.hide_parent(&mut listed);
    assert_eq!(listed, listing(Ino::ROOT));
}

#[test]
fn a_guest_creates_no_devices_except_whiteouts() {
    let all = restricted(AllowedUsers::Everybody, 0, false);
    let errno = |json: &str| send(guest(&all), Caller::default(), json).err();
    for kind in ["CharDevice", "BlockDevice"] {
        let device = sample("Create").replace("File", kind);
        assert_eq!(errno(&device), Some("EPERM"));
        assert_eq!(errno(&device.replace("\"rdev\":5", "\"rdev\":0")), None);
    }
}

/// The check of a path ignores permissions.
#[test]
fn a_restricted_client_cannot_have_a_path_checked() {
    let all = restricted(AllowedUsers::Everybody, 0, false);
    let at = |path: &[&str]| At {
        base: Ino(1),
        path: path.iter().map(|name| name.as_bytes().to_vec()).collect(),
    };
    let (dir, limit, via) = (at(&[]), 10, at(&["secret"]));
    let list = ReadOp::ReadDirVia { dir, limit, via };
    let (at, via) = (at(&["f"]), at(&["secret"]));
    let (name, follow) = (at.clone(), false);
    let cases = [
        (ReadOp::Lookup { at: name, follow }, true),
        (ReadOp::LookupVia { at, via }, false),
        (list, false),
    ];
    for (op, is_allowed) in cases {
        let json = serde_json::to_string(&op).unwrap();
        let sent = send(guest(&all), Caller::default(), &json);
        assert_eq!(sent.is_ok(), is_allowed, "{json}");
    }
}
