//! The messages about progress, node health and relays.

use super::*;
use boomfs_wire::Impairment;

pub(crate) fn messages(book: &mut Book) {
    let bytes = || Blob(vec![1, 2]);
    let vitals = ToNameNode::Vitals {
        disk_wait_ns: 1,
        disk_latency_ns: 2,
        transfer_rate: 3,
        link_rate: 4,
    };
    book.add("vitals", &vitals);
    let copies = vec![(BlockId(5), NodeId(6))];
    book.add("copying", &ToNameNode::Copying { copies });
    book.add("relay", &ToNameNode::Relay { bytes: bytes() });
    book.add("relayed", &FromNameNode::Relayed { bytes: bytes() });
    let peers = vec![node(1)];
    book.add("measure_link", &FromNameNode::MeasureLink { peers });
    book.add("probe", &ToDataNode::Probe { reply_bytes: 7 });
    book.add("probed", &FromDataNode::Probed);
    book.add("report_progress", &ToDataNode::REPORT_PROGRESS);
    book.add("progress", &FromDataNode::Progress);
    book.read("impairments", ReadOp::Impairments);
    let slow = Impairment {
        node: NodeId(8),
        state: "slow".to_owned(),
        cause: "link".to_owned(),
        is_avoided: true,
    };
    book.answer(
        "impairments",
        Answer::Impairments {
            namenodes: Vec::new(),
            datanodes: vec![slow],
        },
    );
}
