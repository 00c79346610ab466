//! The log that a restart replays stays within a bound.

use super::*;
use crate::changes::ChangeStore;
use crate::server::checkpointer::Checkpointer;
use crate::server::context::now;
use crate::server::node::Rules;
use crate::server::restore::restore_rows;
use crate::store::Options;
use overlog::{Row, Value};

#[test]
fn restarts_do_not_postpone_a_checkpoint() {
    let world = World::new(5);
    world.run(async {
        let config = Config {
            checkpoint_bytes: 64 << 10,
            ..config(Path::new("/nn"), "nn:9000")
        };
        let client = world.node("client");
        // Each life logs about half an interval.
        let mut checkpoints = 0;
        for life in 0..4 {
            let server = start_toy(&world.node("nn"), config.clone()).await;
            let mut raw = Raw::client(&client, server.addr(), None).await;
            let logged = || server.metrics().log_bytes.load(Ordering::Relaxed);
            let mut seq = 0;
            while logged() < 36 << 10 {
                seq += 1;
                raw.create(seq, &format!("{life}-{seq:0240}"))
                    .await
                    .unwrap();
            }
            client.sleep(Duration::from_millis(500)).await;
            checkpoints += server.metrics().checkpoints.load(Ordering::Relaxed);
            world.crash("nn");
        }
        assert_eq!(checkpoints, 1);
    });
}

#[test]
fn a_checkpoint_keeps_pace_with_a_busy_engine() {
    const ROWS: i64 = 100_000;
    /// The slots that an engine applies between two steps while it catches up.
    const BURST: u64 = 16;
    let world = World::new(6);
    world.run(async {
        let (io, metrics) = (world.node("nn"), Arc::<Metrics>::default());
        let config = Config {
            checkpoint_slots: 400,
            ..config(Path::new("/nn"), "nn:9000")
        };
        bootstrap(&io, &config.data).await;
        let data_dir = DataDir::open(&io, &config.data, Options::default(), &[])
            .await
            .unwrap();
        let store = data_dir
            .start(metrics.clone(), Arc::new(|_| {}))
            .await
            .unwrap();
        let mut rules = Rules::new(&toy().planned, 1, metrics.clone()).unwrap();
        let dentry = rules.program.find("dentry").unwrap();
        let row = |n: i64| Row::new(&[Value::str(n.to_string()), Value::Int(n)]);
        restore_rows(
            &mut rules,
            dentry,
            Vec::from_iter((0..ROWS).map(row)).iter().collect(),
        )
        .unwrap();
        rules.start(false, now(&io)).unwrap();

        let changes = ChangeStore::open(&io, &config.data, boomfs_wire::ClusterId(1), 0).await;
        let mut checkpointer = Checkpointer::new(
            &config,
            &rules.program,
            &store,
            Arc::new(changes.unwrap()),
            tokio::runtime::Handle::current(),
        );
        let mut slot = config.checkpoint_slots;
        while checkpointer
            .step(&rules.node, &store, slot, false)
            .await
            .unwrap()
            .is_none()
        {
            slot += BURST;
            io.sleep(Duration::from_millis(100)).await;
        }
        let meanwhile = slot - metrics.checkpoint_slot.load(Ordering::Relaxed);
        assert!(meanwhile < config.checkpoint_slots, "{meanwhile} slots");
    });
}
