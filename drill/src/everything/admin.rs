//! The operations of the administrator. None of them may cost any data, whatever fault is in progress.

use super::run::{ADMIN, QUOTA_DIR, Run, TOP_DIRS, at, partition_of};
use super::testbed::{BLOCK_SIZE, Task};
use super::{audit, snapshots};
use anyhow::{Context, Result, anyhow};
use boomfs_client::{ErasureCode, Error, Ino, NodeId, Op, errno};

/// The operations in one call of [`work`].
const STEPS: usize = 4;
/// The longest pause before an operation.
const PAUSE_MS: usize = 300;
const SECOND_NS: u64 = 1_000_000_000;

/// An operation returns false if it had nothing to do. An [`Error`] other than EINVAL is a failure that a fault or
/// another operation may cause. Any other error ends the run.
type Operation = for<'a> fn(&'a Run<'a>) -> Task<'a, bool>;

/// The name, weight and code of each operation.
const OPERATIONS: &[(&str, usize, Operation)] = &[
    ("setrep", 4, |run| {
        Box::pin(set_replication(run, 1 + run.below(3) as u32))
    }),
    ("setec", 6, |run| Box::pin(set_erasure_code(run))),
    ("policy", 2, |run| Box::pin(change_policy(run))),
    ("quota", 1, |run| Box::pin(change_quota(run))),
    ("drain", 2, |run| Box::pin(drain(run))),
    ("maintenance", 1, |run| Box::pin(maintain(run))),
    ("resume", 1, |run| Box::pin(resume(run))),
    ("balance", 2, |run| Box::pin(balance(run))),
    ("undelete", 2, |run| Box::pin(undelete(run))),
    ("snapshot", 3, |run| Box::pin(snapshots::take(run))),
    ("restore-file", 2, |run| Box::pin(snapshots::restore(run))),
    ("delete-snapshot", 1, |run| Box::pin(snapshots::delete(run))),
];

/// Performs a few random operations.
pub(crate) async fn work(run: &Run<'_>) -> Result<()> {
    for _ in 0..STEPS {
        run.delay(PAUSE_MS).await;
        if let Some((name, operation)) = run.weighted(OPERATIONS) {
            attempt(run, name, operation(run)).await?;
        }
    }
    Ok(())
}

/// Runs and counts an operation, and ignores the failures that are expected.
pub(crate) async fn attempt(
    run: &Run<'_>,
    name: &'static str,
    operation: impl Future<Output = Result<bool>>,
) -> Result<()> {
    let is_expected = |why: &Error| why.errno() != errno::EINVAL;
    match operation.await {
        Ok(true) => run.count("admin", name, None),
        Ok(false) => {}
        Err(why) if why.downcast_ref().is_some_and(is_expected) => {
            run.count("admin", name, Some(why.to_string()));
        }
        Err(why) => return Err(why.context(name)),
    }
    Ok(())
}

/// Sets the replication factor of about half of the files.
pub(crate) async fn set_replication(run: &Run<'_>, factor: u32) -> Result<bool> {
    let mut files: Vec<_> = run.model.borrow().files.values().cloned().collect();
    files.retain(|file| !file.trashed && run.one_in(2));
    for file in &files {
        run.testbed
            .log(&format!("{}: setrep {factor}", file.path()));
        let set = async {
            let ino = run
                .admin()
                .lookup(&ADMIN, &at(&file.path()), false)
                .await?
                .ino;
            run.admin().set_replication(&ADMIN, ino, factor).await
        };
        match set.await {
            Err(why) if why.errno() != errno::ENOENT => return Err(why.into()),
            _ => {}
        }
    }
    Ok(!files.is_empty())
}

/// Sets the code of a top directory. Repeating a code makes the files that were written since due for conversion.
async fn set_erasure_code(run: &Run<'_>) -> Result<bool> {
    let (data, parity) = run
        .pick(&[(2, 1), (2, 1), (2, 1), (2, 2), (0, 0)])
        .unwrap_or_default();
    let (top, code) = (
        run.pick(&TOP_DIRS).unwrap_or_default(),
        ErasureCode { data, parity },
    );
    let ino = run.admin().lookup(&ADMIN, &at(top), false).await?.ino;
    run.testbed.log(&format!("{top}: setec {code}"));
    let op = Op::SetErasureCode {
        ino,
        code: Some(code),
    };
    match run.admin().command(&ADMIN, op).await {
        // Too few DataNodes are in service.
        Err(why) if why.errno() == errno::EINVAL => Ok(false),
        set => Ok(set.map(|_| true)?),
    }
}

/// Sends a command that applies to one partition.
async fn command(run: &Run<'_>, partition: u32, op: Op) -> Result<bool> {
    run.testbed.log(&format!("partition {partition}: {op:?}"));
    run.admin()
        .select(partition)
        .await?
        .command(&ADMIN, op)
        .await?;
    Ok(true)
}

async fn change_policy(run: &Run<'_>) -> Result<bool> {
    let (name, factor) = ("even".to_owned(), 1 + run.below(3));
    let op = match run.one_in(3) {
        true => Op::RemovePolicy { name },
        false => Op::SetPolicy {
            name,
            text: format!("replication(Ino, {factor}) :- inode(Ino, file), Ino % 2 == 0;"),
            minimum: 1,
            interval_ns: 5 * SECOND_NS,
        },
    };
    command(run, run.any_partition(), op).await
}

/// Removes the quota, or sets one that is distant or soon reached.
async fn change_quota(run: &Run<'_>) -> Result<bool> {
    let limits = [(0, 0), (1_000_000, 0), (1_000_000, 0), (12, 8 * BLOCK_SIZE)];
    let (files, bytes) = run.pick(&limits).unwrap_or_default();
    let dir = run.admin().lookup(&ADMIN, &at(QUOTA_DIR), false).await?.ino;
    command(run, 0, Op::SetQuota { dir, files, bytes }).await
}

async fn any_datanode(run: &Run<'_>) -> Result<NodeId> {
    let nodes = run.admin().status().await?.nodes;
    let node = run.pick(&nodes).context("no DataNode is registered")?;
    Ok(node.node)
}

pub(crate) async fn drain(run: &Run<'_>) -> Result<bool> {
    let node = any_datanode(run).await?;
    command(run, 0, Op::DrainDataNode { node }).await
}

async fn maintain(run: &Run<'_>) -> Result<bool> {
    let (node, duration_ns) = (any_datanode(run).await?, 20 * SECOND_NS);
    command(run, 0, Op::MaintainDataNode { node, duration_ns }).await
}

async fn resume(run: &Run<'_>) -> Result<bool> {
    let node = any_datanode(run).await?;
    command(run, 0, Op::ResumeDataNode { node }).await
}

async fn balance(run: &Run<'_>) -> Result<bool> {
    let op = Op::StartBalancer {
        bandwidth: 64 << 20,
        threshold_percent: 10,
    };
    command(run, run.any_partition(), op).await
}

/// Restores a deleted file under a new name.
async fn undelete(run: &Run<'_>) -> Result<bool> {
    let Some(target) = run.reserve(|_, file| file.trashed) else {
        return Ok(false);
    };
    let (file, partition) = (&target.file, partition_of(&target.file));
    let query = format!(
        "? r(Ino, Id) :- trash_entry(Ino: Ino, Id: Id), Ino in {:?};",
        file.inodes
    );
    let rows = run
        .admin()
        .select(partition)
        .await?
        .query(&query, 1)
        .await?
        .rows;
    let Some(row) = rows.first() else {
        let why = anyhow!("the deleted file is not in the trash");
        return Err(audit::violation(run, file, why).await);
    };
    let (ino, entry): (u64, u64) = serde_json::from_str(row)?;
    let top = TOP_DIRS.iter().find(|top| file.path().starts_with(**top));
    let stamp = run.model.borrow_mut().stamp();
    let path = format!(
        "{}/u{stamp}",
        top.context("a file is outside the workload")?
    );
    // Until the command is acknowledged, the file may be in either place.
    run.model.borrow_mut().files.remove(&target.id);
    run.admin()
        .undelete(&ADMIN, Ino(ino), entry, at(&path))
        .await?;
    run.model.borrow_mut().files.insert(target.id, file.clone());
    run.update(target.id, &format!("undeleted as {path}"), |file| {
        (file.trashed, file.paths) = (false, vec![path.clone()]);
    });
    Ok(true)
}
