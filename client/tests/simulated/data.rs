//! Reading and writing.

mod reads;

use super::*;
use crate::tests::fake::NAMENODE;
use crate::{Config, Error, Ino, Op, SetAttr, SetTime, errno, limits};
use boomfs_wire::{Generation, NodeId};
use std::time::Duration;
use tokio::task::JoinHandle;

/// Runs a test on a new open file, with the given number of DataNodes and block size.
fn writing(
    seed: u64,
    nodes: u64,
    block_size: u64,
    what: impl AsyncFnOnce(&Fake, &Client, FileWriter),
) {
    with_client(seed, nodes, block_size, async |fake, client| {
        let writer = create_open(&client, "a").await;
        what(fake, &client, writer).await;
    });
}

/// Starts a flush in the background.
fn flushing(writer: &FileWriter) -> JoinHandle<Result<(), Error>> {
    let writer = writer.clone();
    tokio::spawn(async move { writer.flush().await })
}

async fn set_attr(client: &Client, ino: Ino, set: SetAttr) {
    let at = inode(ino);
    client.setattr(&root(), &at, set).await.unwrap();
}

fn verbs(fake: &Fake) -> Vec<&'static str> {
    let verb = |op: &Op| match op {
        Op::Create { .. } => "create",
        Op::AcquireLease { .. } => "acquire",
        Op::ReleaseLease { .. } => "release",
        Op::AddBlock { .. } => "add",
        Op::ReserveGeneration { .. } => "reserve",
        Op::CommitGeneration { .. } => "adopt",
        Op::Commit { release: true, .. } => "last",
        Op::Commit { .. } => "commit",
        Op::SetAttr { .. } => "setattr",
        _ => "other",
    };
    fake.state().log.iter().map(verb).collect()
}

#[test]
fn small_file_takes_three_commands() {
    writing(11, 3, 1 << 20, async |fake, client, writer| {
        let bytes = pattern(1, 10_000);
        writer.write_at(0, bytes.clone()).await.unwrap();
        assert_eq!(getattr(client, writer.ino()).await.size, 10_000);
        writer.close().await.unwrap();
        assert_eq!(verbs(fake), ["create", "add", "last"]);
        assert_eq!(fake.contents(writer.ino()), bytes);
        let state = fake.state();
        let block = &state.files[&writer.ino()].blocks[&0];
        assert_eq!(block.members.len(), 3);
        assert!(
            state
                .nodes
                .values()
                .all(|node| node.replicas[&block.id].finished)
        );
        assert_eq!(state.files[&writer.ino()].lease, None);
    });
}

#[test]
fn lease_is_released_even_if_last_commit_is_refused() {
    writing(13, 3, 1 << 20, async |fake, _, writer| {
        // A full block is sent without a flush.
        writer.write_at(0, pattern(1, 1 << 20)).await.unwrap();
        fake.until("the block is written", |state| {
            let mut replicas = state.nodes.values().map(|node| node.replicas.values());
            replicas.all(|mut all| all.any(|replica| replica.finished))
        })
        .await;
        let generation = |generation| {
            let mut state = fake.state();
            let file = state.files.get_mut(&writer.ino()).unwrap();
            let block = file.blocks.get_mut(&0).unwrap();
            std::mem::replace(&mut block.generation, generation)
        };
        let written = generation(Generation(9));
        assert_eq!(writer.close().await.unwrap_err().errno(), errno::EIO);
        generation(written);
        assert_eq!(verbs(fake), ["create", "add", "last", "release"]);
        assert_eq!(fake.state().files[&writer.ino()].lease, None);
    });
}

#[test]
fn opens_share_a_writer_and_last_close_releases_lease() {
    writing(12, 3, 1 << 20, async |fake, client, one| {
        let two = client.open_write(&root(), one.ino()).await.unwrap();
        one.append(pattern(1, 10)).await.unwrap();
        assert_eq!(two.append(pattern(2, 10)).await.unwrap().offset, 10);
        one.close().await.unwrap();
        one.close().await.unwrap();
        assert!(fake.state().files[&one.ino()].lease.is_some());
        assert_eq!(fake.contents(one.ino()).len(), 20);
        two.close().await.unwrap();
        assert_eq!(verbs(fake), ["create", "add", "commit", "release"]);
        // A dropped open is closed, too.
        drop(client.open_write(&root(), one.ino()).await.unwrap());
        fake.until("the lease is back", |state| {
            state.files[&two.ino()].lease.is_none()
        })
        .await;
    });
}

/// Kills one member in the middle of a packet, and checks that all bytes are on the others.
fn member_dies(seed: u64, victim: u64) {
    writing(seed, 3, 4 << 20, async |fake, _, writer| {
        let bytes = pattern(seed, 10_000_000);
        fake.state()
            .nodes
            .get_mut(&NodeId(victim))
            .unwrap()
            .dies_at_packet = Some(2);
        for (at, part) in bytes.chunks(131_072).enumerate() {
            writer
                .write_at(at as u64 * 131_072, bytes.slice_ref(part))
                .await
                .unwrap();
        }
        writer.fsync().await.unwrap();
        assert!(fake.all_on_disk(writer.ino()));
        writer.close().await.unwrap();
        assert!(fake.contents(writer.ino()) == bytes);
        let state = fake.state();
        for block in state.files[&writer.ino()].blocks.values() {
            assert!(
                !block.members.contains(&NodeId(victim)) && block.members.len() == 2,
                "{block:?}"
            );
        }
    });
}

#[test]
fn pipeline_recovers_from_loss_of_first_member() {
    member_dies(13, 1);
}

#[test]
fn pipeline_recovers_from_loss_of_later_member() {
    member_dies(14, 3);
}

#[test]
fn writer_without_any_member_fails_and_names_them() {
    writing(15, 2, 4096, async |fake, _, writer| {
        writer.write_at(0, pattern(1, 100)).await.unwrap();
        writer.flush().await.unwrap();
        for node in fake.state().nodes.values_mut() {
            node.dead = true;
        }
        writer.write_at(100, pattern(2, 100)).await.unwrap();
        let error = writer.flush().await.unwrap_err();
        assert_eq!(error.errno(), errno::EIO);
        let text = error.to_string();
        assert!(
            text.starts_with(
                "write of inode 101, block at offset 0: no DataNode accepted the data within 30 s: "
            ),
            "{text}"
        );
        assert!(
            text.contains("DataNode 1: ") && text.contains("DataNode 2: "),
            "{text}"
        );
        assert_eq!(writer.write_at(0, pattern(1, 1)).await.unwrap_err(), error);
        assert_eq!(writer.close().await.unwrap_err(), error);
        // Acknowledged data is committed, and the lease is released.
        let state = fake.state();
        assert_eq!(
            (
                state.files[&writer.ino()].size,
                state.files[&writer.ino()].lease
            ),
            (100, None)
        );
    });
}

fn fill(fake: &Fake, full: bool) {
    let mut state = fake.state();
    let nodes = state.nodes.values_mut();
    nodes.for_each(|node| node.full = full);
}

#[test]
fn full_disks_fail_quickly_with_enospc() {
    writing(16, 3, 8192, async |fake, client, writer| {
        let io = fake.world.node("client");
        writer.write_at(0, pattern(1, 5000)).await.unwrap();
        writer.flush().await.unwrap();
        let other = create_open(client, "b").await;
        fill(fake, true);
        // Writes to a partly filled block and to a new one.
        for (writer, offset) in [(&writer, 5000), (&other, 0)] {
            writer.write_at(offset, pattern(2, 100)).await.unwrap();
            let started = io.mono_ns();
            let error = writer.flush().await.unwrap_err();
            assert_eq!(error.errno(), errno::ENOSPC, "{error}");
            assert!(error.to_string().contains("no space left"), "{error}");
            assert!(io.mono_ns() - started < 2_000_000_000);
            assert_eq!(writer.close().await.unwrap_err(), error);
        }
        // Acknowledged data is committed, and no replica was dropped.
        let state = fake.state();
        let file = &state.files[&writer.ino()];
        assert_eq!((file.size, file.blocks[&0].members.len()), (5000, 3));
    });
}

#[test]
fn full_datanode_is_excluded_from_pipeline() {
    writing(16, 3, 8192, async |fake, _, writer| {
        writer.write_at(0, pattern(1, 5000)).await.unwrap();
        writer.flush().await.unwrap();
        fake.state().nodes.get_mut(&NodeId(2)).unwrap().full = true;
        writer.write_at(5000, pattern(2, 100)).await.unwrap();
        writer.close().await.unwrap();
        let state = fake.state();
        let members = &state.files[&writer.ino()].blocks[&0].members;
        assert_eq!(members.len(), 2, "{members:?}");
    });
}

#[test]
fn write_waits_for_dead_datanodes_instead_of_enospc() {
    writing(16, 3, 8192, async |fake, client, _| {
        let set = |dead| {
            let mut state = fake.state();
            state.nodes.get_mut(&NodeId(1)).unwrap().full = true;
            for node in [2, 3] {
                state.nodes.get_mut(&NodeId(node)).unwrap().dead = dead;
            }
        };
        set(true);
        let writer = create_open(client, "b").await;
        writer.write_at(0, pattern(1, 100)).await.unwrap();
        let flushing = flushing(&writer);
        let io = fake.world.node("client");
        io.sleep(Duration::from_secs(5)).await;
        assert!(!flushing.is_finished());
        set(false);
        flushing.await.unwrap().unwrap();
        writer.close().await.unwrap();
    });
}

#[test]
fn write_waits_for_space_being_reclaimed() {
    writing(16, 3, 8192, async |fake, _, writer| {
        writer.write_at(0, pattern(1, 5000)).await.unwrap();
        writer.flush().await.unwrap();
        fill(fake, true);
        fake.state().returning = 1;
        writer.write_at(5000, pattern(2, 9000)).await.unwrap();
        let flushing = flushing(&writer);
        let io = fake.world.node("client");
        io.sleep(Duration::from_secs(10)).await;
        assert!(!flushing.is_finished());
        fill(fake, false);
        flushing.await.unwrap().unwrap();
        writer.close().await.unwrap();
        assert_eq!(fake.state().files[&writer.ino()].size, 14_000);
    });
}

#[test]
fn members_that_come_back_are_used_again() {
    writing(17, 1, 4096, async |fake, _, writer| {
        writer.write_at(0, pattern(1, 3000)).await.unwrap();
        writer.flush().await.unwrap();
        let node = |dead: bool| fake.state().nodes.get_mut(&NodeId(1)).unwrap().dead = dead;
        node(true);
        writer.write_at(3000, pattern(2, 1000)).await.unwrap();
        let flushing = flushing(&writer);
        sleep(fake, Duration::from_secs(3)).await;
        node(false);
        flushing.await.unwrap().unwrap();
        writer.close().await.unwrap();
        assert_eq!(
            fake.contents(writer.ino()),
            [pattern(1, 3000), pattern(2, 1000)].concat()
        );
    });
}

/// Both members of a block lose power, and the writer continues after they restart. The spared member has all data on
/// disk and restarts ten seconds later than the other.
fn after_a_power_cut(
    seed: u64,
    spared: Option<NodeId>,
    expect: impl FnOnce(&Fake, Ino, Result<(), Error>),
) {
    writing(seed, 2, 4096, async |fake, _, writer| {
        let io = fake.world.node("client");
        writer.write_at(0, pattern(1, 100)).await.unwrap();
        writer.flush().await.unwrap();
        for (id, node) in &mut fake.state().nodes {
            node.dead = true;
            for replica in node.replicas.values_mut() {
                if spared != Some(*id) {
                    replica.data.clone_from(&replica.on_disk);
                }
            }
        }
        writer.write_at(100, pattern(2, 100)).await.unwrap();
        let flushing = flushing(&writer);
        io.sleep(Duration::from_secs(1)).await;
        for (id, node) in &mut fake.state().nodes {
            node.dead = spared == Some(*id);
        }
        io.sleep(Duration::from_secs(10)).await;
        assert_eq!(flushing.is_finished(), spared.is_none());
        for node in fake.state().nodes.values_mut() {
            node.dead = false;
        }
        expect(fake, writer.ino(), flushing.await.unwrap());
    });
}

#[test]
fn write_fails_at_once_if_all_replicas_lost_data() {
    after_a_power_cut(41, None, |_, _, flushed| {
        let error = flushed.unwrap_err();
        assert_eq!(error.errno(), errno::EIO);
        assert_eq!(
            error.to_string(),
            "write of inode 101, block at offset 0: no complete replica remains: \
             DataNode 1 lost bytes that it had acknowledged: its replica has 0 of 100 bytes; \
             DataNode 2 lost bytes that it had acknowledged: its replica has 0 of 100 bytes"
        );
    });
}

#[test]
fn writer_waits_for_member_with_complete_replica() {
    after_a_power_cut(42, Some(NodeId(2)), |fake, ino, flushed| {
        flushed.unwrap();
        assert_eq!(
            fake.contents(ino),
            [pattern(1, 100), pattern(2, 100)].concat()
        );
    });
}

#[test]
fn writer_waits_for_block_without_known_locations() {
    writing(43, 1, 4096, async |fake, client, writer| {
        writer.write_at(0, pattern(1, 100)).await.unwrap();
        writer.close().await.unwrap();
        let ino = writer.ino();
        let members = |nodes: &[u64]| {
            let nodes = nodes.iter().copied().map(NodeId).collect();
            fake.state()
                .files
                .get_mut(&ino)
                .unwrap()
                .blocks
                .get_mut(&0)
                .unwrap()
                .members = nodes;
        };
        members(&[]);
        let writer = client.open_write(&root(), ino).await.unwrap();
        writer.write_at(100, pattern(2, 100)).await.unwrap();
        let flushing = flushing(&writer);
        sleep(fake, Duration::from_secs(3)).await;
        assert!(!flushing.is_finished());
        members(&[1]);
        flushing.await.unwrap().unwrap();
        writer.close().await.unwrap();
        assert_eq!(
            fake.contents(ino),
            [pattern(1, 100), pattern(2, 100)].concat()
        );
    });
}

#[test]
fn fsync_covers_blocks_whose_pipelines_are_closed() {
    writing(18, 4, 4096, async |fake, client, writer| {
        for block in (0..12).rev() {
            writer
                .write_at(block * 4096 + 10, pattern(block, 4000))
                .await
                .unwrap();
        }
        writer.flush().await.unwrap();
        assert!(!fake.all_on_disk(writer.ino()));
        writer.fsync().await.unwrap();
        assert!(fake.all_on_disk(writer.ino()));
        writer.write_at(5, pattern(99, 20_000)).await.unwrap();
        writer.close().await.unwrap();
        assert!(!fake.all_on_disk(writer.ino()));
        // Also when the writer is gone.
        client.sync_file(&root(), writer.ino()).await.unwrap();
        assert!(fake.all_on_disk(writer.ino()));
        let commands = fake.state().log.len();
        client.sync_file(&root(), writer.ino()).await.unwrap();
        assert_eq!(fake.state().log.len(), commands);
    });
}

#[test]
fn after_a_replacement_a_few_small_files_are_synced_while_they_are_closed() {
    super::with_client(31, 3, 4096, async |fake, client| {
        let is_synced_by_close = async |name: &str| {
            let writer = super::create_open(&client, name).await;
            writer.write_at(0, pattern(1, 100)).await.unwrap();
            writer.flush().await.unwrap();
            writer.close().await.unwrap();
            fake.all_on_disk(writer.ino())
        };
        assert!(!is_synced_by_close("old").await && !is_synced_by_close("new").await);
        let (from, to) = (super::named("new"), super::named("old"));
        let moved = client.rename(&root(), &from, &to, false, false).await;
        assert!(fake.all_on_disk(moved.unwrap().ino));
        for n in 0..=crate::limits::EARLY_SYNCS {
            let is_early = n < crate::limits::EARLY_SYNCS;
            assert_eq!(is_synced_by_close(&n.to_string()).await, is_early, "{n}");
        }
    });
}

#[test]
fn time_set_on_open_file_is_preserved() {
    writing(22, 3, 4096, async |fake, client, writer| {
        writer.write_at(0, pattern(1, 10)).await.unwrap();
        let written = getattr(client, writer.ino()).await.mtime_ns;
        writer.flush().await.unwrap();
        assert_eq!(getattr(client, writer.ino()).await.mtime_ns, written);
        writer.write_at(0, pattern(2, 10)).await.unwrap();
        let set = SetAttr {
            mtime: Some(SetTime::At(5)),
            ..SetAttr::default()
        };
        set_attr(client, writer.ino(), set).await;
        writer.close().await.unwrap();
        assert_eq!(fake.state().files[&writer.ino()].mtime_ns, 5);
    });
}

#[test]
fn dirty_data_is_written_back_after_a_delay() {
    writing(23, 3, 4096, async |fake, _, writer| {
        writer.write_at(0, pattern(1, 10)).await.unwrap();
        let ino = writer.ino();
        fake.until("the bytes are committed", |state| {
            state.files[&ino].size == 10
        })
        .await;
        // Then its pipeline, which idles, is closed.
        fake.until("the block is finished", |state| {
            let block = &state.files[&ino].blocks[&0];
            state.nodes[&NodeId(1)].replicas[&block.id].finished
        })
        .await;
        writer.append(pattern(2, 10)).await.unwrap();
        writer.close().await.unwrap();
        assert_eq!(
            fake.contents(ino),
            [pattern(1, 10), pattern(2, 10)].concat()
        );
    });
}

#[test]
fn out_of_range_offsets_are_refused() {
    writing(24, 3, 4096, async |_, _, writer| {
        let blocks = 4096 * limits::FILE_BLOCKS;
        writer.write_at(blocks - 1, pattern(1, 1)).await.unwrap();
        for offset in [blocks, limits::FILE_SIZE, u64::MAX] {
            assert_eq!(
                writer
                    .write_at(offset, pattern(1, 1))
                    .await
                    .unwrap_err()
                    .errno(),
                errno::EFBIG
            );
        }
        assert_eq!(
            writer.truncate(u64::MAX).await.unwrap_err().errno(),
            errno::EFBIG
        );
        assert_eq!(
            writer.read_at(u64::MAX, 1).await.unwrap_err().errno(),
            errno::EINVAL
        );
        writer.truncate(limits::FILE_SIZE).await.unwrap();
        assert_eq!(
            writer.append(pattern(1, 1)).await.unwrap_err().errno(),
            errno::EFBIG
        );
        assert_eq!(
            writer.read_at(limits::FILE_SIZE - 3, 10).await.unwrap(),
            Bytes::from_static(&[0; 3])
        );
        writer.close().await.unwrap();
    });
}

/// Has nodes lose what was not on their disks, as a power cut does.
fn lose_power(fake: &Fake, nodes: &[u64]) {
    for node in nodes {
        let mut state = fake.state();
        let node = state.nodes.get_mut(&NodeId(*node)).unwrap();
        for replica in node.replicas.values_mut() {
            replica.data.clone_from(&replica.on_disk);
        }
    }
}

#[test]
fn fsync_after_pipeline_close_verifies_replicas() {
    writing(19, 3, 1 << 20, async |fake, _, writer| {
        let io = fake.world.node("client");
        writer.write_at(0, pattern(1, 5000)).await.unwrap();
        writer.flush().await.unwrap();
        // The pipeline is closed and the DataNodes have had time to sync, but one of them did not.
        io.sleep(Duration::from_secs(20)).await;
        lose_power(fake, &[2]);
        writer.fsync().await.unwrap();
        assert!(fake.all_on_disk(writer.ino()));
        assert_eq!(fake.contents(writer.ino()), pattern(1, 5000));
        writer.write_at(5000, pattern(2, 5000)).await.unwrap();
        writer.flush().await.unwrap();
        io.sleep(Duration::from_secs(20)).await;
        lose_power(fake, &[1, 3]);
        let error = writer.fsync().await.unwrap_err();
        assert_eq!(error.errno(), errno::EIO, "{error}");
        assert!(error.to_string().contains("lost bytes"), "{error}");
    });
}

#[test]
fn fsync_of_long_closed_file_verifies_replicas() {
    writing(20, 3, 1 << 20, async |fake, client, writer| {
        let io = fake.world.node("client");
        fake.state().nodes.get_mut(&NodeId(3)).unwrap().mute = true;
        writer.write_at(0, pattern(1, 5000)).await.unwrap();
        writer.close().await.unwrap();
        lose_power(fake, &[1, 2]);
        io.sleep(Duration::from_secs(20)).await;
        let error = client.sync_file(&root(), writer.ino()).await.unwrap_err();
        assert_eq!(error.errno(), errno::EIO, "{error}");
    });
}

/// S27.
#[test]
fn fsync_without_data_loss_is_retried_when_replicas_return() {
    writing(20, 3, 1 << 20, async |fake, client, writer| {
        let ino = writer.ino();
        // Like an fsync through a descriptor that has not written.
        let reader = client.open_read(ino).await.unwrap();
        writer.write_at(0, pattern(1, 5000)).await.unwrap();
        writer.close().await.unwrap();
        let away = |is_away: bool| {
            let mut state = fake.state();
            let nodes = state.nodes.values_mut();
            nodes.for_each(|node| node.dead = is_away);
        };
        away(true);
        let error = client.sync_file(&root(), ino).await.unwrap_err();
        assert_eq!(error.errno(), errno::EIO, "{error}");
        away(false);
        client.sync_file(&root(), ino).await.unwrap();
        assert!(fake.all_on_disk(ino));
        assert_eq!(reader.read_at(0, 5000).await.unwrap(), pattern(1, 5000));
    });
}

/// The kernel releases a file after `close` has returned, so `echo >>file; sync file` overlaps the two.
#[test]
fn sync_during_the_last_close_survives_a_failed_replica() {
    for (delay_ms, syncs_all) in (0..12).flat_map(|ms| [(ms, false), (ms, true)]) {
        writing(20, 3, 1 << 20, async |fake, client, writer| {
            let ino = writer.ino();
            writer.write_at(0, pattern(1, 5000)).await.unwrap();
            writer.flush().await.unwrap();
            let closing = writer.close();
            let io = fake.world.node("client");
            let syncing = async {
                io.sleep(Duration::from_millis(delay_ms)).await;
                fake.state().nodes.get_mut(&NodeId(3)).unwrap().dead = true;
                match syncs_all {
                    true => client.sync_all().await,
                    false => client.sync_file(&root(), ino).await,
                }
            };
            tokio::try_join!(closing, syncing).unwrap();
            lose_power(fake, &[1, 2]);
            assert_eq!(fake.contents(ino), pattern(1, 5000));
        });
    }
}

/// S28.
#[test]
fn excluded_datanode_is_retried_when_others_fail() {
    writing(28, 2, 1 << 20, async |fake, _, writer| {
        let ino = writer.ino();
        writer.write_at(0, pattern(1, 5000)).await.unwrap();
        writer.close().await.unwrap();
        // The deadline is shorter than the exclusion of the unresponsive DataNode.
        let config = Config {
            deadline: Duration::from_secs(20),
            ..Config::new(vec![NAMENODE.to_owned()], "test")
        };
        let client = Client::connect(fake.world.node("client"), config)
            .await
            .unwrap();
        fake.state().nodes.get_mut(&NodeId(1)).unwrap().mute = true;
        let other = create_open(&client, "b").await;
        other.write_at(0, pattern(2, 100)).await.unwrap();
        other.close().await.unwrap();
        {
            let mut state = fake.state();
            state.nodes.get_mut(&NodeId(1)).unwrap().mute = false;
            // This one can be read, and refuses to be written.
            let node = state.nodes.get_mut(&NodeId(2)).unwrap();
            let replicas = node.replicas.values_mut();
            replicas.for_each(|replica| replica.generation = Generation(u64::MAX));
        }
        let writer = client.open_write(&root(), ino).await.unwrap();
        writer.write_at(5000, pattern(3, 100)).await.unwrap();
        writer.close().await.unwrap();
        let members = fake.state().files[&ino].blocks[&0].members.clone();
        assert_eq!(members, [NodeId(1)]);
    });
}

#[test]
fn synced_blocks_are_untracked_without_a_command() {
    writing(21, 3, 1 << 20, async |fake, client, writer| {
        writer.write_at(0, pattern(1, 5000)).await.unwrap();
        writer.close().await.unwrap();
        let commands = fake.state().log.len();
        sleep(fake, Duration::from_secs(10)).await;
        assert!(fake.all_on_disk(writer.ino()));
        assert!(client.own.files.is_quiet());
        assert_eq!(fake.state().log.len(), commands);
    });
}

/// How long writes of 300,000 bytes take, in virtual time, while so many files are open for writing.
fn writes_beside(seed: u64, files: u32, closed: bool) -> Duration {
    let mut took = Duration::ZERO;
    writing(seed, 3, 1 << 20, async |fake, client, writer| {
        let mut others = Vec::new();
        for number in 0..files {
            let other = create_open(client, &format!("f{number}")).await;
            if closed {
                other.write_at(0, pattern(1, 2)).await.unwrap();
                other.close().await.unwrap();
            }
            others.push(other);
        }
        let io = fake.world.node("client");
        let began = io.mono_ns();
        for number in 0..6 {
            let bytes = pattern(number, 300_000);
            writer.write_at(number * 300_000, bytes).await.unwrap();
        }
        took = Duration::from_nanos(io.mono_ns() - began);
    });
    took
}

#[test]
fn writes_do_not_wait_for_a_timer_however_many_files_are_open() {
    let alone = writes_beside(22, 0, true);
    for closed in [true, false] {
        let took = writes_beside(22, 1100, closed);
        assert!(
            took < alone + Duration::from_secs(1),
            "{took:?}, and {alone:?} alone; closed: {closed}"
        );
    }
}

#[test]
fn unsynced_data_of_removed_files_is_not_awaited() {
    writing(23, 3, 4096, async |fake, client, writer| {
        let cut = create_open(client, "cut").await;
        for writer in [&writer, &cut] {
            writer.write_at(0, pattern(1, 10_000)).await.unwrap();
            writer.close().await.unwrap();
        }
        let closed = || client.own.blocks.closed.lock().all().len();
        assert_eq!(closed(), 2);
        client.unlink(&root(), &named("a")).await.unwrap();
        let other = fake.client().await;
        set_attr(&other, cut.ino(), SetAttr::size(0)).await;
        client.sync_all().await.unwrap();
        assert_eq!(closed(), 0);
    });
}

#[test]
fn a_block_that_a_stream_fills_is_finalized_while_the_file_is_open() {
    writing(1, 3, 3 << 20, async |fake, _, writer| {
        let bytes = pattern(1, 3 << 20);
        writer.write_at(0, bytes.clone()).await.unwrap();
        writer.flush().await.unwrap();
        let state = fake.state();
        let replicas = state.nodes.values().flat_map(|node| node.replicas.values());
        assert_eq!(
            replicas
                .filter(|replica| replica.finished && replica.data == bytes)
                .count(),
            3
        );
    });
}
