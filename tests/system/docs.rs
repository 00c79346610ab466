//! Runs the examples in the README and the manual.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Up, eventually};
use std::time::Duration;

const README: &str = include_str!("../../README.md");
const OPERATIONS: &str = include_str!("../../docs/operating/OPERATIONS.md");
const PAXOS: &str = include_str!("../../docs/internals/PAXOS.md");
const SECURITY: &str = include_str!("../../docs/operating/SECURITY.md");
const TOUR: &str = include_str!("../../namenode/rules/README.md");
const TUTORIAL: &str = include_str!("../../docs/using/TUTORIAL.md");

/// The lines of the blocks of shell commands under a heading.
fn commands<'a>(page: &'a str, heading: &str) -> Vec<&'a str> {
    let under = page
        .lines()
        .skip_while(|line| *line != heading)
        .skip(1)
        .take_while(|line| !line.starts_with("## "));
    let mut shell = false;
    let inside = under.filter(|line| {
        let fence = line.starts_with("```");
        shell = if fence { *line == "```sh" } else { shell };
        shell && !fence
    });
    inside.collect()
}

fn all_commands(page: &str) -> Vec<&str> {
    let headings = page.lines().filter(|line| line.starts_with("## "));
    headings
        .flat_map(|heading| commands(page, heading))
        .collect()
}

/// The query of a line `boomfs query '..'`, and whether it is watched.
fn query(line: &str) -> Option<(&str, bool)> {
    let words = line.strip_prefix("boomfs query ")?;
    let query = words.split('\'').nth(1)?;
    Some((query, words.starts_with("--watch ")))
}

#[test]
fn documented_queries_return_results() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &[])?;
    let script = "mkdir -p doc/a; head -c 2000000 /dev/zero > doc/a/large; printf x > doc/small; \
        sync doc/a/large doc/small";
    env.sh(&up.mount, script)?;
    let data = up.data.display().to_string();
    let mut answers = Vec::new();
    for line in README
        .lines()
        .chain(OPERATIONS.lines())
        .chain(PAXOS.lines())
        .chain(SECURITY.lines())
    {
        let Some((query, watched)) = query(line) else {
            continue;
        };
        if watched {
            let mut watch = env.start(&["query", "--watch", query, "--json", "--data", &data])?;
            let soon = Duration::from_secs(60);
            watch.line(soon, |line| line.contains(r#""change":"added""#))?;
            watch.stop(soon)?;
        } else {
            let answer = up.boomfs(&["query", query])?;
            ensure!(
                answer.lines().count() >= 3,
                "{query} has no table: {answer}"
            );
            answers.push((query, answer));
        }
    }
    ensure!(answers.len() >= 6, "{answers:?}");
    let of = |name: &str| {
        let found = answers.iter().find(|(query, _)| query.contains(name));
        found
            .map(|(_, answer)| answer.as_str())
            .context(name.to_owned())
    };
    ensure!(of("? large(")?.contains("/doc/a/large"));
    ensure!(!of("? large(")?.contains("small"));
    ensure!(of("per_directory(")?.contains("count<N>"));
    ensure!(of("per_node(")?.lines().count() >= 6);
    up.stop()
}

#[test]
fn queries_in_the_tour_of_the_rules_have_rows() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    env.mountpoint("mnt")?;
    let mut up = env.start(&["up", "--trace", "--mount", "mnt"])?;
    up.ready(MINUTE)?;
    let lines = all_commands(TOUR);
    ensure!(lines.len() >= 10, "{lines:?}");
    for line in lines {
        let run = |more| {
            env.script(&format!(
                "boomfs() {{ \"$BOOMFS\" \"$@\"; }}; {line} {more}"
            ))?
            .ok()
        };
        match query(line) {
            None => _ = run("").context(line)?,
            Some(_) => eventually(MINUTE, line, || {
                ensure!(!run("--json")?.is_empty(), "no rows");
                Ok(())
            })?,
        }
    }
    up.stop(MINUTE)
}

#[test]
fn the_tutorial_survives_its_failover() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    std::fs::write(
        env.path("tutorial"),
        format!("ip link set lo up\n{}", all_commands(TUTORIAL).join("\n")),
    )?;
    // The namespaces contain its ports, its processes and its mount.
    let script = r#"PATH=$(dirname "$BOOMFS"):$PATH exec unshare --net --pid --mount-proc --kill-child bash -e tutorial"#;
    let output = env.script(script)?.ok()?;
    for expected in ["/logs/big ┆ 3388895", "/logs/small ┆ ", "nothing was lost"] {
        ensure!(output.contains(expected), "no {expected} in {output}");
    }
    Ok(())
}
