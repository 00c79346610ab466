//! `boomfs recover` on the only NameNode, after one bit of its data directory has flipped.

use crate::cluster::{NAMENODE, bootstrap_once};
use crate::paths::{ROOT, in_root};
use crate::seeds::{first, number, scaled};
use anyhow::{Context, Result, ensure};
use boomfs_client::Client;
use boomfs_io::sim::World;
use boomfs_namenode::server::recovery::Metadata;
use boomfs_namenode::{Config, Server};
use boomfs_tests::Numbers;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const NAMES: usize = 70;

fn config(data: &str) -> Config {
    Config {
        checkpoint_slots: 25,
        segment_bytes: 8 << 10,
        ..Config::new(data, NAMENODE)
    }
}

fn name(number: usize) -> String {
    format!("name-{number:03}")
}

async fn connect(world: &World) -> Result<Client> {
    let config = boomfs_client::Config::new(vec![NAMENODE.to_owned()], "user");
    Ok(Client::connect(world.node("user"), config).await?)
}

/// Returns whether the NameNode refused to start without the recovery.
async fn damage_and_recover(world: &World, seed: u64) -> Result<bool> {
    let io = world.node("nn");
    bootstrap_once(&io, Path::new("/nn"), 1 << 20).await?;
    let server = Server::start_local(io.clone(), config("/nn")).await?;
    let client = connect(world).await?;
    for number in 0..NAMES {
        client.mkdir(&ROOT, &in_root(name(number)), 0o755).await?;
        client.settle_closed().await?;
        world.node("user").sleep(Duration::from_millis(100)).await;
    }
    client.close().await?;
    world.crash("nn");
    drop(server);

    let (mut numbers, disk) = (Numbers(seed), world.stored("nn"));
    let mut files = Vec::from_iter(
        disk.iter()
            .filter(|(_, bytes)| bytes.iter().any(|byte| *byte != 0)),
    );
    let (path, bytes) = files.swap_remove(numbers.below(files.len() as u64) as usize);
    let used = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .context("it is empty")?;
    let at = numbers.below(used as u64 + 1) as usize;
    world.corrupt("nn", path, at as u64, 1 << numbers.below(8))?;
    // Only a damaged record of the log can cost a name, and only one that comes after those before it.
    let has = |bytes: &[u8], number| {
        bytes
            .windows(8)
            .any(|found| found == name(number).as_bytes())
    };
    let is_safe = |number: &usize| {
        let is_in_log = path.starts_with("/nn/log");
        disk.iter().any(|(other, contents)| match other == path {
            true => {
                is_in_log
                    && has(
                        contents.get(..at.saturating_sub(1_000)).unwrap_or_default(),
                        *number,
                    )
            }
            false => (!is_in_log || other.starts_with("/nn/checkpoints")) && has(contents, *number),
        })
    };
    let safe = (0..NAMES).rfind(is_safe).map_or(0, |last| last + 1);

    let io = world.node("nn");
    let is_refused = Server::start_local(io.clone(), config("/nn"))
        .await
        .is_err();
    if !is_refused {
        return Ok(false);
    }
    let context = || format!("byte {at} of {}", path.display());
    let metadata = Metadata::of_survivor(&io, Path::new("/nn"))
        .await
        .with_context(context)?;
    metadata.write(&io, Path::new("/new"), 0).await?;
    let _server = Server::start_local(io, config("/new")).await?;
    let client = connect(world).await?;
    let rows = client
        .query("? r(Name) :- dentry(1, Name);", 1_000)
        .await?
        .rows;
    let mut found: Vec<(String,)> = rows
        .iter()
        .map(|row| serde_json::from_str(row))
        .collect::<Result<_, _>>()?;
    found.sort();
    let is_prefix = found
        .iter()
        .enumerate()
        .all(|(number, (found,))| *found == name(number));
    ensure!(
        is_prefix && found.len() >= safe,
        "{}: {} of {safe} names",
        context(),
        found.len()
    );
    ensure!(client.query("? restoring(Since);", 1).await?.rows.len() == 1);
    Ok(true)
}

#[test]
fn a_flipped_bit_costs_at_most_the_changes_that_follow_it() -> Result<()> {
    let (from, count) = (
        number("BOOMFS_SIM_SEED", 1)?,
        number("BOOMFS_SIM_SEEDS", scaled(200)?)?,
    );
    let recovered = AtomicU64::new(0);
    let failure = first(from..=from + count - 1, |seed| {
        let world = World::new(seed);
        let outcome = world.run(damage_and_recover(&world, seed));
        recovered.fetch_add(matches!(outcome, Ok(true)).into(), Ordering::Relaxed);
        outcome.with_context(|| format!("seed {seed}")).err()
    });
    failure.map_or(Ok(()), Err)?;
    let recovered = recovered.into_inner();
    ensure!(
        recovered >= count / 5,
        "only {recovered} seeds needed a recovery"
    );
    Ok(())
}
