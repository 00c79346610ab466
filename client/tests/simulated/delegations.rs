//! Directory delegations.

use super::*;
use crate::{BackgroundClose, FileLock, LockOutcome, LockOwner};
use std::time::Duration;

/// A file in a delegated directory whose `close` has returned but whose data is unsent.
async fn closed_behind(client: &Client) -> (At, FileWriter, BackgroundClose) {
    let dir = client.mkdir(&root(), &named("dir"), 0o755).await.unwrap();
    let place = At {
        base: dir.ino,
        path: vec![b"file".to_vec()],
    };
    let file = CreateFile {
        lease: true,
        ..CreateFile::file(0o644)
    };
    let made = client.create(&root(), &place, file).await.unwrap();
    let writer = client.open_write(&root(), made.ino).await.unwrap();
    writer.write_at(0, pattern(1, 100)).await.unwrap();
    let closing = client.close_behind(made.ino).await.unwrap();
    (place, writer, closing)
}

/// S11, S31. After `close` returns, any reader sees the data, even through a name outside the delegated directory.
#[test]
fn closed_file_is_stored_before_leaving_delegated_directory() {
    let fake = Fake::new(51, 3, 4096);
    fake.world.run(async {
        fake.start().await;
        let (client, caller) = (fake.client().await, root());
        client.delegate_new();
        for (name, links, no_replace) in [
            ("moved", false, false),
            ("moved if free", false, true),
            ("linked", true, false),
        ] {
            let (inside, writer, closing) = closed_behind(&client).await;
            let outside = named(name);
            let done = if links {
                client.link(&caller, writer.ino(), &outside).await
            } else {
                let moving = client.rename(&caller, &inside, &outside, no_replace, false);
                moving.await
            };
            done.unwrap();
            assert_eq!(fake.contents(writer.ino()), pattern(1, 100), "{name}");
            drop(closing);
            writer.close().await.unwrap();
        }
        assert_eq!(client.broken_promises(), 0);
    });
    nothing_wrong(&fake);
}

/// S31. The sync of a directory waits for the bytes of closed files.
#[test]
fn flush_waits_for_background_closes() {
    with_client(54, 3, 4096, async |fake, client| {
        client.delegate_new();
        let (_, writer, closing) = closed_behind(&client).await;
        let settling = client.settle_closed();
        tokio::pin!(settling);
        let io = fake.world.node("clock");
        let early = io.timeout(Duration::from_secs(1), settling.as_mut()).await;
        assert!(early.is_err(), "the bytes have not left");
        writer.flush().await.unwrap();
        drop(closing);
        settling.await.unwrap();
        assert_eq!(fake.contents(writer.ino()), pattern(1, 100));
        writer.close().await.unwrap();
    });
}

/// S25. The next holder of a lock finds the closed files, even if this client crashes after the unlock.
#[test]
fn an_unlock_waits_for_background_closes() {
    with_client(52, 3, 4096, async |fake, client| {
        let locked = create(&client, "lock").await.ino;
        let by = LockOwner { owner: 1, pid: 1 };
        let lock = FileLock {
            first: 0,
            last: 9,
            exclusive: true,
        };
        let locking = client.lock(locked, by, lock, None).await.unwrap();
        assert!(matches!(locking, LockOutcome::Taken(_)), "{locking:?}");
        client.delegate_new();
        let (_, writer, closing) = closed_behind(&client).await;
        let unlocking = client.unlock(locked, by.owner, 0, 9);
        tokio::pin!(unlocking);
        let io = fake.world.node("clock");
        let early = io.timeout(Duration::from_secs(1), unlocking.as_mut()).await;
        assert!(early.is_err(), "the data has not been sent");
        writer.close().await.unwrap();
        drop(closing);
        unlocking.await;
        assert_eq!(fake.contents(writer.ino()), pattern(1, 100));
    });
}
