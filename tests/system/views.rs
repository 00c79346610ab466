//! Materialized views, against fresh queries on the NameNodes.

use crate::query_tree::{PARTITIONS, TREE, watched};
use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_drill::cluster::Cluster;
use boomfs_tests::{Mounts, Port, Process, TestEnv, Up, eventually};
use serde_json::Value;
use std::collections::BTreeSet;

const SHIPPED: [&str; 5] = [
    "cold_data",
    "files_at_risk",
    "small_files",
    "usage_per_directory",
    "usage_per_user",
];

/// Runs commands against one cluster.
struct Commands<'a> {
    env: &'a TestEnv,
    cluster: [String; 2],
}

impl<'a> Commands<'a> {
    fn of(env: &'a TestEnv, up: &Up) -> Commands<'a> {
        Commands {
            env,
            cluster: ["--data".to_owned(), up.data.display().to_string()],
        }
    }

    fn words<'w>(&'w self, args: &[&'w str]) -> Vec<&'w str> {
        [args, &self.cluster.each_ref().map(String::as_str)].concat()
    }

    fn run(&self, args: &[&str]) -> Result<String> {
        self.env.boomfs(&self.words(args))?.ok()
    }

    fn refuses(&self, args: &[&str], expected: &str) -> Result<()> {
        let outcome = self.env.boomfs(&self.words(args))?;
        ensure!(
            outcome.stderr.contains(expected) && outcome.stdout.is_empty(),
            "{args:?}: {outcome}"
        );
        ensure!(outcome.ok().is_err(), "{args:?} succeeded");
        Ok(())
    }

    /// Writes a program, and returns the command that creates its view.
    fn create<'w>(&self, name: &'w str, text: &str) -> Result<[&'w str; 4]> {
        std::fs::write(self.env.path("view.olg"), text)?;
        Ok(["view", "create", name, "view.olg"])
    }

    fn observer(&self, more: &[&str]) -> Result<Process> {
        let mut process = self
            .env
            .start(&self.words(&[&["observer"], more].concat()))?;
        process.ready(MINUTE)?;
        Ok(process)
    }

    fn watch(&self, query: &str) -> Result<Process> {
        self.env
            .start(&self.words(&["query", "--watch", "--format", "csv", query]))
    }

    fn rows(&self, query: &str) -> Result<BTreeSet<String>> {
        let output = self.run(&["query", "--format", "csv", query])?;
        Ok(output.lines().skip(1).map(str::to_owned).collect())
    }

    fn state(&self, name: &str) -> Result<Value> {
        let listed = self.run(&["view", "list", "--json"])?;
        let views = listed
            .lines()
            .map(serde_json::from_str)
            .collect::<Result<Vec<Value>, _>>()?;
        views
            .into_iter()
            .find(|view| view["name"] == name)
            .with_context(|| listed.clone())
    }

    /// A view must include every change that has returned. Replica reports arrive later.
    fn compare(&self, name: &str) -> Result<()> {
        let program = self.run(&["view", "show", name])?;
        let compare = || {
            let (found, fresh) = (self.rows(&format!("? {name}(_);"))?, self.rows(&program)?);
            ensure!(
                found == fresh && !fresh.is_empty(),
                "{name}: {found:?}, not {fresh:?}"
            );
            Ok(())
        };
        if name == "files_at_risk" {
            eventually(MINUTE, name, compare)
        } else {
            compare()
        }
    }

    fn await_watch(&self, watch: &Process, query: &str) -> Result<()> {
        let fresh = self.rows(query)?;
        eventually(MINUTE, query, || {
            let rows = watched(watch)?;
            ensure!(
                rows == fresh,
                "{rows:?}, not {fresh:?}: {:?}",
                watch.stderr()
            );
            Ok(())
        })
    }
}

#[test]
#[ignore = "runs in `.ci/long system`"]
fn shipped_views_follow_a_partitioned_tree_across_a_restart() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &PARTITIONS)?;
    let commands = Commands::of(&env, &up);
    env.sh(&up.mount, TREE)?;
    commands.refuses(
        &["query", "? small_files(_);"],
        "boomfs view create small_files",
    )?;
    // No test can make a file unused for 30 days, so the limit moves into the future.
    let cold = commands.run(&["view", "show", "cold_data"])?;
    let cold = commands.create("cold_data", &cold.replace("now() - 30d", "now() + 2d"))?;
    for name in SHIPPED {
        let create = match name {
            "cold_data" => &cold[..],
            _ => &["view", "create", name],
        };
        let created = env.boomfs(&commands.words(create))?;
        ensure!(
            created.stdout.contains("row(s)") && created.stderr.is_empty(),
            "{created}"
        );
    }
    commands.run(&["trash", "enable"])?;
    commands.run(&commands.create("deleted", "? r(Path, Size) :- trash_entry(Path, _, Size);")?)?;
    let watch = commands.watch("? usage_per_directory(_);")?;
    for script in [
        "truncate -s 99999 a/f deep/b/new top; rm -r deep/b/x; ln a/x/f a/second",
        "mv a/x a/z; chown 9 deep/b deep/c/f; rm top; mkdir -p a/n/m; echo text >a/n/m/file",
    ] {
        env.sh(&up.mount, script)?;
        SHIPPED
            .iter()
            .chain(&["deleted"])
            .try_for_each(|name| commands.compare(name))?;
        commands.await_watch(&watch, "? du(_);")?;
    }
    drop(watch);
    up.kill()?;
    let up = Up::start(&env, &["--partition", "/later"])?;
    env.sh(&up.mount, "echo more >later/f")?;
    SHIPPED.iter().try_for_each(|name| commands.compare(name))?;
    commands.run(&["partition", "remove", "/a", "--force"])?;
    commands.compare("usage_per_directory")?;
    up.stop()
}

#[test]
fn views_expire_rows_read_each_other_and_fail_alone() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &PARTITIONS[..2])?;
    let commands = Commands::of(&env, &up);
    env.sh(&up.mount, "mkdir d; cd d; seq 600 | xargs touch -d @0")?;
    for (name, text, expected) in [
        ("v", "? r(P) :- file(P), nothing(P);", "view.olg:1:20"),
        ("v", "? r(count<*>) :- file(_);", "write `Name: count<*>`"),
        (
            "v",
            "? r(Age: now() - T) :- inode(Mtime: T);",
            "can only be compared",
        ),
        ("v", "? dentry#insert(P, N);", "an observer does not have"),
        ("inode", "? file(P);", "built-in relation"),
        ("My view", "? file(P);", "cannot name a view"),
    ] {
        commands.refuses(&commands.create(name, text)?, expected)?;
    }
    let recent = "recent(Path) :- file(Path, I), inode(I, Mtime: T), T > now() - 1h;\nrecent(Path) :- fqpath(Path, 1);";
    commands.run(&commands.create("recent", recent)?)?;
    commands.refuses(&commands.create("recent", recent)?, "--replace")?;
    commands.run(&commands.create("total", "? r(Files: count<*>) :- recent(_);")?)?;
    commands.refuses(&["view", "drop", "recent"], "it is read by total")?;

    let pairs = commands.create("pairs", "? r(A, B) :- file(A), file(B);")?;
    commands.refuses(
        &[&pairs[..], &["--memory", "4MiB"]].concat(),
        "memory budget of 4 MiB",
    )?;
    commands.refuses(&["query", "? pairs(A, B);"], "the view pairs has failed")?;
    assert_eq!(
        (
            &commands.state("pairs")?["state"],
            &commands.state("total")?["state"]
        ),
        (&"failed".into(), &"current".into())
    );

    let mut watch = commands.watch("? total(Files);")?;
    watch.line(MINUTE, |line| {
        line.starts_with("added") && line.ends_with(",1")
    })?;
    env.sh(&up.mount, "touch -d '3597 seconds ago' d/1")?;
    watch.line(MINUTE, |line| {
        line.starts_with("removed") && line.ends_with(",2")
    })?;
    commands.await_watch(&watch, "? r(N) :- N := 1;")?;

    // A subscription continues with a replaced view.
    commands.run(
        &[
            &commands.create("recent", "? file(Path);")?[..],
            &["--replace"],
        ]
        .concat(),
    )?;
    commands.await_watch(&watch, "? r(count<*>) :- file(_);")?;

    commands.run(&commands.create(
        "ratio",
        "? r(Ino, Ratio: 10 / Size) :- inode(Ino, file, Size: Size);",
    )?)?;
    commands.refuses(
        &["query", "? ratio(_);"],
        "in the view ratio, an expression failed",
    )?;
    commands.refuses(
        &["query", "--observer", "? r(10 / S) :- file(_, _, S);"],
        "zero",
    )?;
    commands.run(&["view", "drop", "total"])?;
    ensure!(!watch.wait(MINUTE)?.success());
    up.stop()
}

#[test]
fn views_survive_the_death_of_an_observer_and_of_the_leader() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 3, 1)?;
    let commands = Commands {
        env: &env,
        cluster: ["--namenodes".to_owned(), mounts.cluster.addrs().join(",")],
    };
    let views = ["usage_per_directory", "usage_per_user"];
    for name in views {
        commands.run(&["view", "create", name])?;
    }
    assert_eq!(commands.state(views[0])?["state"], "stopped");
    env.sh(mounts.place(0)?, TREE)?;
    let token = commands.run(&["token", "observer"])?;
    let mut first = commands.observer(&["--workers", "2"])?;
    let mut second = commands.observer(&["--workers", "3", "--token", token.trim()])?;
    let watch = commands.watch("? usage_per_directory(_);")?;
    let check = |mounts: &Mounts, round: usize| {
        env.sh(
            mounts.place(round % 2)?,
            &format!("mkdir a/{round}; cp -r deep a/{round}; chown -R {round} deep/c"),
        )?;
        views.iter().try_for_each(|name| commands.compare(name))?;
        commands.await_watch(&watch, "? du(_);")
    };
    check(&mounts, 0)?;
    eventually(MINUTE, "state in both processes", || {
        let busy = commands.rows("? r(Id) :- observer(Id, Bytes: B), B > 1KB;")?;
        ensure!(busy.len() == 2, "{busy:?}");
        Ok(())
    })?;
    mounts.kill_leader()?;
    check(&mounts, 1)?;
    first.kill()?;
    check(&mounts, 2)?;
    let mut third = commands.observer(&[])?;
    check(&mounts, 3)?;
    third.stop(MINUTE)?;
    check(&mounts, 4)?;
    second.stop(MINUTE)?;
    let logs = [second.stderr(), third.stderr()].concat();
    ensure!(
        !logs.iter().any(|line| line.contains("internal error")),
        "{logs:?}"
    );
    mounts.stop()
}

#[test]
fn a_relation_that_a_namenode_cannot_maintain_fails_only_its_readers() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--query-memory", "1MiB"])?;
    let commands = Commands::of(&env, &up);
    env.sh(&up.mount, "mkdir d; cd d; seq 8000 | xargs touch")?;
    commands.run(&["view", "create", "usage_per_user"])?;
    commands.refuses(
        &commands.create("all", "? attr(Ino, Attr);")?,
        "a NameNode cannot maintain attr",
    )?;
    env.sh(&up.mount, "chown 5 d/1")?;
    commands.compare("usage_per_user")?;
    up.stop()
}

#[test]
fn a_view_keeps_the_types_of_its_columns() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1"])?;
    let commands = Commands::of(&env, &up);
    env.sh(&up.mount, "echo hi >f")?;
    let text = "? r(Kind, Mean: avg<S>) :- entry(Kind: Kind, Size: S);";
    commands.run(&commands.create("means", text)?)?;
    commands.refuses(&["query", "? means(_, Mean), Mean > 1MB;"], "float and int")?;
    let found = commands.rows("? r(Mean) :- means(file, Mean), Mean > 2.5;")?;
    assert_eq!(found, BTreeSet::from(["3.0".to_owned()]));
    let described = commands.rows("\\d means")?;
    assert_eq!(
        Vec::from_iter(described),
        ["0,Kind,string,false,", "1,Mean,float,false,"]
    );
    ensure!(
        commands
            .rows("\\d")?
            .contains("means,view,Materialized view.")
    );
    commands.refuses(&commands.create("entry", text)?, "is a built-in relation")?;
    up.stop()
}

#[test]
fn a_query_that_waits_for_a_partition_does_not_hold_up_stale_reads() -> Result<()> {
    let env = test_env()?;
    let cluster = Cluster::start(&env.plan(1, 1))?;
    let (root, port) = (cluster.addrs().join(","), Port::take()?);
    let addr = port.addr();
    let mut partition = env.start(&[
        "namenode",
        "--data",
        "p",
        "--listen",
        &addr,
        "--partition-of",
        &root,
    ])?;
    partition.ready(MINUTE)?;
    let commands = Commands {
        env: &env,
        cluster: ["--namenodes".to_owned(), root],
    };
    commands.run(&["partition", "add", "/p", &addr])?;
    let mut observer = commands.observer(&[])?;
    commands.run(&["view", "create", "usage_per_directory"])?;
    partition.kill()?;
    let stale = |query| ["query", "--observer", "--stale", "--format", "csv", query];
    commands.refuses(
        &stale("? symlink(Ino);"),
        "the data for this query is not loaded",
    )?;
    let rows = commands.run(&stale("? r(Path) :- usage_per_directory(Path);"))?;
    assert_eq!(rows, "Path\n/\n/p\n");
    observer.stop(MINUTE)?;
    Ok(())
}

/// T14.
#[test]
fn an_observer_answers_only_certificates_that_may_query() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let up = Up::start(&env, &["--datanodes", "1", "--no-observer"])?;
    let commands = Commands::of(&env, &up);
    commands.refuses(
        &["query", "--observer", "--timeout", "1", "? usage(_);"],
        "no observer is running",
    )?;
    let mut observer = commands.observer(&[])?;
    commands.run(&["view", "create", "usage_per_directory"])?;
    let namenode = up.status()?["namenodes"][0]["addr"]
        .as_str()
        .context("no address")?
        .to_owned();
    let as_role = |role: &str, command: &str| {
        let token = commands.run(&[&["token"], &Vec::from_iter(role.split(' '))[..]].concat())?;
        let script = format!(
            "XDG_CONFIG_HOME=$PWD/'{role}' exec $BOOMFS {command} --namenodes {namenode} --token {token}"
        );
        Process::start(role, &mut env.shell(&script))
    };
    let read = "query --watch '? usage_per_directory(Path);'";
    for (role, command, expected) in [
        ("guest", read, "does not allow queries"),
        (
            "mount",
            "view drop usage_per_directory",
            "cannot administer",
        ),
        ("mount", "observer", "cannot obtain a certificate"),
    ] {
        let mut process = as_role(role, command)?;
        ensure!(!process.wait(MINUTE)?.success());
        eventually(MINUTE, expected, || {
            ensure!(
                process.stderr().concat().contains(expected),
                "{:?}",
                process.stderr()
            );
            Ok(())
        })?;
    }
    let mut analyst = as_role("guest --queries", read)?;
    analyst.line(MINUTE, |line| line.starts_with('+'))?;
    for (which, process) in [
        ("'guest', Limits: limits(Queries: true)", &mut analyst),
        ("'observer'", &mut observer),
    ] {
        let id = commands.rows(&format!("? r(Id) :- certificate(Id, {which});"))?;
        commands.run(&["revoke", id.first().context("no certificate")?])?;
        ensure!(!process.wait(MINUTE)?.success());
    }
    up.stop()
}
