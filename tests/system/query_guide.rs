//! Runs the queries of docs/using/QUERIES.md, and compares their results with `find`, `du` and the catalog.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Up, eventually};
use serde_json::Value;

const GUIDE: &str = include_str!("../../docs/using/QUERIES.md");

const TREE: &str = r#"
    mkdir -p data/logs/a/b/c/d/e database home/ann home/bob full roomy
    "$BOOMFS" quota --data "$DATA" /full --max-bytes 100M
    "$BOOMFS" quota --data "$DATA" /roomy --max-bytes 100M
    for i in 1 2 3 4 5 6; do
        head -c ${i}001 /dev/zero > home/ann/$i.txt
        head -c ${i}502 /dev/zero > data/logs/$i.log
        touch -d "202$i-02-03" home/ann/$i.txt
        touch -d "201$i-02-03" data/logs/$i.log
    done
    head -c 3000000 /dev/zero > data/dump.tar
    head -c 1900000 /dev/zero > full/new.tar
    "$BOOMFS" quota --data "$DATA" /full --max-bytes 2000000
    touch -d 2023-12-31 data/dump.tar
    echo outside > database/x.log
    echo tool > home/bob/tool.sh
    ln home/bob/tool.sh home/bob/same.sh
    ln home/bob/tool.sh home/a.sh
    ln -s dump.tar data/latest
    ln -s ../home/bob/tool.sh data/tool
    ln -s ../home/bob/absent data/broken
    ln -s loop data/loop
    "$BOOMFS" trash enable --data "$DATA"
    head -c 7000 /dev/zero | tee data/deleted.log > home/ann/deleted.txt
    sync data/deleted.log home/ann/deleted.txt database/x.log
    rm data/deleted.log home/ann/deleted.txt
    "$BOOMFS" fs --data "$DATA" clone /database/x.log /database/clone.log
    setfacl -m u:daemon:rw,u:bin:r data/logs/1.log
    setfacl -m u:daemon:rw,m::r data/logs/2.log
    chown -R daemon home/ann
    chown -R 1002 home/bob
    chmod 4755 home/bob/tool.sh
    chmod 666 database/x.log
    find . -type f -exec sync {} +
"#;

/// `boomfs` prints CSV without a header. `bytes` leaves directories out, since versions of `du` differ about them.
const FUNCTIONS: &str = r#"
    boomfs() { "$BOOMFS" "$@" --data "$DATA" --format csv | tail -n +2; }
    files() { find . -type f "$@"; }
    inodes() { files "$@" -printf '%i %u %s\n' | sort -u; }
    bytes() { find "$1" ! -type d -print0 | du -bc --files0-from=- | tail -n 1 | cut -f 1; }
    descending() { sort -t, -k1,1nr -k2; }
    host=$(uname -n)
"#;

/// For each question, a filter for its output and a command that prints the same without a query.
const ORACLES: [(&str, &str); 23] = [
    ("cat", r"files -printf '%s,/%P\n' | descending | head"),
    ("cat", r"files -printf '%Ts000000000,/%P\n' | sort | head"),
    ("cat", r"files -mtime -1 -printf '/%P\n' | sort"),
    (
        "cat",
        r"files -size +1048576c ! -newermt 2024-01-01 -printf '/%P,%TF\n'",
    ),
    (
        "cat",
        "inodes | awk -v OFS=, '{n[$2]++; s[$2] += $3} END {for (u in n) print u, n[u], s[u]}' | sort",
    ),
    (
        "cat",
        "inodes -size -4096c | awk -v OFS=, '{n[$2]++} END {for (u in n) print u, n[u]}' | sort -t, -k2nr",
    ),
    (
        "cat",
        "echo $(du -s --inodes data | cut -f 1),$(bytes data)",
    ),
    (
        "cat",
        "for d in *; do echo $(bytes $d),$d; done | descending",
    ),
    (
        "cat",
        r"for d in $(find . -type d -printf '/%P\n'); do echo $(ls -A .$d | wc -l),$d; done | descending | head",
    ),
    (
        "cat",
        r"files -printf '%i %s.%f\n' | sort -uk1,1 | cut -d' ' -f2 | awk -F. -v OFS=, '{s[$NF] += $1} END {for (e in s) print s[e], e}' | descending",
    ),
    (
        "cat",
        r"find data -type f -name '*.log' -printf '/%p\n' | sort",
    ),
    ("cat", r"files -perm /6002 -printf '/%P,%04m\n' | sort"),
    ("cat", r"files -links +1 -printf '%i,/%P\n' | sort"),
    ("cat", r"find . -mindepth 6 -type d -printf '/%P,%d\n'"),
    ("cat", "echo /full,$(($(bytes full) / 20000))"),
    (
        "grep ^/data/dump.tar | cut -d: -f1",
        "echo /data/dump.tar,$host",
    ),
    ("cut -d, -f1", "seq 0 1048576 3000000 | sed p"),
    // The trash has 14,000 bytes, and the clone shares its 8.
    (
        "cut -d, -f2",
        "inodes | awk '{s += $3} END {s += 14000 - 8; print s; print s}'",
    ),
    ("cat", r#"files -printf "$host,/%P\n" | sort"#),
    ("cat", r"files -printf '/%P,2,3\n' | sort"),
    (
        "cat",
        r"find . -type l ! -exec test -e {} \; -printf '/%P,%l\n' | sort",
    ),
    (
        "cat",
        "(cd home; inodes) | awk -v OFS=, '{s[$2] += $3} END {for (u in s) print u, s[u]}' | sort",
    ),
    (
        "cat",
        r"getfacl -Rse . | awk -F: '/^# file/ {p = substr($2, 2)} /^user:[^:].*effective:.w/ {print p, $2}' OFS=, | sed s,^,/,",
    ),
];

#[test]
fn example_queries_agree_with_find_and_du() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(
        &env,
        &[
            "--datanodes",
            "2",
            "--replication",
            "3",
            "--block-size",
            "1M",
            "--partition",
            "/home",
        ],
    )?;
    let (data, mount) = (up.data.display(), up.mount.display());
    let run = |script: &str| {
        env.script(&format!(
            "export LC_ALL=C TZ=UTC DATA='{data}'; umask 022; cd '{mount}'{FUNCTIONS}{script}"
        ))
    };
    run(TREE)?.ok()?;
    let mut written = std::fs::File::options()
        .write(true)
        .open(up.mount.join("data/dump.tar"))?;
    let modified = written.metadata()?.modified()?;
    std::io::Write::write_all(&mut written, b"x")?;
    written.sync_all()?;
    written.set_modified(modified)?;
    let (_, questions) = GUIDE.split_once("## Examples").context("no questions")?;
    let commands: Vec<&str> = questions
        .split("```")
        .filter_map(|block| block.strip_prefix("sh\n"))
        .collect();
    assert_eq!(commands.len(), ORACLES.len());
    for (command, (filter, oracle)) in commands.into_iter().zip(ORACLES) {
        let expected = run(oracle)?.ok()?;
        ensure!(!expected.is_empty(), "{oracle} prints nothing");
        // DataNodes report replicas after the write has returned.
        eventually(MINUTE / 3, command, || {
            let ran = run(&format!("{} | {filter}", command.trim_end()))?;
            ensure!(
                ran.stdout == expected && ran.stderr.is_empty(),
                "{ran}\nexpected:\n{expected}"
            );
            Ok(())
        })?;
    }
    drop(written);
    up.stop()
}

#[test]
fn the_guide_matches_the_catalog() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let ask = |query: &str| up.boomfs(&["query", "--json", query]);
    assert_eq!(
        ask("? sys_relation(Name, Kind, Description: ''), Kind != 'event';")?,
        ""
    );
    assert_eq!(
        ask("? sys_relation(R, Stable: true), sys_column(R, _, C, Description: '');")?,
        ""
    );
    let stable = ask(
        "? r(R, Columns: list<[P, C]>) :- sys_relation(R, Stable: true), sys_column(R, P, C);",
    )?;
    ensure!(stable.lines().count() > 30, "{stable}");
    for line in stable.lines() {
        let row: Value = serde_json::from_str(line)?;
        let columns: Vec<&str> = row["Columns"]
            .as_array()
            .unwrap()
            .iter()
            .map(|c| c[1].as_str().unwrap())
            .collect();
        let signature = format!("`{}({})`", row["R"].as_str().unwrap(), columns.join(", "));
        ensure!(GUIDE.contains(&signature), "the guide lacks {signature}");
    }
    for query in [
        "sys_key('dentry', 1, 'Name'), not sys_key('dentry', 2)",
        "sys_rule('detect_under_replicated_block', 'lacks_replicas', 'derive', S, T), glob(S, 'blocks/*:*'), ends_with(T, 'Have < Want;')",
        "sys_depends('detect_replica_without_block', 'unknown_replica', 'block', 'negated'), sys_depends(_, 'du', 'fqpath', Use)",
        "sys_stratum('fqpath', A, true), sys_stratum('file', B, false), A < B",
        "sys_relation('loan', Stable: true, Description: 'Alias of delegation.'), sys_column('realm', 1, 'Of')",
        "governing(Ballot), active_leader(Ballot), session(Badge: Id), session(CertId: Id)",
        "sys_memory('inode', Rows, Bytes), Rows > 0, Bytes > 0",
        "sys_dataflow('lacks_replicas', 'view', Operators, Steps, TimeNs), Operators > 0, Steps > 0, TimeNs > 0",
    ] {
        assert_eq!(ask(query)?.lines().count(), 1, "{query}");
    }
    let examples = GUIDE.lines().filter(|line| line.ends_with(";` |"));
    let answers: Vec<String> = examples
        .filter_map(|line| line.rsplit('`').nth(1))
        .map(ask)
        .collect::<Result<_>>()?;
    assert_eq!(answers.len(), 10);

    let data = up.data.display().to_string();
    let watched = GUIDE
        .lines()
        .filter(|line| line.contains("query --watch") || line.contains("query --changes-only"));
    assert_eq!(watched.clone().count(), 3);
    for line in watched {
        let words: Vec<&str> = line.splitn(4, ' ').collect();
        let mut watch = env.start(&[
            "query",
            words[2],
            words[3].trim_matches('\''),
            "--data",
            &data,
        ])?;
        watch.line(MINUTE, |line| line.starts_with("= "))?;
        env.sh(&up.mount, "mkdir -p data; rm -f data/*; mktemp -p data")?;
        watch.line(MINUTE, |line| line.starts_with("+ "))?;
        watch.stop(MINUTE)?;
    }
    up.stop()
}
