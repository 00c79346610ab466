//! Queries whose results would be wrong or incomplete (docs/using/QUERIES.md, "Checks").

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Outcome, TestEnv, Up, eventually};

struct Queries<'a> {
    env: &'a TestEnv,
    up: &'a Up<'a>,
}

impl Queries<'_> {
    fn run(&self, args: &[&str]) -> Result<Outcome> {
        let data = self.up.data.display().to_string();
        self.env
            .boomfs(&[&["query", "--data", &data, "--format", "csv"], args].concat())
    }

    /// The rows, separated by spaces. Nothing may go to stderr.
    fn rows(&self, query: &str) -> Result<String> {
        let ran = self.run(&[query])?;
        ensure!(
            ran.code == Some(0) && ran.stderr.is_empty(),
            "{query}: {ran}"
        );
        Ok(Vec::from_iter(ran.stdout.lines().skip(1)).join(" "))
    }

    fn error(&self, query: &str) -> Result<String> {
        let ran = self.run(&[query])?;
        ensure!(
            ran.code == Some(1) && ran.stdout.is_empty(),
            "{query}: {ran}"
        );
        Ok(ran.stderr)
    }

    /// The error of a query that only this check refuses.
    fn refusal(&self, check: &str, query: &str) -> Result<String> {
        let error = self.error(query)?;
        ensure!(
            error.contains(&format!("--allow {check},")),
            "{query}: {error}"
        );
        self.run(&["--allow", check, query])?.ok()?;
        Ok(error)
    }
}

/// The tree has /d/a and /d/b of 1,000 bytes, and /d/empty.
fn with_tree(options: &[&str], test: impl FnOnce(Queries) -> Result<()>) -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[&["--datanodes", "1"], options].concat())?;
    up.sh("mkdir -p d; cd d; head -c 1000 /dev/zero | tee a >b; touch empty; chmod 644 *; sync *")?;
    test(Queries { env: &env, up: &up })?;
    up.stop()
}

/// `partition` holds /d.
fn corrections_give_the_intended_rows(queries: Queries, partition: &str) -> Result<()> {
    queries
        .up
        .sh("boomfs snapshot create /d s; ln -s a d/link")?;
    let all = "/d/a /d/b /d/empty";
    let conditions = [
        ("mode", "M != 0644", ""),
        ("mode", "M == 644", all),
        ("mode", "band(M, 444) == 0o444", all),
        ("unit", "T < now() - 6M", ""),
        ("unit", "S < 100m", all),
        ("unit", "T > 30d", all),
        ("unit", "T < 30 * 1d", ""),
        ("unit", "T < 1700000000", ""),
        ("unit", "T < 1700000000000", ""),
        ("unit", "T > 2020", all),
        ("unit", "T < 20200131", ""),
        ("unit", "T < 2020-01-01", ""),
        ("unit", "now() - T > 3600", ""),
        ("unit", "str(T) < '2020-01-01'", ""),
        ("unit", "str(S) < '2'", "/d/empty"),
        ("path", "P == 'd/a'", "/d/a"),
        ("path", "starts_with(P, './d/e')", "/d/empty"),
        ("path", "glob(P, 'em*')", "/d/empty"),
        ("user", "U == 'Root'", all),
        ("user", "U in ['0']", all),
        ("atime", "A < now() - 30d", ""),
        ("atime", "Age := now() - A, Age < 1h", all),
    ];
    let file = "? r(P) :- entry(P, Kind: file, Size: S, User: U, Mode: M, Mtime: T, Atime: A)";
    let conditions =
        conditions.map(|(check, test, rows)| (check, format!("{file}, {test};"), rows));
    let mounted = format!(
        "? r(S) :- entry('{}/d/a', Size: S);",
        queries.up.mount.display()
    );
    let others = [
        ("path", mounted.as_str(), "1000"),
        (
            "unit",
            "age(P, now() - T) :- entry(P, Mtime: T); ? r(P) :- age(P, A), A > 6M;",
            "",
        ),
        (
            "atime",
            "h(P, A) :- entry(P, Atime: A); ? r(P) :- h(P, A), A < now() - 1d;",
            "",
        ),
        (
            "key",
            "f(U, S) :- entry(Kind: file, User: U, Size: S); ? r(sum<S>) :- f(_, S);",
            "2000",
        ),
        (
            "key",
            "f(S) :- file(_, _, S); ? r(median<S>) :- f(S);",
            "1000",
        ),
        (
            "key",
            "f(2 * S) :- file(P, _, S); ? sum<N> { f(N) };",
            "4000",
        ),
        (
            "key",
            "f(P, K) :- file(P, _, S), K := S; g(K) :- block(_, Length: K); ? r(sum<K> / 2) :- g(K);",
            "1000",
        ),
    ];
    let others = others.map(|(check, query, rows)| (check, query.to_owned(), rows));
    for (check, query, rows) in conditions.into_iter().chain(others) {
        let error = queries.refusal(check, &query)?;
        let (_, corrected) = error.split_once("corrected: ").context(error.clone())?;
        let corrected = corrected.lines().next().unwrap_or_default();
        assert_eq!(queries.rows(corrected)?, rows, "{query}: {corrected}");
    }
    let error = queries.refusal("path", "? r(S) :- entry('/d/.snapshot/s/a', Size: S);")?;
    let corrected = r#"at_snapshot("/d/.snapshot/s"); ? r(S) :- entry("/d/a", Size: S);"#;
    ensure!(error.contains(corrected), "{error}");
    assert_eq!(
        queries.run(&["--partition", partition, corrected])?.ok()?,
        "S\n1000\n"
    );

    for (check, query) in [
        ("user", "? r(P) :- entry(P, User: 'no-such-user');"),
        (
            "link",
            "? r(P) :- link_target(P, T), notin file(normalize_path(P + '/' + T));",
        ),
        (
            "key",
            "a(P, U, S) :- entry(P, User: U, Size: S); b(U, S) :- a(_, U, S); ? r(sum<S>) :- b(_, S);",
        ),
        (
            "key",
            "h(P, L) :- file(P, I), fileblock(I, _, B), block(B, Length: L); ? r(avg<L>) :- h(_, L);",
        ),
        (
            "key",
            "t(P, sum<S>) :- file(P, _, S); h(N) :- t(_, N); ? r(sum<N>) :- h(N);",
        ),
        (
            "expression",
            "keep(P, 1MB / S) :- file(P, _, S); ? r(P) :- file(P), not keep(P, _);",
        ),
    ] {
        queries.refusal(check, query)?;
    }
    Ok(())
}

#[test]
fn a_refused_query_is_shown_corrected() -> Result<()> {
    with_tree(&[], |queries| {
        corrections_give_the_intended_rows(queries, "/")
    })
}

#[test]
fn the_checks_are_the_same_across_partitions() -> Result<()> {
    with_tree(&["--partition", "/d"], |queries| {
        corrections_give_the_intended_rows(queries, "/d")
    })
}

#[test]
fn right_queries_are_not_refused() -> Result<()> {
    with_tree(&[], |queries| {
        let file =
            "? count<*> { entry(P, Kind: file, Size: S, Mode: M, Mtime: T, Atime: A, User: U)";
        for condition in [
            "X := 7, X - 15m < T, X * 1d < T, now() - X > 1d, X - T < 1d",
            "M == 0o644, S < 100MB, now() - T < 1y, T > date('2020-01-01'), P != '/'",
            "U == 'root', U != '54321', glob(P, '*'), format_date(T) > '2020-01-01', A != 0",
        ] {
            assert_eq!(queries.rows(&format!("{file}, {condition} }};"))?, "3");
        }
        for helper in [
            "h(P, S) :- entry(P, Size: S, Kind: file)",
            "h(I, S) :- entry(Ino: I, Size: S, Kind: file)",
            "h(N, S) :- entry(Parent: '/d', Name: N, Size: S)",
            "h('x' + P, K) :- fqpath(P, I), inode(I, file, Size: S), K := S",
            "h(B, L) :- valid(B, _), block(B, Length: L)",
            "h(U, sum<S>) :- entry(User: U, Size: S)",
            "g(P, U, S) :- entry(P, User: U, Size: S); h(P, S) :- g(P, _, S)",
            "h(P, N) :- file(P, I), N := sum<L> { fileblock(I, _, B), block(B, Length: L) }",
            "h(1, 1000); h(2, 1000)",
        ] {
            assert_eq!(
                queries.rows(&format!("{helper}; ? r(sum<X>) :- h(_, X);"))?,
                "2000"
            );
        }
        Ok(())
    })
}

#[test]
fn habits_from_sql_get_hints() -> Result<()> {
    with_tree(&[], |queries| {
        for (query, hint) in [
            ("? r(sum(S)) :- file(_, _, S);", "sum<X>"),
            ("? r(max(S)) :- file(_, _, S);", "max<X>"),
            ("? r(COUNT(*)) :- file(_);", "count<*>"),
            ("? r(P) :- file(P), P like '%.log';", "glob("),
            ("? r(P) :- file(P), P not like '%.log';", "glob("),
            ("? r(P) :- file(P), like(P, '%.log');", "glob("),
            ("? r(P) :- file(P) limit 10;", "--limit"),
            ("? r(P) :- file(P), LIMIT 10;", "--limit"),
            ("? r(P) :- file(P); limit 10", "--limit"),
            (
                "? r(K, count<*>) :- entry(Kind: K) having count<*> > 1;",
                "helper",
            ),
            (
                "? r(P) :- entry(P, Mtime: T), T < '2020-01-01';",
                "date(\"2020-01-01\")",
            ),
            (
                "? r(P) :- entry(P, Mtime: '2020-01-01');",
                "date(\"2020-01-01\")",
            ),
            (
                "? r(P) :- entry(P, Size: S), S > '100MB';",
                "without quotes",
            ),
            ("? r(P) :- entry(P, Uid: 'root');", "user_id(\"root\")"),
            ("? r(percentile<101, S>) :- file(_, _, S);", "from 0 to 100"),
            ("? r(log2(S)) :- file(_, _, S);", "max(Size, 1)"),
            ("allow_error('units'); ? file(P);", "the checks are unit,"),
        ] {
            let ran = queries.run(&[query])?;
            ensure!(
                ran.code == Some(1) && ran.stderr.contains(hint),
                "{query}: {ran}"
            );
        }
        let deep = format!("? X := {}1{};", "[".repeat(70), "]".repeat(70));
        ensure!(queries.error(&deep)?.contains("nested"));
        Ok(())
    })
}

#[test]
fn percentiles_and_logarithms_describe_sizes() -> Result<()> {
    with_tree(&["--partition", "/d"], |queries| {
        let ranks = "? r(median<X>, percentile<0, X>, percentile<99.9, X>, percentile<100, X>) :- X in range(1, 1001);";
        assert_eq!(queries.rows(ranks)?, "500,1,999,1000");
        queries.up.sh("truncate -s 7 x y z")?;
        assert_eq!(
            queries.rows("? r(median<S>, percentile<70, S>) :- file(_, _, S);")?,
            "7,1000"
        );
        let histogram = "? r(floor(log2(max(S, 1))), count<*>) :- file(_, _, S);";
        assert_eq!(queries.rows(histogram)?, "0,1 2,3 9,2");
        Ok(())
    })
}

#[test]
fn a_total_that_overflows_is_an_error() -> Result<()> {
    with_tree(&[], |queries| {
        queries.up.sh("mkdir s; truncate -s 7E s/a s/b s/c")?;
        for query in [
            "? du('/', Bytes: B);",
            "? r(P) :- du(P, Bytes: B), B > 1KB;",
            "? sum<S> { file(_, _, S) };",
        ] {
            ensure!(queries.error(query)?.contains("64-bit"), "{query}");
        }
        assert_eq!(queries.rows("? r(B) :- du('/d', Bytes: B);")?, "2000");
        let exact = format!("{}\t/\n", 2000 + (21_u128 << 60));
        assert_eq!(queries.up.sh("boomfs fs du -sb /")?, exact);
        Ok(())
    })
}

#[test]
fn snapshots_are_selected_by_name() -> Result<()> {
    with_tree(&[], |queries| {
        let script = "boomfs snapshot create /d old; rm d/a; boomfs snapshot create /d new; boomfs snapshot create / new";
        queries.up.sh(script)?;
        let (count, diff) = (
            "? count<*> { file(_) };",
            "? r(C, P) :- snapshot_diff(C, P, _, file);",
        );
        assert_eq!(queries.rows(&format!("at_snapshot('old'); {count}"))?, "3");
        assert_eq!(
            queries.rows(&format!("at_snapshot('/d/.snapshot/new/'); {count}"))?,
            "2"
        );
        for pair in ["'old', 'new'", "'old', present()"] {
            assert_eq!(
                queries.rows(&format!("compare_snapshots({pair}); {diff}"))?,
                "deleted,/d/a"
            );
        }
        for (fact, cause) in [
            ("at_snapshot('new')", "several directories"),
            ("at_snapshot('none')", "no snapshot with the name"),
            (
                "compare_snapshots('old', '/.snapshot/new')",
                "different directories",
            ),
            ("compare_snapshots('new', 'old')", "oldest first"),
        ] {
            ensure!(
                queries.error(&format!("{fact}; {count}"))?.contains(cause),
                "{fact}"
            );
        }
        Ok(())
    })
}

#[test]
fn totals_that_include_the_trash_are_refused() -> Result<()> {
    with_tree(&[], |queries| {
        let total = |body: &str| format!("? r(sum<S>) :- {body};");
        queries.up.boomfs(&["trash", "enable"])?;
        queries.rows(&total("inode(Size: S)"))?;
        queries.up.sh("rm d/a")?;
        for body in ["inode(Size: S)", "S := count<I> { inode(I, file) }"] {
            queries.refusal("trash", &total(body))?;
        }
        for body in [
            "inode(Size: S, Nlink: N), N > 0",
            "inode(I, Size: S), fqpath(_, I)",
            "inode(I, Size: S), notin orphan(I)",
            "entry(Size: S)",
        ] {
            assert_eq!(queries.rows(&total(body))?, "1000");
        }
        ensure!(!queries.up.sh("boomfs fsck 2>&1")?.contains("trash"));
        Ok(())
    })
}

#[test]
fn a_subscription_is_refused_or_ends_instead_of_going_wrong() -> Result<()> {
    with_tree(&[], |queries| {
        let data = queries.up.data.display().to_string();
        let recent = "? r(P) :- entry(P, Mtime: T), T < now() + 1d;";
        ensure!(
            queries
                .run(&["--watch", recent])?
                .stderr
                .contains("add --observer")
        );
        let ratio = "? r(P, 1000 / (S - 5)) :- file(P, _, S);";
        for (option, query) in [
            ("--observer", recent),
            ("--allow=clock", recent),
            ("--observer", ratio),
            ("--stale", ratio),
        ] {
            let mut watch = queries
                .env
                .start(&["query", "--data", &data, "--watch", option, query])?;
            watch.line(MINUTE, |line| line.starts_with("+ /d/a"))?;
            if query == ratio {
                queries.up.sh("truncate -s 5 five; sync five")?;
                assert_eq!(watch.wait(MINUTE)?.code(), Some(1));
                queries.up.sh("rm five")?;
            } else {
                watch.stop(MINUTE)?;
            }
        }
        Ok(())
    })
}

#[test]
fn a_view_that_would_be_wrong_is_refused_or_reported() -> Result<()> {
    with_tree(&[], |queries| {
        let create = |text: &str| {
            std::fs::write(queries.env.path("v.olg"), text)?;
            queries
                .up
                .sh("boomfs view create v ../v.olg --replace 2>&1 || echo refused")
        };
        let refused = create("? v(P) :- entry(P, Mtime: T), T < now() - 6M;")?;
        ensure!(
            refused.contains("now() - 180d") && refused.contains("refused"),
            "{refused}"
        );
        let is_reported = |expected: bool| {
            eventually(MINUTE, "the status", || {
                let status = queries.up.sh("boomfs status || true")?;
                ensure!(status.contains("failed view(s) v") == expected, "{status}");
                Ok(())
            })
        };
        let ratios = "h(P, 1000 / S) :- file(P, _, S); ? v(P, N) :- h(P, N);";
        create(ratios)?;
        is_reported(true)?;
        queries.refusal("expression", "? v(P, N);")?;
        create(&format!("allow_error(\"expression\"); {ratios}"))?;
        is_reported(false)?;
        assert_eq!(queries.rows("? v(P, N);")?, "/d/a,1 /d/b,1");
        // The text was right when it was stored.
        queries.up.sh("boomfs account add temporary --uid 4321")?;
        create("? v(P) :- entry(P, User: \"temporary\");")?;
        is_reported(false)?;
        queries.up.sh("boomfs account remove temporary")?;
        is_reported(true)
    })
}

#[test]
fn a_result_without_the_changes_of_a_frozen_mount_is_refused() -> Result<()> {
    with_tree(&[], |queries| {
        let env = queries.env;
        env.mountpoint("other")?;
        let mut mount = env.start(&["mount", "other", "--data", "data"])?;
        mount.ready(MINUTE)?;
        // The mount may have returned its delegation before it is frozen.
        let refusal = eventually(MINUTE, "a refusal", || {
            env.script("touch $(mktemp -d other/XXXXXX)/file")?.ok()?;
            mount.signal(rustix::process::Signal::STOP)?;
            let refusal = queries.error("? r(P) :- entry(P);");
            mount.signal(rustix::process::Signal::CONT)?;
            refusal
        })?;
        ensure!(refusal.contains("--allow flush,"), "{refusal}");
        mount.stop(MINUTE)
    })
}
