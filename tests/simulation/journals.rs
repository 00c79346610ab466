//! Every operation that a mount has acknowledged is applied once, or kept and reported as a conflict (S32, S45).

#[path = "journals/mount.rs"]
mod mount;

use crate::cluster::{Cluster, NAMENODE, load_snapshot, until};
use crate::faults::{DRIFT, Fault, TimedFault, plan};
use crate::group::Group;
use crate::paths::{ROOT, child, in_root};
use crate::seeds::{first, number, scaled};
use anyhow::{Context, Result, ensure};
use boomfs_client::{Client, Config, CreateFile, Ino, Kind, OpenHandle};
use boomfs_io::Io;
use boomfs_io::sim::{Unsynced, World};
use bytes::Bytes;
use mount::{Call, Worker};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::Notify;

const NAMENODES: usize = 3;
const DATANODES: usize = 3;
/// The length of a record in the log and in the table.
const RECORD: usize = 16;

/// The contents of all files, by path.
type Files = BTreeMap<String, Bytes>;

async fn read_all(client: &Client) -> Result<Files> {
    let (mut all, mut todo) = (Files::new(), vec![(String::new(), Ino::ROOT)]);
    while let Some((above, dir)) = todo.pop() {
        let (_, entries, is_complete) = client.readdir(&ROOT, dir, 0, 1_024).await?;
        ensure!(is_complete);
        for entry in entries {
            let (path, ino) = (
                format!("{above}/{}", entry.name.escape_ascii()),
                entry.attr.ino,
            );
            if entry.attr.kind == Kind::Dir {
                todo.push((path, ino));
                continue;
            }
            client.forget_places(ino);
            let data = client.open_read(ino).await?.read_at(0, 1 << 20).await;
            all.insert(path.clone(), data.context(path)?);
        }
    }
    Ok(all)
}

fn record(by: &str, number: u64) -> Bytes {
    format!("{by:<5}{number:010}\n").into()
}

fn count(records: &[u8], wanted: &[u8]) -> usize {
    records.chunks(RECORD).filter(|one| *one == wanted).count()
}

/// What the calls have acknowledged. Whatever a failed call has touched is left out.
#[derive(Default)]
struct Acknowledged {
    files: Files,
    removed: Vec<String>,
    /// The names that a call may have removed after a conflict had given them to another file.
    displaced: Vec<String>,
    /// The records in `/work/log`, in order.
    appended: Vec<Bytes>,
    /// The records in `/work/table`, by offset.
    written: BTreeMap<usize, Bytes>,
}

impl Acknowledged {
    /// Returns the number of conflicts.
    fn check(&self, found: &Files, rival: &Acknowledged) -> Result<usize> {
        let conflicts = || {
            found
                .iter()
                .filter(|(path, _)| path.starts_with("/lost+found/"))
        };
        let lists = conflicts().filter(|(path, _)| path.ends_with("/operations.txt"));
        let list = String::from_iter(lists.map(|(_, text)| String::from_utf8_lossy(text)));
        let is_reported = |path: &str| {
            path.rsplit('/')
                .next()
                .is_some_and(|name| list.contains(name))
        };
        let kept = || {
            conflicts()
                .filter(|(path, _)| is_reported(path))
                .map(|(_, data)| data)
        };
        let data = |path| found.get(path).cloned().unwrap_or_default();
        let (log, table) = (data("/work/log"), data("/work/table"));
        let is_in_table =
            |offset: usize, one: &[u8]| table.get(offset..offset + RECORD) == Some(one);

        for (path, data) in &self.files {
            let is_kept = || {
                kept().any(|kept| kept == data)
                    || is_reported(path) && found.values().any(|other| other == data)
            };
            ensure!(
                found.get(path) == Some(data) || is_kept(),
                "{path} is lost: {:?}\n{list}",
                found.get(path).map(Bytes::len)
            );
        }
        for path in &self.removed {
            let remains = found
                .get(path)
                .is_some_and(|data| rival.files.get(path) != Some(data));
            ensure!(
                !remains || is_reported(path),
                "{path} was not removed\n{list}"
            );
        }
        for one in &self.appended {
            let copies = count(&log, one);
            let is_kept = || kept().any(|data| count(data, one) == 1);
            ensure!(
                copies == 1 || copies == 0 && is_kept(),
                "the log has {one:?} {copies} times\n{list}"
            );
        }
        let places = self
            .appended
            .iter()
            .filter_map(|one| log.chunks(RECORD).position(|it| it == one));
        ensure!(places.is_sorted(), "the log is out of order");
        for (offset, one) in &self.written {
            let is_kept = || kept().any(|data| data.get(*offset..offset + RECORD) == Some(one));
            ensure!(
                is_in_table(*offset, one) || is_kept(),
                "the table lacks {one:?}\n{list}"
            );
        }
        // The other client has synced its changes, so nothing may replace them.
        for (path, data) in rival
            .files
            .iter()
            .filter(|(path, _)| !self.displaced.contains(path))
        {
            ensure!(
                found.get(path) == Some(data),
                "the other client's {path} is lost\n{list}"
            );
        }
        ensure!(rival.appended.iter().all(|one| count(&log, one) == 1));
        ensure!(
            rival
                .written
                .iter()
                .all(|(offset, one)| is_in_table(*offset, one))
        );
        let is_alone =
            rival.files.is_empty() && rival.appended.is_empty() && rival.written.is_empty();
        ensure!(
            !is_alone || conflicts().next().is_none(),
            "conflicts without another client:\n{list}"
        );
        Ok(list.lines().count())
    }
}

/// The machine of the mount, on which a program runs.
struct Machine<'a> {
    world: &'a World,
    group: &'a Group,
    has_journal: bool,
    killed: Notify,
    /// The journal has been unwritable, so a call that a kill interrupts may take effect twice if it is repeated.
    was_full: Cell<bool>,
    was_disturbed: Cell<bool>,
    is_over: Cell<bool>,
    /// The number of the program's current round, and its directory.
    round: Cell<(u64, Ino)>,
}

impl Machine<'_> {
    async fn start_worker(&self) -> Result<Worker> {
        loop {
            let config = Config::new(self.group.addrs(), "user");
            match Worker::start(self.group.user("user")?, config, self.has_journal).await {
                Err(why) => self
                    .world
                    .note(&format!("the worker does not start: {why:#}")),
                started => return started,
            }
        }
    }

    /// Makes a call, and repeats it after a kill as the kernel does. `None` if it has failed.
    async fn call(&self, worker: &mut Worker, id: &mut u64, call: Call) -> Result<Option<Ino>> {
        *id += 2;
        for is_resent in std::iter::once(false).chain(std::iter::repeat(true)) {
            let outcome = {
                let mut serving = Box::pin(worker.serve(*id, is_resent, &call));
                tokio::select! {
                    biased;
                    () = self.killed.notified() => {
                        self.world.crash_with("user", Unsynced::Kept);
                        None
                    }
                    result = &mut serving => Some(result),
                }
            };
            self.world.note(&format!("{call:.100?}: {outcome:?}"));
            if let Some(result) = outcome {
                return Ok(result.ok());
            }
            *worker = self.start_worker().await?;
            if self.was_full.get() {
                break;
            }
        }
        Ok(None)
    }

    async fn run_program(
        &self,
        worker: &mut Worker,
        work: Ino,
        [log, table]: [Ino; 2],
    ) -> Result<Acknowledged> {
        let (io, mut done, mut id) = (self.world.node("program"), Acknowledged::default(), 0);
        let mut call = async |call| self.call(worker, &mut id, call).await;
        let (mut dir, mut above) = (work, "/work".to_owned());
        for round in 0.. {
            if self.is_over.get() {
                break;
            }
            if round % 8 == 7
                && let Some(new) = call(Call::Mkdir(child(work, format!("d{round}")))).await?
            {
                (dir, above) = (new, format!("/work/d{round}"));
            }
            self.round.set((round, dir));
            let (name, length) = (
                format!("f{round}."),
                [20, 5_000, 150_000][round as usize % 3],
            );
            let data = boomfs_io::pattern(round, length);
            if let Some(file) = call(Call::Create(child(dir, name.clone()))).await? {
                let is_written = call(Call::Write(file, 0, data.clone())).await?.is_some();
                call(Call::Close(file)).await?;
                let (at, path, new) = (
                    child(dir, name.clone()),
                    format!("{above}/{name}"),
                    format!("g{round}."),
                );
                let (change, after) = match io.random_u64() % 4 {
                    0 => (Some(Call::Unlink(at)), None),
                    1 => (
                        Some(Call::Rename(at, child(dir, new.clone()))),
                        Some(format!("{above}/{new}")),
                    ),
                    _ => (None, Some(path.clone())),
                };
                let changed = match change {
                    Some(change) => call(change).await?,
                    None => Some(file),
                };
                let kept = if changed == Some(file) {
                    done.removed.extend(after.is_none().then_some(path));
                    after
                } else {
                    done.displaced.push(path.clone());
                    changed.map(|_| path)
                };
                done.files
                    .extend(kept.filter(|_| is_written).map(|path| (path, data)));
            }
            let (one, offset) = (record("mount", round), 2 * RECORD * round as usize);
            match call(Call::Append(log, one.clone())).await? {
                Some(_) => done.appended.push(one.clone()),
                None => _ = call(Call::Close(log)).await?,
            }
            match call(Call::Write(table, offset as u64, one.clone())).await? {
                Some(_) => _ = done.written.insert(offset, one),
                None => _ = call(Call::Close(table)).await?,
            }
            io.sleep(Duration::from_millis(io.random_u64() % 300)).await;
        }
        Ok(done)
    }

    fn cut_off(&self, servers: std::ops::Range<usize>, on: bool) {
        servers.for_each(|at| self.world.partition(&self.group.host(at), "user", on));
    }

    /// Injects faults of the servers and of this machine. Returns what another client has changed meanwhile.
    async fn inject_faults(
        &self,
        other: &Client,
        shared: [Ino; 2],
        has_rival: bool,
    ) -> Result<Acknowledged> {
        let (fate, mut rival) = (self.world.node("fate"), Acknowledged::default());
        let pause = |below_ms| fate.sleep(Duration::from_millis(fate.random_u64() % below_ms));
        for _ in 0..4 {
            pause(1_500).await;
            match fate.random_u64() % 7 {
                6 => {
                    for at in NAMENODES..NAMENODES + DATANODES {
                        self.group.inject(Fault::Crash(at, Unsynced::Random, 500));
                    }
                    pause(10_000).await;
                    self.group.calm().await?;
                }
                0 => self.killed.notify_one(),
                1 => self.disturb_servers(&fate).await?,
                2 => {
                    self.was_full.set(true);
                    self.world.set_capacity("user", 0);
                    pause(1_000).await;
                    self.killed.notify_one();
                    pause(1_000).await;
                    self.world.set_capacity("user", u64::MAX);
                }
                outage => {
                    let servers = [
                        0..NAMENODES,
                        NAMENODES..NAMENODES + DATANODES,
                        0..NAMENODES + DATANODES,
                    ];
                    let servers = servers[outage as usize - 3].clone();
                    self.cut_off(servers.clone(), true);
                    pause(3_000).await;
                    if fate.random_u64().is_multiple_of(2) {
                        self.killed.notify_one();
                    }
                    fate.sleep(Duration::from_secs(13)).await;
                    if has_rival && servers.start == 0 {
                        self.interfere(&fate, other, shared, &mut rival).await?;
                    }
                    pause([1, 30_000, 140_000][fate.random_u64() as usize % 3]).await;
                    self.cut_off(servers, false);
                }
            }
        }
        pause(1_000).await;
        self.is_over.set(true);
        Ok(rival)
    }

    async fn disturb_servers(&self, fate: &Io) -> Result<()> {
        let (mut now_ms, is_first) = (0, !self.was_disturbed.replace(true));
        for TimedFault { at_ms, fault } in plan(fate, NAMENODES, DATANODES, 2_000, DRIFT) {
            fate.sleep(Duration::from_millis(at_ms - now_ms)).await;
            now_ms = at_ms;
            // A group can replace only one NameNode.
            if is_first
                || !matches!(
                    fault,
                    Fault::LoseDisk(_) | Fault::Rejoin(_) | Fault::Rot(..)
                )
            {
                self.group.inject(fault);
            }
            if fate.random_u64().is_multiple_of(8) {
                self.killed.notify_one();
            }
        }
        self.group.calm().await
    }

    /// Uses the names and files that the mount is using, while its session has expired.
    async fn interfere(
        &self,
        fate: &Io,
        other: &Client,
        [log, table]: [Ino; 2],
        done: &mut Acknowledged,
    ) -> Result<()> {
        let (round, dir) = self.round.get();
        let one = record("other", fate.random_u64() >> 32);
        let change = async |file, offset: Option<usize>| {
            let writer = other.open_write(&ROOT, file).await?;
            match offset {
                Some(offset) => writer.write_at(offset as u64, one.clone()).await?,
                None => writer.append(one.clone()).await?,
            };
            writer.fsync().await?;
            writer.close().await
        };
        if fate.random_u64().is_multiple_of(2) {
            change(log, None).await?;
            done.appended.push(one.clone());
        }
        if fate.random_u64().is_multiple_of(2) {
            let offset = RECORD * (2 * round as usize + 1);
            change(table, Some(offset)).await?;
            done.written.insert(offset, one.clone());
        }
        let paths = other
            .query(&format!("? r(Path) :- fqpath(Path, {dir});"), 1)
            .await?;
        let above = paths
            .rows
            .first()
            .map(|row| serde_json::from_str::<[String; 1]>(row));
        if let Some([above]) = above.transpose()? {
            for name in (round.saturating_sub(3)..=round).map(|round| format!("f{round}.")) {
                let new = CreateFile {
                    exclusive: true,
                    ..CreateFile::file(0o644)
                };
                if let Ok(file) = other.create(&ROOT, &child(dir, name.clone()), new).await {
                    change(file.ino, None).await?;
                    done.files.insert(format!("{above}/{name}"), one.clone());
                }
            }
        }
        Ok(())
    }
}

/// Returns the number of conflicts.
async fn run(world: &World, has_journal: bool) -> Result<usize> {
    let group = Group::start(world, NAMENODES, DATANODES).await?;
    let other = Client::connect(group.user("look")?, Config::new(group.addrs(), "look")).await?;
    let work = other.mkdir(&ROOT, &in_root("work"), 0o755).await?.ino;
    let create = async |name| {
        let new = CreateFile {
            lease: false,
            ..CreateFile::file(0o644)
        };
        anyhow::Ok(other.create(&ROOT, &child(work, name), new).await?.ino)
    };
    let shared = [create("log").await?, create("table").await?];
    let machine = Machine {
        world,
        group: &group,
        has_journal,
        killed: Notify::new(),
        was_full: Cell::new(false),
        was_disturbed: Cell::new(false),
        is_over: Cell::new(false),
        round: Cell::new((0, work)),
    };
    let mut worker = machine.start_worker().await?;
    let faults = machine.inject_faults(&other, shared, world.seed().is_multiple_of(2));
    let (rival, done) =
        tokio::try_join!(biased; faults, machine.run_program(&mut worker, work, shared))?;
    // The supervisor dies too, and the next mount finds the journal.
    world.crash_with("user", Unsynced::Kept);
    let mut next = machine.start_worker().await?;
    let drained = world
        .node("fate")
        .timeout(Duration::from_secs(300), next.drain())
        .await;
    drained
        .ok()
        .with_context(|| format!("the journal keeps {:?}", next.client.journal().stats()))?;
    next.client.close().await?;
    ensure!(
        done.appended.len() + done.files.len() > 0,
        "nothing was acknowledged"
    );
    done.check(&read_all(&other).await?, &rival)
}

fn simulate(seed: u64, has_journal: bool) -> Result<usize> {
    let world = World::new(seed);
    let outcome = world.run(run(&world, has_journal));
    if std::env::var_os("BOOMFS_SIM_TRACE").is_some() {
        println!("{}", world.trace());
    }
    outcome.with_context(|| format!("with BOOMFS_SIM_SEED={seed}"))
}

#[test]
fn every_acknowledged_operation_is_applied_or_kept_and_reported() -> Result<()> {
    let from = number("BOOMFS_SIM_SEED", 1)?;
    let seeds = from..=from + number("BOOMFS_SIM_SEEDS", scaled(80)?)? - 1;
    let fails = |seed| {
        simulate(seed, true)
            .inspect(|count| println!("{seed}: {count} conflicts"))
            .err()
    };
    first(seeds, fails).map_or(Ok(()), Err)
}

#[test]
fn without_the_journal_acknowledged_operations_are_lost() {
    let is_loss = |why: &String| {
        ["is lost", "0 times", "table lacks"]
            .iter()
            .any(|text| why.contains(text))
    };
    let loses = |seed| {
        simulate(seed, false)
            .err()
            .map(|why| format!("{why:#}"))
            .filter(is_loss)
    };
    assert!(first(1..=4, loses).is_some());
}

/// Writes files during an outage, and loses the end of the journal in a reboot. Returns how many are stored whole.
async fn reboot(world: &World, lost_bytes: usize) -> Result<usize> {
    let cluster = Cluster::start(world, 3).await?;
    let start = || {
        Worker::start(
            world.node("user"),
            Config::new(vec![NAMENODE.to_owned()], "user"),
            true,
        )
    };
    let (mut worker, mut id) = (start().await?, 0..);
    let client = worker.client.clone();
    let mut call = async |call| worker.serve(id.next().unwrap_or(0), false, &call).await;
    let dir = call(Call::Mkdir(in_root("d"))).await?;
    let servers = ["nn", "dn1", "dn2", "dn3"];
    for number in 0..10 {
        if number == 2 {
            client.settle_closed().await?;
            servers
                .iter()
                .for_each(|server| world.partition(server, "user", true));
        }
        let file = call(Call::Create(child(dir, number.to_string()))).await?;
        call(Call::Write(file, 0, boomfs_io::pattern(number, 3_000))).await?;
        call(Call::Close(file)).await?;
    }
    let mut disk = world.seen("user");
    let (_, newest) = disk.iter_mut().max().context("there is no journal")?;
    newest.truncate(newest.len().saturating_sub(lost_bytes));
    // The rest of the sector has arbitrary bytes.
    newest.extend(boomfs_io::pattern(1, lost_bytes % 200));
    load_snapshot(world, "user", &disk).await?;
    world.node("fate").sleep(Duration::from_secs(60)).await;
    servers
        .iter()
        .for_each(|server| world.partition(server, "user", false));
    let mut next = start().await?;
    next.drain().await;
    next.client.close().await?;
    let found = read_all(&cluster.client("look").await?).await?;
    let is_whole = |number: &u64| {
        found.get(&format!("/d/{number}")) == Some(&boomfs_io::pattern(*number, 3_000))
    };
    let whole = (0..10).take_while(is_whole).count();
    let rest = found.values().filter(|data| !data.is_empty()).count() - whole;
    ensure!(rest == 0 && found.len() <= whole + 1, "{:?}", found.keys());
    Ok(whole)
}

#[test]
fn a_torn_journal_is_stored_up_to_the_tear() -> Result<()> {
    // A file takes a little more than its 3,000 bytes.
    for (lost_bytes, whole) in [(0, 10), (1_501, 9), (4_777, 8), (11_111, 6), (1 << 20, 2)] {
        let world = World::new(lost_bytes as u64);
        assert_eq!(
            world.run(reboot(&world, lost_bytes))?,
            whole,
            "{lost_bytes} bytes were lost"
        );
    }
    Ok(())
}

/// S2.
#[test]
fn writes_that_all_datanodes_have_lost_are_stored_again() -> Result<()> {
    let test = async |world: &World, is_killed: bool| {
        let mut cluster = Cluster::start(world, 3).await?;
        let config = Config::new(vec![NAMENODE.to_owned()], "user");
        let start = || Worker::start(world.node("user"), config.clone(), true);
        let (mut worker, mut id) = (start().await?, 0..);
        let mut call = async |call| worker.serve(id.next().unwrap_or(0), false, &call).await;
        let (mut expected, fate) = (Files::new(), world.node("fate"));
        let log = call(Call::Create(in_root("log"))).await?;
        call(Call::Append(log, record("old", 0))).await?;
        let sparse = call(Call::Create(in_root("sparse"))).await?;
        let mut write = async |number| {
            call(Call::Write(
                sparse,
                2 * RECORD as u64 * number,
                record("any", number),
            ))
            .await
        };
        write(0).await?;
        fate.sleep(Duration::from_secs(20)).await;
        write(1).await?;
        write(2).await?;
        let records = [0, 1, 2].map(|number| record("any", number).to_vec());
        expected.insert("/sparse".into(), records.join(&[0; RECORD][..]).into());
        call(Call::Append(log, record("new", 1))).await?;
        expected.insert(
            "/log".into(),
            [record("old", 0), record("new", 1)].concat().into(),
        );
        fate.sleep(Duration::from_secs(2)).await;
        for length in [10, 200_000] {
            let (file, data) = (
                call(Call::Create(in_root(length.to_string()))).await?,
                boomfs_io::pattern(1, length),
            );
            call(Call::Write(file, 0, data.clone())).await?;
            call(Call::Close(file)).await?;
            expected.insert(format!("/{length}"), data);
        }
        let other = cluster.client("look").await?;
        let times = async || {
            anyhow::Ok(
                other
                    .query("? r(Ino, Mtime) :- inode(Ino, Mtime: Mtime);", 9)
                    .await?
                    .rows,
            )
        };
        let before = times().await?;
        (1..=3).for_each(|number| cluster.crash_datanode_with(number, Unsynced::Lost));
        if is_killed {
            world.crash_with("user", Unsynced::Kept);
            worker = start().await?;
        }
        fate.sleep(Duration::from_secs(20)).await;
        for number in 1..=3 {
            cluster.start_datanode(number).await?;
        }
        until(&fate, &other, "? missing(Block, Ino);", |rows| {
            !rows.is_empty()
        })
        .await?;
        fate.sleep(Duration::from_secs(90)).await;
        ensure!(worker.client.journal().is_empty());
        ensure!(read_all(&other).await? == expected);
        assert_eq!((times().await?, other.status().await?.lost), (before, 0));
        Ok(())
    };
    for is_killed in [false, true] {
        let world = World::new(1);
        world.run(test(&world, is_killed)).context(is_killed)?;
    }
    Ok(())
}

#[test]
fn a_rename_that_waits_for_an_inherited_append_does_not_hold_it_up() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let config = Config::new(vec![NAMENODE.to_owned()], "user");
        let start = || Worker::start(world.node("user"), config.clone(), true);
        let (mut worker, mut id) = (start().await?, 0..);
        let client = worker.client.clone();
        let mut call = async |call| worker.serve(id.next().unwrap_or(0), false, &call).await;
        let dir = call(Call::Mkdir(in_root("d"))).await?;
        let log = call(Call::Create(child(dir, "log"))).await?;
        call(Call::Create(child(dir, "old"))).await?;
        call(Call::Append(log, record("a", 0))).await?;
        client.sync_all().await?;
        world.partition("nn", "user", true);
        call(Call::Append(log, record("a", 1))).await?;
        call(Call::Mkdir(child(dir, "sub"))).await?;
        call(Call::Rename(child(dir, "old"), child(dir, "new"))).await?;
        world.crash_with("user", Unsynced::Kept);
        world.reset("nn", "user");
        world.partition("nn", "user", false);
        let (mut next, fate) = (start().await?, world.node("fate"));
        ensure!(
            fate.timeout(Duration::from_secs(5), next.drain())
                .await
                .is_ok()
        );
        let found = read_all(&cluster.client("look").await?).await?;
        ensure!(found.keys().eq(["/d/log", "/d/new"]) && found["/d/log"].len() == 2 * RECORD);
        Ok(())
    })
}

/// S17, S32.
#[test]
fn a_successor_keeps_an_unlinked_file_for_as_long_as_it_is_open() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let cluster = Cluster::start(&world, 1).await?;
        let config = Config::new(vec![NAMENODE.to_owned()], "user");
        let start = || Worker::start(world.node("user"), config.clone(), true);
        let (first, fate) = (start().await?.client, world.node("fate"));
        let ino = first.tmpfile(&ROOT, Ino::ROOT, 0o644.into()).await?.ino;
        let handle = OpenHandle {
            ino,
            flags: 0,
            uid: 0,
            thread: 0,
            has_conflict: false,
        };
        first.note_open(ino);
        first.journal().set_handle(2, Some(handle));
        fate.sleep(Duration::from_secs(120)).await;
        world.crash_with("user", Unsynced::Kept);
        let (next, other) = (start().await?.client, cluster.client("look").await?);
        fate.sleep(Duration::from_secs(20)).await;
        other.getattr(&ROOT, ino).await?;
        next.release_inherited_opens();
        fate.sleep(Duration::from_secs(20)).await;
        ensure!(other.getattr(&ROOT, ino).await.is_err());
        Ok(())
    })
}
