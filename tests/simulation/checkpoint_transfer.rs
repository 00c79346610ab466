//! A NameNode that has fetched a checkpoint starts again from it, within the same process.

use crate::faults::Fault;
use crate::group::Group;
use crate::paths::{ROOT, in_root};
use anyhow::{Context, Result};
use boomfs_client::{Client, Config};
use boomfs_io::sim::{Unsynced, World};
use boomfs_io::{Io, Stream};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{FromNameNode, Peer, ToNameNode, role};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

async fn exchange(stream: &mut Stream, request: &ToNameNode) -> Option<FromNameNode> {
    write_message(stream, request, &[]).await.ok()?;
    Some(read_message(stream).await.ok()??.0)
}

#[derive(Debug, PartialEq)]
enum Fate {
    Closed,
    Served,
    /// Open, but without an engine behind it.
    Dead,
}

/// The state of a new connection a second later; `None` if it is refused.
async fn fate(io: Io, addr: String) -> Option<Fate> {
    let mut stream = io.connect(&addr, role::NAMENODE, SECOND).await.ok()?;
    let hello = ToNameNode::Hello {
        cluster: None,
        peer: Peer::Observer { stale: true },
    };
    exchange(&mut stream, &hello).await?;
    let closed = read_message::<FromNameNode, _>(&mut stream);
    if io.timeout(SECOND, closed).await.is_ok() {
        return Some(Fate::Closed);
    }
    let query = ToNameNode::Query {
        req: 1,
        text: "? clock(Slot);".to_owned(),
        limit: 1,
        watch: false,
    };
    Some(match exchange(&mut stream, &query).await {
        Some(FromNameNode::Rows { .. }) => Fate::Served,
        _ => Fate::Dead,
    })
}

/// The leader would send its heartbeats into such a connection forever.
#[test]
fn a_tls_handshake_during_the_restart_leaves_no_dead_connection() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let group = Group::start(&world, 3, 0).await?;
        world.set_latency_ms(5, 5);
        let io = group.user("user")?;
        let client = Client::connect(io.clone(), Config::new(group.addrs(), "user")).await?;
        let (_, leader) = client.status().await?.ballot.context("no leader")?;
        let follower = usize::try_from(leader.0)? % 3;
        let returns = world.elapsed() + 20 * SECOND;
        group.inject(Fault::Crash(follower, Unsynced::Lost, 20_000));
        for number in 0..200 {
            client
                .mkdir(&ROOT, &in_root(format!("d{number}")), 0o755)
                .await?;
        }
        io.sleep(returns.checked_sub(world.elapsed()).context("too slow")?)
            .await;
        // Only a NameNode is welcomed without the engine.
        let peer = group.with_certificate("peer", role::NAMENODE, 77)?;
        let mut connections = Vec::new();
        for _ in 0..200 {
            connections.push(boomfs_io::spawn(fate(peer.clone(), group.addr(follower))));
            io.sleep(Duration::from_millis(4)).await;
        }
        let mut outcomes = Vec::new();
        for connection in connections {
            outcomes.extend(connection.await?);
        }
        outcomes.dedup();
        assert_eq!(outcomes, [Fate::Closed, Fate::Served]);
        Ok(())
    })
}
