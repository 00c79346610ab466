//! Injected shortages reach every call, and are recognized as such.

use boomfs_io::sim::{Injection, Shortage, World};
use boomfs_io::{Open, shortage_errno};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[test]
fn every_call_fails_or_waits_during_a_shortage() {
    for (shortage, errno) in Shortage::ALL.into_iter().zip([24, 23, 12, 28, 28]) {
        let world = World::new(1);
        let (io, second) = (world.node("n"), Duration::from_secs(1));
        let (root, path, other) = (Path::new("/"), Path::new("/f"), Path::new("/g"));
        world.run(async {
            let file = io.open(path, Open::create_new()).await.unwrap();
            let listener = io.listen("n:1").await.unwrap();
            let mut stream = io.connect("n:1", "", second).await.unwrap();
            world.inject("n", Injection::always(shortage));
            let errors = [
                io.open(path, Open::read()).await.err(),
                io.make(other, vec![1], 1).await.err(),
                io.create_dir_all(other).await.err(),
                io.read_dir(root).await.err(),
                io.rename(path, other).await.err(),
                io.remove_file(path).await.err(),
                io.sync_dir(root).await.err(),
                io.read_file(path).await.err(),
                io.write_atomic(path, b"x").await.err(),
                io.lock(path).await.err(),
                io.space(root).await.err(),
                io.free_inodes(root).await.err(),
                io.listen("n:2").await.err(),
                io.connect("n:1", "", second).await.err(),
                file.read_at(0, 1).await.err(),
                file.write_at(0, vec![1]).await.err(),
                file.next_data(0).await.err(),
                file.holes(0).await.err(),
                file.punch(vec![0..1, 2..3]).await.err(),
                file.sync_data().await.err(),
                file.len().await.err(),
                file.set_len(1).await.err(),
                file.allocate(0, 1).await.err(),
                stream.write_u8(1).await.err(),
                stream.read_u8().await.err(),
            ];
            assert_eq!(errors.map(|e| shortage_errno(&e?)), [Some(errno); 25]);
            assert!(io.timeout(second, io.exists(path)).await.is_err());
            assert!(io.timeout(second, listener.accept()).await.is_err());
            world.end_injection("n");
            assert!(io.exists(path).await);
            listener.accept().await.unwrap();
        });
    }
}
