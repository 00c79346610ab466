//! Logs, checkpoints, peers and clients of other releases.

use super::*;

#[test]
fn a_replay_is_refused_only_if_it_gives_another_state() {
    let world = World::new(1);
    world.run(async {
        let server = start(&world).await;
        let mut raw = Raw::client(&world.node("client"), "nn:9000", None).await;
        for (seq, name) in [(1, "a"), (2, "b"), (3, "c")] {
            raw.create(seq, name).await.unwrap();
        }
        world.crash_with("nn", Unsynced::Lost);
        drop(server);
        let start_with = async |from: &str, to: &str| {
            let rules = toy_from(&include_str!("toy.olg").replace(from, to));
            let config = config(Path::new("/nn"), "nn:9000");
            Server::start_local_with(world.node("nn"), config, rules).await
        };
        let stricter = start_with(
            "dentry(Name, Cid) :- ",
            "dentry(Name, Cid) :- Name != \"b\", ",
        )
        .await;
        let refusal = stricter.err().unwrap().to_string();
        assert!(refusal.contains("but the log records"), "{refusal}");
        let _server = start_with("no such session", "unknown session")
            .await
            .unwrap();
        let mut raw = Raw::observer(&world.node("client"), "nn:9000").await;
        assert!(raw.exists("b").await);
    });
}

#[test]
fn a_checkpoint_may_list_an_unknown_table_only_if_it_is_empty() {
    let world = World::new(1);
    world.run(async {
        let next = include_str!("toy.olg").to_owned()
            + "table later(Name: string) replicated by decided; later(N) :- run(_, _, _, _, _, N), N == \"b\";";
        let start_with = async |rules| {
            let (io, config) = (world.node("nn"), config(Path::new("/nn"), "nn:9000"));
            bootstrap(&io, &config.data).await;
            Server::start_local_with(io, config, rules).await
        };
        let create_with_next = async |name| {
            let server = start_with(toy_from(&next)).await.unwrap();
            let mut raw = Raw::client(&world.node("client"), "nn:9000", None).await;
            raw.create(1, name).await.unwrap();
            server.shutdown().await.unwrap();
        };
        create_with_next("a").await;
        let rolled_back = start_with(toy()).await.unwrap();
        let mut raw = Raw::observer(&world.node("client"), "nn:9000").await;
        assert!(raw.exists("a").await);
        rolled_back.shutdown().await.unwrap();
        create_with_next("b").await;
        let refusal = start_with(toy()).await.err().unwrap().to_string();
        assert!(refusal.contains("table later: this release has no such table"), "{refusal}");
    });
}

/// A variant index that no wire type has.
const UNKNOWN: u32 = 9_999;

impl Raw {
    /// Sends these fields as a message.
    async fn send_fields(&mut self, fields: impl serde::Serialize) {
        let frame = encode_record(ToNameNode::KIND, PROTOCOL_VERSION, &fields).unwrap();
        self.stream.write_all(&frame).await.unwrap();
    }

    /// Sends a message with its last `cut` bytes, which start at a variant index, replaced by an unknown variant.
    async fn send_with_unknown_end(&mut self, message: ToNameNode, cut: usize) {
        let frame = encode_message(&message, 0).unwrap();
        let header = [
            &frame[frame::PREFIX..frame.len() - cut],
            &UNKNOWN.to_le_bytes(),
        ]
        .concat();
        self.send_fields(Unprefixed(header)).await;
    }
}

/// Bytes that are serialized without their length.
struct Unprefixed(Vec<u8>);

impl serde::Serialize for Unprefixed {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeTuple;
        let mut tuple = serializer.serialize_tuple(self.0.len())?;
        self.0
            .iter()
            .try_for_each(|byte| tuple.serialize_element(byte))?;
        tuple.end()
    }
}

#[test]
fn unknown_requests_are_declined_and_the_session_goes_on() {
    let world = World::new(1);
    world.run(async {
        let _server = start(&world).await;
        let io = world.node("client");
        let mut raw = Raw::client(&io, "nn:9000", None).await;
        raw.send_fields((UNKNOWN, "news")).await;
        let caller = Caller::default;
        let command = ToNameNode::Command {
            seq: 1,
            ack: 0,
            caller: caller(),
            op: Op::CloseSession,
            at_ns: None,
        };
        raw.send_with_unknown_end(command, 5).await;
        let Some(FromNameNode::Answered { seq: 1, result }) = raw.receive().await else {
            panic!("the command was not answered")
        };
        assert_eq!(result.unwrap_err().errno, errno::EOPNOTSUPP);
        let read = ToNameNode::Read {
            req: 7,
            caller: caller(),
            op: ReadOp::StatFs,
        };
        raw.send_with_unknown_end(read, 4).await;
        let Some(FromNameNode::ReadAnswered { req: 7, result }) = raw.receive().await else {
            panic!("the read request was not answered")
        };
        assert_eq!(result.unwrap_err().errno, errno::EOPNOTSUPP);
        raw.create(2, "a").await.unwrap();

        let mut unsupported = Raw::connect(&io, "nn:9000").await;
        let hello = ToNameNode::Hello {
            cluster: None,
            peer: Peer::Observer { stale: true },
        };
        unsupported.send_with_unknown_end(hello, 5).await;
        assert!(refusal(unsupported.receive().await).contains("does not support the handshake"));
    });
}

fn refusal(answer: Option<FromNameNode>) -> String {
    match answer {
        Some(FromNameNode::Refused { failure }) => failure.message,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_peer_needs_the_active_level_and_may_have_more_events() {
    let world = World::new(1);
    world.run(async {
        let (io, config) = (world.node("nn"), config(Path::new("/nn"), "nn:9000"));
        bootstrap(&io, &config.data).await;
        let _server = Server::start_local(io, config).await.unwrap();
        let greet = async |peer| {
            let mut raw = Raw::connect(&world.node("peer"), "nn:9000").await;
            (raw.hello(peer).await, raw)
        };
        let member = |level, name: &str| Peer::Member {
            nonce: 5,
            addr: String::new(),
            to: 0,
            level,
            events: vec![PeerEvent {
                number: 3,
                name: name.to_owned(),
                columns: 1,
            }],
        };
        let (answer, mut raw) = greet(member(99, "novelty")).await;
        std::assert_matches!(answer, Some(FromNameNode::Welcome { .. }));
        let row = Blob(
            overlog::Row::new(&[overlog::Value::Int(1)])
                .as_bytes()
                .to_vec(),
        );
        let rows = vec![PeerRow { event: 3, row }];
        raw.send(ToNameNode::Tell { rows, more: false }).await;
        raw.send_fields(UNKNOWN).await;
        // The connection is still served.
        raw.send(ToNameNode::FetchState { slot: 1 << 40 }).await;
        assert!(refusal(raw.receive().await).contains("no checkpoint covers"));

        let hashed = Peer::NameNode {
            nonce: 5,
            addr: String::new(),
            rules: 0,
            to: 0,
        };
        for (peer, why) in [
            (member(0, "novelty"), "supports only levels up to 0"),
            (member(99, "vote"), "event vote has 1 columns"),
            (hashed, "upgrade all NameNodes together"),
        ] {
            let refusal = refusal(greet(peer).await.0);
            assert!(refusal.contains(why), "{refusal}");
        }
    });
}

/// As when a NameNode is added just after an upgrade was finished, over a connection from before.
#[test]
fn a_namenode_stops_at_a_level_that_it_lacks() {
    let world = World::new(1);
    world.run(async {
        let (io, config) = (world.node("nn"), config(Path::new("/nn"), "nn:9000"));
        bootstrap(&io, &config.data).await;
        let mut sources = overlog::Sources::new();
        for (name, text) in crate::rules::FILES {
            sources.add(
                *name,
                text.replace("fn supported_level() = ", "fn supported_level() = 98 + "),
            );
        }
        let (program, _) =
            compile("namenode.olg", &sources, &[], CompileOptions::default()).unwrap();
        for rules in [RuleSet::new(program, "").unwrap(), RuleSet::own().unwrap()] {
            let started = Server::start_local_with(io.clone(), config.clone(), rules).await;
            let refusal = started.err().unwrap().to_string();
            assert!(
                refusal.contains("but this release supports only levels up to"),
                "{refusal}"
            );
        }
    });
}
