//! Long queries that the leader refers to a follower.

use crate::faults::Fault;
use crate::group::Group;
use crate::paths::{child, in_root};
use anyhow::{Context, Result, ensure};
use boomfs_client::{Caller, Client, Config, Ino, QueryRequest, errno};
use boomfs_io::sim::{Unsynced, World};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
/// Work that makes a query long.
const WORK: &str =
    "Work := count<*> { inode(1), A in range(0, 400), B in range(0, 400), A + B > 0 }, Work > 0";

fn long(atoms: &str) -> String {
    format!("? r(Name) :- {atoms}, {WORK};")
}

struct Fixture {
    group: Group,
    writer: Client,
    observer: Client,
    leader: usize,
    /// The follower that gets the queries.
    follower: usize,
}

impl Fixture {
    async fn start(world: &World) -> Result<Fixture> {
        let group = Group::start(world, 3, 1).await?;
        let (io, config) = (group.user("user")?, Config::new(group.addrs(), "user"));
        let writer = Client::connect(io.clone(), config.clone()).await?;
        io.sleep(3 * SECOND).await;
        let (_, node) = writer.status().await?.ballot.context("no leader")?;
        let leader = usize::try_from(node.0)? - 1;
        Ok(Fixture {
            observer: Client::observer(group.user("look")?, config).await?,
            follower: if leader == 2 { 1 } else { 2 },
            group,
            writer,
            leader,
        })
    }

    async fn mkdir(&self, name: &str) -> Result<Ino> {
        Ok(self
            .writer
            .mkdir(&Caller::default(), &in_root(name), 0o755)
            .await?
            .ino)
    }

    /// The number of queries that the follower has received, including this one.
    async fn follower_queries(&self) -> Result<u64> {
        let config = Config {
            stale: true,
            ..Config::new(vec![self.group.addr(self.follower)], "counter")
        };
        let client = Client::observer(self.group.user("user")?, config).await?;
        let rows = client
            .query(r#"? r(N) :- sys_counter("queries", N);"#, 1)
            .await?
            .rows;
        client.close().await?;
        Ok(rows.concat().trim_matches(['[', ']']).parse()?)
    }

    /// The number of rows, and whether the follower got the query.
    async fn ask(&self, client: &Client, text: &str) -> Result<(usize, bool)> {
        let before = self.follower_queries().await?;
        let rows = client.query(text, 1_000).await?.rows;
        Ok((rows.len(), self.follower_queries().await? - before > 1))
    }
}

#[test]
fn a_follower_answers_long_queries_on_replicated_state_with_the_latest_changes() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let f = Fixture::start(&world).await?;
        let names = long("dentry(_, Name, _, _)");
        for count in 1..=5 {
            f.mkdir(&format!("d{count}")).await?;
            assert_eq!(f.ask(&f.observer, &names).await?, (count, true));
        }
        for (text, expected) in [
            (long("fqpath(Name, _)"), (6, true)),
            (long("du(Name, _, _, _)"), (6, true)),
            ("? r(Name) :- dentry(_, Name, _, _);".to_owned(), (5, false)),
            (long("leading(Name)"), (1, false)),
            (long("up(Name)"), (1, false)),
            (
                long("inode(1, Uid: Uid), Name := user_name(Uid)"),
                (1, false),
            ),
        ] {
            assert_eq!(f.ask(&f.observer, &text).await?, expected, "{text}");
        }
        assert_eq!(f.ask(&f.writer, &names).await?, (5, false), "a session");
        Ok(())
    })
}

#[test]
fn a_follower_answers_with_the_work_of_delegation_holders() -> Result<()> {
    let world = World::new(2);
    world.run(async {
        let f = Fixture::start(&world).await?;
        f.writer.delegate_new();
        let dir = f.mkdir("delegated").await?;
        for count in 2..=6 {
            let place = child(dir, format!("d{count}"));
            let before = f.follower_queries().await?;
            f.writer.mkdir(&Caller::default(), &place, 0o755).await?;
            let rows = f
                .observer
                .query(&long("dentry(_, Name, _, _)"), 10)
                .await?
                .rows;
            assert_eq!(
                (rows.len(), f.follower_queries().await? - before),
                (count, 2)
            );
        }
        Ok(())
    })
}

#[test]
fn the_leader_answers_if_the_follower_lags_hangs_or_cannot_be_reached() -> Result<()> {
    for seed in 0..4 {
        let world = World::new(seed);
        world.run(async {
            let f = Fixture::start(&world).await?;
            f.group.inject(match seed {
                0 => Fault::OneWayPartition(f.leader, f.follower),
                1 => Fault::Pause(f.follower, 60_000),
                2 => Fault::IsolateFromClients(f.follower),
                _ => Fault::Crash(f.follower, Unsynced::Lost, 60_000),
            });
            f.mkdir("a").await?;
            for most in [3 * SECOND, SECOND / 4] {
                let asked = world.elapsed();
                let rows = f
                    .observer
                    .query(&long("dentry(_, Name, _, _)"), 10)
                    .await?
                    .rows;
                let took = world.elapsed() - asked;
                ensure!(
                    rows == [r#"["a"]"#] && took < most,
                    "case {seed}: {rows:?} after {took:?}"
                );
            }
            anyhow::Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_partly_read_result_survives_the_leader_but_not_the_follower() -> Result<()> {
    for crashes_leader in [true, false] {
        let world = World::new(3);
        world.run(async {
            let f = Fixture::start(&world).await?;
            let padding = "x".repeat(100);
            let text = format!(
                "? r(A, B, {padding:?}) :- inode(1), A in range(0, 400), B in range(0, 400);"
            );
            let mut stream = f.observer.open_query(QueryRequest::new(text)).await?;
            let mut rows = stream.next().await?.context("no page")?.added.len();
            let victim = if crashes_leader { f.leader } else { f.follower };
            f.group.inject(Fault::Crash(victim, Unsynced::Lost, 60_000));
            let end = loop {
                match stream.next().await {
                    Ok(Some(page)) => rows += page.added.len(),
                    end => break end.err().map(|error| error.errno()),
                }
            };
            match crashes_leader {
                true => assert_eq!((rows, end), (160_000, None)),
                false => assert_eq!(end, Some(errno::ECONNRESET)),
            }
            anyhow::Ok(())
        })?;
    }
    Ok(())
}
