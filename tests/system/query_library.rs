//! `entry`, `link_target` and `acl_entry` against `find`, `realpath` and `getfacl`, wherever a query can run.

use crate::query_tree::PARTITIONS;
use crate::test_env;
use anyhow::{Result, ensure};
use boomfs_tests::{Numbers, TestEnv, Up};

const FUNCTIONS: &str = r#"
    export LC_ALL=C; umask 022
    b() { "$BOOMFS" "$@" --data "$DATA"; }
    rows() { b query $WHERE --format csv "$1" | tail -n +2 | sort; }
"#;

const TREE: &str = r#"
    b trash enable >/dev/null
    for d in a deep/b deep/c; do
        mkdir -p $d/x/y $d/empty
        head -c 1000 /dev/zero >$d/f; echo text >$d/x/g.log; echo old >$d/deleted; mkfifo $d/x/pipe
        ln $d/f $d/x/twin; ln $d/deleted $d/x/y/survivor; ln -s ../f $d/x/link
        chown daemon:bin $d/f; chown 4321:4321 $d/x; chmod 1777 $d/empty
        echo gone >$d/gone; sync $d/gone; rm $d/gone $d/deleted
    done
"#;

/// Runs a query and a command in each place, which must print the same lines. The first cluster has partitions.
fn compare(setup: &str, cases: &[(&str, &str)]) -> Result<()> {
    let places: [(&[&str], &[&str]); 2] = [
        (&PARTITIONS, &["", "--observer"]),
        (&PARTITIONS[..2], &["", "--at s"]),
    ];
    for (options, flags) in places {
        let env = test_env()?;
        let up = Up::start(&env, options)?;
        shell(&env, &up, setup)?;
        let expected = cases
            .iter()
            .map(|(_, oracle)| shell(&env, &up, &format!("{{ {oracle}\n}} | sort")));
        let expected = expected.collect::<Result<Vec<_>>>()?;
        for flags in flags {
            if flags.starts_with("--at") {
                shell(
                    &env,
                    &up,
                    "b snapshot create / s; rm -r a; mv deep moved; chmod -R 700 moved",
                )?;
            }
            for ((query, oracle), expected) in cases.iter().zip(&expected) {
                ensure!(!expected.is_empty(), "{oracle} prints nothing");
                let found = shell(&env, &up, &format!("WHERE='{flags}' rows '{query}'"))?;
                ensure!(
                    found == *expected,
                    "{query} with {options:?} {flags}:\n{found}\nexpected:\n{expected}"
                );
            }
        }
        up.stop()?;
    }
    Ok(())
}

/// The output of a script that runs in the mount, and must print no error or warning.
fn shell(env: &TestEnv, up: &Up, script: &str) -> Result<String> {
    let (data, mount) = (up.data.display(), up.mount.display());
    let ran = env.script(&format!(
        "DATA='{data}' WHERE=; cd '{mount}'{FUNCTIONS}{script}"
    ))?;
    ensure!(ran.stderr.is_empty(), "{script}: {ran}");
    ran.ok()
}

#[test]
fn entry_has_the_rows_of_find() -> Result<()> {
    require_fuse!();
    compare(
        TREE,
        &[
            (
                "? r(P, U, G, format_mode(M), N, T / 1s, C / 1s, I) :- entry(P, User: U, Group: G, Mode: M, Nlink: N, Mtime: T, Ctime: C, Ino: I);",
                r"find . -printf '/%P,%u,%g,%04m,%n,%Ts,%Cs,%i\n'",
            ),
            (
                "? r(P, N, D, S) :- entry(P, N, K, S, Parent: D), K != dir;",
                r"find . ! -type d -printf '/%P,%f,%h,%s\n' | sed 's|,\./|,/|'",
            ),
            (
                "? r(P, S) :- entry(P, _, dir, S);",
                r"find . -type d -printf '/%P,0\n'",
            ),
            (
                "? r(P) :- entry(P, First: false);",
                r"find . -printf '%i /%P\n' | sort | awk 'seen[$1]++ {print $2}'",
            ),
            (
                "? r(U, count<*>, sum<S>) :- entry(Kind: file, User: U, Size: S, First: true);",
                r"find . -type f -printf '%i %u %s\n' | sort -u | awk -v OFS=, '{n[$2]++; s[$2] += $3} END {for (u in n) print u, n[u], s[u]}'",
            ),
            ("? r(S) :- inode(Uid: 4321, Size: S);", "echo 0"),
            (
                "? r(P) :- entry(P, Size: S), S > 4;",
                r"find . ! -type d -size +4c -printf '/%P\n'",
            ),
            ("? count<*> { entry(_) };", "find . | wc -l"),
            (
                r#"? r(P) :- entry(P, Parent: "/deep/");"#,
                "ls -d deep/* | sed s,^,/,",
            ),
            (r#"? r(N) :- entry(Name: N, Parent: "/");"#, "ls"),
            (r#"? r(P) :- entry(P, Parent: "");"#, "echo /"),
            (
                r#"? r(N, S) :- entry("/deep/b/x/twin", N, Size: S);"#,
                "echo twin,1000",
            ),
            (
                r#"? r(P) :- entry(P, User: "daemon", Group: "bin");"#,
                r"find . -user daemon -group bin -printf '/%P\n'",
            ),
            (
                "? r(P) :- entry(P, Uid: X, Gid: X);",
                r"find . ! -user daemon -printf '/%P\n'",
            ),
            (
                "? r(P) :- entry(P, Kind: dir), notin entry(Parent: P);",
                r"find . -type d -empty -printf '/%P\n'",
            ),
            (
                "? r(P, N) :- entry(P, Kind: dir), N := count<*> { entry(Kind: file, Parent: P) };",
                r"find . -type d -printf '/%P\n' | while read d; do echo $d,$(find .$d -maxdepth 1 -type f | wc -l); done",
            ),
            (
                "? r(P, Q) :- entry(P, N, fifo), entry(Q, N), P < Q;",
                "p=x/pipe; echo /a/$p,/deep/b/$p; echo /a/$p,/deep/c/$p; echo /deep/b/$p,/deep/c/$p",
            ),
            (r#"entry("own"); ? entry(Name);"#, "echo own"),
        ],
    )
}

#[test]
fn link_target_agrees_with_the_kernel() -> Result<()> {
    require_fuse!();
    let mut numbers = Numbers(80);
    // No target is long enough to leave the mount.
    let mut setup = "mkdir -p a/1/2/3 deep/b; for d in a/1/2/3 a/1/2/3/d a/1/2/3/d/d; do mkdir -p $d; touch $d/f; done\n".to_owned();
    for dir in ["a/1/2/3", "a/1/2/3/d", "a/1/2/3/d/d"] {
        for name in 0..25 {
            let parts = ["..", "..", ".", "d", "d", "f", "l0", "l1", "l2"];
            let parts = Vec::from_iter(
                (0..=numbers.below(2)).filter_map(|_| numbers.pick(&parts).copied()),
            );
            let slash = if numbers.below(5) == 0 { "/" } else { "" };
            setup += &format!("ln -s {}{slash} {dir}/l{name}\n", parts.join("/"));
        }
    }
    setup += "ln -s ../../a/1/2/3/d/f deep/b/across; ln -s loop deep/loop
        ln -s /etc out1; ln -s .. out2; ln -s ../out1/passwd a/out3; ln -s .snapshot/s/a out4";
    compare(
        &setup,
        &[(
            "? r(Path, State, Resolved) :- link_target(Path, _, State, Resolved);",
            r#"find . -type l -printf '%P\n' | while read link; do
                case $link:$(stat -L $link 2>&1) in
                    *out?:*) echo /$link,external,;;
                    *'Too many levels'*) echo /$link,loop,;;
                    *'cannot stat'*) echo /$link,dangling,;;
                    *) echo /$link,found,/$(realpath --relative-to=. $link | sed 's/^\.$//');;
                esac
            done"#,
        )],
    )
}

#[test]
fn acl_entry_has_the_lines_of_getfacl() -> Result<()> {
    require_fuse!();
    let setup = "mkdir -p a deep/b deep/c; touch a/f a/plain deep/c/f
        setfacl -m u:daemon:rwx,u:4321:r,g:bin:rw a/f deep/c/f; chmod 641 deep/c/f
        setfacl -m g:bin:rx a; setfacl -d -m u:daemon:rwx,m::rx,o::- a; touch a/inherits";
    let oracle = r#"getfacl -Rse . | awk -F'[:\t]+' -v OFS=, '
        /^# file/ {path = "/" substr($2, 2)}
        /^[a-z]/ {
            is_default = sub(/^default:/, "") ? "true" : "false"; split($0, part, "[:\t]")
            print path, is_default, part[1], part[2], "=" part[3], "=" $NF
        }' | tr = _"#;
    let query = r#"? r(P, D, T, N, "_" + G, "_" + E) :- acl_entry(P, D, T, N, G, E);"#;
    compare(setup, &[(query, oracle)])
}

#[test]
fn sizes_in_a_snapshot_diff_add_up() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &PARTITIONS[..2])?;
    let script = "mkdir d; for f in grown moved both replaced d/deleted; do truncate -s 10 $f; done
        b snapshot create / s >/dev/null
        truncate -s 25 grown both new other; mv moved m; mv both b; mv other replaced; rm -r d
        b snapshot diff / s --sizes | tr -s ' '";
    let expected = "modified 0 0 /\nmodified 10 25 /b\nrenamed 10 10 /both -> /b\ndeleted 0 0 /d\ndeleted 10 0 /d/deleted\n\
        modified 10 25 /grown\nrenamed 10 10 /moved -> /m\ncreated 0 25 /new\nmodified 10 25 /replaced\n";
    assert_eq!(shell(&env, &up, script)?, expected);
    up.stop()
}
