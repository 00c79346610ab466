//! Corrupt checkpoints: startup uses the previous one and the log.

use super::*;
use crate::store::checkpoint::Part;

const FILES: u64 = 300;

fn short() -> Config {
    Config {
        checkpoint_slots: 20,
        segment_bytes: 8 << 10,
        ..config(Path::new("/nn"), "nn:9000")
    }
}

/// The files of a part's checkpoints, the newest last.
async fn checkpoints(io: &Io, part: Part) -> Vec<PathBuf> {
    let data_dir = Path::new("/nn").join(match part {
        Part::State => "checkpoints",
        Part::Local => "local",
    });
    let items = io.read_dir(&data_dir).await.unwrap();
    let names = items.iter().map(|item| data_dir.join(&item.name));
    let mut all: Vec<PathBuf> = names
        .filter(|p| p.extension().is_some_and(|e| e == "ckpt"))
        .collect();
    all.sort();
    all
}

/// Runs a NameNode through many checkpoints, crashes it, and returns the session that created the files.
async fn filled(world: &World) -> u64 {
    let server = start_toy(&world.node("nn"), short()).await;
    let mut raw = Raw::client(&world.node("client"), server.addr(), None).await;
    for seq in 1..=FILES {
        raw.create(seq, &format!("f{seq}")).await.unwrap();
    }
    assert!(server.metrics().checkpoints.load(Ordering::Relaxed) > 10);
    // Otherwise the crash may bring back a pruned checkpoint.
    world
        .node("nn")
        .sync_dir(Path::new("/nn/checkpoints"))
        .await
        .unwrap();
    world.crash("nn");
    raw.session
}

#[test]
fn damaged_checkpoint_is_skipped_and_renamed() {
    for parts in [
        &[Part::State][..],
        &[Part::Local],
        &[Part::State, Part::Local],
    ] {
        let world = World::new(61);
        world.run(async {
            let session = filled(&world).await;
            let io = world.node("nn");
            let mut rotten = Vec::new();
            for part in parts {
                let newest = checkpoints(&io, *part).await.pop().unwrap();
                world.corrupt("nn", &newest, 90, 1).unwrap();
                rotten.push(newest);
            }
            let server = start_toy(&io, short()).await;
            let mut raw = Raw::client(&world.node("client"), server.addr(), Some(session)).await;
            for seq in 1..=FILES {
                assert!(raw.exists(&format!("f{seq}")).await, "f{seq}");
            }
            for path in rotten {
                assert!(io.exists(&path.with_extension("damaged")).await);
                assert!(!io.exists(&path).await);
            }
        });
    }
}

#[test]
fn with_all_checkpoints_damaged_the_start_is_refused_and_nothing_changes() {
    let world = World::new(62);
    world.run(async {
        filled(&world).await;
        let io = world.node("nn");
        let before = checkpoints(&io, Part::State).await;
        assert_eq!(before.len(), 2);
        for path in &before {
            world.corrupt("nn", path, 90, 1).unwrap();
        }
        let e = Server::start_local_with(io.clone(), short(), toy())
            .await
            .unwrap_err();
        let newest = before[1].display().to_string();
        assert!(
            e.to_string()
                .starts_with(&format!("{newest} is corrupt at byte ")),
            "{e}"
        );
        assert_eq!(checkpoints(&io, Part::State).await, before);
    });
}
