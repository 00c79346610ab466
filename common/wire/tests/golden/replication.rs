//! The messages of drains, the balancer and replication policies.

use super::*;

pub(crate) fn messages(book: &mut Book) {
    let (node, name) = (NodeId(4), || "p".to_owned());
    book.op("drain_datanode", Op::DrainDataNode { node });
    book.op(
        "maintain_datanode",
        Op::MaintainDataNode {
            node,
            duration_ns: 9,
        },
    );
    book.op("resume_datanode", Op::ResumeDataNode { node });
    book.op(
        "start_balancer",
        Op::StartBalancer {
            bandwidth: 4096,
            threshold_percent: 10,
        },
    );
    book.op("stop_balancer", Op::StopBalancer);
    book.op(
        "set_policy",
        Op::SetPolicy {
            name: name(),
            text: "t".to_owned(),
            minimum: 2,
            interval_ns: 9,
        },
    );
    book.op("remove_policy", Op::RemovePolicy { name: name() });
    book.op(
        "announce_demand",
        Op::AnnounceDemand {
            ino: Ino(5),
            readers: 6,
            start_ns: 7,
            end_ns: 8,
        },
    );
    let position = ToNameNode::JournalPosition {
        run: 5,
        opened: 6,
        durable: 7,
    };
    book.add("journal_position", &position);
    let recover = ToDataNode::Recover {
        cluster: ClusterId(1),
        replicas: vec![ReplicaInfo {
            block: BlockId(6),
            generation: Generation(2),
            length: 3,
        }],
    };
    book.add("recover", &recover);
    let copies = ToDataNode::StoreCopies {
        cluster: ClusterId(1),
        node: boomfs_wire::NodeId(2),
        blocks: Vec::new(),
    };
    book.add("store_copies", &copies);
    let recovered = FromDataNode::Recovered {
        blocks: vec![BlockId(6)],
        failed: Vec::new(),
    };
    book.add("recovered", &recovered);
    book.add("used", &ToNameNode::Used { bytes: 4096 });
    book.add(
        "read_rates",
        &ToNameNode::ReadRates {
            rates: vec![(BlockId(6), 4096)],
        },
    );
}
