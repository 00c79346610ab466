//! HDFS clients and gateways under faults.
#![allow(clippy::indexing_slicing, reason = "gateways are numbered as HOSTS is")]

use crate::group::Group;
use crate::seeds::{first, scaled};
use anyhow::{Context, Result, ensure};
use boomfs_drill::hdfs::{Workload, credential};
use boomfs_gateway::probe::Probe;
use boomfs_gateway::{Auth, Config, Gateway};
use boomfs_io::Io;
use boomfs_io::sim::World;
use boomfs_wire::{Credential, role};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

const HOSTS: [&str; 3] = ["gw0", "gw1", "gw2"];

/// A replicated cluster with three gateways.
struct Site {
    world: World,
    group: Group,
    gateways: Vec<Option<Gateway>>,
    admin: Io,
    credential: Credential,
}

impl Site {
    async fn start(world: &World) -> Result<Site> {
        let group = Group::start(world, 3, 3).await?;
        let admin = group.with_certificate("admin", role::ADMIN, 4_000)?;
        let credential = credential(&admin, group.addrs()).await?;
        let mut site = Site {
            world: world.clone(),
            group,
            gateways: vec![None, None, None],
            admin,
            credential,
        };
        for at in 0..HOSTS.len() {
            site.start_gateway(at).await?;
        }
        // Each gateway learns of the others within a second.
        site.admin.sleep(Duration::from_secs(2)).await;
        Ok(site)
    }

    async fn start_gateway(&mut self, at: usize) -> Result<()> {
        let config = Config {
            client: boomfs_client::Config::new(self.group.addrs(), HOSTS[at]),
            listen: self.addrs()[at].clone(),
            advertise: None,
            host: HOSTS[at].to_owned(),
            auth: Auth::Token,
            local_accounts: None,
        };
        let io = self
            .group
            .with_certificate(HOSTS[at], role::GATEWAY, 5_000 + 2 * at as u64)?;
        self.gateways[at] = Some(Gateway::start(io, config).await?);
        Ok(())
    }

    fn crash_gateway(&mut self, at: usize) {
        self.world.crash(HOSTS[at]);
        self.gateways[at] = None;
    }

    fn addrs(&self) -> Vec<String> {
        HOSTS.map(|host| format!("{host}:9000")).into()
    }

    /// A client on the machine of a gateway, which therefore receives its data.
    fn client_on(&self, host: &str) -> Probe {
        Probe::new(
            &self.world.node(host),
            self.addrs(),
            self.credential.clone(),
        )
    }
}

/// Runs the drill's workload while one gateway at a time crashes, stalls or loses its replies. Returns the number of
/// retries.
async fn under_gateway_faults(world: &World) -> Result<u64> {
    let mut site = Site::start(world).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let clients = ["a", "b"].map(|name| {
        let mut workload = Workload::new(
            &world.node(name),
            site.addrs(),
            site.credential.clone(),
            format!("/{name}"),
        );
        let stop = Arc::clone(&stop);
        tokio::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                workload.round().await?;
            }
            workload.verify().await?;
            anyhow::Ok(workload.retries())
        })
    });
    let fate = world.node("fate");
    for _ in 0..3 {
        fate.sleep(Duration::from_millis(fate.random_u64() % 300))
            .await;
        let at = fate.random_u64() as usize % HOSTS.len();
        match fate.random_u64() % 3 {
            0 => {
                site.crash_gateway(at);
                fate.sleep(Duration::from_millis(300)).await;
                site.start_gateway(at).await?;
            }
            1 => {
                world.pause(HOSTS[at], true);
                fate.sleep(Duration::from_millis(8_200)).await;
                world.pause(HOSTS[at], false);
            }
            _ => {
                for client in ["a", "b"] {
                    world.cut(HOSTS[at], client, true);
                }
                fate.sleep(Duration::from_millis(100)).await;
                for client in ["a", "b"] {
                    world.reset(HOSTS[at], client);
                    world.cut(HOSTS[at], client, false);
                }
            }
        }
        fate.sleep(Duration::from_millis(1_500)).await;
    }
    stop.store(true, Ordering::Relaxed);
    let mut retries = 0;
    for client in clients {
        retries += client.await??;
    }
    Ok(retries)
}

#[test]
fn no_flushed_byte_is_lost_and_no_call_runs_twice() -> Result<()> {
    let retries = AtomicU64::new(0);
    let failure = first(1..=scaled(6)?, |seed| {
        let world = World::new(seed);
        let done = world.run(under_gateway_faults(&world));
        let done = done.map(|more| retries.fetch_add(more, Ordering::Relaxed));
        done.with_context(|| format!("seed {seed}")).err()
    });
    failure.map_or(Ok(()), Err)?;
    ensure!(retries.into_inner() > 0, "no fault reached a client");
    Ok(())
}

#[test]
fn a_stalled_gateway_cannot_write_after_its_client_has_moved_on() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let site = Site::start(&world).await?;
        for (at, stalled) in HOSTS.into_iter().enumerate() {
            let (mut client, path) = (site.client_on("client"), format!("/f{at}"));
            let mut file = client.create(&path, 1 << 20).await?;
            file.write(&mut client, b"flushed ", false).await?;
            // The gateway still receives the packet, but cannot reach the cluster.
            let cluster = || (0..3).flat_map(|n| [site.group.host(n), format!("dn{}", n + 1)]);
            cluster().for_each(|host| world.partition(stalled, &host, true));
            file.write(&mut client, b"resent", false).await?;
            file.close(&mut client).await?;
            let mut file = client.append(&path).await?;
            file.write(&mut client, b" appended", true).await?;
            file.close(&mut client).await?;
            cluster().for_each(|host| world.partition(stalled, &host, false));
            site.admin.sleep(Duration::from_secs(15)).await;
            ensure!(client.read(&path).await? == b"flushed resent appended");
        }
        Ok(())
    })
}

#[test]
fn flushed_data_survives_the_death_of_its_writer_and_gateway() -> Result<()> {
    let world = World::new(2);
    world.run(async {
        let mut site = Site::start(&world).await?;
        let (mut first, mut second) = (site.client_on("gw1"), site.client_on("client"));
        let mut file = first.create("/log", 1 << 20).await?;
        file.write(&mut first, b"first ", false).await?;
        site.crash_gateway(1);
        let busy = second
            .append("/log")
            .await
            .err()
            .context("appended to an open file")?;
        ensure!(
            busy.class.ends_with("AlreadyBeingCreatedException"),
            "{busy}"
        );
        second.recover_lease("/log").await?;
        let mut file = second.append("/log").await?;
        file.write(&mut second, b"second", false).await?;
        file.close(&mut second).await?;
        ensure!(second.read("/log").await? == b"first second");
        Ok(())
    })
}

/// T13.
#[test]
fn a_wrong_or_missing_password_is_refused() -> Result<()> {
    let world = World::new(3);
    world.run(async {
        let site = Site::start(&world).await?;
        let mut wrong = site.credential.clone();
        wrong.secrets.as_mut().context("no secrets")?.password[0] ^= 1;
        let missing = Credential {
            secrets: None,
            ..site.credential.clone()
        };
        for (credential, class) in [
            (wrong, "SaslException"),
            (missing, "AccessControlException"),
        ] {
            let mut client = Probe::new(&world.node("client"), site.addrs(), credential);
            let refused = client.mkdirs("/d").await.err().context("accepted")?;
            ensure!(refused.class.ends_with(class), "{refused}");
        }
        ensure!(!site.client_on("client").delete("/d").await?);
        Ok(())
    })
}

/// Starts a file on the gateway `gw0`, and cuts some gateways off from the NameNodes.
async fn write_while_cut_off(site: &Site, gateways: &[&str], outage: Duration) -> Result<Duration> {
    let mut client = site.client_on("gw0").with_timeout(Duration::from_secs(80));
    let mut file = client.create("/log", 1 << 20).await?;
    file.write(&mut client, b"before ", false).await?;
    let cut = |is_cut| {
        for (gateway, at) in gateways
            .iter()
            .flat_map(|gateway| (0..3).map(move |at| (gateway, at)))
        {
            site.world.partition(gateway, &site.group.host(at), is_cut);
        }
    };
    cut(true);
    let started = site.world.elapsed();
    let write = async {
        file.write(&mut client, b"during", false).await?;
        anyhow::Ok(site.world.elapsed() - started)
    };
    let heal = async {
        site.admin.sleep(outage).await;
        cut(false);
    };
    let (waited, ()) = tokio::join!(write, heal);
    file.close(&mut client).await?;
    ensure!(client.read("/log").await? == b"before during");
    waited
}

#[test]
fn a_writer_waits_for_minutes_only_if_no_gateway_has_a_leader() -> Result<()> {
    for (gateways, outage, expected) in [(&HOSTS[..], 200, 200..230), (&HOSTS[..1], 50, 10..45)] {
        let world = World::new(4);
        let waited = world.run(async {
            let site = Site::start(&world).await?;
            write_while_cut_off(&site, gateways, Duration::from_secs(outage)).await
        })?;
        ensure!(
            expected.contains(&waited.as_secs()),
            "{gateways:?}: {waited:?}"
        );
    }
    Ok(())
}

#[test]
fn an_open_file_survives_any_number_of_gateway_restarts() -> Result<()> {
    let world = World::new(5);
    world.run(async {
        let mut site = Site::start(&world).await?;
        let mut client = site.client_on("client");
        let mut file = client.create("/log", 1 << 20).await?;
        for turn in 0..40 {
            file.write(&mut client, &[turn], false).await?;
            site.crash_gateway(usize::from(turn) % HOSTS.len());
            site.start_gateway(usize::from(turn) % HOSTS.len()).await?;
        }
        file.close(&mut client).await?;
        ensure!(client.read("/log").await?.into_iter().eq(0..40));
        ensure!(client.retries > 8, "only {} recoveries", client.retries);
        Ok(())
    })
}
