//! Storage classes, and placement by capacity (docs/operating/DISKS.md).

use crate::cluster::Cluster;
use crate::erasure::Scene;
use crate::paths::{ROOT, in_root};
use anyhow::{Result, bail, ensure};
use boomfs_client::{Answer, CreateFile, Ino, Kind, Op, Xattr};
use boomfs_io::sim::World;
use std::collections::BTreeSet;
use std::time::Duration;

const LOCATIONS: &str = "? r(Block, Node) :- replica(Block, Node);";

/// Waits until each block or part has so many replicas on SSDs, and checks that nothing moves afterward.
async fn expect_on_ssd(scene: &Scene, replicas: u32) -> Result<()> {
    let others = format!(
        "? r(Block, Fast) :- replica(Block), Fast := count<Node> {{ valid(Block, Node), datanode_class(Node, \"ssd\") }},
            Fast != {replicas};"
    );
    scene.until_none(&others).await?;
    scene.settle().await?;
    let before: Vec<(u64, u64)> = scene.rows(LOCATIONS).await?;
    scene
        .command(Op::StartBalancer {
            bandwidth: 64 << 20,
            threshold_percent: 1,
        })
        .await?;
    scene.io.sleep(Duration::from_secs(45)).await;
    ensure!(
        before == scene.rows(LOCATIONS).await?,
        "the replicas have moved again"
    );
    let shared = "? r(Block) :- spread(Block, Have, Hosts), notin stripe(Block), Hosts < Have;";
    assert_eq!(scene.rows::<(u64,)>(shared).await?, []);
    scene.verify().await
}

async fn set_hadoop_policy(scene: &Scene, policy: &str) -> Result<()> {
    let (name, value) = (
        b"trusted.hdfs.storage_policy".to_vec(),
        Some(Xattr::Bytes(policy.into())),
    );
    scene
        .command(Op::SetXattr {
            ino: Ino(1),
            name,
            value,
            there: None,
        })
        .await
}

#[test]
fn replicas_and_parts_follow_their_class_but_never_share_a_host_for_it() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let scene = Scene::start(&world, "aabbcc").await?;
        [1, 3].into_iter().try_for_each(|number| scene.cluster.set_class(number, "ssd"))?;
        // Only the first two hosts have an SSD.
        set_hadoop_policy(&scene, "ALL_SSD").await?;
        scene.until_none("? replica(Block, Node), site(Node, Host), Host != \"c\", notin datanode_class(Node);").await?;
        scene.cluster.set_class(5, "ssd")?;
        expect_on_ssd(&scene, 3).await?;
        set_hadoop_policy(&scene, "ONE_SSD").await?;
        scene.until_none("? r(Block) :- block(Block), N := count<*> { valid(Block, Node), datanode_class(Node) }, N != 1;").await?;
        set_hadoop_policy(&scene, "HOT").await?;
        expect_on_ssd(&scene, 0).await?;
        scene.set_code(2, 1).await?;
        scene.settle().await?;
        let (name, text) = ("fast".to_owned(), "storage_class(Ino, \"ssd\") :- inode(Ino);".to_owned());
        scene.command(Op::SetPolicy { name, text, minimum: 2, interval_ns: 1_000_000_000 }).await?;
        expect_on_ssd(&scene, 1).await
    })
}

/// The DataNodes that get the first blocks of some new files with one replica.
async fn targets_of_new_files(scene: &Scene, prefix: &str) -> Result<BTreeSet<u64>> {
    let mut targets = BTreeSet::new();
    for number in 0..30 {
        let create = Op::Create {
            at: in_root(format!("{prefix}{number}")),
            kind: Kind::File,
            mode: 0o644.into(),
            rdev: 0,
            exclusive: true,
            lease: true,
            block_size: 0,
            replication: 1,
            ino: Ino(0),
            block: true,
        };
        let Answer::Attr(attr) = scene.client.command(&ROOT, create).await? else {
            bail!("the reply has no attributes");
        };
        let writer = scene.client.open_write(&ROOT, attr.ino).await?;
        writer.write_at(0, vec![1].into()).await?;
        writer.close().await?;
        scene.client.sync_file(&ROOT, attr.ino).await?;
        // A block that the create has allocated has the file's number.
        let query = format!("? r(Node) :- replica({}, Node);", attr.ino);
        let holders: Vec<(u64,)> = scene.rows(&query).await?;
        ensure!(holders.len() == 1, "{holders:?}");
        targets.extend(holders.iter().map(|(node,)| node));
    }
    Ok(targets)
}

#[test]
fn first_blocks_get_the_class_of_their_directory_while_a_datanode_has_a_class() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let mut scene = Scene::start(&world, "abc").await?;
        set_hadoop_policy(&scene, "ALL_SSD").await?;
        assert_eq!(targets_of_new_files(&scene, "before").await?.len(), 3);
        scene.cluster.set_class(2, "ssd")?;
        scene
            .until_none("? r(1) :- notin datanode_class(_);")
            .await?;
        let targets = targets_of_new_files(&scene, "during").await?;
        assert_eq!(targets, [scene.id(2).await?.0].into());
        // The DataNode restarts without a class.
        scene.cluster.crash_datanode(2);
        scene.cluster.start_datanode_on("b", 2).await?;
        scene.until_none("? classes_in_use(_);").await?;
        assert_eq!(targets_of_new_files(&scene, "after").await?.len(), 3);
        Ok(())
    })
}

#[test]
fn a_disk_gets_new_blocks_in_proportion_to_its_capacity() -> Result<()> {
    let world = World::new(1);
    world.set_capacity("dn1", 1 << 30);
    world.set_capacity("dn2", 3 << 30);
    world.run(async {
        let cluster = Cluster::start(&world, 2).await?;
        let (client, mut on_small) = (cluster.client("user").await?, 0);
        let create = CreateFile {
            replication: 1,
            lease: true,
            ..CreateFile::file(0o644)
        };
        let ino = client.create(&ROOT, &in_root("file"), create).await?.ino;
        for offset in (0..400).map(|index| index << 16) {
            let added = client
                .command(
                    &ROOT,
                    Op::AddBlock {
                        ino,
                        offset,
                        exclude: Vec::new(),
                    },
                )
                .await?;
            on_small += u32::from(format!("{added:?}").contains("dn1:"));
        }
        // Three standard deviations around a quarter.
        ensure!((74..=126).contains(&on_small), "{on_small} of 400 blocks");
        Ok(())
    })
}
