//! Leader discovery and failover.

use super::*;
use crate::tests::fake::{ALIAS, NAMENODE, OTHERS};
use crate::{Config, Error, errno};
use boomfs_wire::{Failure, NodeId, Op};
use std::time::Duration;

const SECOND: &str = OTHERS[0];

/// Runs a test against three NameNodes.
fn with_three(seed: u64, test: impl AsyncFnOnce(&Fake)) {
    let fake = Fake::new(seed, 0, 4096);
    fake.world.run(async {
        for addr in Fake::namenodes() {
            fake.start_namenode(&addr).await;
        }
        test(&fake).await;
    });
    nothing_wrong(&fake);
}

fn config(namenodes: &[&str]) -> Config {
    let namenodes = namenodes.iter().map(|addr| (*addr).to_owned()).collect();
    Config {
        deadline: Duration::from_secs(4),
        ..Config::new(namenodes, "test")
    }
}

/// Runs a command and gives how long it took, in milliseconds.
async fn timed(fake: &Fake, client: &Client, name: &str) -> u128 {
    let start = fake.world.elapsed();
    create(client, name).await;
    (fake.world.elapsed() - start).as_millis()
}

#[test]
fn client_follows_redirect_to_unconfigured_leader() {
    with_three(21, async |fake| {
        fake.elect("nn3");
        let io = fake.world.node("client");
        let client = Client::connect(io, config(&[NAMENODE])).await.unwrap();
        create(&client, "a").await;
        assert_eq!(fake.state().sessions.len(), 1);
        // The client remembers the address and no longer needs the configured NameNode.
        fake.world.crash("nn");
        fake.elect("nn2");
        create(&client, "b").await;
    });
}

#[test]
fn unresponsive_and_partitioned_namenodes_do_not_delay_discovery() {
    with_three(22, async |fake| {
        fake.elect("nn3");
        fake.state().stopped.insert("nn".to_owned());
        fake.world.partition("client", "nn2", true);
        let start = fake.world.elapsed();
        let client = fake.client_of_three().await;
        create(&client, "a").await;
        let passed = fake.world.elapsed() - start;
        assert!(passed < Duration::from_millis(50), "{passed:?}");
    });
}

#[test]
fn commands_run_exactly_once_across_leader_crash() {
    with_three(23, async |fake| {
        let client = fake.client_of_three().await;
        let session = client.session();
        let mut calls = tokio::task::JoinSet::new();
        for n in 0..2000 {
            let client = client.clone();
            calls.spawn(async move { create(&client, &format!("f{n}")).await.ino });
        }
        fake.until("some were run", |state| state.log.len() > 100)
            .await;
        assert!(fake.state().log.len() < 1900);
        fake.world.crash("nn");
        fake.elect("");
        sleep(fake, Duration::from_millis(600)).await;
        let elected = fake.world.elapsed();
        fake.elect("nn2");
        let more = fake.state().log.len();
        fake.until("the next one runs them", |state| state.log.len() > more)
            .await;
        let passed = fake.world.elapsed() - elected;
        assert!(passed < Duration::from_millis(100), "{passed:?}");
        let mut inodes: Vec<Ino> = calls.join_all().await;
        inodes.sort_unstable();
        inodes.dedup();
        assert_eq!(inodes.len(), 2000);
        assert_eq!(fake.state().log.len(), 2000);
        assert_eq!(client.session(), session);
    });
}

#[test]
fn a_command_that_the_old_leader_ran_is_answered_by_the_new_one() {
    with_three(24, async |fake| {
        let client = fake.client_of_three().await;
        fake.state().cut_after = Some(0);
        let call = tokio::spawn({
            let client = client.clone();
            async move { create(&client, "a").await }
        });
        fake.until("it was run", |state| state.log.len() == 1).await;
        fake.elect("nn3");
        let attr = call.await.unwrap();
        let state = fake.state();
        assert_eq!(attr.ino, state.names[&b"a".to_vec()]);
        assert_eq!((state.log.len(), state.arrived), (1, 2));
    });
}

#[test]
fn client_leaves_leader_immediately_after_step_down() {
    with_three(25, async |fake| {
        let client = fake.client_of_three().await;
        create(&client, "a").await;
        for (host, name) in [("nn2", "b"), ("nn3", "c"), ("nn", "d")] {
            fake.elect(host);
            let took = timed(fake, &client, name).await;
            assert!(took < 100, "{host}: {took} ms");
            sleep(fake, Duration::from_secs(2)).await;
        }
        assert_eq!(fake.state().sessions.len(), 1);
    });
}

#[test]
fn client_leaves_paused_leader_within_500_ms_of_election() {
    with_three(26, async |fake| {
        let client = fake.client_of_three().await;
        create(&client, "a").await;
        // Idle time does not count: silence is measured from the request.
        let io = fake.world.node("client");
        io.sleep(Duration::from_secs(20)).await;
        fake.state().stopped.insert("nn".to_owned());
        fake.elect("nn2");
        let took = timed(fake, &client, "b").await;
        assert!((200..500).contains(&took), "{took} ms");
        // An idle client finds out by its renewals, long before its session ends.
        fake.state().stopped.insert("nn2".to_owned());
        fake.elect("nn3");
        io.sleep(Duration::from_secs(4)).await;
        assert!(timed(fake, &client, "c").await < 50);
        let state = fake.state();
        assert_eq!((state.sessions.len(), state.log.len()), (1, 3));
    });
}

#[test]
fn client_keeps_slow_leader_without_a_successor() {
    with_three(27, async |fake| {
        let client = fake.client_of_three().await;
        create(&client, "a").await;
        let hellos = fake.state().hellos.clone();
        fake.world.partition("client", "nn", true);
        let call = tokio::spawn({
            let client = client.clone();
            async move { create(&client, "b").await }
        });
        let io = fake.world.node("client");
        io.sleep(Duration::from_secs(3)).await;
        assert!(!call.is_finished());
        fake.world.partition("client", "nn", false);
        call.await.unwrap();
        let state = fake.state();
        // The others were asked and this one was not: its connection never ended.
        assert_eq!(state.hellos["nn"], hellos["nn"]);
        assert!(state.hellos["nn2"] > hellos["nn2"]);
        // The command came once.
        assert_eq!((state.log.len(), state.arrived), (2, 2));
    });
}

#[test]
fn leader_with_two_addresses_gets_one_session_handshake() {
    with_three(28, async |fake| {
        fake.start_namenode(ALIAS).await;
        fake.elect("nn2");
        fake.state().hint = Some(ALIAS.to_owned());
        for seed in 0..20 {
            let client = fake.client_of_three().await;
            assert!(timed(fake, &client, &format!("f{seed}")).await < 50);
            client.close().await.unwrap();
        }
    });
}

#[test]
fn the_session_connects_while_a_probe_is_held() {
    let [prompt_ms, held_ms] = [0, 300].map(|delay_ms| {
        let mut took = Duration::ZERO;
        with_three(30, async |fake| {
            fake.world.set_latency_ms(10, 10);
            fake.state().probe_delay = Duration::from_millis(delay_ms);
            let (start, io) = (fake.world.elapsed(), fake.world.node("client"));
            let _client = Client::connect(io, config(&[NAMENODE, "absent:1"]))
                .await
                .unwrap();
            took = fake.world.elapsed() - start - fake.state().probe_delay;
            assert_eq!(fake.state().next_conn, 2);
        });
        took.as_millis()
    });
    assert!(held_ms + 15 < prompt_ms, "{held_ms} {prompt_ms}");
}

#[test]
fn a_probe_that_is_answered_at_once_uses_one_connection() {
    with_three(31, async |fake| {
        fake.world.set_latency_ms(10, 10);
        fake.elect("");
        let io = fake.world.node("client");
        assert!(
            Client::connect(io.clone(), config(&[NAMENODE, SECOND]))
                .await
                .is_err()
        );
        let state = fake.state();
        let probes: u64 = state.hellos.values().sum();
        // The last two may not have sent their handshakes.
        assert!(
            probes > 8 && state.next_conn <= probes + 2,
            "{probes} {}",
            state.next_conn
        );
    });
}

#[test]
fn a_watched_query_starts_again_at_the_next_leader() {
    with_three(29, async |fake| {
        let client = fake.client_of_three().await;
        let page = crate::QueryPage {
            added: vec!["[1]".to_owned()],
            restarted: true,
            up_to_date: true,
            ..Default::default()
        };
        fake.state().rows = vec![boomfs_wire::FromNameNode::QueryPage { req: 0, page }];
        let mut watch = client.watch("? q(X) :- inode(X);").await.unwrap();
        assert!(watch.next().await.unwrap().restarted);
        fake.elect("nn3");
        let again = watch.next().await.unwrap();
        assert_eq!(
            (again.restarted, again.added),
            (true, vec!["[1]".to_owned()])
        );
    });
}

#[test]
fn timeout_error_lists_each_namenodes_reply() {
    let fake = Fake::new(30, 0, 4096);
    fake.world.run(async {
        fake.start_namenode(NAMENODE).await;
        fake.start_namenode(SECOND).await;
        fake.elect("");
        fake.state().stopped.insert("nn2".to_owned());
        let io = fake.world.node("client");
        let three = config(&[NAMENODE, SECOND, OTHERS[1]]);
        let error = Client::connect(io.clone(), three.clone())
            .await
            .err()
            .unwrap();
        assert_eq!(error.errno(), errno::ETIMEDOUT);
        assert_eq!(
            error.to_string(),
            "connect: no answer within 4 s: no NameNode can be reached; \
             nn:7000: not the leader, and knows of no leader; \
             nn2:7000: connected, but no handshake reply yet; \
             nn3:7000: cannot connect to nn3:7000: connection refused"
        );
        // Under a standing connection, too.
        fake.elect("nn");
        let client = Client::connect(io, three).await.unwrap();
        fake.state().stopped.insert("nn".to_owned());
        let error = client.unlink(&root(), &named("x")).await.unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains("NameNode nn:7000 is connected but did not answer; nn2:7000: ")
                && text.contains("; nn3:7000: cannot connect"),
            "{text}"
        );
    });
}

#[test]
fn refusal_by_all_namenodes_ends_discovery_with_reasons() {
    with_three(31, async |fake| {
        fake.elect("nn2");
        let refuse = |errno, message: &str| Failure {
            errno,
            message: message.to_owned(),
        };
        {
            let mut state = fake.state();
            let full = refuse(24, "it has 4096 connections");
            state.refusing.insert("nn2".to_owned(), full);
            let alien = refuse(errno::EINVAL, "it is of another make");
            state.refusing.insert("nn3".to_owned(), alien);
        }
        let start = fake.world.elapsed();
        let io = fake.world.node("client");
        let three = Config::new(Fake::namenodes(), "test");
        let error = Client::connect(io, three).await.err().unwrap();
        let text = "NameNode nn2:7000 refused the connection: it has 4096 connections; \
                    NameNode nn3:7000 refused the connection: it is of another make; \
                    NameNode nn:7000 is not the leader";
        assert_eq!(error, Error::Refused(refuse(24, text)));
        assert!(fake.world.elapsed() - start < Duration::from_secs(1));
    });
}

#[test]
fn session_unknown_to_new_leader_is_replaced() {
    with_three(32, async |fake| {
        let client = fake.client_of_three().await;
        let lost = client.session();
        fake.state().expired.insert(lost);
        fake.elect("nn3");
        fake.until("a new session", |state| state.sessions.len() == 2)
            .await;
        create(&client, "a").await;
        assert_ne!(client.session(), lost);
    });
}

#[test]
fn only_stale_observers_are_served_by_followers() {
    with_three(33, async |fake| {
        fake.elect("nn2");
        let io = fake.world.node("client");
        let one = Config {
            stale: true,
            ..config(&[NAMENODE])
        };
        let stale = Client::observer(io.clone(), one).await.unwrap();
        assert_eq!(fake.state().hellos.get("nn2"), None);
        let identity = stale.identify().await.unwrap();
        assert_eq!((identity.node, identity.leads), (NodeId(7), false));
        // The observer keeps its connection when the leader changes.
        fake.elect("nn3");
        stale.identify().await.unwrap();
        assert_eq!(fake.state().hellos["nn"], 1);
        let fresh = Client::observer(io, config(&[NAMENODE])).await.unwrap();
        fresh.identify().await.unwrap();
        assert_eq!(fake.state().hellos["nn3"], 1);
    });
}

#[test]
fn membership_commands_are_sent_unchanged() {
    with_three(34, async |fake| {
        let client = fake.client_of_three().await;
        let (root, two) = (root(), NodeId(2));
        let added = client.add_namenode(&root, "nn4:7000", 5, two).await;
        assert_eq!(added.unwrap(), NodeId(9));
        client.remove_namenode(&root, two).await.unwrap();
        client.transfer(&root, two).await.unwrap();
        let addr = "nn4:7000".to_owned();
        let expected = [
            Op::AddNameNode {
                addr,
                nonce: 5,
                replaces: two,
            },
            Op::RemoveNameNode { node: two },
            Op::Transfer { node: two },
        ];
        assert_eq!(fake.state().log, expected);
    });
}
