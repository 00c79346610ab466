//! Tells a NameNode that was restored from a backup where newer blocks and parts belong.

use crate::context::Context;
use crate::reporter::Queue;
use boomfs_wire::ToNameNode;
use std::sync::Arc;

/// Entries per message.
const BATCH: usize = 10_000;

pub(super) async fn report(context: Arc<Context>, queue: Arc<Queue>) {
    match context.store.positions(queue.partition).await {
        Ok(all) => {
            for positions in all.chunks(BATCH).map(<[_]>::to_vec) {
                queue.send(ToNameNode::Positions { positions });
            }
        }
        Err(e) => tracing::error!("cannot read the positions of blocks for a restore: {e}"),
    }
    let all = context.store.stripes(queue.partition).await;
    for stripes in all.chunks(BATCH).map(<[_]>::to_vec) {
        queue.send(ToNameNode::Stripes { stripes });
    }
}
