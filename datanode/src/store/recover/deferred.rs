//! Recovery of a small replica that is only in the journal, and of any replica on a disk without free blocks or inodes.
//!
//! The journaled chunks stay in memory and the journals stay on disk. The replica is served as usual, and the first
//! checkpoint that finds space stores it.

use super::plan::Plan;
use super::tail::{note_verdict, open_replica, rewrite, shorten, verify_tail};
use crate::store::layout::{Layout, chunks_of};
use crate::store::replica::Replica;
use crate::store::shared::Shared;
use crate::store::sparse::{Holes, Piece};
use std::io;
use std::sync::Arc;

/// Loads a replica that has no file, and whose images are all of its synced length.
pub(super) fn from_journal(shared: &Arc<Shared>, plan: &Plan) -> Option<Replica> {
    let header = plan.header();
    let replica = Replica::in_journal(shared, header, header.synced, 0, &plan.pieces())?;
    Some(replica.deferred(header.synced, None, None))
}

/// Loads a replica from its file, if it has one, and the journal, without allocating anything on disk.
pub(super) async fn load(shared: &Arc<Shared>, mut plan: Plan) -> io::Result<Option<Replica>> {
    let mut header = plan.header();
    let layout = Layout {
        block_size: header.block_size,
    };
    let file = match open_replica(shared, header.block).await {
        Err(e) if e.kind() == io::ErrorKind::NotFound => None,
        opened => Some(opened?),
    };
    if let (Some(file), Some(cut)) = (&file, plan.cut) {
        shorten(file, layout, cut).await?;
    }
    let mut length = header.synced;
    if !header.bad {
        let verified = verify_tail(file.as_ref(), layout, length, &plan.images).await?;
        note_verdict(shared, &mut header, &verified);
        length = verified.length;
    }
    let mut holes = None;
    if let Some(file) = &file {
        if !header.bad && (shorten(file, layout, length).await? || length > header.synced) {
            rewrite(file, layout, header.synced..length).await?;
            file.sync_data().await?;
            shared
                .io
                .sync_dir(&shared.names.block_dir(header.block))
                .await?;
        }
        holes = Some(Holes::of(file, layout).await?);
    }
    plan.images.split_off(&chunks_of(length));
    let pieces: Vec<Piece> = plan.pieces();
    let replica = Replica::in_journal(shared, header, length, 0, &pieces);
    Ok(replica.map(|replica| replica.deferred(header.synced, holes, plan.cut)))
}
