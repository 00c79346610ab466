//! Virtual time, crashes, partitions and determinism of the simulator.

use crate::assert_fails;
use boomfs_io::sim::{Unsynced, World};
use boomfs_io::{Io, Open, Stream};
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SOON: Duration = Duration::from_secs(10);

fn ms(n: u64) -> Duration {
    Duration::from_millis(n)
}

/// Answers every connection with what it gets.
async fn echo(io: Io, addr: &'static str) {
    let listener = io.listen(addr).await.unwrap();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        tokio::spawn(async move {
            let (mut read, mut write) = stream.into_split();
            let mut buf = [0; 100];
            while let Ok(n @ 1..) = read.read(&mut buf).await {
                if write.write_all(&buf[..n]).await.is_err() {
                    break;
                }
            }
        });
    }
}

async fn round_trip(stream: &mut Stream, text: &[u8]) -> std::io::Result<Vec<u8>> {
    stream.write_all(text).await?;
    let mut got = vec![0; text.len()];
    stream.read_exact(&mut got).await?;
    Ok(got)
}

/// Runs a test on the node "n" of a new simulated world.
fn simulate(seed: u64, test: impl AsyncFnOnce(&World, Io)) {
    let world = World::new(seed);
    world.run(async { test(&world, world.node("n")).await });
}

async fn connect(io: &Io) -> Stream {
    io.connect("s:1", "server", SOON).await.unwrap()
}

/// Runs a test on the node "c", with a connection to an echo server on "s" that is made after `delay`.
fn with_echo(seed: u64, delay: Duration, test: impl AsyncFnOnce(&World, &Io, Stream)) {
    let world = World::new(seed);
    world.run(async {
        tokio::spawn(echo(world.node("s"), "s:1"));
        let io = world.node("c");
        io.sleep(delay).await;
        test(&world, &io, connect(&io).await).await;
    });
}

/// A bit of everything, on three nodes.
fn busy(seed: u64) -> String {
    let world = World::new(seed);
    world.run(async {
        for name in ["s1", "s2"] {
            tokio::spawn(echo(
                world.node(name),
                if name == "s1" { "s1:1" } else { "s2:1" },
            ));
        }
        world.node("c").sleep(ms(10)).await;
        let mut tasks = Vec::new();
        for i in 0..8u64 {
            let io = world.node("c");
            tasks.push(tokio::spawn(async move {
                let addr = if i % 2 == 0 { "s1:1" } else { "s2:1" };
                let mut stream = io.connect(addr, "server", SOON).await.unwrap();
                let path = format!("f{i}");
                let file = io.open(Path::new(&path), Open::create_new()).await.unwrap();
                for round in 0..20 {
                    let text = io.random_u64().to_le_bytes();
                    assert_eq!(round_trip(&mut stream, &text).await.unwrap(), text);
                    file.write_at(round * 8, text.to_vec()).await.unwrap();
                    file.sync_data().await.unwrap();
                }
            }));
        }
        for task in tasks {
            task.await.unwrap();
        }
        world.crash("s1");
        world.crash("c");
        let names = world.node("c").read_dir(Path::new("")).await.unwrap();
        world.note(&format!("{names:?}"));
    });
    world.trace()
}

#[test]
fn equal_seeds_give_equal_traces() {
    let (first, second, other) = (busy(42), busy(42), busy(43));
    assert_eq!(first, second);
    assert_ne!(first, other);
    assert!(first.lines().count() > 500);
    for what in ["connect", "accept", "send", "write", "sync", "crash"] {
        assert!(first.contains(what), "no {what} in the trace");
    }
}

#[test]
fn time_is_virtual() {
    let world = World::new(1);
    let io = world.node("a");
    let (before, after) = world.run(async {
        let before = io.mono_ns();
        io.sleep(Duration::from_secs(1800)).await;
        (before, io.mono_ns())
    });
    assert_eq!(after - before, 1_800_000_000_000);
    assert_eq!(world.elapsed(), Duration::from_secs(1800));
    // Goes on in the next run; other clocks may differ.
    world.set_clock_offset_ns("b", -5);
    world.run(async {
        assert_eq!(io.mono_ns(), after);
        assert_eq!(world.node("b").now_ns(), io.now_ns() - 5);
    });
}

#[test]
#[should_panic(expected = "seed 9 did not finish within 3600s")]
fn hanging_run_hits_the_time_limit() {
    World::new(9).run(std::future::pending::<()>());
}

#[test]
fn a_crash_breaks_streams_and_frees_the_address() {
    with_echo(2, ms(1), async |world, io, mut stream| {
        assert_eq!(round_trip(&mut stream, b"hi").await.unwrap(), b"hi");
        world.crash("s");
        assert_fails(
            round_trip(&mut stream, b"hi").await,
            ErrorKind::ConnectionReset,
        );
        let refused = io.connect("s:1", "server", SOON).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionRefused);
        assert_eq!(
            refused.to_string(),
            "cannot connect to s:1: connection refused"
        );
        tokio::spawn(echo(world.node("s"), "s:1"));
        io.sleep(ms(1)).await;
        let mut stream = connect(io).await;
        assert_eq!(round_trip(&mut stream, b"again").await.unwrap(), b"again");
    });
}

#[test]
fn a_connection_that_waits_for_accept_breaks_too() {
    let world = World::new(2);
    world.run(async {
        let listener = world.node("s").listen("s:1").await.unwrap();
        let mut stream = connect(&world.node("c")).await;
        world.crash("s");
        assert_fails(stream.read(&mut [0]).await, ErrorKind::ConnectionReset);
        drop(listener);
        // A listener that is dropped in peace only closes.
        let listener = world.node("s").listen("s:1").await.unwrap();
        let mut stream = connect(&world.node("c")).await;
        drop(listener);
        assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    });
}

#[test]
fn crashed_incarnation_completes_no_operations() {
    let world = World::new(3);
    world.run(async {
        let old = world.node("n");
        let file = old.open(Path::new("f"), Open::create_new()).await.unwrap();
        let lock = old.lock(Path::new("lock")).await.unwrap();
        let listener = old.listen("n:5").await.unwrap();
        world.crash_with("n", Unsynced::Kept);
        let new = world.node("n");
        for stuck in [
            new.timeout(SOON, old.sleep(ms(1))).await,
            new.timeout(SOON, async { drop(file.write_at(0, vec![1]).await) })
                .await,
            new.timeout(SOON, async {
                drop(old.open(Path::new("f"), Open::read()).await)
            })
            .await,
            new.timeout(SOON, async { drop(listener.accept().await) })
                .await,
            new.timeout(SOON, async {
                let _ = old.timeout(ms(1), std::future::pending::<()>()).await;
            })
            .await,
        ] {
            assert!(stuck.is_err());
        }
        let _held = new.lock(Path::new("lock")).await.unwrap();
        let _listening = new.listen("n:5").await.unwrap();
        // What the dead one drops is not the new one's.
        drop((lock, listener, file));
        assert_fails(new.lock(Path::new("lock")).await, ErrorKind::WouldBlock);
        assert_fails(new.listen("n:5").await, ErrorKind::AddrInUse);
        assert_eq!(new.read_file(Path::new("f")).await.unwrap(), b"");
    });
}

#[test]
fn an_atomic_write_survives_and_a_plain_one_may_not() {
    let world = World::new(4);
    let (safe, plain) = (Path::new("/d/safe"), Path::new("/d/plain"));
    world.run(async {
        let io = world.node("n");
        io.create_dir_all(Path::new("/d")).await.unwrap();
        io.write_atomic(safe, b"old").await.unwrap();
        io.write_atomic(safe, b"new").await.unwrap();
        let file = io.open(plain, Open::create_new()).await.unwrap();
        file.write_at(0, b"x".to_vec()).await.unwrap();
        file.sync_data().await.unwrap();
        world.crash_with("n", Unsynced::Lost);
    });
    // Disks outlive a run.
    world.run(async {
        let io = world.node("n");
        assert_eq!(io.read_file(safe).await.unwrap(), b"new");
        assert!(!io.exists(plain).await);
    });
}

#[test]
fn interrupted_atomic_write_leaves_old_or_new_contents() {
    let mut seen = std::collections::BTreeSet::new();
    for seed in 0..200 {
        let world = World::new(seed);
        let p = Path::new("/d/f");
        world.run(async {
            let io = world.node("n");
            io.create_dir_all(Path::new("/d")).await.unwrap();
            io.write_atomic(p, b"old").await.unwrap();
            let cut = ms(seed % 7);
            let _ = tokio::time::timeout(cut, io.write_atomic(p, b"newer")).await;
            world.crash("n");
            seen.insert(world.node("n").read_file(p).await.unwrap());
        });
    }
    assert_eq!(
        seen.into_iter().collect::<Vec<_>>(),
        [b"newer".to_vec(), b"old".to_vec()]
    );
}

#[test]
fn failed_sync_is_reported_once_and_loses_its_bytes() {
    simulate(5, async |world, io| {
        let p = Path::new("f");
        io.write_atomic(p, b"aaaa").await.unwrap();
        let file = io.open(p, Open::write_create()).await.unwrap();
        file.write_at(0, b"bbbb".to_vec()).await.unwrap();
        world.fail_next_sync("n");
        assert_eq!(file.sync_data().await.unwrap_err().raw_os_error(), Some(5));
        file.sync_data().await.unwrap();
        world.crash_with("n", Unsynced::Lost);
        assert_eq!(world.node("n").read_file(p).await.unwrap(), b"aaaa");
    });
}

#[test]
fn a_full_disk_fails_writes_and_keeps_the_rest() {
    simulate(6, async |world, io| {
        world.set_capacity("n", 8192);
        io.write_atomic(Path::new("a"), &[1; 4096]).await.unwrap();
        let full = io
            .write_atomic(Path::new("b"), &[2; 8192])
            .await
            .unwrap_err();
        assert_eq!(full.raw_os_error(), Some(28));
        assert_eq!(io.space(Path::new("")).await.unwrap().free, 4096);
        assert_eq!(io.read_file(Path::new("a")).await.unwrap(), [1; 4096]);
        assert!(!io.exists(Path::new("b")).await && !io.exists(Path::new("b.tmp")).await);
        // Another node's disk is another's.
        assert!(world.node("m").space(Path::new("")).await.unwrap().free > 1 << 30);
    });
}

#[test]
fn a_partition_holds_bytes_back_until_it_heals() {
    with_echo(8, ms(1), async |world, io, mut stream| {
        world.partition("s", "c", true);
        stream.write_all(b"later").await.unwrap();
        let mut got = [0; 5];
        assert!(io.timeout(SOON, stream.read_exact(&mut got)).await.is_err());
        let lost = io.connect("s:1", "server", ms(500)).await.unwrap_err();
        assert_eq!(lost.kind(), ErrorKind::TimedOut);
        assert_eq!(
            lost.to_string(),
            "cannot connect to s:1: timed out after 500ms"
        );
        // Others are not concerned.
        connect(&world.node("d")).await;

        let heal = async {
            io.sleep(ms(100)).await;
            world.partition("c", "s", false);
        };
        let (healed, read, connected) = tokio::join!(
            heal,
            stream.read_exact(&mut got),
            io.connect("s:1", "server", SOON)
        );
        let ((), _, _) = (healed, read.unwrap(), connected.unwrap());
        assert_eq!(&got, b"later");
    });
}

#[test]
fn a_crash_behind_a_partition_shows_when_it_heals() {
    with_echo(8, ms(1), async |world, io, mut stream| {
        world.partition("s", "c", true);
        world.crash("s");
        assert!(io.timeout(SOON, stream.read_u8()).await.is_err());
        world.partition("s", "c", false);
        assert_fails(stream.read_u8().await, ErrorKind::ConnectionReset);
    });
}

#[test]
fn latency_is_as_set_and_bytes_stay_in_order() {
    let world = World::new(10);
    world.set_latency_ms(5, 50);
    world.run(async {
        let listener = world.node("s").listen("s:1").await.unwrap();
        let io = world.node("c");
        let (accepted, connected) =
            tokio::join!(listener.accept(), io.connect("s:1", "server", SOON));
        let (mut reader, mut writer) = (accepted.unwrap().0, connected.unwrap());
        let sent = io.mono_ns();
        for i in 0..100 {
            writer.write_all(&[i]).await.unwrap();
        }
        assert_eq!(io.mono_ns(), sent);
        let mut got = [0; 100];
        reader.read_exact(&mut got[..1]).await.unwrap();
        let waited = io.mono_ns() - sent;
        assert!((5_000_000..=50_000_000).contains(&waited), "{waited}");
        reader.read_exact(&mut got[1..]).await.unwrap();
        assert!(io.mono_ns() - sent <= 50_000_000);
        assert!(got.iter().enumerate().all(|(i, b)| i == usize::from(*b)));
    });
}

#[test]
fn corruption_changes_one_byte() {
    simulate(11, async |world, io| {
        io.write_atomic(Path::new("f"), b"abc").await.unwrap();
        world.corrupt("n", Path::new("./f"), 1, 0x20).unwrap();
        assert_eq!(io.read_file(Path::new("f")).await.unwrap(), b"aBc");
        assert!(world.corrupt("n", Path::new("g"), 0, 1).is_err());
    });
}

#[test]
fn an_address_belongs_to_its_node() {
    simulate(12, async |world, io| {
        assert_fails(io.listen("m:1").await, ErrorKind::AddrNotAvailable);
        let own = io.listen("localhost:0").await.unwrap();
        let other = io.listen("n:0").await.unwrap();
        assert_ne!(own.local_addr(), other.local_addr());
        assert!(own.local_addr().starts_with("n:"));
        let port = own.local_addr().split_off(2);
        let own_addr = format!("127.0.0.1:{port}");
        let (accepted, connected) =
            tokio::join!(own.accept(), io.connect(&own_addr, "server", SOON));
        assert_eq!(accepted.unwrap().0.peer_addr().split(':').next(), Some("n"));
        assert_eq!(connected.unwrap().peer_addr(), own.local_addr());
        // On another node it means another place.
        let lost = world.node("m").connect(&own_addr, "server", SOON).await;
        assert_eq!(lost.unwrap_err().kind(), ErrorKind::ConnectionRefused);
    });
}

#[test]
fn one_way_partition_delays_only_one_direction() {
    with_echo(30, ms(10), async |world, io, mut stream| {
        assert_eq!(round_trip(&mut stream, b"one").await.unwrap(), b"one");
        world.cut("s", "c", true);
        // The request gets through, and the reply does not.
        stream.write_all(b"two").await.unwrap();
        io.sleep(ms(500)).await;
        let mut got = [0; 3];
        let answer = io.timeout(ms(500), stream.read_exact(&mut got)).await;
        assert!(answer.is_err(), "{answer:?}");
        assert!(world.trace().contains("s receive"));
        let connected = io.connect("s:1", "server", ms(500)).await;
        assert_eq!(connected.unwrap_err().kind(), ErrorKind::TimedOut);
        world.cut("s", "c", false);
        stream.read_exact(&mut got).await.unwrap();
        assert_eq!(&got, b"two");
    });
}

#[test]
fn reset_breaks_connections_on_both_sides() {
    with_echo(31, ms(10), async |world, io, mut stream| {
        assert_eq!(round_trip(&mut stream, b"one").await.unwrap(), b"one");
        world.reset("s", "c");
        let why = round_trip(&mut stream, b"two").await.unwrap_err();
        assert_eq!(why.kind(), ErrorKind::ConnectionReset);
        let mut again = connect(io).await;
        assert_eq!(round_trip(&mut again, b"three").await.unwrap(), b"three");
    });
}

#[test]
fn paused_node_does_nothing_until_resumed() {
    with_echo(32, ms(10), async |world, io, mut stream| {
        world.pause("s", true);
        let before = io.mono_ns();
        let asked = io.timeout(ms(700), round_trip(&mut stream, b"one")).await;
        assert!(asked.is_err(), "{asked:?}");
        let slept = world.node("s");
        let sleeping = tokio::spawn(async move {
            slept.sleep(ms(50)).await;
            slept.mono_ns()
        });
        io.sleep(ms(300)).await;
        world.pause("s", false);
        let woke = sleeping.await.unwrap();
        assert_eq!(woke - before, 1_000_000_000);
        let mut got = [0; 3];
        stream.read_exact(&mut got).await.unwrap();
        assert_eq!(&got, b"one");
        // What was paused can still crash.
        world.pause("s", true);
        world.crash("s");
        assert!(round_trip(&mut stream, b"two").await.is_err());
    });
}

#[test]
fn clock_drift_affects_all_clocks_and_timers() {
    let world = World::new(33);
    world.run(async {
        let (fast, fair) = (world.node("fast"), world.node("fair"));
        fair.sleep(ms(100)).await;
        world.set_clock_drift_ppm("fast", 100_000);
        let (a, b) = (fast.mono_ns(), fair.mono_ns());
        assert_eq!(a, b, "it goes on from where it was");
        fair.sleep(ms(1_000)).await;
        assert_eq!(fast.mono_ns() - a, 1_100_000_000);
        assert_eq!(fast.now_ns() - fair.now_ns(), 100_000_000);
        let b = fair.mono_ns();
        fast.sleep(ms(1_100)).await;
        assert_eq!(fair.mono_ns() - b, 1_000_000_000);
        let waited = fast.timeout(ms(2_200), std::future::pending::<()>()).await;
        assert!(waited.is_err());
        assert_eq!(fair.mono_ns() - b, 3_000_000_000);
    });
}

#[test]
fn a_stream_keeps_the_end_of_a_large_write_until_it_is_flushed() {
    simulate(1, async |world, io| {
        let listener = world.node("s").listen("s:1").await.unwrap();
        let mut sender = connect(&io).await;
        let (mut receiver, _) = listener.accept().await.unwrap();
        let mut bytes = vec![0; boomfs_io::sim::STREAM_BUFFER + 1];
        sender.write_all(&bytes).await.unwrap();
        let mut read = std::pin::pin!(receiver.read_exact(&mut bytes));
        assert!(io.timeout(SOON, &mut read).await.is_err());
        sender.flush().await.unwrap();
        io.timeout(SOON, read).await.unwrap().unwrap();
    });
}

#[test]
fn an_idle_timeout_counts_from_the_last_progress() {
    simulate(1, async |world, io| {
        let steps = std::cell::Cell::new(0);
        let work = async {
            for step in 1..=5 {
                io.sleep(ms(900)).await;
                steps.set(step);
            }
            std::future::pending::<()>().await;
        };
        assert!(
            io.idle_timeout(ms(1_000), || steps.get(), work)
                .await
                .is_err()
        );
        assert!((ms(5_500)..ms(5_520)).contains(&world.elapsed()));
    });
}
