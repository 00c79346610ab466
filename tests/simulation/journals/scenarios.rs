//! Single crashes, reboots and losses of a mount with a journal, each with its exact outcome.

use super::*;
use crate::cluster::{Cluster, NAMENODE, load_snapshot, until};
use boomfs_client::OpenHandle;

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

/// S2.
#[test]
fn the_lost_end_of_a_file_is_kept_if_the_namenode_has_cut_it_off() -> Result<()> {
    let test = async |world: &World, is_killed: bool, appends: bool| {
        let mut cluster = Cluster::start(world, 3).await?;
        let config = Config::new(vec![NAMENODE.to_owned()], "user");
        let start = || Worker::start(world.node("user"), config.clone(), true);
        let (mut worker, fate) = (start().await?, world.node("fate"));
        let create = Call::Create(in_root("log"));
        let log = worker.serve(0, false, &create).await?;
        let append = |number| Call::Append(log, record("any", number));
        worker.serve(1, false, &append(1)).await?;
        worker.serve(2, false, &Call::Close(log)).await?;
        fate.sleep(Duration::from_millis(100)).await;
        let servers = ["nn", "dn1", "dn2", "dn3"];
        let cut_off = |on| servers.map(|server| world.partition(server, "user", on));
        cut_off(true);
        for number in 1..=3 {
            cluster.crash_datanode_with(number, Unsynced::Lost);
            cluster.start_datanode(number).await?;
        }
        let other = cluster.client("look").await?;
        fate.sleep(Duration::from_secs(120)).await;
        ensure!(other.status().await?.lost == 1);
        cut_off(false);
        if is_killed {
            world.crash_with("user", Unsynced::Kept);
            worker = start().await?;
        }
        if appends {
            worker.serve(3, false, &append(2)).await?;
        }
        fate.sleep(Duration::from_secs(90)).await;
        ensure!(worker.client.journal().is_empty());
        let found = read_all(&other).await?;
        for number in 1..=1 + u64::from(appends) {
            let has_record = |data: &Bytes| count(data, &record("any", number)) > 0;
            ensure!(found.values().any(has_record), "{number}: {found:?}");
        }
        Ok(())
    };
    for (is_killed, appends) in [(false, false), (false, true), (true, false), (true, true)] {
        let world = World::new(1);
        world
            .run(test(&world, is_killed, appends))
            .with_context(|| format!("killed: {is_killed}, appends: {appends}"))?;
    }
    Ok(())
}

#[test]
fn a_rename_that_waits_for_a_lost_file_does_not_hold_up_its_restoration() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let mut cluster = Cluster::start(&world, 3).await?;
        let config = Config::new(vec![NAMENODE.to_owned()], "user");
        let start = || Worker::start(world.node("user"), config.clone(), true);
        let (mut worker, mut id) = (start().await?, 0..);
        let mut call = async |call| worker.serve(id.next().unwrap_or(0), false, &call).await;
        let log = call(Call::Create(in_root("old"))).await?;
        call(Call::Append(log, record("a", 0))).await?;
        world.node("fate").sleep(Duration::from_secs(2)).await;
        (1..=3).for_each(|number| cluster.crash_datanode_with(number, Unsynced::Lost));
        call(Call::Append(log, record("a", 1))).await?;
        world.crash_with("user", Unsynced::Kept);
        for number in 1..=3 {
            cluster.start_datanode(number).await?;
        }
        let rename = Call::Rename(in_root("old"), in_root("new"));
        start().await?.serve(9, false, &rename).await?;
        let found = read_all(&cluster.client("look").await?).await?;
        let expected = [record("a", 0), record("a", 1)].concat();
        ensure!(found == Files::from([("/new".into(), expected.into())]));
        Ok(())
    })
}

/// S2.
#[test]
fn a_successor_stores_an_overwrite_again_that_all_datanodes_have_lost() -> Result<()> {
    let test = async |world: &World, truncates: bool| {
        let mut cluster = Cluster::start(world, 3).await?;
        let config = Config::new(vec![NAMENODE.to_owned()], "user");
        let start = || Worker::start(world.node("user"), config.clone(), true);
        let (mut worker, mut id) = (start().await?, 0..);
        let mut call = async |call| worker.serve(id.next().unwrap_or(0), false, &call).await;
        let table = call(Call::Create(in_root("table"))).await?;
        call(Call::Append(table, record("old", 0))).await?;
        call(Call::Sync(table)).await?;
        if truncates {
            call(Call::Append(table, record("cut", 1))).await?;
            call(Call::Truncate(table, RECORD as u64)).await?;
        }
        let (other, fate) = (cluster.client("look").await?, world.node("fate"));
        let before = other.getattr(&ROOT, table).await?.mtime_ns;
        call(Call::Write(table, 0, record("new", 0))).await?;
        while other.getattr(&ROOT, table).await?.mtime_ns == before {
            fate.sleep(Duration::from_millis(100)).await;
        }
        // The journal records the reply to the commit with the next call.
        fate.sleep(Duration::from_millis(100)).await;
        call(Call::Mkdir(in_root("next"))).await?;
        // A DataNode that outlived the writer would sync the overwrite.
        (1..=3).for_each(|number| cluster.crash_datanode_with(number, Unsynced::Lost));
        world.crash_with("user", Unsynced::Kept);
        for number in 1..=3 {
            cluster.start_datanode(number).await?;
        }
        start().await?.drain().await;
        let found = read_all(&other).await?;
        assert_eq!(found, Files::from([("/table".into(), record("new", 0))]));
        anyhow::Ok(())
    };
    for truncates in [false, true] {
        let world = World::new(1);
        world.run(test(&world, truncates)).context(truncates)?;
    }
    Ok(())
}

/// S2.
#[test]
fn a_restoration_is_completed_although_the_journal_lacks_its_start() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let mut cluster = Cluster::start(&world, 3).await?;
        let config = Config::new(vec![NAMENODE.to_owned()], "user");
        let start = || Worker::start(world.node("user"), config.clone(), true);
        let (mut worker, mut id) = (start().await?, 0..);
        let mut call = async |call| worker.serve(id.next().unwrap_or(0), false, &call).await;
        let log = call(Call::Create(in_root("log"))).await?;
        call(Call::Append(log, record("any", 0))).await?;
        call(Call::Close(log)).await?;
        let (other, fate) = (cluster.client("look").await?, world.node("fate"));
        fate.sleep(Duration::from_secs(2)).await;
        let disk = world.seen("user");
        for number in 1..=3 {
            cluster.crash_datanode_with(number, Unsynced::Lost);
            cluster.start_datanode(number).await?;
        }
        while other.getattr(&ROOT, log).await?.size > 0 {
            ensure!(world.elapsed() < Duration::from_secs(30), "no truncation");
        }
        world.crash_with("user", Unsynced::Kept);
        load_snapshot(&world, "user", &disk).await?;
        start().await?.drain().await;
        let expected = Files::from([("/log".into(), record("any", 0))]);
        assert_eq!(read_all(&other).await?, expected);
        Ok(())
    })
}

#[test]
fn a_file_is_closed_in_the_background_over_a_slow_link() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let _cluster = Cluster::start(&world, 3).await?;
        let config = Config::new(vec![NAMENODE.to_owned()], "user");
        let mut worker = Worker::start(world.node("user"), config, true).await?;
        let mut id = 0..;
        let mut call = async |call| worker.serve(id.next().unwrap_or(0), false, &call).await;
        world.set_latency_ms(150, 150);
        let dir = call(Call::Mkdir(in_root("d"))).await?;
        let mut waits = Vec::new();
        for number in 0..6 {
            let file = call(Call::Create(child(dir, number.to_string()))).await?;
            call(Call::Write(file, 0, record("any", number))).await?;
            let before = world.elapsed();
            call(Call::Close(file)).await?;
            waits.push(world.elapsed() - before);
            world.node("fate").sleep(Duration::from_millis(400)).await;
        }
        // The first file waits for the first report of free space.
        ensure!(waits.iter().skip(1).all(Duration::is_zero), "{waits:?}");
        Ok(())
    })
}

/// S45.
#[test]
fn a_worker_that_dies_while_it_reclaims_its_session_overwrites_nothing() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let config = Config::new(vec![NAMENODE.to_owned()], "user");
        let start = || Worker::start(world.node("user"), config.clone(), true);
        let (mut worker, other) = (start().await?, cluster.client("look").await?);
        let create = Call::Create(in_root("log"));
        let log = worker.serve(0, false, &create).await?;
        let append = Call::Append(log, record("mount", 0));
        worker.serve(1, false, &append).await?;
        world.partition("nn", "user", true);
        world.node("fate").sleep(Duration::from_secs(15)).await;
        let writer = other.open_write(&ROOT, log).await?;
        writer.append(record("other", 0)).await?;
        writer.close().await?;
        world.partition("nn", "user", false);
        let expired = async || other.query("? expired_session(Session);", 1).await;
        while !expired().await?.rows.is_empty() {}
        world.crash_with("user", Unsynced::Kept);
        start().await?.drain().await;
        let found = read_all(&other).await?;
        ensure!(found["/log"].starts_with(&record("other", 0)), "{found:?}");
        ensure!(
            found
                .values()
                .any(|data| data.ends_with(&record("mount", 0)))
        );
        Ok(())
    })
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
