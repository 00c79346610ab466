//! Overlog queries about a live cluster.

use crate::test_env;
use anyhow::Result;
use boomfs_tests::Up;
use boomfs_wire::text;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

fn rows(text: &str) -> Result<Vec<Value>> {
    Ok(text
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<_, _>>()?)
}

#[test]
fn queries_return_live_metadata() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    env.sh(&up.mount, "mkdir -p a/b; for i in 1 2 3; do head -c ${i}000 /dev/zero > a/b/f$i; done; printf x > a/small; sync a/small a/b/*")?;
    let query = r#"? big(Path, Size) :- file(Path, _, Size), Size >= 2000;"#;
    let big = rows(&up.boomfs(&["query", query, "--json"])?)?;
    assert_eq!(
        big,
        [
            json!({"Path": "/a/b/f2", "Size": 2000}),
            json!({"Path": "/a/b/f3", "Size": 3000})
        ]
    );
    let query = r#"? largest(top<2, [Size, Path]>) :- file(Path, _, Size);"#;
    let largest = rows(&up.boomfs(&["query", query, "--json"])?)?;
    assert_eq!(largest.len(), 1, "{largest:?}");
    let text = largest.iter().map(Value::to_string).collect::<String>();
    assert!(
        text.contains(r#"[2000,"/a/b/f2"],[3000,"/a/b/f3"]"#),
        "{text}"
    );
    let query = r#"? files(Path, count<*>) :- fqpath(Path, Dir), dentry(Dir, _, Ino, _), inode(Ino: Ino, Kind: "file");"#;
    let counts = rows(&up.boomfs(&["query", query, "--json"])?)?;
    let counts: Vec<String> = counts.iter().map(Value::to_string).collect();
    assert_eq!(counts.len(), 2, "{counts:?}");
    assert!(
        counts
            .iter()
            .any(|row| row.contains(r#""Path":"/a/b""#) && row.contains('3')),
        "{counts:?}"
    );
    // The default format is a table.
    let table = up.boomfs(&[
        "query",
        r#"? s(Name, Size) :- file(Name, _, Size), Size == 1;"#,
    ])?;
    assert!(
        table.contains("Name") && table.contains("/a/small"),
        "{table}"
    );
    up.stop()
}

#[test]
fn a_watched_query_shows_a_change() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let data = up.data.display().to_string();
    let query = r#"? name(Name) :- dentry(1, Name, _, _);"#;
    let mut watch = env.start(&["query", query, "--watch", "--json", "--data", &data])?;
    let soon = Duration::from_secs(60);
    watch.line(soon, |line| line.contains(r#""change":"start""#))?;
    std::fs::create_dir(up.mount.join("came"))?;
    watch.line(soon, |line| {
        line.contains(r#""change":"added""#) && line.contains(r#""Name":"came""#)
    })?;
    std::fs::remove_dir(up.mount.join("came"))?;
    watch.line(soon, |line| {
        line.contains(r#""change":"removed""#) && line.contains(r#""Name":"came""#)
    })?;
    watch.stop(soon)?;
    up.stop()
}

#[test]
fn a_query_with_errors_is_refused() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let data = up.data.display().to_string();
    let ran = env.boomfs(&["query", "? nonsense(X);", "--data", &data])?;
    assert_eq!(ran.code, Some(1), "{ran}");
    assert!(ran.stderr.contains("nonsense"), "{ran}");
    up.stop()
}

/// T10.
#[test]
fn query_over_its_budget_is_aborted() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(
        &env,
        &[
            "--datanodes",
            "1",
            "--query-steps",
            "5000000",
            "--query-memory",
            "4MiB",
        ],
    )?;
    env.sh(&up.mount, "mkdir d; cd d; touch $(seq 700)")?;
    let data = up.data.display().to_string();
    let ends = |query: &[&str], why: &str| -> Result<()> {
        let ran = env.boomfs(&[&["query"], query, &["--data", &data]].concat())?;
        assert_eq!(ran.code, Some(1), "{ran}");
        assert!(ran.stderr.contains(why), "{ran}");
        Ok(())
    };
    let triples = "dentry(_, A, _, _), dentry(_, B, _, _), dentry(_, C, _, _)";
    let filtered = format!("? r(A, B, C) :- {triples}, size(A + B + C) > 100;");
    let listed = format!("? r(list<[A, B, C]>) :- {triples};");
    for (query, flag) in [(filtered, "--query-steps"), (listed, "--query-memory")] {
        ends(&[&query], flag)?;
        ends(&["--watch", &query], flag)?;
    }
    assert_eq!(
        up.boomfs(&["query", "? file(P, _, _);", "--json"])?
            .lines()
            .count(),
        700
    );
    up.stop()
}

#[test]
fn names_that_are_not_utf8_stay_distinct() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let names: [&[u8]; 4] = [b"\"\\\n", b"\xef\xbf\xbdff", b"\xfe", b"\xff"];
    for name in names {
        std::fs::write(up.mount.join(OsStr::from_bytes(name)), "")?;
    }
    for name in names {
        let query = format!(
            "? r(N) :- dentry(1, N, _, _), N == {};",
            text::literal(name)
        );
        let found = rows(&up.boomfs(&["query", &query, "--json"])?)?;
        assert_eq!(found, [json!({"N": text::escape(name)})]);
    }
    up.stop()
}
