//! Streamed queries and subscriptions: flow control, failover, and flushes of delegated work.

use crate::cluster::Cluster;
use crate::faults::Fault;
use crate::group::Group;
use crate::paths::{child, in_root};
use crate::seeds::scaled;
use anyhow::{Context, Result, ensure};
use boomfs_client::{
    Caller, Client, Config, CreateFile, Error, Ino, QueryMode, QueryPage, QueryRequest,
    QueryStream, errno,
};
use boomfs_io::sim::World;
use bytes::Bytes;
use std::cell::Cell;
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const NAMES: &str = "? names(N) :- dentry(_, N, _, _);";

async fn mkdir(client: &Client, base: Ino, name: &str) -> Result<Ino> {
    Ok(client
        .mkdir(&Caller::default(), &child(base, name), 0o755)
        .await?
        .ino)
}

/// 400 rows of 20 kB: four times the client's window.
fn large() -> QueryRequest {
    let (numbers, padding) = (Vec::from_iter(0..400), "x".repeat(20_000));
    QueryRequest::new(format!(
        "? r(N, {padding:?}) :- inode(1), N in {numbers:?};"
    ))
}

fn names(mode: QueryMode) -> QueryRequest {
    QueryRequest {
        mode,
        ..QueryRequest::new(NAMES)
    }
}

async fn page(stream: &mut QueryStream) -> Result<QueryPage> {
    stream.next().await?.context("the query ended")
}

/// The remaining rows, and the error that ended them.
async fn drain(mut stream: QueryStream) -> (Vec<String>, Option<Error>) {
    let mut rows = Vec::new();
    loop {
        match stream.next().await {
            Ok(Some(page)) => rows.extend(page.added),
            end => return (rows, end.err()),
        }
    }
}

/// T10.
#[test]
fn a_slow_reader_delays_only_itself_and_is_cancelled_at_last() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let cluster = Cluster::start(&world, 0).await?;
        let (client, io) = (cluster.client("user").await?, world.node("user"));
        let (slow, stalled) = (
            client.open_query(large()).await?,
            client.open_query(large()).await?,
        );
        io.sleep(40 * SECOND).await;
        mkdir(&client, Ino::ROOT, "a").await?;
        assert_eq!(client.query(NAMES, 1).await?.rows, [r#"["a"]"#]);
        let (rows, error) = drain(slow).await;
        assert_eq!((rows.len(), error), (400, None));
        io.sleep(600 * SECOND).await;
        let (rows, error) = drain(stalled).await;
        ensure!(
            (1..130).contains(&rows.len()),
            "{} rows were buffered",
            rows.len()
        );
        ensure!(
            error
                .context("no error")?
                .to_string()
                .contains("not read for 10 minutes")
        );
        Ok(())
    })
}

#[test]
fn queries_survive_a_frozen_leader_unless_partly_read() -> Result<()> {
    let world = World::new(2);
    world.run(async {
        let group = Group::start(&world, 3, 1).await?;
        let (io, config) = (group.user("user")?, Config::new(group.addrs(), "user"));
        let client = Client::connect(io.clone(), config.clone()).await?;
        let observer = Client::observer(group.user("look")?, config).await?;
        mkdir(&client, Ino::ROOT, "a").await?;
        let mut watch = observer.open_query(names(QueryMode::Watch)).await?;
        let mut changes = observer.open_query(names(QueryMode::Changes)).await?;
        // With a session, so that they are not referred to a follower.
        let (unread, mut begun) = (
            client.open_query(large()).await?,
            client.open_query(large()).await?,
        );
        assert_eq!(page(&mut watch).await?.added, [r#"["a"]"#]);
        ensure!(page(&mut changes).await?.added.is_empty());
        page(&mut begun).await?;
        io.sleep(SECOND).await;

        let (_, leader) = client.status().await?.ballot.context("no leader")?;
        group.inject(Fault::Pause(usize::try_from(leader.0)? - 1, 60_000));
        let again = io.timeout(5 * SECOND, page(&mut watch)).await??;
        ensure!(again.restarted && again.added == [r#"["a"]"#], "{again:?}");
        let gap = page(&mut changes).await?;
        ensure!(gap.restarted && gap.added.is_empty(), "{gap:?}");
        mkdir(&client, Ino::ROOT, "b").await?;
        for stream in [&mut watch, &mut changes] {
            let next = page(stream).await?;
            ensure!(!next.restarted && next.added == [r#"["b"]"#], "{next:?}");
        }
        let (rows, error) = drain(unread).await;
        assert_eq!((rows.len(), error), (400, None));
        assert_eq!(
            drain(begun).await.1.map(|e| e.errno()),
            Some(errno::ECONNRESET)
        );
        Ok(())
    })
}

#[test]
fn requests_select_order_limit_and_update_interval() -> Result<()> {
    let world = World::new(3);
    world.run(async {
        let cluster = Cluster::start(&world, 0).await?;
        let client = cluster.client("user").await?;
        let paced = QueryRequest {
            interval_ms: 5_000,
            ..names(QueryMode::Watch)
        };
        let mut paced = client.open_query(paced).await?;
        ensure!(page(&mut paced).await?.up_to_date);
        for name in ["a", "b", "c", "gone"] {
            mkdir(&client, Ino::ROOT, name).await?;
        }
        client.rmdir(&Caller::default(), &in_root("gone")).await?;
        let update = page(&mut paced).await?;
        assert_eq!((update.added.len(), update.removed.len()), (3, 0));
        let top = |key: &str| QueryRequest {
            order: vec![(key.to_owned(), true)],
            limit: Some(2),
            ..names(QueryMode::Rows)
        };
        for key in ["N", "1"] {
            assert_eq!(
                drain(client.open_query(top(key)).await?).await.0,
                [r#"["c"]"#, r#"["b"]"#]
            );
        }
        for key in ["Size", "0", "2"] {
            let error = drain(client.open_query(top(key)).await?)
                .await
                .1
                .context(key)?;
            ensure!(error.to_string().ends_with("columns are N"), "{error}");
        }
        let plan = page(&mut client.open_query(names(QueryMode::Explain)).await?).await?;
        ensure!(
            plan.columns == ["Plan"] && plan.added.concat().contains("dentry"),
            "{plan:?}"
        );
        // More than a certificate may have open: each drop must cancel its query.
        for _ in 0..260 {
            page(&mut client.open_query(names(QueryMode::Watch)).await?).await?;
        }
        Ok(())
    })
}

/// Writes a file and closes it as a mount does: the data follows in the background.
async fn write_behind(client: &Client, dir: Ino, name: &str) -> Result<()> {
    let (caller, file) = (
        Caller::default(),
        CreateFile {
            lease: true,
            ..CreateFile::file(0o644)
        },
    );
    let ino = client.create(&caller, &child(dir, name), file).await?.ino;
    let writer = client.open_write(&caller, ino).await?;
    writer.write_at(0, Bytes::from_static(b"bytes")).await?;
    match client.close_behind(ino).await {
        Some(closing) => drop(tokio::spawn(async move { (writer.close().await, closing) })),
        None => drop(writer.close().await?),
    }
    Ok(())
}

/// S31.
#[test]
fn a_query_sees_the_closed_files_of_a_busy_holder() -> Result<()> {
    for seed in 1..=scaled(4)? {
        let world = World::new(seed);
        world.run(async {
            let mut cluster = Cluster::start(&world, 3).await?;
            let (holder, io) = (cluster.client("holder").await?, world.node("holder"));
            let reader = cluster.client("reader").await?;
            holder.delegate_new();
            let dir = mkdir(&holder, Ino::ROOT, "d").await?;
            let (closed, is_done) = (Cell::new(0), Cell::new(false));
            let write = async {
                while !is_done.get() {
                    write_behind(&holder, dir, &format!("f{}", closed.get())).await?;
                    closed.set(closed.get() + 1);
                    io.sleep(Duration::from_millis(7)).await;
                }
                anyhow::Ok(())
            };
            let read = async {
                for round in 0..8 {
                    io.sleep(Duration::from_millis(30)).await;
                    if round == 4 {
                        world.reset("holder", "nn");
                    }
                    let before = closed.get();
                    let seen = io
                        .timeout(SECOND, reader.query("? f(P) :- file(P, _, 5);", 10_000))
                        .await??
                        .rows;
                    let missing = (0..before).find(|n| !seen.contains(&format!(r#"["/d/f{n}"]"#)));
                    assert_eq!(missing, None, "seed {seed}, round {round}");
                }
                is_done.set(true);
                Ok(())
            };
            tokio::try_join!(write, read)?;
            ensure!(closed.get() > 10);
            // A new leader must not take a holder that has yet to reconnect for one that cannot flush.
            holder.settle_closed().await?;
            world.partition("holder", "nn", true);
            cluster.crash_namenode();
            cluster.start_namenode().await?;
            reader.statfs().await?;
            let waiting = reader.open_query(names(QueryMode::Rows)).await?;
            io.sleep(SECOND).await;
            world.partition("holder", "nn", false);
            assert_eq!(drain(waiting).await.0.len(), closed.get() + 1);
            io.sleep(2 * SECOND).await;
            assert_eq!(
                reader.query("? l(D) :- delegation(D, _);", 1).await?.rows,
                [format!("[{}]", dir.0)]
            );
            anyhow::Ok(())
        })?;
    }
    Ok(())
}

/// S31.
#[test]
fn a_frozen_holder_delays_only_queries_that_could_see_its_work() -> Result<()> {
    let world = World::new(5);
    world.run(async {
        let cluster = Cluster::start(&world, 1).await?;
        let (holder, io) = (cluster.client("holder").await?, world.node("reader"));
        // Shorter than the wait for the flush: progress reports must extend it.
        let config = Config {
            deadline: SECOND,
            ..Config::new(vec![crate::cluster::NAMENODE.to_owned()], "reader")
        };
        let reader = Client::observer(io.clone(), config).await?;
        holder.delegate_new();
        mkdir(&holder, Ino::ROOT, "d").await?;
        world.pause("holder", true);
        let unflushed = QueryRequest {
            flush: false,
            ..names(QueryMode::Rows)
        };
        let text = names(QueryMode::Rows).text;
        let refused = reader.query(&text, 10).await.err();
        let refused = refused.map(|error| (error.errno(), error.to_string()));
        ensure!(
            matches!(&refused, Some((errno::EIO, why)) if why.contains("not flushed in time")),
            "{refused:?}"
        );
        let allowed = QueryRequest::new(format!("allow_error(\"flush\"); {text}"));
        for (request, seconds) in [
            (QueryRequest::new("? datanode(N);"), 0..1),
            (unflushed, 0..1),
            (allowed, 3..5),
        ] {
            let started = world.elapsed();
            let (rows, error) = drain(reader.open_query(request).await?).await;
            assert_eq!((rows.len(), error), (1, None));
            ensure!(seconds.contains(&(world.elapsed() - started).as_secs()));
        }
        Ok(())
    })
}
