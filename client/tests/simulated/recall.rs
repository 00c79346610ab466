//! Clients that write one file.

use super::*;
use crate::{Error, FileLock, HasMoreParts, LockOutcome, LockOwner, SetAttr, errno};
use std::time::Duration;

/// A file that one client has open and has written to, and another client that opens it for writing.
fn sharing(seed: u64, what: impl AsyncFnOnce(&Fake, [&Client; 2], [FileWriter; 2])) {
    let fake = Fake::new(seed, 3, 4096);
    fake.world.run(async {
        fake.start().await;
        let (one, two) = (fake.client().await, fake.client().await);
        let first = create_open(&one, "log").await;
        first.write_at(0, pattern(1, 100)).await.unwrap();
        let second = two.open_write(&root(), first.ino()).await.unwrap();
        what(&fake, [&one, &two], [first, second]).await;
    });
    nothing_wrong(&fake);
}

async fn append(writer: &FileWriter, seed: u64) -> u64 {
    writer.append(pattern(seed, 100)).await.unwrap().offset
}

#[test]
fn writers_alternate_the_lease_and_append_in_order() {
    sharing(31, async |fake, [one, _], [first, second]| {
        let mut expected = pattern(1, 100).to_vec();
        for turn in 0..50 {
            let (writer, seed) = ([&second, &first][turn % 2], turn as u64);
            assert_eq!(append(writer, seed).await, expected.len() as u64);
            expected.extend_from_slice(&pattern(seed, 100));
        }
        assert_eq!(first.read_at(0, 9000).await.unwrap(), expected);
        let size = one.getattr(&root(), first.ino()).await.unwrap().size;
        assert_eq!(size, expected.len() as u64);
        first.fsync().await.unwrap();
        second.fsync().await.unwrap();
        assert!(fake.all_on_disk(first.ino()));
        first.close().await.unwrap();
        second.close().await.unwrap();
        assert_eq!(fake.contents(first.ino()), expected);
        assert_eq!(fake.state().files[&first.ino()].lease, None);
    });
}

#[test]
fn busy_writers_do_not_starve_each_other() {
    sharing(32, async |fake, _, writers| {
        let loops = writers.map(|writer| {
            tokio::spawn(async move {
                let mut places = Vec::new();
                for _ in 0..300 {
                    places.push(append(&writer, 7).await);
                    writer.flush().await.unwrap();
                }
                writer.close().await.unwrap();
                (writer.ino(), places)
            })
        });
        let mut all = vec![0];
        let mut ino = Ino::ROOT;
        for ended in loops {
            let (of, mut places) = ended.await.unwrap();
            assert!(places.is_sorted());
            (ino, _) = (of, all.append(&mut places));
        }
        all.sort_unstable();
        let expected: Vec<u64> = (0..601).map(|n| n * 100).collect();
        assert_eq!(all, expected);
        assert_eq!(fake.contents(ino).len(), 60_100);
    });
}

/// S25. A new lock holder sees earlier writes, both in the locked file and in other open files.
#[test]
fn unlock_publishes_writes_to_other_files() {
    sharing(38, async |_, [one, _], [first, second]| {
        let locked = create(one, "lock").await.ino;
        let by = LockOwner { owner: 1, pid: 1 };
        let lock = FileLock {
            first: 0,
            last: 9,
            exclusive: true,
        };
        let locking = one.lock(locked, by, lock, None).await.unwrap();
        assert!(matches!(locking, LockOutcome::Taken(_)), "{locking:?}");
        assert_eq!(append(&first, 2).await, 100);
        one.unlock(locked, by.owner, lock.first, lock.last).await;
        assert_eq!(second.read_at(100, 200).await.unwrap(), pattern(2, 100));
        first.close().await.unwrap();
        second.close().await.unwrap();
    });
}

/// S27. Nothing that failed to reach its replicas is reported as written.
#[test]
fn failed_flush_on_recall_is_reported_to_all_opens() {
    sharing(33, async |fake, [one, two], [first, second]| {
        append(&first, 2).await;
        for node in fake.state().nodes.values_mut() {
            node.full = true;
        }
        // In a block that is not there yet.
        first.write_at(8192, pattern(3, 10)).await.unwrap();
        // The holder attempts the flush before it releases the lease.
        assert_eq!(append(&second, 4).await, 100);
        let error: Error = first.write_at(0, pattern(5, 1)).await.unwrap_err();
        assert_eq!(error.errno(), errno::ENOSPC, "{error}");
        assert_eq!(first.fsync().await.unwrap_err(), error);
        // Opens that did not write see the error too.
        let synced = one.sync_file(&root(), first.ino()).await;
        assert_eq!(synced.unwrap_err(), error);
        assert_eq!(first.close().await.unwrap_err(), error);
        for node in fake.state().nodes.values_mut() {
            node.full = false;
        }
        let again = one.open_write(&root(), first.ino()).await.unwrap();
        append(&again, 6).await;
        again.close().await.unwrap();
        second.close().await.unwrap();
        two.close().await.unwrap();
    });
}

#[test]
fn truncate_runs_between_other_clients_leases() {
    sharing(34, async |fake, [one, two], [first, second]| {
        append(&second, 2).await;
        let at = inode(first.ino());
        for (client, size) in [(one, 50), (two, 70), (one, 10)] {
            let attr = client.setattr(&root(), &at, SetAttr::size(size)).await;
            assert_eq!(attr.unwrap().size, size);
        }
        assert_eq!(append(&first, 3).await, 10);
        second.extend(50).await.unwrap();
        assert_eq!(append(&second, 3).await, 110);
        first.close().await.unwrap();
        second.close().await.unwrap();
        assert_eq!(fake.contents(first.ino()).len(), 210);
    });
}

#[test]
fn multipart_append_is_contiguous() {
    parts_stay_together(false);
}

#[test]
fn synced_multipart_append_is_contiguous() {
    parts_stay_together(true);
}

fn parts_stay_together(sync: bool) {
    sharing(37, async |fake, _, [first, second]| {
        let io = fake.world.node("client");
        let part = |comes: Option<fn() -> bool>| {
            let rest = comes.map(|comes| Box::new(comes) as HasMoreParts);
            first.append_part(pattern(1, 100), sync, rest)
        };
        assert_eq!(part(Some(|| true)).await.unwrap().offset, 100);
        let waiting = second.clone();
        let other = tokio::spawn(async move { append(&waiting, 2).await });
        // The other client has requested the lease by now.
        io.sleep(Duration::from_millis(300)).await;
        // Another process closes its copy of the descriptor.
        let flushed = tokio::spawn(first.flush());
        io.sleep(Duration::from_millis(300)).await;
        assert_eq!(part(Some(|| true)).await.unwrap().offset, 200);
        // The machine is busy.
        io.sleep(Duration::from_millis(3_500)).await;
        assert_eq!(part(Some(|| false)).await.unwrap().offset, 300);
        // No further part follows, and the other client does not wait forever.
        assert_eq!(other.await.unwrap(), 400);
        flushed.await.unwrap().unwrap();
        assert_eq!(part(None).await.unwrap().offset, 500);
        first.close().await.unwrap();
        second.close().await.unwrap();
    });
}

#[test]
fn lease_granted_twice_is_released_once() {
    sharing(36, async |_, [one, _], [first, second]| {
        assert_eq!(append(&first, 2).await, 100);
        // Like two programs that both just found the name missing.
        assert_eq!(create(one, "log").await.ino, first.ino());
        assert_eq!(append(&second, 3).await, 200);
        assert_eq!(append(&first, 4).await, 300);
        first.close().await.unwrap();
        second.close().await.unwrap();
    });
}

#[test]
fn unused_lease_is_released() {
    sharing(35, async |fake, [one, two], writers| {
        let ino = create(one, "made").await.ino;
        let writer = two.open_write(&root(), ino).await.unwrap();
        assert_eq!(append(&writer, 1).await, 0);
        let mine = one.open_write(&root(), ino).await.unwrap();
        assert_eq!(append(&mine, 1).await, 100);
        for writer in writers.iter().chain([&writer, &mine]) {
            writer.close().await.unwrap();
        }
        let state = fake.state();
        assert!(state.files.values().all(|file| file.lease.is_none()));
    });
}
