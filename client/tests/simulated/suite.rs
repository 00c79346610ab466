//! The client against a fake cluster in a simulated world.

mod budgets;
mod data;
mod delegations;
mod failover;
mod fake;
mod model;
mod recall;
mod session;

use crate::tests::fake::Fake;
use crate::{At, Attr, Caller, Client, CreateFile, FileWriter, Ino};
use boomfs_io::pattern;
use bytes::Bytes;

fn root() -> Caller {
    Caller::default()
}

fn named(name: &str) -> At {
    At {
        base: Ino::ROOT,
        path: vec![name.as_bytes().to_vec()],
    }
}

fn inode(base: Ino) -> At {
    At { base, path: vec![] }
}

/// Runs a test with a connected client, and the given number of DataNodes and block size.
fn with_client(seed: u64, nodes: u64, block_size: u64, test: impl AsyncFnOnce(&Fake, Client)) {
    let fake = Fake::new(seed, nodes, block_size);
    fake.world.run(async {
        fake.start().await;
        test(&fake, fake.client().await).await;
    });
    nothing_wrong(&fake);
}

async fn sleep(fake: &Fake, duration: std::time::Duration) {
    fake.world.node("client").sleep(duration).await;
}

async fn getattr(client: &Client, ino: Ino) -> Attr {
    client.getattr(&root(), ino).await.unwrap()
}

async fn create(client: &Client, name: &str) -> Attr {
    let file = CreateFile {
        lease: true,
        ..CreateFile::file(0o644)
    };
    client.create(&root(), &named(name), file).await.unwrap()
}

async fn create_open(client: &Client, name: &str) -> FileWriter {
    let ino = create(client, name).await.ino;
    client.open_write(&root(), ino).await.unwrap()
}

fn nothing_wrong(fake: &Fake) {
    let none: Vec<String> = Vec::new();
    assert_eq!(fake.state().wrong, none);
}
