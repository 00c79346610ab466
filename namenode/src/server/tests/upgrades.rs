//! Replaying a log under rules other than those that wrote it.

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
