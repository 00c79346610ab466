//! Erasure-coded files under faults (docs/operating/ERASURE_CODING.md).

use crate::cluster::{Cluster, load_snapshot, until};
use crate::paths::{ROOT, below, in_root};
use crate::seeds::scaled;
use anyhow::{Context, Result, ensure};
use boomfs_client::{
    Answer, Client, CreateFile, ErasureCode, Ino, NodeId, Op, ReadOp, Seek, SetAttr, errno,
};
use boomfs_io::Io;
use boomfs_io::sim::World;
use boomfs_tests::Numbers;
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{CHUNK, FromDataNode, ToDataNode, role};
use serde::de::DeserializeOwned;
use std::time::Duration;

const BLOCK: usize = 512 << 10;
/// Two blocks, of which the second ends within a chunk.
const LENGTH: usize = BLOCK + 300_001;

/// Empty when every block is stored as it should be, and nothing else is.
const UNSETTLED: &str = r#"left("conversion", Block) :- pending_conversion(Block);
    left("attempt", Block) :- stripe_attempt(Block);
    left("unused", Block) :- unused_stripe(Block);
    left("short", Block) :- under_replicated(Block);
    left("excess", Block) :- over_replicated(Block);
    left("replaced", Block) :- stripe(Block), replica(Block, _, Stored), Stored > 0;
    left("garbage", Block) :- garbage(Block);
    left("starting", 0) :- clock(_), notin safe_mode_ended(_);
    ? left(What, Block);"#;

/// A cluster with one file.
pub(crate) struct Scene {
    world: World,
    pub io: Io,
    pub cluster: Cluster,
    pub client: Client,
    pub ino: Ino,
    data: Vec<u8>,
}

impl Scene {
    /// DataNode N is on the host that the Nth letter names.
    pub(crate) async fn start(world: &World, hosts: &str) -> Result<Scene> {
        let mut cluster = Cluster::start(world, 0).await?;
        for (number, host) in (1..).zip(hosts.chars()) {
            cluster.start_datanode_on(&host.to_string(), number).await?;
        }
        let client = cluster.client("user").await?;
        let create = CreateFile {
            block_size: BLOCK as u64,
            ..CreateFile::file(0o644)
        };
        let ino = client.create(&ROOT, &in_root("file"), create).await?.ino;
        let mut scene = Scene {
            world: world.clone(),
            io: world.node("user"),
            cluster,
            client,
            ino,
            data: Vec::new(),
        };
        scene.write(0, LENGTH).await?;
        Ok(scene)
    }

    async fn write(&mut self, offset: usize, length: usize) -> Result<()> {
        let bytes = Numbers(self.io.random_u64()).bytes(length);
        let writer = self.client.open_write(&ROOT, self.ino).await?;
        writer.write_at(offset as u64, bytes.clone().into()).await?;
        writer.close().await?;
        self.client.sync_file(&ROOT, self.ino).await?;
        self.data.resize(self.data.len().max(offset + length), 0);
        self.data.splice(offset..offset + length, bytes);
        Ok(())
    }

    pub(crate) async fn command(&self, op: Op) -> Result<()> {
        Ok(self.client.command(&ROOT, op).await.map(drop)?)
    }

    pub(crate) async fn set_code(&self, data: u32, parity: u32) -> Result<()> {
        let code = Some(ErasureCode { data, parity });
        self.command(Op::SetErasureCode { ino: Ino(1), code }).await
    }

    pub(crate) async fn rows<T: DeserializeOwned + Ord>(&self, query: &str) -> Result<Vec<T>> {
        let rows = self.client.query(query, 1000).await?.rows;
        let mut rows = rows
            .iter()
            .map(|row| serde_json::from_str(row))
            .collect::<Result<Vec<T>, _>>()?;
        rows.sort();
        Ok(rows)
    }

    pub(crate) async fn until_none(&self, query: &str) -> Result<()> {
        until(&self.io, &self.client, query, <[_]>::is_empty).await
    }

    pub(crate) async fn settle(&self) -> Result<()> {
        self.until_none(UNSETTLED).await
    }

    async fn until_dead(&self, numbers: &[u32]) -> Result<()> {
        for number in numbers {
            self.until_none(&format!("? up({});", self.id(*number).await?))
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn id(&self, number: u32) -> Result<NodeId> {
        let rows: Vec<(u64,)> = self
            .rows(&format!(
                "? r(Node) :- datanode_at(Node, \"dn{number}:9100\");"
            ))
            .await?;
        Ok(NodeId(rows.first().context("no such DataNode")?.0))
    }

    /// The ID of a part of the first block, and the number of its DataNode.
    async fn part(&self, index: u32) -> Result<(u64, u32)> {
        let query = format!(
            "? r(Part, int(substr(Addr, 2, 1))) :- fileblock({}, 0, Block), stripe(Block, First), Part := First + {index},
                valid(Part, Node), datanode_at(Node, Addr);",
            self.ino
        );
        self.rows(&query)
            .await?
            .pop()
            .context("the part is missing")
    }

    /// Reads the whole file and some ranges with a new client.
    pub(crate) async fn verify(&self) -> Result<()> {
        let client = self.cluster.client("reader").await?;
        let (reader, mut numbers) = (
            client.open_read(self.ino).await?,
            Numbers(self.io.random_u64()),
        );
        ensure!(
            reader.read_at(0, 2 * LENGTH).await? == self.data,
            "the file differs"
        );
        for _ in 0..3 {
            let (start, length) = (
                numbers.below(self.data.len() as u64) as usize,
                numbers.below(200_000) as usize,
            );
            let expected = self.data.get(start..self.data.len().min(start + length));
            ensure!(
                Some(&*reader.read_at(start as u64, length).await?) == expected,
                "{length} bytes at {start} differ"
            );
        }
        Ok(client.close().await?)
    }

    /// Reads the second block from each of its DataNodes, as a client before 0.3.0 does.
    async fn verify_without_redirects(&self) -> Result<()> {
        let locate = ReadOp::Locate {
            ino: self.ino,
            offset: BLOCK as u64,
            length: 1,
        };
        let Answer::Blocks { blocks, .. } = self.client.read(&ROOT, locate).await? else {
            anyhow::bail!("no blocks");
        };
        let at = blocks
            .first()
            .filter(|at| !at.nodes.is_empty())
            .context("no locations")?;
        let cluster = self
            .client
            .partitions()
            .await?
            .first()
            .context("no partition")?
            .cluster;
        let read = ToDataNode::Read {
            cluster,
            block: at.block,
            generation: at.generation,
            offset: 5000,
            length: 1 << 20,
            grant: None,
        };
        for node in &at.nodes {
            let stream = self
                .io
                .connect(&node.addr, role::DATANODE, Duration::from_secs(1))
                .await?;
            let (mut reader, mut writer) = stream.into_split();
            write_message(&mut writer, &read, &[]).await?;
            let (answer, body) = read_message(&mut reader).await?.context("no answer")?;
            let expected = self.data.get(BLOCK + CHUNK..).unwrap_or_default();
            let (checksums, length) = (
                expected.chunks(CHUNK).map(crc32c::crc32c).collect(),
                (LENGTH - BLOCK) as u64,
            );
            ensure!(
                FromDataNode::Data {
                    start: CHUNK as u64,
                    checksums,
                    length
                } == answer,
                "{answer:?}"
            );
            ensure!(body == expected, "the data from {} differs", node.addr);
        }
        Ok(())
    }

    /// The most parts that a stripe has on one host, and on one DataNode.
    async fn crowding(&self) -> Result<Vec<(u32, u32)>> {
        self.rows(
            "on_host(Block, Host, count<Part>) :- stripe_part(Part, Block), valid(Part, Node), site(Node, Host);
            on_node(Block, Node, count<Part>) :- stripe_part(Part, Block), valid(Part, Node);
            ? r(max<A>, max<B>) :- on_host(_, _, A), on_node(_, _, B);",
        )
        .await
    }

    /// Fills the start of a replica or part with one byte, and gives it valid checksums.
    async fn falsify(&mut self, number: u32, id: u64, chunks: usize, byte: u8) -> Result<()> {
        // After a checkpoint, the journal no longer has the checksums.
        self.io.sleep(Duration::from_secs(60)).await;
        let mut disk = self.cluster.snapshot(number);
        let file = disk
            .iter_mut()
            .find(|(path, _)| path.ends_with(format!("{id:016x}")));
        let file = &mut file.context("no file")?.1;
        let checksum = crc32c::crc32c(&[byte; CHUNK]).to_le_bytes();
        file.splice(128..128 + 4 * chunks, checksum.repeat(chunks));
        file.splice(CHUNK..CHUNK + chunks * CHUNK, vec![byte; chunks * CHUNK]);
        self.cluster.crash_datanode(number);
        load_snapshot(&self.world, &format!("dn{number}"), &disk).await?;
        self.restart(&[number]).await
    }

    /// Checks the first block while two of its DataNodes are down.
    async fn verify_without_parts(&mut self, indexes: [u32; 2]) -> Result<()> {
        let down = [
            self.part(indexes[0]).await?.1,
            self.part(indexes[1]).await?.1,
        ];
        down.iter()
            .for_each(|number| self.cluster.crash_datanode(*number));
        let reader = self.client.open_read(self.ino).await?;
        let first = reader.read_at(0, BLOCK).await?;
        ensure!(self.data.starts_with(&first) && first.len() == BLOCK);
        self.restart(&down).await
    }

    async fn until_any(&self, query: &str) -> Result<()> {
        until(&self.io, &self.client, query, |rows| !rows.is_empty()).await
    }

    async fn restart(&mut self, numbers: &[u32]) -> Result<()> {
        for number in numbers {
            self.cluster
                .start_datanode_on(&format!("h{number}"), *number)
                .await?;
        }
        Ok(())
    }
}

fn with_coded_file(
    hosts: &str,
    (data, parity): (u32, u32),
    test: impl AsyncFnOnce(&mut Scene) -> Result<()>,
) -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let mut scene = Scene::start(&world, hosts).await?;
        scene.set_code(data, parity).await?;
        scene.settle().await?;
        ensure!(
            scene
                .rows::<(u64,)>("? r(Block) :- stripe(Block);")
                .await?
                .len()
                == 2
        );
        test(&mut scene).await?;
        scene.verify().await
    })
}

#[test]
fn a_file_survives_the_loss_of_any_parts_up_to_its_parity() -> Result<()> {
    with_coded_file("abcde", (3, 2), async |scene| {
        scene.verify_without_redirects().await?;
        for lost in (1..=5).flat_map(|one| (1..one).map(move |other| [one, other])) {
            lost.iter()
                .for_each(|number| scene.cluster.crash_datanode(*number));
            scene
                .verify()
                .await
                .with_context(|| format!("without {lost:?}"))?;
            scene.until_dead(&lost).await?;
            scene.verify_without_redirects().await?;
            scene.restart(&lost).await?;
            scene.settle().await?;
        }
        Ok(())
    })
}

#[test]
fn one_more_lost_part_is_reported_and_never_truncates_the_file() -> Result<()> {
    with_coded_file("abcde", (3, 2), async |scene| {
        let mut lost = Vec::new();
        for index in [0, 1, 4] {
            lost.push(scene.part(index).await?.1);
        }
        let disks = Vec::from_iter(lost.iter().map(|number| scene.cluster.snapshot(*number)));
        // The DataNodes run on without their parts, so that a salvage would be allowed.
        for (number, disk) in lost.iter().zip(&disks) {
            let rest = disk.iter().filter(|(path, _)| {
                !path.starts_with("/datanode/blocks") && !path.ends_with("index")
            });
            scene
                .cluster
                .roll_back(*number, &rest.cloned().collect())
                .await?;
        }
        scene.io.sleep(Duration::from_secs(100)).await;
        let error = scene.verify().await.err().context("the file was read")?;
        let number = error.downcast_ref().map(boomfs_client::Error::errno);
        ensure!(number == Some(errno::EIO), "{error:#}");
        let status = scene.client.status().await?;
        assert_eq!((status.missing, status.lost), (2, 0));
        assert_eq!(
            scene
                .rows::<(usize,)>("? r(sum<Length>) :- block(_, Length: Length);")
                .await?,
            [(LENGTH,)]
        );
        for (number, disk) in lost.iter().zip(&disks) {
            scene.cluster.roll_back(*number, disk).await?;
        }
        scene.settle().await
    })
}

#[test]
fn zeroed_parity_with_valid_checksums_is_replaced_and_does_not_spread() -> Result<()> {
    with_coded_file("abcdef", (2, 2), async |scene| {
        let ((parity, holder), (_, victim)) = (scene.part(2).await?, scene.part(0).await?);
        scene.falsify(holder, parity, BLOCK / 2 / CHUNK, 0).await?;
        scene.cluster.crash_datanode(victim);
        scene.verify().await?;
        scene.until_dead(&[victim]).await?;
        scene.settle().await?;
        // Only the two parts that were rebuilt are left.
        scene.verify_without_parts([1, 3]).await
    })
}

#[test]
fn a_conversion_of_replicas_that_differ_deletes_none() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let mut scene = Scene::start(&world, "abc").await?;
        let first = format!("? r(Block) :- fileblock({}, 0, Block);", scene.ino);
        let (block,): (u64,) = scene.rows(&first).await?.pop().context("no block")?;
        scene.falsify(1, block, 1, 1).await?;
        scene.falsify(2, block, 1, 2).await?;
        scene.set_code(2, 1).await?;
        scene
            .until_any("? coding_error(_, Cause), contains(Cause, \"differ from the replica\");")
            .await?;
        scene.io.sleep(Duration::from_secs(60)).await;
        let state = format!(
            "? r(Stripes, Replicas) :- Stripes := count<*> {{ stripe({block}) }},
                Replicas := count<Node> {{ valid({block}, Node) }};"
        );
        assert_eq!(scene.rows::<(u32, u32)>(&state).await?, [(0, 3)]);
        Ok(())
    })
}

#[test]
fn a_read_that_times_out_does_not_spoil_a_rebuild() -> Result<()> {
    with_coded_file("abcdef", (2, 2), async |scene| {
        let (victim, slow) = (scene.part(0).await?.1, scene.part(1).await?.1);
        // Its reply is cut off after the first bytes.
        let slow = format!("dn{slow}");
        scene.world.set_link_rate(&slow, Some(32 << 10));
        scene.cluster.crash_datanode(victim);
        scene.until_any("? coding_job(_, \"rebuild\");").await?;
        scene.world.pause(&slow, true);
        scene.io.sleep(Duration::from_secs(6)).await;
        scene.world.pause(&slow, false);
        scene.world.set_link_rate(&slow, None);
        scene.settle().await?;
        scene.verify_without_parts([1, 2]).await
    })
}

#[test]
fn the_first_write_to_a_coded_block_does_not_copy_a_corrupt_part() -> Result<()> {
    with_coded_file("abcd", (2, 1), async |scene| {
        let (part, holder) = scene.part(1).await?;
        scene.falsify(holder, part, 1, 7).await?;
        scene.write(10, 100).await?;
        scene.verify().await?;
        scene.settle().await
    })
}

#[test]
fn a_coded_file_is_at_risk_in_the_rack_of_its_parts() -> Result<()> {
    with_coded_file("abc", (2, 1), async |scene| {
        let view = include_str!("../../namenode/observer/views/files_at_risk.olg");
        let rows: Vec<(String, u32, usize)> = scene.rows(view).await?;
        ensure!(matches!(rows[..], [(_, 1, LENGTH)]), "{rows:?}");
        Ok(())
    })
}

#[test]
fn a_rebuild_that_crowds_two_hosts_is_reported_until_a_third_returns() -> Result<()> {
    with_coded_file("aaabbbccc", (4, 2), async |scene| {
        let tolerance = "? r(Hosts, Blocks) :- code_tolerance(_, Hosts, Blocks);";
        assert_eq!(scene.rows::<(u32, u32)>(tolerance).await?, [(1, 2)]);
        (7..=9).for_each(|number| scene.cluster.crash_datanode(number));
        scene.until_dead(&[7, 8, 9]).await?;
        scene.settle().await?;
        assert_eq!(scene.rows::<(u32, u32)>(tolerance).await?, [(0, 2)]);
        let check = boomfs_namenode::fsck::checks().find(|check| check.name == "host_tolerance");
        let findings = scene
            .client
            .query(&check.context("no check")?.query(b"/"), 9)
            .await?
            .rows;
        let expected = "2 stripe(s) can lose no host: they cannot be read without a or b";
        ensure!(
            findings.len() == 1 && findings.concat().contains(expected),
            "{findings:?}"
        );
        for number in 7..=9 {
            scene.cluster.start_datanode_on("c", number).await?;
        }
        scene.until_any("? code_tolerance(\"4+2\", 1, 2);").await
    })
}

#[test]
fn a_truncated_block_frees_its_space() -> Result<()> {
    // The first is coded again, and the second is too short for that.
    for (size, stored) in [
        (BLOCK / 4 * 3, 3 * (BLOCK / 8 * 3 + CHUNK)),
        (5_000, 3 * 5_000),
    ] {
        with_coded_file("abcd", (2, 1), async |scene| {
            let shorter = SetAttr {
                size: Some(size as u64),
                ..SetAttr::default()
            };
            scene
                .client
                .setattr(&ROOT, &in_root("file"), shorter)
                .await?;
            scene.data.truncate(size);
            let total = format!(
                "? r(Bytes) :- Bytes := sum<Length> {{ replica(_, _, _, Length) }}, Bytes == {stored};"
            );
            scene.until_any(&total).await
        })?;
    }
    Ok(())
}

#[test]
fn a_block_with_holes_is_coded_and_keeps_them() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let mut scene = Scene::start(&world, "abcd").await?;
        // The hole spans the end of the first part.
        let hole = 50 * CHUNK..70 * CHUNK;
        let writer = scene.client.open_write(&ROOT, scene.ino).await?;
        writer.punch(hole.start as u64..hole.end as u64).await?;
        writer.close().await?;
        scene.data.splice(hole.clone(), vec![0; hole.len()]);
        scene.until_any("? block_holes(Block, Bytes);").await?;
        scene.set_code(2, 1).await?;
        scene.settle().await?;
        ensure!(
            scene
                .rows::<(u64,)>("? r(Block) :- stripe(Block);")
                .await?
                .len()
                == 2
        );
        let client = scene.cluster.client("reader").await?;
        let seek = async |what, from: usize| client.seek(scene.ino, what, from as u64).await;
        assert_eq!(seek(Seek::Hole, 0).await?, Some(hole.start as u64));
        assert_eq!(seek(Seek::Data, hole.start).await?, Some(hole.end as u64));
        assert_eq!(seek(Seek::Hole, hole.end).await?, Some(LENGTH as u64));
        scene.verify().await
    })
}

#[test]
fn a_duplicated_part_does_not_hide_a_missing_one() -> Result<()> {
    with_coded_file("abcd", (2, 1), async |scene| {
        let ((_, first), (_, second)) = (scene.part(0).await?, scene.part(1).await?);
        scene.cluster.crash_datanode(first);
        scene.until_dead(&[first]).await?;
        scene.settle().await?;
        scene.cluster.crash_datanode(second);
        scene.until_dead(&[second]).await?;
        // The slow link delays the rebuild, so the stripe has three copies of two parts.
        scene
            .world
            .set_link_rate(&format!("dn{first}"), Some(64 << 10));
        scene.restart(&[first]).await?;
        let hidden =
            "? stripe_part(Part, Block), replica(Part, One), replica(Part, Other), One < Other,
            stripe_part(Lost, Block), notin replica(Lost), under_replicated(Block, 1, 2);";
        scene.until_any(hidden).await?;
        scene.world.set_link_rate(&format!("dn{first}"), None);
        scene.verify().await?;
        scene.settle().await?;
        assert_eq!(scene.crowding().await?, [(1, 1)]);
        Ok(())
    })
}

#[test]
fn a_code_that_one_host_could_break_is_refused() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let scene = Scene::start(&world, "aaaabb").await?;
        let refusal = format!("{:#}", scene.set_code(4, 2).await.err().context("accepted")?);
        let cause = "needs 6 DataNodes in service with free space, at most 2 of them on one host, but there are 6 on 2 host(s)";
        ensure!(refusal.contains(cause), "{refusal}");
        scene.set_code(2, 2).await?;
        scene.settle().await?;
        assert_eq!(scene.crowding().await?, [(2, 1)]);
        Ok(())
    })
}

#[test]
fn drains_rebuilds_and_the_balancer_keep_the_limit_per_host() -> Result<()> {
    with_coded_file("aaabbcc", (2, 2), async |scene| {
        let (drained, victim) = (scene.part(0).await?.1, scene.part(1).await?.1);
        let node = scene.id(drained).await?;
        scene.cluster.crash_datanode(victim);
        scene.command(Op::DrainDataNode { node }).await?;
        scene.until_dead(&[victim]).await?;
        scene
            .until_none(&format!("? replica(Part, {node});"))
            .await?;
        scene.settle().await?;
        scene.command(Op::ResumeDataNode { node }).await?;
        scene.cluster.start_datanode_on("d", 8).await?;
        scene
            .command(Op::StartBalancer {
                bandwidth: 64 << 20,
                threshold_percent: 1,
            })
            .await?;
        scene.until_none("? balancer(_, running);").await?;
        scene
            .until_none("? stripe_part(Part), valid(Part, Node), rejects_part(Part, Node);")
            .await?;
        scene.settle().await?;
        let (used, crowding) = (
            scene
                .rows::<(u32,)>("? r(count<Node>) :- replica(_, Node);")
                .await?,
            scene.crowding().await?,
        );
        ensure!(
            used >= vec![(6,)] && crowding <= vec![(2, 1)],
            "{used:?} {crowding:?}"
        );
        Ok(())
    })
}

#[test]
fn the_parts_of_a_hung_disk_are_read_around_and_rebuilt() -> Result<()> {
    with_coded_file("abcd", (2, 1), async |scene| {
        let (part, hung) = scene.part(0).await?;
        scene.world.hang_disk(&format!("dn{hung}"), true);
        scene.verify().await?;
        scene
            .until_none(&format!(
                "? r(N) :- N := count<*> {{ valid({part}) }}, N < 2;"
            ))
            .await?;
        scene.world.hang_disk(&format!("dn{hung}"), false);
        scene.settle().await
    })
}

#[test]
fn replicas_return_when_the_code_is_removed_or_changed() -> Result<()> {
    with_coded_file("abcde", (2, 1), async |scene| {
        let codes = "? r(Data, Parity, count<*>) :- stripe(_, _, Data, Parity);";
        scene.set_code(3, 2).await?;
        scene.settle().await?;
        assert_eq!(scene.rows::<(u32, u32, u32)>(codes).await?, [(3, 2, 2)]);
        scene.set_code(0, 0).await?;
        scene.settle().await?;
        scene.until_none("? block(Block, 0);").await?;
        assert_eq!(
            scene.rows::<(u32,)>("? r(count<*>) :- replica(_);").await?,
            [(6,)]
        );
        Ok(())
    })
}

#[test]
fn a_policy_chooses_the_code_until_it_is_removed() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let scene = Scene::start(&world, "abc").await?;
        let (name, text) = (
            "large".to_owned(),
            "erasure(Ino, 2, 1) :- inode(Ino, Size: Size), Size > 0;".to_owned(),
        );
        scene
            .command(Op::SetPolicy {
                name: name.clone(),
                text,
                minimum: 2,
                interval_ns: 1_000_000_000,
            })
            .await?;
        scene
            .until_none("? block(Block), notin stripe(Block);")
            .await?;
        scene.command(Op::RemovePolicy { name }).await?;
        scene.until_none("? stripe(Block);").await?;
        scene.until_none("? policy(Name);").await?;
        scene.verify().await
    })
}

async fn interrupt(scene: &mut Scene, event: u64) -> Result<()> {
    let name = in_root("file");
    match event {
        0 => {
            (1..=4).for_each(|number| scene.cluster.crash_datanode(number));
            scene.cluster.crash_namenode();
            scene.cluster.start_namenode().await?;
            scene.restart(&[1, 2, 3, 4]).await?;
        }
        1 => {
            scene.cluster.crash_namenode();
            scene.cluster.start_namenode().await?;
        }
        // The DataNode returns with the parts of an abandoned attempt.
        2 => {
            scene.cluster.crash_datanode(2);
            scene.io.sleep(Duration::from_secs(40)).await;
            scene.restart(&[2]).await?;
        }
        3 => scene.write(BLOCK - 1000, 5000).await?,
        4 => {
            scene
                .client
                .setattr(&ROOT, &name, SetAttr::size(200_001))
                .await?;
            scene.data.truncate(200_001);
        }
        5 => {
            scene
                .command(Op::StartBalancer {
                    bandwidth: 64 << 20,
                    threshold_percent: 1,
                })
                .await?
        }
        6 => {
            scene.world.set_capacity("dn3", 1 << 20);
            scene.io.sleep(Duration::from_secs(20)).await;
            scene.world.set_capacity("dn3", 1 << 30);
        }
        // Only the snapshot keeps the blocks.
        7 => {
            scene.client.create_snapshot(&ROOT, Ino(1), b"s").await?;
            let data = scene.data.clone();
            scene.write(BLOCK - 1000, 5000).await?;
            scene.verify().await?;
            scene.client.unlink(&ROOT, &name).await?;
            let past = below(Ino(1), ".snapshot/s/file");
            scene.ino = scene.client.lookup(&ROOT, &past, false).await?.ino;
            scene.data = data;
        }
        8 => {
            scene.client.unlink(&ROOT, &name).await?;
            scene.until_none("? replica(Id);").await?;
            let create = CreateFile::file(0o644);
            scene.ino = scene.client.create(&ROOT, &name, create).await?.ino;
            scene.data.clear();
            scene.write(0, 1000).await?;
        }
        _ => {
            let create = CreateFile {
                block_size: BLOCK as u64,
                ..CreateFile::file(0o644)
            };
            let clone = scene
                .client
                .create(&ROOT, &in_root("clone"), create)
                .await?
                .ino;
            scene.client.clone_file(&ROOT, scene.ino, clone).await?;
            scene.client.unlink(&ROOT, &name).await?;
            scene.ino = clone;
        }
    }
    Ok(())
}

#[test]
fn a_conversion_can_be_interrupted_at_any_step() -> Result<()> {
    let steps = [
        "? clock(_), notin stripe_attempt(_), notin stripe(_);",
        "? clock(_), notin coding_job(_, \"verify\"), notin stripe(_);",
        "? clock(_), notin stripe(_);",
        "? stripe(Block), notin decoding(_);",
    ];
    for seed in 0..scaled(400)?.max(40) {
        let (event, step) = (seed % 10, (seed / 10 % 4) as usize);
        let world = World::new(seed);
        let run = async {
            let mut scene = Scene::start(&world, "abcd").await?;
            (1..=4).for_each(|number| world.set_link_rate(&format!("dn{number}"), Some(1 << 20)));
            scene.set_code(2, 1).await?;
            if step == 3 {
                scene.settle().await?;
                scene.set_code(0, 0).await?;
            }
            scene
                .until_none(steps.get(step).context("no step")?)
                .await?;
            scene
                .io
                .sleep(Duration::from_millis(scene.io.random_u64() % 400))
                .await;
            interrupt(&mut scene, event).await?;
            scene.verify().await?;
            scene.settle().await?;
            scene.verify().await
        };
        world
            .run(run)
            .with_context(|| format!("seed {seed}: event {event} at step {step}"))?;
    }
    Ok(())
}
