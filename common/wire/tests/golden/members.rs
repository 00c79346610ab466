//! The messages by which clients and DataNodes learn the NameNodes.

use super::*;

pub(crate) fn messages(book: &mut Book) {
    book.add("watch_namenodes", &ToNameNode::WatchNameNodes);
    book.add(
        "from_namenode.namenodes",
        &FromNameNode::NameNodes {
            sender: 5,
            ballot: 6,
            members: vec![(7, "h:1".to_owned())],
        },
    );
}
