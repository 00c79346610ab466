//! Which membership changes the leader refuses, and how clients and DataNodes follow the others.

use crate::cluster::{BLOCK, bootstrap_once, until};
use anyhow::{Context, Result, ensure};
use boomfs_client::{Caller, Client, Config, Error, NodeId, errno};
use boomfs_datanode::DataNode;
use boomfs_io::Io;
use boomfs_io::sim::World;
use boomfs_namenode::Server;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

fn addr(number: u64) -> String {
    format!("nn{number}:9000")
}

/// NameNodes that are added in the order of their numbers, and a client that was given only the first.
struct NameNodes {
    world: World,
    io: Io,
    running: BTreeMap<u64, Server>,
    client: Client,
}

impl NameNodes {
    async fn serve(world: &World, number: u64, join: Vec<String>) -> Result<Server> {
        let io = world.node(&format!("nn{number}"));
        let config = boomfs_namenode::Config {
            join,
            segment_bytes: 1 << 20,
            ..boomfs_namenode::Config::new("/namenode", addr(number))
        };
        if config.join.is_empty() {
            bootstrap_once(&io, &config.data, BLOCK as u64).await?;
        }
        Ok(Server::start_local(io, config).await?)
    }

    async fn start(world: &World, count: u64) -> Result<NameNodes> {
        let first = NameNodes::serve(world, 1, Vec::new()).await?;
        let io = world.node("user");
        let mut all = NameNodes {
            client: Client::connect(io.clone(), Config::new(vec![addr(1)], "user")).await?,
            running: BTreeMap::from([(1, first)]),
            world: world.clone(),
            io,
        };
        for number in 2..=count {
            all.join(number).await?;
            all.add(number, 0).await?;
            all.in_effect().await?;
        }
        Ok(all)
    }

    async fn join(&mut self, number: u64) -> Result<()> {
        let others = self.running.keys().copied().map(addr).collect();
        let server = NameNodes::serve(&self.world, number, others).await?;
        self.running.insert(number, server);
        Ok(())
    }

    async fn add(&self, number: u64, replaces: u64) -> Result<NodeId, Error> {
        let nonce = self.running.get(&number).map_or(1, Server::nonce);
        self.client
            .add_namenode(&Caller::default(), &addr(number), nonce, NodeId(replaces))
            .await
    }

    async fn remove(&self, number: u64) -> Result<(), Error> {
        let root = Caller::default();
        self.client.remove_namenode(&root, NodeId(number)).await
    }

    async fn transfer(&self, number: u64) -> Result<(), Error> {
        let root = Caller::default();
        self.client.transfer(&root, NodeId(number)).await
    }

    fn crash(&mut self, number: u64) {
        self.world.crash(&format!("nn{number}"));
        self.running.remove(&number);
    }

    /// Waits until a query has one row. A failover may interrupt it.
    async fn has_one(&self, query: &str) -> Result<()> {
        let wait = || until(&self.io, &self.client, query, |rows| rows.len() == 1);
        match wait().await {
            Ok(()) => Ok(()),
            Err(_) => wait().await,
        }
    }

    async fn in_effect(&self) -> Result<()> {
        self.has_one("? r(From) :- membership(From, _);").await
    }

    /// Waits until this NameNode leads, and has had the DataNode's block report for longer than a DataNode takes to die.
    async fn serves_datanode(&self, leader: u64) -> Result<()> {
        self.io.sleep(Duration::from_secs(15)).await;
        let query =
            format!("? r(N) :- active_leader([_, {leader}]), up(N), node(N, Reported: true);");
        self.has_one(&query).await
    }

    async fn start_datanode(&self, listed: u64) -> Result<DataNode> {
        let config = boomfs_datanode::Config::new("/datanode", "dn:9100", vec![addr(listed)]);
        let node = DataNode::start(self.world.node("dn"), config).await?;
        ensure!(
            node.registered(Duration::from_secs(3)).await,
            "not registered"
        );
        Ok(node)
    }
}

fn is_refused<T: Debug>(outcome: Result<T, Error>, why: &str) -> Result<()> {
    let error = outcome.err().context("it was accepted")?;
    ensure!(
        error.errno() == errno::EINVAL && error.to_string().contains(why),
        "{error}"
    );
    Ok(())
}

#[test]
fn a_change_that_leaves_no_live_majority_is_refused() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let mut all = NameNodes::start(&world, 3).await?;
        let silent = "NameNode 3 at nn3:9000 does not respond";
        // The leader has heard from it a moment ago.
        all.crash(3);
        is_refused(all.remove(2).await, silent)?;
        is_refused(all.remove(1).await, silent)?;
        is_refused(all.transfer(3).await, silent)?;

        all.join(4).await?;
        world.partition("nn1", "nn4", true);
        let unreachable = "cannot reach the new NameNode at nn4:9000";
        is_refused(all.add(4, 0).await, unreachable)?;
        is_refused(all.add(4, 2).await, unreachable)?;
        world.partition("nn1", "nn4", false);

        all.add(4, 2).await?;
        all.in_effect().await?;
        all.crash(2);
        all.remove(3).await?;
        all.has_one("? r(From) :- membership(From, [1, 4]);").await
    })
}

#[test]
fn a_datanode_and_a_client_with_one_address_outlive_that_namenode() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let mut all = NameNodes::start(&world, 2).await?;
        // A follower cannot register it.
        let datanode = all.start_datanode(2).await?;
        all.serves_datanode(1).await?;

        all.join(3).await?;
        all.add(3, 2).await?;
        all.in_effect().await?;
        all.crash(2);
        all.join(4).await?;
        all.add(4, 0).await?;
        all.in_effect().await?;
        all.transfer(4).await?;
        all.serves_datanode(4).await?;

        all.crash(1);
        all.remove(1).await?;
        all.in_effect().await?;
        datanode.shutdown().await;
        let datanode = all.start_datanode(2).await?;
        all.serves_datanode(4).await?;
        assert_eq!(datanode.namenodes_source()(), [2, 3, 4].map(addr));
        assert_eq!(
            all.client
                .namenodes()
                .into_iter()
                .collect::<std::collections::BTreeSet<_>>(),
            [1, 3, 4].map(addr).into()
        );
        Ok(())
    })
}

#[test]
fn an_idle_client_finds_the_successor_of_its_only_listed_namenode() -> Result<()> {
    let world = World::new(2);
    world.run(async {
        let mut all = NameNodes::start(&world, 3).await?;
        let _datanode = all.start_datanode(1).await?;
        all.io.sleep(Duration::from_secs(1)).await;
        all.crash(1);
        let status = all.client.status().await?;
        let (_, leader) = status.ballot.context("no leader")?;
        all.serves_datanode(leader.0).await
    })
}
