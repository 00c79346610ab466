//! Takes, restores and deletes snapshots while the clients write. `audit.rs` reads them after each round.

use super::audit::{self, Reader};
use super::model::{File, Model, Snapshot};
use super::run::{ADMIN, PARTITIONS, Run, TOP_DIRS, at};
use anyhow::{Result, ensure};
use boomfs_client::{Ino, errno};

/// The oldest snapshot is deleted before there would be more.
const MAX_SNAPSHOTS: usize = 3;

async fn inode(run: &Run<'_>, path: &str) -> Result<Ino> {
    Ok(run.admin().lookup(&ADMIN, &at(path), false).await?.ino)
}

/// What a snapshot must have if it was taken between two states. Files that lost data or names meanwhile are left out.
fn expected(dir: &'static str, name: &str, before: &Model, after: &Model) -> Snapshot {
    let in_snapshot = |(id, old): (&u64, &File)| {
        let new = after.files.get(id)?;
        let is_settled = |file: &File| !file.trashed && !file.exposed && !file.frozen;
        if !old.path().starts_with(dir)
            || !is_settled(old)
            || !is_settled(new)
            || (&old.paths, old.shrunk) != (&new.paths, new.shrunk)
        {
            return None;
        }
        let mut file = old.clone();
        if new.changed > before.clock {
            file.contents
                .allow_until(&new.contents, before.clock..=after.clock);
        }
        file.paths = vec![
            old.path()
                .replacen(dir, &format!("{dir}/.snapshot/{name}"), 1),
        ];
        file.history.push(format!("taken into snapshot {name}"));
        Some((*id, file))
    };
    let files = before.files.iter().filter_map(in_snapshot).collect();
    Snapshot { dir, files }
}

/// Takes a snapshot and reads it. From then on, its files must stay as they were read, with their unsynced data.
pub(crate) async fn take(run: &Run<'_>) -> Result<bool> {
    if run.model.borrow().snapshots.len() >= MAX_SNAPSHOTS {
        let oldest = run.model.borrow().snapshots.keys().next().copied();
        delete_one(run, oldest).await?;
    }
    let Some(dir) = run.pick(&TOP_DIRS) else {
        return Ok(false);
    };
    let (ino, stamp) = (inode(run, dir).await?, run.model.borrow_mut().stamp());
    let (name, before) = (format!("s{stamp}"), run.model.borrow().clone());
    run.testbed.log(&format!("{dir}: take snapshot {name}"));
    // A command that fails may still take effect later.
    run.model.borrow_mut().last_snapshot.insert(dir, u64::MAX);
    run.admin()
        .create_snapshot(&ADMIN, ino, name.as_bytes())
        .await?;
    let mut snapshot = {
        let mut model = run.model.borrow_mut();
        let now = model.stamp();
        model.last_snapshot.insert(dir, now);
        expected(dir, &name, &before, &model)
    };
    let client = run.admin();
    for file in snapshot.files.values_mut() {
        let read = Reader::Library(&client)
            .read(&file.path(), file.contents.max_bytes() + 1)
            .await;
        if let Ok(data) = read
            && let Err(why) = file.contents.pin(&data)
        {
            return Err(audit::violation(run, file, why).await);
        }
    }
    run.model.borrow_mut().snapshots.insert(stamp, snapshot);
    Ok(true)
}

/// Returns a file to its contents in a snapshot.
pub(crate) async fn restore(run: &Run<'_>) -> Result<bool> {
    let all = Vec::from_iter(run.model.borrow().snapshots.values().cloned());
    let Some(snapshot) = run.pick(&all) else {
        return Ok(false);
    };
    let fits = |id, file: &File| {
        let source = snapshot.files.get(&id);
        !file.trashed
            && !file.frozen
            && !file.exposed
            && source.is_some_and(|source| source.contents.is_certain())
    };
    let Some(target) = run.reserve(fits) else {
        return Ok(false);
    };
    let Some(source) = snapshot.files.get(&target.id) else {
        return Ok(false);
    };
    let (from, to) = (
        inode(run, &source.path()).await?,
        inode(run, &target.file.path()).await?,
    );
    run.update(target.id, &format!("restore {}", source.path()), |file| {
        (file.frozen, file.shrunk) = (true, file.changed);
        file.contents.begin_restore(&source.contents);
    });
    run.admin().clone_file(&ADMIN, from, to).await?;
    run.update(target.id, "restored", |file| {
        (file.frozen, file.contents) = (false, source.contents.clone());
    });
    Ok(true)
}

/// Deletes any snapshot.
pub(crate) async fn delete(run: &Run<'_>) -> Result<bool> {
    let all = Vec::from_iter(run.model.borrow().snapshots.keys().copied());
    delete_one(run, run.pick(&all)).await
}

async fn delete_one(run: &Run<'_>, stamp: Option<u64>) -> Result<bool> {
    let removed = stamp.and_then(|stamp| run.model.borrow_mut().snapshots.remove_entry(&stamp));
    let Some((stamp, Snapshot { dir, .. })) = removed else {
        return Ok(false);
    };
    run.testbed.log(&format!("{dir}: delete snapshot s{stamp}"));
    let (ino, name) = (inode(run, dir).await?, format!("s{stamp}"));
    run.admin()
        .delete_snapshot(&ADMIN, ino, name.as_bytes())
        .await?;
    Ok(true)
}

/// Deletes all snapshots, also those that the model lacks, and checks that only blocks of files remain.
pub(crate) async fn delete_all(run: &Run<'_>) -> Result<()> {
    run.model.borrow_mut().snapshots.clear();
    for partition in PARTITIONS {
        let purged = async || {
            let all: Vec<(u64, String)> = run
                .query(partition, "? r(Dir, Name) :- snapshot(_, Dir, Name);")
                .await?;
            for (dir, name) in all {
                match run
                    .admin()
                    .delete_snapshot(&ADMIN, Ino(dir), name.as_bytes())
                    .await
                {
                    Err(why) if why.errno() != errno::ENOENT => return Err(why.into()),
                    _ => {}
                }
            }
            let query = r#"left("block", Block) :- block(Block, 0), notin block_ref(Block: Block);
                left("mapping", Ino) :- past_block(Ino); left("inode", Ino) :- past_inode(Ino);
                left("entry", Dir) :- past_dentry(Dir); ? left(What, Id);"#;
            let left: Vec<(String, u64)> = run.query(partition, query).await?;
            ensure!(left.is_empty(), "these remain: {left:?}");
            Ok(())
        };
        run.retry("free the space of all snapshots", purged).await?;
    }
    Ok(())
}
