//! Queries on a partitioned cluster and on its observer, against the same queries on an unpartitioned copy of its tree.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Numbers, Process, TestEnv, Up, eventually};
use std::collections::BTreeSet;

pub(crate) const PARTITIONS: [&str; 6] = [
    "--datanodes",
    "1",
    "--partition",
    "/a",
    "--partition",
    "/deep/b",
];

/// Inode numbers differ between the clusters, so results have only what this script sets.
pub(crate) const TREE: &str = r#"
mkdir -p a deep/b deep/c
n=0
for d in . a deep deep/b deep/c; do
    mkdir -p $d/x/y $d/empty
    for f in f x/f x/g.log x/y/h; do n=$((n + 1)); head -c $((n % 5 * 100)) /dev/zero >$d/$f; chown $((n % 3)) $d/$f; done
    ln $d/f $d/x/twin; ln -s /a/f $d/link; touch "$d/$(printf 'odd\377"')"
done
chown 5:5 a; chmod 700 a; chown 2 deep; chmod 711 deep/b
find . | LC_ALL=C sort | while read -r p; do n=$((n + 1)); touch -h -d @$((n % 7)) "$p"; done
"#;

const HELPERS: &str = r#"
large(I) :- inode(I, Size: S), S > 150;
marked(I) :- symlink(I); marked(I) :- dirstat(I, Entries: 0);
below(I) :- fqpath("/deep", I); below(I) :- below(P), dentry(P, _, I);
chosen("/a"); chosen("/deep/b/x"); chosen("/absent"); chosen("/");
children(D, count<*>) :- dentry(D, _, I), inode(I, Uid: 0);
"#;

const FIXED: [&str; 12] = [
    "? usage(Inodes, Blocks);",
    "? du(Path, Files, Dirs, Bytes);",
    "? r(P) :- chosen(P), notin fqpath(P, _);",
    "? r(P, F) :- chosen(P), du(P, F), notin du(P, 9);",
    "? r(user_name(U), count<*>, sum<S> / count<*>) :- inode(Uid: U, Size: S);",
    "? r(avg<S>, list<[S, 0.5, 0xff]>, argmax<S, P>, top<3, P>) :- file(P, _, S);",
    "? count<*> { file(_, _, _) };",
    "? r(count<*>) :- valid(B, Node), up(Node), block(B, I), notin large(I);",
    "? r(count<*>, sum<X>) :- X in [1, 1, 2], file(_, _, S), S in [100, 100];",
    "? r(P, N) :- file(P, _, S), N := count<*> { file(_, _, T), T > S };",
    "? r(count<*>) :- up(_);",
    "view d(I: int, N: min<int>); d(I, 0) :- fqpath('/', I); d(I, N + 1) :- d(P, N), dirstat(I, P); ? r(P, N) :- d(I, N), fqpath(P, I);",
];

/// Terms about the inode `$I`. `$J` is a new inode, `$S` a new string and `$N` a new number; `$M` is an earlier number.
const TERMS: [&str; 30] = [
    "fqpath($S, $I)",
    "fqpath($S, $I)",
    "file($S, $I, $N)",
    "chosen($S), fqpath($S, $I)",
    "fqpath('/deep', $I)",
    "inode($I, $S, Uid: $N)",
    "inode($I, Mode: $N)",
    "inode($I, Nlink: $N)",
    "inode($I, Mtime: $N)",
    "dentry($I, $S, $J)",
    "dentry($I, _, $J)",
    "dentry($J, $S, $I)",
    "dirstat($I, $J, $N)",
    "dirstat($J, $I, _, $N)",
    "subdirectory($I, $J)",
    "subdirectory($J, $I)",
    "dir_usage($I, $N)",
    "fqpath($S, $I), du($S, Dirs: $N)",
    "fileblock($I, _, B$J), block(B$J, Length: $N)",
    "inode($J, Uid: $M), symlink($J, $S)",
    "$M > 1",
    "large($I)",
    "below($I)",
    "children($I, $N)",
    "notin marked($I)",
    "notin dirstat(_, $I)",
    "notin dentry($I, 'x')",
    "$N := count<*> { dentry($I, _, K$J), inode(K$J, Mode: M$J), M$J != 0o755 }",
    "$N := sum<S$J> { subdirectory($I, D$J), dentry(D$J, _, F$J), inode(F$J, Size: S$J) }",
    "$S := set<S$J> { dentry($I, S$J, K$J), notin dirstat(K$J) }",
];

fn random_query(numbers: &mut Numbers) -> Option<String> {
    let mut terms = vec!["inode(I0, Uid: N0)".to_owned()];
    let (mut inodes, mut ints, mut values) = (
        vec!["I0".to_owned()],
        vec!["N0".to_owned()],
        vec!["N0".to_owned()],
    );
    for at in 1..=1 + numbers.below(4) {
        let template = *numbers.pick(&TERMS)?;
        let [new, text, number] = ["I", "S", "N"].map(|kind| format!("{kind}{at}"));
        let term = template
            .replace("$I", numbers.pick(&inodes)?)
            .replace("$M", numbers.pick(&ints)?);
        terms.push(
            term.replace("$J", &new)
                .replace("$S", &text)
                .replace("$N", &number),
        );
        inodes.extend((template.contains("($J") || template.contains(" $J")).then_some(new));
        ints.extend(template.contains("$N").then(|| number.clone()));
        values.extend(
            [("$S", text), ("$N", number)]
                .into_iter()
                .filter(|(mark, _)| template.contains(mark))
                .map(|(_, var)| var),
        );
    }
    let (key, int, last) = (numbers.pick(&values)?, numbers.pick(&ints)?, values.last()?);
    let head = match numbers.below(5) {
        0 => format!("{key}, count<*>, sum<{int}>, max<{last}>"),
        1 => format!("{key}, count<I0>, list<{int}>"),
        _ => values.join(", "),
    };
    Some(format!("? r({head}) :- {};", terms.join(", ")))
}

/// The output of each query, from one script.
fn results(up: &Up, queries: &[String], options: &str, flags: &[&str]) -> Result<Vec<String>> {
    let script = queries
        .iter()
        .map(|query| format!("{query}\n? r(EndOfResult) :- EndOfResult := 0;\n"));
    let script = format!("{options}\n{HELPERS}{}", String::from_iter(script));
    let output = up.boomfs(&[&["query", "--json", &script], flags].concat())?;
    Ok(output
        .split_terminator("{\"EndOfResult\":0}\n")
        .map(str::to_owned)
        .collect())
}

fn start<'a>(env: &'a TestEnv, options: &[&str]) -> Result<Up<'a>> {
    let up = Up::start(env, options)?;
    env.sh(&up.mount, TREE)?;
    eventually(MINUTE, "replica reports", || {
        let short = up.boomfs(&["query", "--json", "? block(B), notin valid(B);"])?;
        ensure!(short.is_empty(), "{short}");
        Ok(())
    })?;
    Ok(up)
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn random_queries_equal_those_on_an_unpartitioned_copy() -> Result<()> {
    require_fuse!();
    let envs = [test_env()?, test_env()?];
    let (parts, whole) = (
        start(&envs[0], &PARTITIONS)?,
        start(&envs[1], &PARTITIONS[..2])?,
    );
    let number = |name, default| {
        std::env::var(name)
            .ok()
            .and_then(|text| text.parse().ok())
            .unwrap_or(default)
    };
    let mut numbers = Numbers(number("BOOMFS_SEED", 0));
    let random = (0..number("BOOMFS_CASES", 60)).filter_map(|_| random_query(&mut numbers));
    let queries = Vec::from_iter(FIXED.map(String::from).into_iter().chain(random));
    let mut with_rows = 0;
    for (at, batch) in queries.chunks(36).enumerate() {
        let options = if at % 2 == 1 {
            "\\sort 1:desc\n\\limit 40"
        } else {
            ""
        };
        let expected = results(&whole, batch, options, &[])?;
        with_rows += expected.iter().filter(|rows| !rows.is_empty()).count();
        for flags in [&[][..], &["--observer"]] {
            let found = results(&parts, batch, options, flags)?;
            assert_eq!((found.len(), expected.len()), (batch.len(), batch.len()));
            for ((query, found), expected) in batch.iter().zip(found).zip(&expected) {
                ensure!(
                    found == *expected,
                    "{query} {flags:?}\n{found}\nexpected:\n{expected}"
                );
            }
        }
    }
    ensure!(
        with_rows * 2 > queries.len(),
        "only {with_rows} results had rows"
    );
    parts.stop()?;
    whole.stop()
}

/// The rows that a subscription has added and not removed.
pub(crate) fn watched(watch: &Process) -> Result<BTreeSet<String>> {
    let mut rows = BTreeSet::new();
    for line in watch.stdout() {
        // The second field is the number of the run.
        match line.splitn(3, ',').collect::<Vec<_>>()[..] {
            ["added", _, row] => ensure!(rows.insert(row.to_owned()), "{line}"),
            ["removed", _, row] => ensure!(rows.remove(row), "{line}"),
            _ => rows.clear(),
        }
    }
    Ok(rows)
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn subscriptions_and_proofs_span_partitions() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = start(&env, &PARTITIONS)?;
    let data = up.data.display().to_string();
    let queries = [
        "? du(Path, Files, Dirs, Bytes);",
        "? r(U, count<*>, max<S>) :- inode(Uid: U, Size: S);",
        "? r(P, Q) :- file(P, _, S), file(Q, _, S), S > 400, P < Q;",
    ];
    let watch = |query| {
        env.start(&[
            "query", "--data", &data, "--watch", "--format", "csv", query,
        ])
    };
    let watches = queries.map(watch).into_iter().collect::<Result<Vec<_>>>()?;
    for script in [
        "true",
        "truncate -s 999 a/f deep/b/new top; rm -r deep/b/x",
        "mv a/x a/z; chown 9 deep/b; rm top",
    ] {
        env.sh(&up.mount, script)?;
        for (query, watch) in queries.iter().zip(&watches) {
            eventually(MINUTE, query, || {
                // The inodes of removed files are deleted later.
                let fresh = up.boomfs(&["query", "--format", "csv", query])?;
                let fresh = BTreeSet::from_iter(fresh.lines().skip(1).map(str::to_owned));
                let rows = watched(watch)?;
                ensure!(rows == fresh, "{rows:?}, not {fresh:?}");
                Ok(())
            })?;
        }
    }
    for (option, query, expected) in [
        (
            "--why",
            "? file('/deep/b/new', I, S);",
            r#"fqpath("/deep", "#,
        ),
        ("--why", "? r(F) :- du('/', F);", "dir_usage("),
        ("--why-not", "? file('/a/absent', I, S);", "absent"),
        (
            "--explain",
            "? r(count<*>) :- file(_);",
            "In partition /deep/b",
        ),
    ] {
        let output = up.boomfs(&["query", option, query])?;
        ensure!(output.contains(expected), "{query}: {output}");
    }
    let mixed = |option| {
        env.boomfs(&[
            "query",
            "--data",
            &data,
            "--json",
            option,
            "? namenode(N), file('/a/f');",
        ])
    };
    let refused = mixed("--limit=9")?;
    ensure!(
        refused.code == Some(1)
            && refused
                .stderr
                .contains("namenode describes a single partition"),
        "{refused}"
    );
    for option in ["--per-partition", "--allow=partition"] {
        ensure!(mixed(option)?.ok()?.contains(r#""Partition":"/a""#));
    }
    up.stop()
}
