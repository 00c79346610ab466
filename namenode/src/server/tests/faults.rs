//! Misbehaving peers, full and failing disks, and rules that do not terminate.

use super::*;
use std::sync::atomic::AtomicU64;

#[test]
fn foreign_peers_are_refused_and_malformed_frames_disconnect() {
    with_server(4, async |world, server, io| {
        let malformed = || server.metrics().malformed_frames.load(Ordering::Relaxed);

        let mut raw = Raw::connect(&io, server.addr()).await;
        raw.stream
            .write_all(b"GET / HTTP/1.1\r\n\r\nand so on and on")
            .await
            .unwrap();
        assert_eq!(raw.receive().await, None);
        assert_eq!(malformed(), 1);

        let mut raw = Raw::connect(&io, server.addr()).await;
        raw.send(ToNameNode::Heartbeat {
            capacity: 1,
            free: 1,
        })
        .await;
        assert_eq!(raw.receive().await, None);
        assert_eq!(malformed(), 2);

        let mut raw = Raw::connect(&io, server.addr()).await;
        raw.send(ToNameNode::Hello {
            cluster: Some(ClusterId(1)),
            peer: Peer::Observer { stale: false },
        })
        .await;
        let Some(FromNameNode::Refused { failure }) = raw.receive().await else {
            panic!()
        };
        assert!(
            failure.message.starts_with("this NameNode serves cluster "),
            "{failure}"
        );
        assert_eq!(raw.receive().await, None);

        let mut raw = Raw::connect(&io, server.addr()).await;
        let peer = Peer::Client {
            session: Some(SessionId(12345)),
            nonce: 1,
            name: String::new(),
        };
        let Some(FromNameNode::Refused { failure }) = raw.hello(peer).await else {
            panic!()
        };
        assert_eq!(
            failure,
            Failure {
                errno: 116,
                message: "no such session".to_owned()
            }
        );
        assert_eq!(raw.receive().await, None);

        let mut raw = Raw::observer(&io, server.addr()).await;
        let before = malformed();
        raw.command(1, create("a")).await;
        assert_eq!(raw.receive().await, None);
        assert_eq!(malformed(), before + 1);

        // A silent peer is disconnected after five seconds.
        let mut raw = Raw::connect(&io, server.addr()).await;
        let from = world.elapsed();
        assert_eq!(raw.receive().await, None);
        assert!(world.elapsed() - from < Duration::from_secs(6));

        let mut raw = Raw::client(&io, server.addr(), None).await;
        assert!(raw.create(1, "a").await.is_ok());
        let open = server.metrics().connections_open.load(Ordering::Relaxed);
        assert_eq!(open, 1);
    });
}

#[test]
fn connection_over_the_limit_is_refused_with_a_reason() {
    let world = World::new(5);
    world.run(async {
        let few = Config {
            max_connections: 2,
            ..config(Path::new("/nn"), "nn:9000")
        };
        let server = start_toy(&world.node("nn"), few).await;
        let io = world.node("client");
        let _one = Raw::observer(&io, server.addr()).await;
        let two = Raw::observer(&io, server.addr()).await;
        let mut three = Raw::connect(&io, server.addr()).await;
        let Some(FromNameNode::Refused { failure }) = three.receive().await else {
            panic!()
        };
        assert_eq!(failure.errno, 24);
        drop(two);
        while server.metrics().connections_open.load(Ordering::Relaxed) > 1 {
            io.sleep(Duration::from_millis(1)).await;
        }
        Raw::observer(&io, server.addr()).await;
    });
}

#[test]
fn invalid_commands_fail_and_the_session_continues() {
    with_server(6, async |_, server, io| {
        let mut raw = Raw::client(&io, server.addr(), None).await;
        assert_eq!(raw.create(1, "a/b").await.unwrap_err().errno, 22);
        let (key, command) = (Vec::new(), Vec::new());
        assert_eq!(
            raw.call(2, Op::Once { key, command })
                .await
                .unwrap_err()
                .errno,
            22
        );
        let failure = raw.call(3, Op::Rmdir { at: at("a") }).await.unwrap_err();
        assert_eq!(failure.errno, 5);
        assert!(failure.message.contains("nonsense"), "{failure}");
        assert!(raw.create(4, "a").await.is_ok());
    });
}

#[test]
fn a_full_disk_refuses_commands_and_reads_go_on() {
    let world = World::new(7);
    world.run(async {
        let server = start(&world).await;
        let nn = world.node("nn");
        let io = world.node("client");
        let mut raw = Raw::client(&io, server.addr(), None).await;
        raw.create(1, "a").await.unwrap();
        let space = nn.space(Path::new("/nn")).await.unwrap();
        world.set_capacity("nn", space.capacity - space.free);
        let mut seq = 1;
        let failure = loop {
            seq += 1;
            assert!(seq < 5000);
            if let Err(failure) = raw.create(seq, &format!("{:0>200}", seq)).await {
                break failure;
            }
        };
        assert_eq!(failure.errno, 28);
        assert!(raw.exists("a").await);
        assert!(raw.exists(&format!("{:0>200}", seq - 1)).await);
        // The reserve still takes a new session.
        let mut other = Raw::client(&io, server.addr(), None).await;
        assert_eq!(other.create(1, "b").await.unwrap_err().errno, 28);
        world.set_capacity("nn", 1 << 30);
        while other.create(1, "b").await.is_err() {
            io.sleep(Duration::from_millis(100)).await;
        }
        assert!(server.metrics().commands_no_space.load(Ordering::Relaxed) > 0);
    });
}

#[test]
fn a_failed_sync_stops_the_namenode_and_nothing_is_acknowledged() {
    with_server(8, async |world, server, io| {
        let mut raw = Raw::client(&io, server.addr(), None).await;
        raw.create(1, "a").await.unwrap();
        world.fail_next_sync("nn");
        raw.command(2, create("b")).await;
        assert_eq!(raw.receive().await, None);
        let e = server.ended().await.unwrap_err();
        assert!(e.to_string().starts_with("cannot sync /nn/log/"), "{e}");
    });
}

#[test]
fn failing_read_does_not_affect_others_in_its_run() {
    with_server(12, async |_, server, io| {
        let mut raw = Raw::client(&io, server.addr(), None).await;
        raw.create(1, "a").await.unwrap();
        let mut all = Vec::new();
        for req in 1..=40 {
            let op = match req {
                13 => ReadOp::ReadLink { ino: Ino(1) },
                _ => ReadOp::Lookup {
                    at: at("a"),
                    follow: false,
                },
            };
            let read = read_request(req, op);
            all.extend(encode_message(&read, 0).unwrap());
        }
        raw.stream.write_all(&all).await.unwrap();
        let mut answered = std::collections::BTreeMap::new();
        for _ in 1..=40 {
            let Some(FromNameNode::ReadAnswered { req, result }) = raw.receive().await else {
                panic!()
            };
            answered.insert(req, result.map_err(|e| e.errno));
        }
        let dropped: Vec<u64> = answered
            .iter()
            .filter(|(_, r)| **r == Err(5))
            .map(|(req, _)| *req)
            .collect();
        assert_eq!(dropped, [13]);
        assert_eq!(answered.len(), 40);
        assert!(server.metrics().runs_dropped.load(Ordering::Relaxed) > 1);
    });
}

#[test]
fn rolled_back_batch_is_answered_and_rolled_back_in_replay() {
    with_server(13, async |world, server, io| {
        let mut raw = Raw::client(&io, server.addr(), None).await;
        raw.create(1, "a").await.unwrap();
        let failure = raw.call(2, Op::Unlink { at: at("a") }).await.unwrap_err();
        assert_eq!(failure.errno, 5);
        raw.create(3, "b").await.unwrap();
        world.crash_with("nn", Unsynced::Lost);
        drop(server);
        let server = start(world).await;
        let mut raw = Raw::client(&io, server.addr(), Some(raw.session)).await;
        assert!(raw.exists("a").await && raw.exists("b").await);
        assert!(raw.create(4, "c").await.is_ok());
    });
}

#[test]
fn slow_reader_is_throttled_while_others_are_served() {
    with_server(14, async |_, server, io| {
        let mut deaf = Raw::client(&io, server.addr(), None).await;
        let mut all = Vec::new();
        for req in 1..=500 {
            let op = ReadOp::Lookup {
                at: at("a"),
                follow: false,
            };
            all.extend(encode_message(&read_request(req, op), 0).unwrap());
        }
        // Its answers fill its own stream and queue, then its requests wait, and nothing else does.
        let flood = async {
            loop {
                if deaf.stream.write_all(&all).await.is_err() {
                    break;
                }
            }
        };
        let serve = async {
            let mut raw = Raw::client(&io, server.addr(), None).await;
            for seq in 1..=50 {
                raw.create(seq, &format!("f{seq}")).await.unwrap();
                io.sleep(Duration::from_millis(20)).await;
            }
        };
        let reads = || server.metrics().reads.load(Ordering::Relaxed);
        let served = async {
            tokio::select! {
                biased;
                () = flood => panic!("the stream broke"),
                () = serve => reads(),
            }
        };
        let before = served.await;
        assert!(before > 1000);
        io.sleep(Duration::from_secs(5)).await;
        assert!(reads() < 2_000_000);
        let after = reads();
        io.sleep(Duration::from_secs(5)).await;
        assert_eq!(
            reads(),
            after,
            "a client that does not read is not served without end"
        );
    });
}

#[test]
fn audit_log_records_caller_and_operation() {
    let world = World::new(21);
    world.run(async {
        let io = world.node("nn");
        let audit = Path::new("/log/audit");
        io.create_dir_all(Path::new("/log")).await.unwrap();
        let config = Config {
            audit: Some(audit.to_path_buf()),
            ..config(Path::new("/nn"), "nn:9000")
        };
        let server = start_toy(&io, config).await;
        let mut raw = Raw::client(&world.node("c"), server.addr(), None).await;
        raw.create(1, "a").await.unwrap();
        raw.create(2, "a").await.unwrap_err();
        server.shutdown().await.unwrap();
        io.sleep(SOON).await;
        let text = io.read_file(audit).await.unwrap();
        let text = String::from_utf8(text).unwrap();
        let lines: Vec<serde_json::Value> = text
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        let of = |line: &serde_json::Value| {
            ["op", "path", "result"].map(|name| line[name].as_str().unwrap().to_owned())
        };
        assert_eq!(of(&lines[0]), ["create", "/a", "ok"]);
        assert_eq!(of(&lines[1]), ["create", "/a", "EEXIST"]);
        assert_eq!((lines.len(), lines[0]["uid"].as_u64()), (2, Some(0)));
    });
}

#[test]
fn clean_shutdown_needs_no_replay() {
    let world = World::new(22);
    world.run(async {
        let io = world.node("nn");
        let config = || config(Path::new("/nn"), "nn:9000");
        let server = start_toy(&io, config()).await;
        let mut raw = Raw::client(&world.node("c"), server.addr(), None).await;
        for seq in 1..=50 {
            raw.create(seq, &seq.to_string()).await.unwrap();
        }
        server.shutdown().await.unwrap();
        let server = Server::start_local_with(io, config(), toy()).await.unwrap();
        let runs = server.metrics().runs.load(Ordering::Relaxed);
        assert!(runs < 12, "{runs}");
    });
}

#[test]
fn busy_client_does_not_starve_others() {
    let data_dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let io = Io::real();
        bootstrap(&io, data_dir.path()).await;
        let config = config(data_dir.path(), "127.0.0.1:0");
        let server = Server::start_with(io.clone(), config, || Ok(toy()))
            .await
            .unwrap();
        let greedy = Raw::observer(&io, server.addr()).await;
        let (read, mut write) = greedy.stream.into_split();
        let mut read = tokio::io::BufReader::new(read);
        let counts = Arc::new([const { AtomicU64::new(0) }; 2]);
        let asks = counts.clone();
        let asking = tokio::spawn(async move {
            for req in 1.. {
                let op = ReadOp::StatFs;
                let caller = Caller::default();
                let message = ToNameNode::Read { req, caller, op };
                let bytes = encode_message(&message, 0).unwrap();
                if write.write_all(&bytes).await.is_err() {
                    break;
                }
                asks[0].fetch_add(1, Ordering::Relaxed);
            }
        });
        let hears = counts.clone();
        let hearing = tokio::spawn(async move {
            while let Ok(Some(_)) = read_message::<FromNameNode, _>(&mut read).await {
                hears[1].fetch_add(1, Ordering::Relaxed);
            }
        });
        let count = |i: usize| counts[i].load(Ordering::Relaxed);
        let mut other = Raw::client(&io, server.addr(), None).await;
        let (mut waited, mut passed) = (Vec::new(), Vec::new());
        while waited.len() < 21 {
            io.sleep(Duration::from_millis(20)).await;
            let before = count(1);
            // An answer may be counted before what it answers.
            let waits = count(0).saturating_sub(before);
            other.exists("a").await;
            if waits > 20_000 {
                waited.push(waits);
                passed.push(count(1) - before);
            }
        }
        waited.sort_unstable();
        passed.sort_unstable();
        // In one line with the greedy one, it would have come behind all that waited.
        assert!(passed[10] < waited[10] / 2, "{waited:?} {passed:?}");
        asking.abort();
        server.abort().await.unwrap();
        hearing.await.unwrap();
    });
}

#[test]
fn partial_message_times_out() {
    with_server(23, async |_, server, io| {
        let mut silent = Raw::observer(&io, server.addr()).await;
        let query = query_request(1, "x".repeat(1_000), 1, false);
        let frame = encode_message(&query, 0).unwrap();
        for begun in [&frame[..1], &frame[..frame.len() - 1]] {
            let mut slow = Raw::observer(&io, server.addr()).await;
            slow.stream.write_all(begun).await.unwrap();
            let heard = read_message::<FromNameNode, _>(&mut slow.stream);
            let heard = io.timeout(Duration::from_secs(100), heard).await;
            let heard = heard.expect("it is cut off");
            assert!(!matches!(heard, Ok(Some(_))), "{heard:?}");
        }
        // Between two messages an observer may say nothing for as long.
        assert!(!silent.exists("a").await);
    });
}
