//! Writers wait out a shortage of descriptors or memory without losing bytes, replicas or their session (S39).

use crate::cluster::Cluster;
use crate::model_client::{User, pattern};
use crate::seeds::scaled;
use anyhow::{Result, ensure};
use boomfs_client::FileWriter;
use boomfs_io::sim::{Injection, Shortage, World};
use std::time::Duration;

async fn append(user: &mut User, name: &str, writer: &FileWriter) -> Result<()> {
    let bytes = pattern(user.io.random_u64(), 5000);
    user.files
        .entry(name.to_owned())
        .or_default()
        .extend(&bytes);
    writer.append(bytes.into()).await?;
    Ok(())
}

/// Flushes files in every state while `hosts` are short for `seconds`. Returns whether all flushes ended during the
/// shortage, and how many blocks lacked a replica after them.
fn flush_during(
    seed: u64,
    hosts: &[&str],
    injection: &Injection,
    seconds: u64,
) -> Result<(bool, usize)> {
    let world = World::new(seed);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let mut user = User::new(&world, &cluster).await?;
        let session = user.client.session();
        let mut writers = Vec::new();
        for number in 0..9 {
            let name = format!("f{number}");
            user.create(&name).await?;
            // No block yet, a closed block, or a block with an open pipeline.
            if number % 3 == 1 {
                user.append(&name, pattern(number, 100)).await?;
            }
            let writer = user
                .client
                .open_write(&user.caller, user.ino(&name).await?)
                .await?;
            if number % 3 == 2 {
                append(&mut user, &name, &writer).await?;
                writer.flush().await?;
            }
            append(&mut user, &name, &writer).await?;
            writers.push(writer);
        }
        for host in hosts {
            world.inject(host, injection.clone());
        }
        let mut flushes = Vec::new();
        for (writers, flush) in
            writers
                .chunks(3)
                .zip([FileWriter::flush, FileWriter::fsync, FileWriter::close])
        {
            flushes.extend(writers.iter().map(|writer| tokio::spawn(flush(writer))));
        }
        user.io.sleep(Duration::from_secs(seconds)).await;
        let ended = flushes.iter().all(tokio::task::JoinHandle::is_finished);
        for host in hosts {
            ensure!(world.end_injection(host) > 0, "no call of {host} failed");
        }
        for flush in flushes {
            flush.await??;
        }
        for writer in writers {
            writer.close().await?;
        }
        let short = user
            .client
            .query("? under_replicated(B, H, W);", 100)
            .await?;
        ensure!(user.client.session() == session, "the session was lost");
        user.check().await?;
        user.repaired().await?;
        cluster.stop().await?;
        Ok((ended, short.rows.len()))
    })
}

#[test]
fn a_shortage_on_all_datanodes_may_outlast_the_deadline() -> Result<()> {
    for shortage in [Shortage::Descriptors, Shortage::Memory] {
        let injection = Injection::always(shortage).files_only();
        assert_eq!(
            flush_during(1, &["dn1", "dn2", "dn3"], &injection, 90)?,
            (false, 0)
        );
    }
    Ok(())
}

#[test]
fn a_brief_shortage_on_one_datanode_costs_no_replica() -> Result<()> {
    let injection = Injection::always(Shortage::Descriptors).files_only();
    assert_eq!(flush_during(2, &["dn2"], &injection, 8)?, (false, 0));
    Ok(())
}

#[test]
fn writes_continue_without_a_datanode_that_stays_short() -> Result<()> {
    let injection = Injection::always(Shortage::Descriptors).files_only();
    let (ended, _) = flush_during(3, &["dn2"], &injection, 29)?;
    assert!(ended);
    Ok(())
}

#[test]
fn client_resource_shortage_excludes_no_datanode() -> Result<()> {
    for seed in 1..=scaled(4)? {
        let injection = Injection::always(Shortage::Descriptors).percent(15);
        let (_, short) = flush_during(seed, &["user"], &injection, 2)?;
        assert_eq!(short, 0, "seed {seed}");
    }
    Ok(())
}
