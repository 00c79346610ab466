//! Random bits flip in replicas and parts. The oracle counts the intact copies of each chunk.

use crate::cluster::{Cluster, until};
use crate::paths::{ROOT, in_root};
use crate::replica_files;
use crate::seeds::{first, number, scaled};
use anyhow::{Context, Result, ensure};
use boomfs_client::{Client, CreateFile, ErasureCode, Ino, Op, errno};
use boomfs_io::Io;
use boomfs_io::sim::World;
use boomfs_namenode::fsck;
use boomfs_tests::Numbers;
use boomfs_wire::{CHUNK, PART_GENERATION};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const BLOCK: usize = 512 << 10;
const PIECE: usize = 64 << 10;
const DATANODES: u32 = 6;

/// A block or part, its generation and length, and the DataNodes that have it.
type Unit = (u64, u64, usize, Vec<u32>);

/// One block. A replicated one is like a stripe with one data part, which has several copies.
struct Layout {
    start: usize,
    length: usize,
    data_parts: usize,
    part_bytes: usize,
    units: Vec<Unit>,
}

struct Scene {
    world: World,
    io: Io,
    cluster: Cluster,
    client: Client,
    ino: Ino,
    data: Vec<u8>,
}

impl Scene {
    async fn start(world: &World, length: usize, code: Option<ErasureCode>) -> Result<Scene> {
        let cluster = Cluster::start(world, DATANODES).await?;
        let (client, io) = (cluster.client("user").await?, world.node("user"));
        let create = CreateFile {
            block_size: BLOCK as u64,
            ..CreateFile::file(0o644)
        };
        let ino = client.create(&ROOT, &in_root("file"), create).await?.ino;
        let data = Numbers(io.random_u64()).bytes(length);
        let writer = client.open_write(&ROOT, ino).await?;
        writer.write_at(0, data.clone().into()).await?;
        writer.close().await?;
        client
            .command(&ROOT, Op::SetErasureCode { ino, code })
            .await?;
        // Afterwards the blocks are converted, and the journals have no data.
        io.sleep(Duration::from_secs(90)).await;
        Ok(Scene {
            world: world.clone(),
            io,
            cluster,
            client,
            ino,
            data,
        })
    }

    async fn layouts(&self) -> Result<Vec<Layout>> {
        let query = "unit(Block, Block) :- block(Block), notin stripe(Block);
            unit(Block, Part) :- stripe_part(Part, Block);
            ? r(Start, Length, Data, Units) :- fileblock(_, Start, Block), block(Block, Length: Length),
                Data := sum<K> { stripe(Block, Data: K) },
                Units := list<[Id, Generation, Bytes, Nodes]> { unit(Block, Id), stored_block(Id, _, Generation, Bytes),
                    Nodes := list<int(substr(Addr, 2, 1))> { replica(Id, Node), datanode_at(Node, Addr) } };";
        let layout = |row: &String| {
            let (start, length, data, units): (_, usize, usize, _) = serde_json::from_str(row)?;
            Ok(Layout {
                start,
                length,
                data_parts: data.max(1),
                part_bytes: match data {
                    0 => length,
                    _ => length.div_ceil(data * PIECE) * PIECE,
                },
                units,
            })
        };
        let rows = self.client.query(query, 100).await?.rows;
        rows.iter().map(layout).collect()
    }

    /// Flips one bit of a chunk or of its checksum.
    fn flip(&self, node: u32, unit: &Unit, chunk: usize, numbers: &mut Numbers) -> Result<()> {
        let disk = self.cluster.snapshot(node);
        let found = replica_files::find(&disk, &(unit.0, unit.1, unit.2)).context("no replica")?;
        let at = match numbers.below(4) {
            0 => found.sums.start + 4 * chunk + numbers.below(4) as usize,
            _ => {
                let length = CHUNK.min(unit.2 - chunk * CHUNK);
                found.data.start + chunk * CHUNK + numbers.below(length as u64) as usize
            }
        };
        let (host, mask) = (format!("dn{node}"), 1 << numbers.below(8));
        Ok(self.world.corrupt(&host, &found.file.0, at as u64, mask)?)
    }

    /// The chunks that a DataNode's copy has damaged, by the checksums that the test computes.
    fn damaged(&self, node: u32, unit: &Unit) -> Result<BTreeSet<usize>> {
        let disk = self.cluster.snapshot(node);
        let stored = replica_files::contents(&disk, &(unit.0, unit.1, unit.2));
        let (sums, data) = stored.with_context(|| format!("DataNode {node} lacks {}", unit.0))?;
        let chunks = data.chunks(CHUNK).zip(sums).enumerate();
        let wrong = chunks.filter(|(_, (bytes, sum))| crc32c::crc32c(bytes) != *sum);
        Ok(wrong.map(|(chunk, _)| chunk).collect())
    }

    /// For each unit, the chunks that no copy has and that the other parts do not determine.
    fn undetermined(&self, block: &Layout) -> Result<Vec<BTreeSet<usize>>> {
        let mut lacking = Vec::new();
        for (index, unit) in block.units.iter().enumerate() {
            let mut all = BTreeSet::from_iter(0..block.part_bytes.div_ceil(CHUNK));
            for node in &unit.3 {
                all = &all & &self.damaged(*node, unit)?;
            }
            // A data part ends with zeros.
            all.retain(|chunk| {
                index >= block.data_parts || index * block.part_bytes + chunk * CHUNK < block.length
            });
            lacking.push(all);
        }
        let spare = block.units.len() - block.data_parts;
        let is_lost =
            |chunk: &&usize| lacking.iter().filter(|all| all.contains(chunk)).count() > spare;
        Ok(Vec::from_iter(
            lacking
                .iter()
                .map(|own| own.iter().filter(is_lost).copied().collect()),
        ))
    }

    /// The numbers of the file's chunks that are lost.
    fn lost(&self, layouts: &[Layout]) -> Result<BTreeSet<usize>> {
        let mut lost = BTreeSet::new();
        for block in layouts {
            for (index, chunks) in self
                .undetermined(block)?
                .iter()
                .take(block.data_parts)
                .enumerate()
            {
                let first = (block.start + index * block.part_bytes) / CHUNK;
                lost.extend(chunks.iter().map(|chunk| first + chunk));
            }
        }
        Ok(lost)
    }

    /// Reads each stretch of readable chunks, and each lost chunk.
    async fn verify_reads(&self, lost: &BTreeSet<usize>) -> Result<()> {
        let client = self.cluster.client("reader").await?;
        let reader = client.open_read(self.ino).await?;
        let chunks = Vec::from_iter(0..self.data.len().div_ceil(CHUNK));
        for run in chunks.chunk_by(|one, next| !lost.contains(one) && !lost.contains(next)) {
            let first = run.first().context("an empty run")?;
            let (start, started_ns) = (first * CHUNK, self.io.mono_ns());
            let end = self.data.len().min(start + run.len() * CHUNK);
            match (
                reader.read_at(start as u64, end - start).await,
                lost.contains(first),
            ) {
                (Ok(bytes), false) => ensure!(
                    Some(&*bytes) == self.data.get(start..end),
                    "{start}..{end} differs"
                ),
                (Ok(_), true) => anyhow::bail!("the lost chunk at {start} was read"),
                (Err(why), is_lost) => {
                    let waited = Duration::from_nanos(self.io.mono_ns() - started_ns);
                    let is_expected = is_lost && why.errno() == errno::EIO && waited.as_secs() < 5;
                    ensure!(is_expected, "{start}..{end}, after {waited:?}: {why}");
                }
            }
        }
        Ok(client.close().await?)
    }

    /// The chunks that fsck names.
    async fn named(&self) -> Result<BTreeSet<usize>> {
        let check = fsck::checks().find(|check| check.name == "unreadable_ranges");
        let query = check.context("no such check")?.query(b"/");
        let mut named = BTreeSet::new();
        for row in self.client.query(&query, 10_000).await?.rows {
            let (paths, _, _, cause, _): (Vec<String>, u64, String, String, String) =
                serde_json::from_str(&row)?;
            ensure!(paths == ["/file"], "{row}");
            let numbers = Vec::from_iter(
                cause
                    .split(' ')
                    .filter_map(|word| word.parse::<usize>().ok()),
            );
            let [length, start] = *numbers.as_slice() else {
                anyhow::bail!("{row}");
            };
            named.extend(start / CHUNK..(start + length).div_ceil(CHUNK));
        }
        Ok(named)
    }

    async fn restart_datanodes(&mut self) -> Result<()> {
        for node in 1..=DATANODES {
            self.cluster.crash_datanode(node);
            self.cluster.start_datanode(node).await?;
        }
        Ok(())
    }

    /// Has every replica and part read from the disk.
    async fn scrub(&self) -> Result<()> {
        use boomfs_wire::frame::{read_message, write_message};
        let cluster = self.client.cluster();
        for node in 1..=DATANODES {
            let (addr, role) = (format!("dn{node}:9100"), boomfs_wire::role::DATANODE);
            let stream = self.io.connect(&addr, role, Duration::from_secs(1)).await?;
            let (mut reader, mut writer) = stream.into_split();
            write_message(
                &mut writer,
                &boomfs_wire::ToDataNode::Scrub { cluster },
                &[],
            )
            .await?;
            read_message::<boomfs_wire::FromDataNode, _>(&mut reader).await?;
        }
        self.io.sleep(Duration::from_secs(60)).await;
        Ok(())
    }

    /// Every copy lacks only what nothing determines, and there are as many copies as before.
    async fn verify_repair(
        &self,
        before: &[Layout],
        expected: &[Vec<BTreeSet<usize>>],
    ) -> Result<()> {
        for ((old, new), lost) in before.iter().zip(self.layouts().await?).zip(expected) {
            for ((was, unit), lost) in old.units.iter().zip(&new.units).zip(lost) {
                ensure!(unit.3.len() == was.3.len(), "{was:?} has become {unit:?}");
                for node in &unit.3 {
                    let damaged = self.damaged(*node, unit)?;
                    ensure!(
                        damaged == *lost,
                        "{unit:?} lacks {damaged:?} on {node}, not {lost:?}"
                    );
                }
            }
        }
        Ok(())
    }
}

/// Returns the number of lost chunks.
async fn rot(world: &World, seed: u64) -> Result<usize> {
    let mut numbers = Numbers(seed);
    let codes = [None, Some((2, 1)), Some((4, 2)), None, Some((3, 2))];
    let code = codes.get(seed as usize % codes.len()).copied().flatten();
    let code = code.map(|(data, parity)| ErasureCode { data, parity });
    // The last block is packed, replicated in a file, or coded.
    let length = BLOCK
        + 1
        + numbers.below(if seed.is_multiple_of(3) {
            60_000
        } else {
            BLOCK as u64
        }) as usize;
    let mut scene = Scene::start(world, length, code).await?;
    let layouts = scene.layouts().await?;
    let is_coded = |block: &Layout| block.units.iter().all(|unit| unit.1 == PART_GENERATION.0);
    ensure!(
        layouts.iter().any(is_coded) == code.is_some(),
        "the code was not applied"
    );
    for block in &layouts {
        // Few chunks are hit, so that some are hit in many copies. The last is in the label of a part.
        let chunks = block.part_bytes.div_ceil(CHUNK);
        let targets = Vec::from_iter((0..6).map(|_| numbers.below(chunks as u64) as usize));
        let (mut flips, odds) = (BTreeMap::new(), 2 + numbers.below(4));
        for (index, unit) in block.units.iter().enumerate() {
            let label = (is_coded(block) && index > 0).then_some(chunks);
            for (node, chunk) in unit.3.iter().flat_map(|node| {
                targets
                    .iter()
                    .copied()
                    .chain(label)
                    .map(move |chunk| (*node, chunk))
            }) {
                if numbers.below(odds) == 0 {
                    flips.insert((node, chunk), unit);
                }
            }
        }
        for ((node, chunk), unit) in flips {
            scene.flip(node, unit, chunk, &mut numbers)?;
        }
    }
    let lost = scene.lost(&layouts)?;
    let undetermined = layouts
        .iter()
        .map(|block| scene.undetermined(block))
        .collect::<Result<Vec<_>>>()?;
    if seed.is_multiple_of(2) {
        scene
            .verify_reads(&lost)
            .await
            .context("before the repair")?;
    }
    scene.scrub().await?;
    if seed.is_multiple_of(4) {
        scene.cluster.crash_namenode();
        scene.cluster.start_namenode().await?;
        scene.restart_datanodes().await?;
        scene.io.sleep(Duration::from_secs(30)).await;
    }
    scene.verify_repair(&layouts, &undetermined).await?;
    let named = scene.named().await?;
    ensure!(named == lost, "fsck names {named:?} instead of {lost:?}");
    scene
        .verify_reads(&lost)
        .await
        .context("after the repair")?;
    scene.client.unlink(&ROOT, &in_root("file")).await?;
    until(
        &scene.io,
        &scene.client,
        "? replica(Block, Node);",
        <[_]>::is_empty,
    )
    .await?;
    Ok(lost.len())
}

#[test]
fn flipped_bits_cost_only_the_chunks_that_nothing_determines() -> Result<()> {
    let (from, count) = (
        number("BOOMFS_SIM_SEED", 1)?,
        number("BOOMFS_SIM_SEEDS", scaled(200)?)?,
    );
    let with_loss = std::sync::atomic::AtomicU64::new(0);
    let failure = first(from..=from + count - 1, |seed| {
        let world = World::new(seed);
        let lost = world.run(rot(&world, seed));
        with_loss.fetch_add(
            matches!(lost, Ok(1..)).into(),
            std::sync::atomic::Ordering::Relaxed,
        );
        lost.with_context(|| format!("seed {seed}")).err()
    });
    failure.map_or(Ok(()), Err)?;
    let with_loss = with_loss.into_inner();
    println!("{with_loss} of {count} seeds lost a chunk");
    ensure!(count < 10 || (count / 10..count).contains(&with_loss));
    Ok(())
}

/// The rest of a block must outlive the DataNodes on which one of its chunks was lost.
#[test]
fn a_block_with_a_lost_chunk_is_copied_when_its_datanodes_fail() -> Result<()> {
    for code in [None, Some(ErasureCode { data: 2, parity: 1 })] {
        let world = World::new(1);
        world.run(async {
            let mut scene = Scene::start(&world, BLOCK, code).await?;
            let block = scene.layouts().await?.pop().context("no block")?;
            let copies = Vec::from_iter(
                block
                    .units
                    .iter()
                    .flat_map(|unit| unit.3.iter().map(move |node| (*node, unit))),
            );
            for (node, unit) in &copies {
                scene.flip(*node, unit, 5, &mut Numbers(7))?;
            }
            let lost = scene.lost(std::slice::from_ref(&block))?;
            ensure!(lost.contains(&5));
            scene.scrub().await?;
            for (node, _) in &copies {
                scene.cluster.crash_datanode(*node);
                scene.io.sleep(Duration::from_secs(40)).await;
            }
            ensure!(scene.named().await? == lost);
            scene.verify_reads(&lost).await
        })?;
    }
    Ok(())
}

#[test]
fn a_write_to_a_block_with_a_lost_chunk_fails_at_once_until_it_is_truncated() -> Result<()> {
    for code in [None, Some(ErasureCode { data: 2, parity: 1 })] {
        let world = World::new(2);
        world.run(async {
            let scene = Scene::start(&world, BLOCK, code).await?;
            let block = scene.layouts().await?.pop().context("no block")?;
            for unit in &block.units {
                for node in &unit.3 {
                    scene.flip(*node, unit, 5, &mut Numbers(7))?;
                }
            }
            scene.scrub().await?;
            let (client, io, ino) = (&scene.client, &scene.io, scene.ino);
            let overwrite = async || {
                let writer = client.open_write(&ROOT, ino).await?;
                writer.write_at(0, b"new".as_slice().into()).await?;
                writer.close().await
            };
            let refused = io.timeout(Duration::from_secs(1), overwrite()).await?;
            let why = refused
                .err()
                .context("the write has succeeded")?
                .to_string();
            ensure!(why.contains("at offset 20480 of the file is lost"), "{why}");
            let shorter = boomfs_client::SetAttr::size(20_480);
            client.setattr(&ROOT, &in_root("file"), shorter).await?;
            overwrite().await?;
            let read = client.open_read(ino).await?.read_at(0, BLOCK).await?;
            ensure!(read == [b"new", &scene.data[3..20_480]].concat());
            Ok(())
        })?;
    }
    Ok(())
}
