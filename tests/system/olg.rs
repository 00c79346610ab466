//! `boomfs olg`: the tutorial, the prompt, and the shipped Paxos rules.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_client::{At, Caller, Client, Config, Ino};
use boomfs_drill::cluster::{Cluster, Plan};
use boomfs_tests::TestEnv;
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

const TUTORIAL: &str = include_str!("../../docs/overlog/ORDERING_BUGS.md");
const BOOMFS: &str = env!("CARGO_BIN_EXE_boomfs");

/// An environment with a copy of the examples and the rules that they include.
fn with_examples() -> Result<TestEnv> {
    let env = test_env()?;
    let files = "examples namenode/rules namenode/tests/suite/paxos_invariants.olg";
    let script = format!(
        "tar -C '{}' -c {files} | tar -x",
        env!("CARGO_MANIFEST_DIR")
    );
    env.script(&script)?.ok()?;
    Ok(env)
}

#[test]
fn tutorial_output_matches_its_commands() -> Result<()> {
    let env = with_examples()?;
    let blocks = TUTORIAL.split("```console\n").skip(1);
    let transcript: String = blocks
        .filter_map(|block| block.split("```").next())
        .collect();
    let transcript = format!("\n{transcript}");
    let steps: Vec<&str> = transcript.split("\n$ boomfs ").skip(1).collect();
    ensure!(steps.len() >= 6, "{steps:?}");
    for step in steps {
        let (command, shown) = step.split_once('\n').unwrap_or((step, ""));
        let ran = env.script(&format!("'{BOOMFS}' {command}"))?;
        ensure!(
            ran.stdout.trim_end() == shown.trim_end(),
            "{command}: {ran}"
        );
        ensure!(
            ran.code == Some(shown.starts_with("counterexample").into()),
            "{command}: {ran}"
        );
    }
    for block in TUTORIAL.split("```overlog\n").skip(1) {
        let excerpt = block.split("```").next().unwrap_or_default();
        let all = env.script("cat examples/cart/*.olg")?.ok()?;
        ensure!(excerpt.lines().all(|line| all.contains(line)), "{excerpt}");
    }
    let page = std::fs::read_to_string(env.path("cart.html"))?;
    ensure!(
        page.contains("<svg") && page.contains("by wanted_1"),
        "{page}"
    );
    Ok(())
}

#[test]
fn check_prints_the_operators_that_run_reports() -> Result<()> {
    let env = test_env()?;
    let rules = "table link(A: int, B: int); link(1, 2); link(2, 3); view path(A: int, B: int) kept;
        path(A, B) :- link(A, B); path(A, C) :- path(A, B), link(B, C);
? r(Name, N) :- sys_dataflow(Name, Kind, N, Steps, TimeNs, Rows), Kind == 'view', Steps > 0, TimeNs > 0, Rows > 3;";
    std::fs::write(env.path("p.olg"), rules)?;
    let boomfs = |args: &str| env.script(&format!("'{BOOMFS}' {args} p.olg"));
    let text = boomfs("check --dataflow")?.ok()?;
    assert_eq!(boomfs("olg check --dataflow=text")?.ok()?, text);
    let header = text.lines().find_map(|l| l.strip_prefix("view path: "));
    let operators = header.and_then(|l| l.strip_suffix(" operators"));
    let operators = operators.with_context(|| text.clone())?;
    assert_eq!(
        boomfs("olg run")?.ok()?.trim_end(),
        format!("r(\"path\", {operators});")
    );
    let dot = boomfs("check --dataflow=dot")?.ok()?;
    ensure!(dot.starts_with("digraph "), "{dot}");
    // Input, Effects and Tables are the others.
    assert_eq!((dot.matches(" [label=").count() - 3).to_string(), operators);
    for name in ["Import link", "Iterative", "Join", "Distinct"] {
        ensure!(text.contains(name) && dot.contains(name), "{name}: {text}");
    }
    for refused in ["check --dataflow=svg", "check --dataflow --order"] {
        assert_eq!(boomfs(refused)?.code, Some(2), "{refused}");
    }
    Ok(())
}

#[test]
fn the_namenodes_dataflow_fits_on_a_page() -> Result<()> {
    let (env, rules) = (
        test_env()?,
        concat!(env!("CARGO_MANIFEST_DIR"), "/namenode/rules/namenode.olg"),
    );
    let text = env.boomfs(&["check", "--dataflow", rules])?.ok()?;
    ensure!(text.lines().count() < 24, "{text}");
    for name in [
        "accept",
        "decided",
        "read_request",
        "Tables <-",
        "Kept views",
    ] {
        ensure!(text.contains(name), "{name}: {text}");
    }
    let operators = text.lines().filter(|line| line.starts_with("  ")).count();
    let total = format!("1 dataflow, {operators} operators");
    ensure!(text.contains(&total), "{text}");
    ensure!(text.contains(&format!("{operators} Tables <-")), "{text}");
    let all = env.boomfs(&["check", "--dataflow", "--all", rules])?.ok()?;
    ensure!(all.contains("view vote_count"), "{all}");
    Ok(())
}

#[test]
fn the_prompt_reads_a_pipe_and_reports_errors() -> Result<()> {
    let env = test_env()?;
    let entries = "table t(A: int);\nevent e(A: int);\nt(A) :-\n  e(A);\ne(1);\n> f(2)\n\\dump t\n? s(sum<A>) :- t(A)\n";
    std::fs::write(env.path("entries"), entries)?;
    let ran = env.script(&format!("'{BOOMFS}' olg repl < entries"))?;
    ensure!(
        ran.stdout == "t(1);\ns(1);\n" && ran.code == Some(1),
        "{ran}"
    );
    ensure!(ran.stderr.contains("unknown relation f"), "{ran}");
    Ok(())
}

/// Searches the Paxos rules in the environment with one fault and one competing election.
fn search_paxos(env: &TestEnv, options: &str) -> Result<Value> {
    let bounds = "--nodes a,b,c --inputs 1 --faults 1 --json";
    let ran = env.script(&format!(
        "'{BOOMFS}' olg ldfi examples/paxos/core.olg {options} {bounds}"
    ))?;
    serde_json::from_str(&ran.stdout).with_context(|| ran.to_string())
}

const PAXOS_SAFETY: &str = "namenode/tests/suite/paxos_invariants.olg examples/paxos/safety.olg \
    --eot 16 --eff 10 --delays 1 --restarts 1 --partitions 1";

#[test]
fn the_paxos_rules_tolerate_any_one_fault() -> Result<()> {
    let env = with_examples()?;
    let report = search_paxos(&env, &format!("{PAXOS_SAFETY} --search exhaustive"))?;
    ensure!(report["verdict"] == "exhausted", "{report}");
    let report = search_paxos(&env, &format!("{PAXOS_SAFETY} --max-executions 1000"))?;
    ensure!(report["stopped"] == "executions", "{report}");
    Ok(())
}

#[test]
fn lineage_search_finds_a_paxos_bug_that_needs_an_election_and_a_fault() -> Result<()> {
    let env = with_examples()?;
    let rules = env.path("namenode/rules/paxos/candidate.olg");
    let (from, to) = ("[Slot, Vote] in Votes;", "[Slot, Vote] in Votes, Slot < 0;");
    std::fs::write(&rules, std::fs::read_to_string(&rules)?.replace(from, to))?;
    for (option, used) in [("--search lineage", "lineage"), ("", "mixed")] {
        let report = search_paxos(
            &env,
            &format!("{PAXOS_SAFETY} --max-executions 2000 {option}"),
        )?;
        let count = |key: &str| report["counterexample"][key].as_array().map(Vec::len);
        ensure!(
            count("inputs") == Some(1) && count("faults") > Some(0),
            "{report}"
        );
        ensure!(report["search"] == used, "{report}");
    }
    Ok(())
}

/// Whether a write that the leader acknowledges while it is cut off is lost when the others elect a new leader. The
/// partition is made by running only one side at a time.
fn loses_a_write(env: &TestEnv, plan: &Plan) -> Result<bool> {
    std::fs::create_dir(&plan.folder)?;
    let mut cluster = Cluster::start(plan)?;
    let all = cluster.addrs().join(",");
    // New members vote only after a window of slots.
    boomfs_drill::eventually(MINUTE, "three voting members", || {
        let voters = "? r(From) :- membership(From, Members), size(Members) == 3, clock(Slot), Slot >= From;";
        let rows = cluster.boomfs(&["query", "--namenodes", &all, "--json", voters])?;
        ensure!(rows.contains("From"), "{rows}");
        Ok(())
    })?;
    let runtime = tokio::runtime::Runtime::new()?;
    // The session is opened first, because a leader without a majority steps down after two seconds.
    let config = Config::new(cluster.addrs(), "test");
    let client = runtime.block_on(Client::connect(cluster.io()?, config))?;
    let leader = runtime.block_on(cluster.wait_leader())?;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    others
        .iter()
        .try_for_each(|at| cluster.kill_namenode(*at))?;
    let place = At {
        base: Ino::ROOT,
        path: vec![b"acknowledged".to_vec()],
    };
    let made = runtime.block_on(async {
        let caller = Caller::default();
        tokio::time::timeout(Duration::from_secs(4), client.mkdir(&caller, &place, 0o755)).await
    });
    // The client must not repeat the command for the next leader.
    drop(runtime);
    if !matches!(made, Ok(Ok(_))) {
        return Ok(false);
    }
    cluster.kill_namenode(leader)?;
    others
        .iter()
        .try_for_each(|at| cluster.start_namenode(*at))?;
    let listing = env.boomfs(&["fs", "--namenodes", &all, "ls", "/"])?.ok()?;
    Ok(!listing.contains("acknowledged"))
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn the_counterexample_of_a_mutant_reproduces_on_processes() -> Result<()> {
    let (from, to) = (
        "2 * Votes > size(Members);",
        "2 * Votes > size(Members) - 2;",
    );
    let env = with_examples()?;
    let rules = env.path("namenode/rules/paxos/leader.olg");
    std::fs::write(&rules, std::fs::read_to_string(&rules)?.replace(from, to))?;
    let report = search_paxos(
        &env,
        "examples/paxos/agreement.olg --eot 16 --eff 16 --losses 0 --partitions 1 --search exhaustive",
    )?;
    let found = &report["counterexample"];
    let first = |key: &str| found[key][0].as_str().unwrap_or_default().to_owned();
    ensure!(
        found["violation"].to_string().contains("two values"),
        "{report}"
    );
    ensure!(
        first("faults").starts_with("isolate a ") && first("inputs").contains("start_election"),
        "{report}"
    );

    let mutant = env.path("mutant");
    std::fs::write(
        &mutant,
        format!("#!/bin/sh\nBOOMFS_MUTANT_RULE='{from}=>{to}' exec '{BOOMFS}' \"$@\"\n"),
    )?;
    std::fs::set_permissions(&mutant, std::fs::Permissions::from_mode(0o755))?;
    ensure!(
        loses_a_write(
            &env,
            &Plan {
                binary: mutant,
                ..env.plan(3, 0)
            }
        )?,
        "the mutant kept the write"
    );
    drop(env);
    let env = crate::test_env()?;
    ensure!(
        !loses_a_write(&env, &env.plan(3, 0))?,
        "the shipped rules lost a write"
    );
    Ok(())
}

#[test]
fn the_lineage_drill_reads_each_write_from_one_survivor() -> Result<()> {
    let env = test_env()?;
    let args = [
        "drill",
        "lineage",
        "--rounds",
        "2",
        "--clients",
        "1",
        "--data",
        "drill",
        "--json",
        "-",
        "--html",
        "drill.html",
    ];
    let report: Value = serde_json::from_str(&env.boomfs(&args)?.ok()?)?;
    let what = |at: usize| report["faults"][at]["what"].as_str().unwrap_or_default();
    ensure!(
        what(0).contains("voted for slot") && what(1).contains("held block"),
        "{report}"
    );
    ensure!(
        report["leaders"]
            .as_array()
            .is_some_and(|terms| terms.len() >= 2),
        "{report}"
    );
    ensure!(std::fs::read_to_string(env.path("drill.html"))?.contains("class=\"leader\""));
    Ok(())
}

#[test]
fn csv_facts_give_csv_results_and_doubtful_rows_an_error() -> Result<()> {
    let env = test_env()?;
    std::fs::write(
        env.path("p.olg"),
        "table t(Name: string, N: int);\n? r(Name, Twice: 2 * N) :- t(Name, N);\n",
    )?;
    std::fs::write(env.path("t.csv"), "Name;N\n=a,b;1\nTotal;1\n")?;
    let command = "$BOOMFS olg run p.olg --facts t=t.csv --format csv --workers 2";
    let ran = env.script(command)?;
    ensure!(
        ran.code != Some(0) && ran.stderr.contains("t.csv, row 3: it looks like a total"),
        "{ran}"
    );
    std::fs::write(env.path("t.csv"), "Name;N\nTotal;1\n=a,b;5.2E+05\n")?;
    assert_eq!(
        env.script(command)?.ok()?,
        "Name,Twice\n\"'=a,b\",1040000\nTotal,2\n"
    );
    Ok(())
}
