//! Compares what clients read with the model.

use super::model::{File, Match, Model};
use super::run::{ADMIN, CLIENTS, PARTITIONS, Run, TOP_DIRS, at, partition_of};
use super::testbed::Mount;
use crate::digests::{Comparison, compare};
use anyhow::{Result, anyhow, ensure};
use boomfs_client::{Client, Error, Op, errno};
use futures_util::future::try_join_all;
use std::io;

/// Each reader picks its replicas at random, so several of them are needed to find one bad replica.
const READERS: usize = 4;
/// The number of a file's last operations that an error shows.
const HISTORY: usize = 16;
/// The checks of fsck that report lost data. The others find only bugs.
const LOSS_CHECKS: [&str; 3] = ["missing_blocks", "unreadable_ranges", "lost_data"];

/// A way to read files.
#[derive(Clone, Copy)]
pub(crate) enum Reader<'a> {
    Mount(&'a dyn Mount),
    Library(&'a Client),
}

impl Reader<'_> {
    pub(crate) async fn read(self, path: &str, len: usize) -> io::Result<Vec<u8>> {
        let client = match self {
            Reader::Mount(mount) => return mount.read(path.to_owned(), len).await,
            Reader::Library(client) => client,
        };
        let read = async {
            let ino = client.lookup(&ADMIN, &at(path), false).await?.ino;
            client.forget_places(ino);
            client.open_read(ino).await?.read_at(0, len).await
        };
        let as_io =
            |why: Error| io::Error::new(io::Error::from_raw_os_error(why.errno()).kind(), why);
        Ok(read.await.map_err(as_io)?.to_vec())
    }
}

/// Reads a file once. The inner error is that of the read.
///
/// # Errors
/// The result contradicts the model.
pub(crate) async fn read(
    run: &Run<'_>,
    reader: Reader<'_>,
    file: &File,
) -> Result<io::Result<Match>> {
    // A rename in flight moves the file from the first path to the second, so this order cannot miss it.
    for path in &file.paths {
        let data = match reader.read(path, file.contents.read_len()).await {
            Ok(data) => data,
            Err(why) if why.kind() == io::ErrorKind::NotFound => continue,
            Err(why) => return Ok(Err(why)),
        };
        let why = match file.contents.check(&data) {
            Ok(Match::Short(len)) if !file.exposed => {
                anyhow!("synced data is lost: the file ends after {len} bytes")
            }
            Ok(found) => {
                run.counts.borrow_mut().verified_reads += 1;
                return Ok(Ok(found));
            }
            Err(why) => why,
        };
        return Err(violation(run, file, why).await);
    }
    Err(violation(run, file, anyhow!("the file does not exist")).await)
}

/// Adds the file's history and replicas to an error.
pub(crate) async fn violation(run: &Run<'_>, file: &File, why: anyhow::Error) -> anyhow::Error {
    let query = format!(
        "? r(Offset, Block, Generation, Length, Want, Replicas, Parts) :- Ino in {:?}, fileblock(Ino, Offset, Block),
            block(Block, _, Generation, _, Length, Want),
            Replicas := list<[Addr, Has, Bytes]> {{ replica(Block, Node, Has, Bytes), datanode_at(Node, Addr) }},
            Parts := list<[Part, Holders]> {{ stripe_part(Part, Block), Holders := list<Holder> {{ valid(Part, Holder) }} }};",
        file.inodes
    );
    let ask = async {
        let client = run.admin().select(partition_of(file)).await?;
        client.query(&query, 100).await
    };
    let blocks = ask
        .await
        .map_or_else(|why| why.to_string(), |found| found.rows.join("\n  "));
    let recent = file
        .history
        .iter()
        .skip(file.history.len().saturating_sub(HISTORY));
    anyhow!(
        "{}: {why:#}\nlast operations:\n  {}\nblocks (offset, ID, generation, length, factor, replicas, parts):\n  {blocks}",
        file.path(),
        recent.cloned().collect::<Vec<_>>().join("\n  ")
    )
}

/// Whether every reader gets all synced data of a file. If not, the file is exposed and its loss was reported.
async fn is_intact(run: &Run<'_>, readers: &[Reader<'_>], file: &File) -> Result<bool> {
    for reader in readers {
        // The outer error is retried, and the inner one is final.
        let attempt = async || match read(run, *reader, file).await {
            Ok(Ok(Match::Complete)) => Ok(Ok(true)),
            Ok(Ok(Match::Short(len))) => {
                let query = format!("? r(Ino) :- lost(Ino: Ino), Ino in {:?};", file.inodes);
                let rows: Vec<(u64,)> = run.query(partition_of(file), &query).await?;
                ensure!(
                    !rows.is_empty(),
                    "it ends after {len} bytes, and no loss is recorded"
                );
                Ok(Ok(false))
            }
            Ok(Err(_)) if file.exposed => Ok(Ok(false)),
            Ok(Err(why)) => Err(why.into()),
            Err(violation) => Ok(Err(violation)),
        };
        match run.retry("read the synced data", attempt).await {
            Ok(Ok(true)) => {}
            Ok(other) => return other,
            Err(why) => return Err(violation(run, file, why).await),
        }
    }
    Ok(true)
}

/// Reads the files and snapshots of a model through a new client and the mounts. Returns those whose loss was reported.
pub(crate) async fn verify(run: &Run<'_>, model: &Model) -> Result<Vec<u64>> {
    let client = run.connect("audit").await?;
    let sessions: Vec<_> = (0..CLIENTS)
        .filter_map(|client| run.session(client))
        .collect();
    let mut readers = vec![Reader::Library(&client); READERS];
    readers.extend(
        sessions
            .iter()
            .map(|session| Reader::Mount(&*session.mount)),
    );
    let live = model.files.iter().filter(|(_, file)| !file.trashed);
    let lost = async |(id, file): (&u64, &File)| {
        anyhow::Ok((!is_intact(run, &readers, file).await?).then_some(*id))
    };
    let lost = try_join_all(live.map(lost)).await?;
    let few = Vec::from_iter(readers.iter().copied().skip(READERS - 1).take(2));
    let past = model
        .snapshots
        .values()
        .flat_map(|snapshot| snapshot.files.values());
    try_join_all(past.map(|file| is_intact(run, &few, file))).await?;
    // The session expires if this fails.
    let _ = client.close().await;
    Ok(lost.into_iter().flatten().collect())
}

/// Waits for the cluster to recover, verifies all files, and removes those that cannot be used any further.
pub(crate) async fn after_round(run: &Run<'_>) -> Result<()> {
    run.wait_healthy().await?;
    let model = run.model.borrow().clone();
    let lost = verify(run, &model).await?;
    run.counts.borrow_mut().reported_losses += lost.len() as u64;
    for (id, file) in model.files.iter().filter(|(_, file)| !file.trashed) {
        if lost.contains(id) || file.frozen {
            run.model.borrow_mut().files.remove(id);
            for path in &file.paths {
                let unlink = async || match run.admin().unlink(&ADMIN, &at(path)).await {
                    Err(why) if why.errno() != errno::ENOENT => Err(why.into()),
                    _ => Ok(()),
                };
                run.retry("remove a file", unlink).await?;
            }
        } else if file.exposed {
            run.update(*id, "found intact", |file| file.exposed = false);
        }
    }
    resume_datanodes(run).await?;
    check_writable(run).await
}

/// Ends all drains and maintenances.
pub(crate) async fn resume_datanodes(run: &Run<'_>) -> Result<()> {
    let resume = async || {
        let nodes: Vec<(u64,)> = run.query(0, "? r(Node) :- out_of_service(Node);").await?;
        for (node,) in nodes {
            let node = boomfs_client::NodeId(node);
            run.admin()
                .command(&ADMIN, Op::ResumeDataNode { node })
                .await?;
        }
        Ok(())
    };
    run.retry("resume the DataNodes", resume).await
}

/// Checks that every mount can write again, in each partition.
async fn check_writable(run: &Run<'_>) -> Result<()> {
    let [plain, _, partition] = TOP_DIRS;
    for session in (0..CLIENTS).filter_map(|client| run.session(client)) {
        for dir in [plain, partition] {
            let write = async || {
                let path = format!("{dir}/probe-{}", run.model.borrow_mut().stamp());
                let file = session.mount.open(path.clone(), true).await?;
                let written = file.write(0, vec![1]).await.and(file.sync().await);
                file.close().await?;
                Ok(written.and(session.mount.unlink(path).await)?)
            };
            run.retry("write a new file", write).await?;
        }
    }
    Ok(())
}

/// Deletes the trash of all partitions permanently.
pub(crate) async fn empty_trash(run: &Run<'_>) -> Result<()> {
    run.model.borrow_mut().files.retain(|_, file| !file.trashed);
    for partition in PARTITIONS {
        let empty = async || {
            Ok(run
                .admin()
                .select(partition)
                .await?
                .empty_trash(&ADMIN)
                .await?)
        };
        run.retry("empty the trash", empty).await?;
    }
    Ok(())
}

/// Checks that fsck finds the metadata consistent.
pub(crate) async fn metadata(run: &Run<'_>) -> Result<()> {
    let mut errors = run
        .retry("run fsck", async || run.testbed.fsck().await)
        .await?;
    errors.retain(|(check, _)| !LOSS_CHECKS.contains(&check.as_str()));
    ensure!(
        errors.is_empty(),
        "fsck found inconsistent metadata: {errors:?}"
    );
    Ok(())
}

/// Checks that the NameNodes of each partition have the same state.
pub(crate) async fn digests(run: &Run<'_>) -> Result<Vec<Comparison>> {
    let mut all = Vec::new();
    for partition in PARTITIONS {
        let members = run.members(partition).into_iter();
        let addrs: Vec<String> = members.map(|node| run.testbed.addr(node)).collect();
        all.extend(compare(&run.io, partition, &addrs).await?);
    }
    Ok(all)
}
