//! `boomfs query`: formats, functions, scripts and the prompt.

use crate::{MINUTE, test_env};
use anyhow::{Result, ensure};
use boomfs_tests::{Numbers, Outcome, Process, TestEnv, Up, eventually};
use std::collections::BTreeSet;
use std::io::Write;

struct Tool<'a> {
    env: &'a TestEnv,
    up: &'a Up<'a>,
}

impl Tool<'_> {
    fn query(&self, args: &[&str]) -> Result<String> {
        self.up.boomfs(&[&["query"], args].concat())
    }

    fn csv(&self, query: &str) -> Result<String> {
        self.query(&["--format", "csv", query])
    }

    /// Runs a shell script in which `q` is `boomfs query`.
    fn shell(&self, script: &str) -> Result<Outcome> {
        let data = self.up.data.display();
        self.env.script(&format!(
            "q() {{ \"$BOOMFS\" query --data '{data}' \"$@\"; }}; {script}"
        ))
    }
}

fn with_tool(test: impl FnOnce(Tool) -> Result<()>) -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    test(Tool { env: &env, up: &up })?;
    up.stop()
}

#[test]
fn output_formats_keep_names_distinct_and_textual() -> Result<()> {
    with_tool(|tool| {
        let names = r#"for n in 'a\376' 'a\377' 'a\\xfe' 'a\357\277\275fe' '=1' "'=1" '\033[2J'; do touch "$(printf "$n")"; done"#;
        tool.env.sh(&tool.up.mount, names)?;
        for (format, frame) in [("json", 0), ("csv", 1), ("table", 4)] {
            let text = tool.query(&["--format", format, "? r(N) :- dentry(_, N);"])?;
            assert_eq!(
                text.lines().collect::<BTreeSet<_>>().len(),
                7 + frame,
                "{text}"
            );
            assert_eq!(text.contains('\x1b'), format == "csv");
        }
        assert_eq!(
            tool.csv(r"? r(P) :- file(P), P == '/a\xfe';")?,
            "P\n/a\u{fffd}fe\n"
        );
        assert_eq!(
            tool.csv(r#"? A := '=1', B := -1, C := 'a,"\n';"#)?,
            "A,B,C\n'=1,-1,\"a,\"\"\n\"\n"
        );

        let mut table = comfy_table::Table::new();
        table
            .load_style(comfy_table::presets::UTF8_FULL_CONDENSED)
            .set_header(["A", "B"]);
        assert_eq!(tool.query(&["? [A, B] in [];"])?, format!("{table}\n"));
        table.add_rows([["9", "日本語"], ["10", ""], ["10", "[1,\"é\"]"]]);
        assert_eq!(
            tool.query(&["? [A, B] in [[10, [1, 'é']], [9, '日本語'], [10, '']];"])?,
            format!("{table}\n")
        );
        let human = tool.query(&["-H", "? Size := 1536, Mtime := 1d, Mode := 420, N := 2048;"])?;
        ensure!(
            human.contains("│ 1.5 KiB ┆ 1970-01-02 00:00:00 ┆ 0644 ┆ 2048 │"),
            "{human}"
        );
        Ok(())
    })
}

#[test]
fn large_results_are_streamed_completely() -> Result<()> {
    with_tool(|tool| {
        let query = "? r(N) :- A in range(0, 110), B in range(0, 1000), N := A * 1000 + B;";
        for format in ["json", "csv", "table"] {
            let text = tool.query(&["--format", format, query])?;
            let number = |line: &str| {
                line.trim_matches(|c: char| !c.is_ascii_digit())
                    .parse()
                    .ok()
            };
            let mut numbers: Vec<u32> = text.lines().filter_map(number).collect();
            numbers.sort_unstable();
            ensure!(numbers.into_iter().eq(0..110_000), "{format}");
        }
        assert_eq!(
            tool.query(&["--format", "csv", "--sort", "-N", "--limit", "2", query])?,
            "N\n109999\n109998\n"
        );
        assert_eq!(
            tool.query(&["--json", "--limit", "3", query])?
                .lines()
                .count(),
            3
        );
        for (args, first) in [
            (format!("'{query}'"), "N\n"),
            ("--watch 'up(N)'".into(), "change,run,Node\n"),
        ] {
            let ran = tool.shell(&format!(
                "{{ q --format csv {args}; echo exit $? >&2; }} | head -n 1"
            ))?;
            assert_eq!(
                (ran.stdout.as_str(), ran.stderr.as_str()),
                (first, "exit 0\n")
            );
        }
        Ok(())
    })
}

#[test]
fn functions_agree_with_the_shell() -> Result<()> {
    with_tool(|tool| {
        let mut numbers = Numbers(1);
        let mut words = |parts: &[&str]| -> Vec<String> {
            let word = |n| (0..=n % 5).map(|_| *numbers.pick(parts).unwrap()).collect();
            (0..60).map(word).collect()
        };
        let texts = words(&["a", "b", "c", "/", "."]);
        let patterns = words(&["a", "b", "/", "*", "*", "?", "[a-b]", "[!a]", "[]c-]"]);
        let agree = |query: String, body: &str| -> Result<()> {
            let expected = tool
                .shell(&format!(
                    "set -f; for t in {}; do {body}; done",
                    texts.join(" ")
                ))?
                .ok()?;
            let found = tool.csv(&format!("? T in {texts:?}, {query};"))?;
            assert_eq!(
                found.lines().skip(1).collect::<BTreeSet<_>>(),
                expected.lines().collect()
            );
            Ok(())
        };
        agree(
            format!("P in {patterns:?}, glob(T, P)"),
            &format!(
                "for p in {}; do case $t in $p) echo $t,$p;; esac; done",
                patterns.join(" ")
            ),
        )?;
        agree(
            "B := basename(T), D := dirname(T)".into(),
            "echo $t,$(basename $t),$(dirname $t)",
        )?;
        for (expression, value) in [
            ("date('2026-01-31') / 1s", "1769817600"),
            (
                "format_time(date('2026-01-31T01:02:03+02:00'))",
                "2026-01-30 23:02:03",
            ),
            ("format_size(1MB - 1)", "1.0 MiB"),
            ("extension('/a.b/.c') + extension('x.tar.gz')", "gz"),
            (r"glob('é\xfe', '??')", "true"),
        ] {
            assert_eq!(
                tool.csv(&format!("? X := {expression};"))?,
                format!("X\n{value}\n")
            );
        }
        let ran = tool.shell(r#"q '? X := date("2026-02-30");'"#)?;
        ensure!(
            ran.code == Some(1) && ran.stderr.contains("is not a date"),
            "{ran}"
        );
        Ok(())
    })
}

#[test]
fn a_script_keeps_its_helpers_and_stops_at_an_error() -> Result<()> {
    with_tool(|tool| {
        let script = "\\format csv\nn(1). // one; two\nn(X + 1) :- n(X), X < 2.\n?-\n n(N).\n\\sort N:desc\n\
                      ? n(N), S := ';';\n? inod(I);\n? n(N);\n";
        std::fs::write(tool.env.path("script.olg"), script)?;
        for command in ["q -f script.olg", "q < script.olg"] {
            let ran = tool.shell(command)?;
            assert_eq!(
                (ran.code, ran.stdout.as_str()),
                (Some(1), "N\n1\n2\nN,S\n2,;\n1,;\n"),
                "{ran}"
            );
            ensure!(
                ran.stderr
                    .ends_with("8 | ? inod(I);\n  |   ^^^^\n  |\n  = hint: did you mean inode?\n"),
                "{ran}"
            );
        }
        Ok(())
    })
}

#[test]
fn the_prompt_works_on_a_terminal() -> Result<()> {
    with_tool(|tool| {
        tool.shell("mkfifo keys; touch screen")?.ok()?;
        let mut keyboard = std::fs::File::options()
            .read(true)
            .write(true)
            .open(tool.env.path("keys"))?;
        let mut command = tool.env.shell(
            r#"exec script -qec 'exec "$BOOMFS" query --data "$DATA"' /dev/null < keys > screen"#,
        );
        command.env("DATA", &tool.up.data).envs([
            ("TERM", "xterm"),
            ("SHELL", "/bin/sh"),
            ("BOOMFS_HISTORY", "history"),
        ]);
        let mut terminal = Process::start("script", &mut command)?;
        let screen = || std::fs::read(tool.env.path("screen"));
        let mut seen = 0;
        // The keys, the output that they cause, and what must follow before more is typed.
        for (keys, output, then) in [
            ("", "for help", "boomfs> "),
            ("\\d dirsta\t\r", "Subdirs", "boomfs> "),
            ("? nonsense(X);\r", "^^^^^^^^", "boomfs> "),
            ("root(M) :-\rinod\t1, Mo\tM);\r", "Helper added", "boomfs> "),
            ("? root(M);\r", "│ 493 │", "boomfs> "),
            ("\\why\r", "└─ inode(", "boomfs> "),
            ("\\watch\r", "+ 493", ""),
            ("\x03", "Cancelled", "boomfs> "),
            ("\\timing\r", "is on", "boomfs> "),
            ("\x1b[A\x1b[A\x1b[A\x1b[A\r", "1 row\r\nTime: ", "boomfs> "),
        ] {
            keyboard.write_all(keys.as_bytes())?;
            seen = eventually(MINUTE, output, || {
                let all = screen()?;
                let new = String::from_utf8_lossy(&all[seen..]);
                ensure!(
                    new.split_once(output)
                        .is_some_and(|(_, rest)| rest.contains(then)),
                    "{new:?}"
                );
                Ok(all.len())
            })?;
        }
        keyboard.write_all(b"\\q\r")?;
        ensure!(terminal.wait(MINUTE)?.success());
        ensure!(std::fs::read_to_string(tool.env.path("history"))?.contains("inode(1, Mode: M);"));
        Ok(())
    })
}

#[test]
fn print0_prints_the_bytes_of_paths() -> Result<()> {
    with_tool(|tool| {
        let names = r#"for n in 'a b' 'line\nbreak' '\377"' '\357\277\275ff' '=1' 'back\\slash'; do touch -- "$(printf "$n")"; done"#;
        tool.env.sh(&tool.up.mount, names)?;
        let mount = tool.up.mount.display();
        let expected = tool.shell(&format!(
            r"find '{mount}' -type f -printf '/%P\0' | LC_ALL=C sort -z | od -c"
        ))?;
        for head in ["P", "Size, Path: P"] {
            let query = format!("? r({head}) :- entry(P, _, file, Size);");
            let found = tool.shell(&format!("q --print0 '{query}' | LC_ALL=C sort -z | od -c"))?;
            assert_eq!(found.stdout, expected.stdout, "{found}");
        }
        for (query, error) in [
            ("? r(P, N) :- entry(P, N);", "one column"),
            ("? r(S) :- entry(Size: S);", "needs strings"),
            (r#"? S := "a\x00b";"#, "without NUL"),
        ] {
            let ran = tool.shell(&format!("q --print0 '{query}'"))?;
            ensure!(
                ran.code == Some(1) && ran.stdout.is_empty() && ran.stderr.contains(error),
                "{ran}"
            );
        }
        Ok(())
    })
}

#[test]
fn files_that_are_being_written_are_never_missing() -> Result<()> {
    with_tool(|tool| {
        let data = tool.up.data.display().to_string();
        let query = "r(P) :- missing(_, I), fqpath(P, I); r(P) :- file(P), P == '/end'; ? r(P);";
        let mut watch = tool
            .env
            .start(&["query", "--data", &data, "--watch", query])?;
        watch.line(MINUTE, |line| line.starts_with("= "))?;
        // Each change after a quiet period is sent at once.
        let script = "for i in $(seq 20); do echo a >f$i; sync f$i; sleep 0.05; echo b >>f$i; sleep 0.05; done; touch end";
        tool.env.sh(&tool.up.mount, script)?;
        watch.line(MINUTE, |line| line == "+ /end")?;
        assert_eq!(watch.stdout(), ["= P", "+ /end"]);
        watch.stop(MINUTE)?;
        Ok(())
    })
}

#[test]
fn names_paths_and_directories_are_as_on_the_mount() -> Result<()> {
    with_tool(|tool| {
        let script = "mkdir -p d/e; touch -d 2001-01-01 d; touch d/app-17.log d/e/x; chown 1:54321 d/e; mv d/e/x d";
        tool.env.sh(&tool.up.mount, script)?;
        let rows = |query| {
            Ok::<_, anyhow::Error>(
                tool.csv(query)?
                    .split_once('\n')
                    .unwrap_or_default()
                    .1
                    .to_owned(),
            )
        };
        assert_eq!(
            rows(
                "? r(P, user_name(U), group_name(G), N, M / 1s, C / 1s) :- fqpath(P, I), inode(I, Uid: U, Gid: G, Nlink: N, Mtime: M, Ctime: C);"
            )?,
            tool.env.sh(
                &tool.up.mount,
                "find . -printf '/%P,%u,%g,%n,%Ts,%Cs\\n' | LC_ALL=C sort"
            )?
        );
        for (query, expected) in [
            ("? r(F) :- du('/d/', F);", "2"),
            ("? r(max<N>) :- inode(_, K, Nlink: N), K != dir;", "1"),
            ("? r(max<N>) :- inode(_, K, Nlink: N), K != file;", "3"),
            ("? r(P, D) :- P in ['//d/./e/'], du(P, _, D);", "//d/./e/,1"),
            ("? r(count<*>) :- file(P), dirname(P) == '/d/';", "2"),
            (
                "? r(regex_extract(P, '-([0-9]+)')) :- file(P), regex_match(P, '(?i)LOG$');",
                "17",
            ),
            ("? r(user_id('root'), 1y / 1d) :- usage(_);", "0,365"),
            ("? count<*> { file('/absent') };", "0"),
            (
                "user_name(1, 2); fn regex_match(A) = A; ? r(regex_match(B)) :- user_name(_, B);",
                "2",
            ),
        ] {
            assert_eq!(rows(query)?.trim_end(), expected, "{query}");
        }
        for (query, cause) in [
            ("? file(P), regex_match(P, '(');", "unclosed group"),
            ("? inode(Uid: user_id('nobody at all'));", "sys_user"),
        ] {
            let error = format!(
                "{:#}",
                rows(query)
                    .err()
                    .ok_or_else(|| anyhow::anyhow!("{query} ran"))?
            );
            ensure!(error.contains(cause), "{error}");
        }
        Ok(())
    })
}
