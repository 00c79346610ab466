//! Every operation that a mount has acknowledged is applied once, or kept and reported as a conflict (S32, S45).

#[path = "journals/mount.rs"]
mod mount;
#[path = "journals/scenarios.rs"]
mod scenarios;

use crate::faults::{DRIFT, Fault, TimedFault, plan};
use crate::group::Group;
use crate::paths::{ROOT, child, in_root};
use crate::seeds::{first, number, scaled};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Client, Config, CreateFile, Error, Ino, Kind};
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
    /// The last record at each offset of `/work/ring`, which is overwritten and synced like the log of a database.
    overwritten: BTreeMap<usize, Bytes>,
}

impl Acknowledged {
    fn is_empty(&self) -> bool {
        self.files.is_empty() && self.appended.is_empty() && self.written.is_empty()
    }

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
        let data = |path: &str| found.get(path).cloned().unwrap_or_default();
        let (log, table) = (data("/work/log"), data("/work/table"));
        let is_at =
            |data: &[u8], offset: usize, one: &[u8]| data.get(offset..offset + RECORD) == Some(one);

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
        for (name, records) in [("table", &self.written), ("ring", &self.overwritten)] {
            let stored = data(&format!("/work/{name}"));
            for (offset, one) in records {
                ensure!(
                    is_at(&stored, *offset, one) || kept().any(|it| is_at(it, *offset, one)),
                    "the {name} lacks {one:?}\n{list}"
                );
            }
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
        for one in &rival.appended {
            ensure!(count(&log, one) == 1, "{one:?} is not once in {log:?}");
        }
        ensure!(
            rival
                .written
                .iter()
                .all(|(offset, one)| is_at(&table, *offset, one))
        );
        Ok(list.lines().count())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    AllFaults,
    NoJournal,
    /// Only outages that end about when the session expires. No call may fail.
    ShortOutages,
}

/// The machine of the mount, on which a program runs.
struct Machine<'a> {
    world: &'a World,
    group: &'a Group,
    mode: Mode,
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
            let has_journal = self.mode != Mode::NoJournal;
            match Worker::start(self.group.user("user")?, config, has_journal).await {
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
            match outcome {
                Some(Err(why)) if self.mode == Mode::ShortOutages => bail!("{call:.100?}: {why}"),
                Some(result) => return Ok(result.ok()),
                None => {}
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
        ring: Ino,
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
                Some(_) => _ = done.written.insert(offset, one.clone()),
                None => _ = call(Call::Close(table)).await?,
            }
            let offset = RECORD * (io.random_u64() % 3) as usize;
            done.overwritten.remove(&offset);
            match call(Call::Write(ring, offset as u64, one.clone())).await? {
                Some(_) => _ = done.overwritten.insert(offset, one),
                None => _ = call(Call::Close(ring)).await?,
            }
            match io.random_u64() % 8 {
                0..3 => _ = call(Call::Sync(ring)).await?,
                3 => _ = call(Call::Close(ring)).await?,
                _ => {}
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
                _ if self.mode == Mode::ShortOutages => self.cut_off_briefly(&fate).await,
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

    /// The NameNodes are as slow as on an overloaded machine, and may elect another leader meanwhile.
    async fn cut_off_briefly(&self, fate: &Io) {
        let below = |bound: u64| fate.random_u64() % bound;
        let servers = 0..NAMENODES + DATANODES;
        self.cut_off(servers.clone(), true);
        (0..NAMENODES).for_each(|at| self.group.inject(Fault::SlowDisk(at, 300)));
        let paused = below(NAMENODES as u64) as usize;
        self.group.inject(Fault::Pause(paused, below(1_500)));
        fate.sleep(Duration::from_millis(8_000 + below(5_000)))
            .await;
        self.cut_off(servers, false);
        fate.sleep(Duration::from_secs(2)).await;
        (0..NAMENODES).for_each(|at| self.group.inject(Fault::SlowDisk(at, 2)));
        let round = self.round.get().0;
        while self.round.get().0 < round + 2 {
            fate.sleep(Duration::from_millis(100)).await;
        }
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
        // A file that all DataNodes have lost cannot be written until the mount has stored it again.
        let is_lost = |why: &Error| why.to_string().contains("no complete replica remains");
        let try_change = async |file, offset| match change(file, offset).await {
            Err(why) if is_lost(&why) => Ok(false),
            result => result.map(|()| true),
        };
        if fate.random_u64().is_multiple_of(2) && try_change(log, None).await? {
            done.appended.push(one.clone());
        }
        let offset = RECORD * (2 * round as usize + 1);
        if fate.random_u64().is_multiple_of(2) && try_change(table, Some(offset)).await? {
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
async fn run(world: &World, mode: Mode) -> Result<usize> {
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
    let ring = create("ring").await?;
    let machine = Machine {
        world,
        group: &group,
        mode,
        killed: Notify::new(),
        was_full: Cell::new(false),
        was_disturbed: Cell::new(false),
        is_over: Cell::new(false),
        round: Cell::new((0, work)),
    };
    let mut worker = machine.start_worker().await?;
    let faults = machine.inject_faults(&other, shared, world.seed().is_multiple_of(2));
    let program = machine.run_program(&mut worker, work, shared, ring);
    let (rival, done) = tokio::try_join!(biased; faults, program)?;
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
    if other.status().await?.missing > 0 {
        // The NameNode has yet to cut off data that is kept as a conflict.
        world.node("fate").sleep(Duration::from_secs(90)).await;
    }
    let conflicts = done.check(&read_all(&other).await?, &rival)?;
    // A journal that lacks its end cannot tell its own later overwrites from those of another client.
    let has_cause = !rival.is_empty() || machine.was_full.get() || other.status().await?.lost > 0;
    ensure!(conflicts == 0 || has_cause, "conflicts without a cause");
    Ok(conflicts)
}

fn simulate(seed: u64, mode: Mode) -> Result<usize> {
    let world = World::new(seed);
    let outcome = world.run(run(&world, mode));
    if std::env::var_os("BOOMFS_SIM_TRACE").is_some() {
        println!("{}", world.trace());
    }
    outcome.with_context(|| format!("with BOOMFS_SIM_SEED={seed}"))
}

fn simulate_seeds(count: u64, mode: Mode) -> Result<()> {
    let from = number("BOOMFS_SIM_SEED", 1)?;
    let seeds = from..=from + number("BOOMFS_SIM_SEEDS", scaled(count)?)? - 1;
    let fails = |seed| {
        simulate(seed, mode)
            .inspect(|count| println!("{seed}: {count} conflicts"))
            .err()
    };
    first(seeds, fails).map_or(Ok(()), Err)
}

#[test]
fn every_acknowledged_operation_is_applied_or_kept_and_reported() -> Result<()> {
    simulate_seeds(120, Mode::AllFaults)
}

#[test]
fn no_call_fails_in_a_short_outage() -> Result<()> {
    simulate_seeds(60, Mode::ShortOutages)
}

#[test]
fn without_the_journal_acknowledged_operations_are_lost() {
    let is_loss = |why: &String| {
        ["is lost", "0 times", "table lacks"]
            .iter()
            .any(|text| why.contains(text))
    };
    let loses = |seed| {
        simulate(seed, Mode::NoJournal)
            .err()
            .map(|why| format!("{why:#}"))
            .filter(is_loss)
    };
    assert!(first(1..=4, loses).is_some());
}
