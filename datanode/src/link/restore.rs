//! Tells a NameNode that was restored from a backup where newer blocks and parts belong.

use crate::context::Context;
use crate::reporter::Queue;
use boomfs_wire::ToNameNode;
use std::sync::Arc;

/// Entries per message.
const BATCH: usize = 10_000;

pub(super) async fn report(context: Arc<Context>, queue: Arc<Queue>) {
    let positions = context.store.positions(queue.partition).await;
    for some in positions.iter().flat_map(|all| all.chunks(BATCH)) {
        let positions = some.to_vec();
        queue.send(ToNameNode::Positions { positions });
    }
    let all = context.store.stripes(queue.partition).await;
    for stripes in all.chunks(BATCH).map(<[_]>::to_vec) {
        queue.send(ToNameNode::Stripes { stripes });
    }
    match positions {
        Ok(_) => queue.send(ToNameNode::Stripes { stripes: vec![] }),
        Err(e) => tracing::error!(
            "cannot read the positions of blocks for a restore: {e}; `boomfs restore finish` waits until this DataNode is repaired and restarted"
        ),
    }
}
