//! Determines a replica's length after a crash.

use crate::metrics::count;
use crate::store::journal::Record;
use crate::store::layout::{
    CHUNK64, Header, Layout, chunk_len, chunk_start, chunks_of, decode_slots,
};
use crate::store::shared::Shared;
use crate::store::sparse::{Holes, is_zero};
use boomfs_io::{File, Open};
use boomfs_wire::{BlockId, CHUNK};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// A replica's valid length, and any corruption found.
pub(in crate::store) struct Verified {
    pub length: u64,
    pub bad: Option<String>,
}

/// Truncates a replica to its valid length. Also returns whether it already ended exactly at the synced length.
pub(super) async fn check_tail(
    shared: &Arc<Shared>,
    file: File,
    mut header: Header,
    images: &BTreeMap<u32, Bytes>,
) -> io::Result<(Repair, bool)> {
    let layout = Layout {
        block_size: header.block_size,
    };
    let verified = if header.bad {
        Verified {
            length: header.synced,
            bad: None,
        }
    } else {
        verify_tail(Some(&file), layout, header.synced, images).await?
    };
    note_verdict(shared, &mut header, &verified);
    let mut as_it_was = verified.bad.is_none() && verified.length == header.synced;
    if !header.bad {
        as_it_was &= !shorten(&file, layout, verified.length).await?;
    }
    let repair = Repair {
        holes: Holes::of(&file, layout).await?,
        header,
        verified,
    };
    Ok((repair, as_it_was))
}

/// Marks the header if the replica turned out bad.
pub(super) fn note_verdict(shared: &Shared, header: &mut Header, verified: &Verified) {
    if let Some(why) = &verified.bad {
        count(&shared.metrics.bad_replicas);
        tracing::error!("block {}: replica marked bad: {why}", header.block);
        header.bad = true;
    }
}

/// Writes a byte range of a replica and its checksums again as they are, so that the next sync stores them even if an
/// earlier one failed and left them in the page cache only. Allocates nothing.
pub(in crate::store) async fn rewrite(
    file: &File,
    layout: Layout,
    range: Range<u64>,
) -> io::Result<()> {
    const STEP: u64 = 1 << 20;
    if range.is_empty() {
        return Ok(());
    }
    let (first, end) = (chunks_of(range.start + 1) - 1, chunks_of(range.end));
    let slots = layout.slot_at(first) / CHUNK64 * CHUNK64..layout.slot_at(end);
    for part in [layout.chunk_at(first)..layout.chunk_at(end), slots] {
        for at in part.clone().step_by(STEP as usize) {
            let bytes = file.read_at(at, STEP.min(part.end - at) as usize).await?;
            let pages = (at..).step_by(CHUNK).zip(bytes.chunks(CHUNK));
            let runs = pages
                .filter(|(_, page)| !is_zero(page))
                .map(|(at, page)| (at, page.to_vec()))
                .collect();
            file.write_runs(runs).await?;
        }
    }
    Ok(())
}

/// Finds how far a replica verifies beyond `synced`. The journal's `images` take precedence over the file.
pub(in crate::store) async fn verify_tail(
    file: Option<&File>,
    layout: Layout,
    synced: u64,
    images: &BTreeMap<u32, Bytes>,
) -> io::Result<Verified> {
    let in_file = match file {
        Some(file) => file.len().await?.saturating_sub(layout.data_at()),
        None => 0,
    };
    let in_journal = images
        .last_key_value()
        .map_or(0, |(chunk, image)| chunk_start(*chunk) + image.len() as u64);
    let there = in_file.max(in_journal).min(layout.block_size);
    let good = |length| Verified { length, bad: None };
    if there == synced {
        // Synced data is not verified again at startup.
        return Ok(good(synced));
    }
    let mut chunk = u32::try_from(synced / CHUNK64).unwrap_or(u32::MAX);
    // Include the replayed chunks, which may start below the synced length.
    if let Some((first, _)) = images.first_key_value() {
        chunk = chunk.min(*first);
    }
    let mut length = chunk_start(chunk);
    while length < there {
        let len = match (images.get(&chunk), file) {
            (Some(image), _) => Some(image.len()),
            (None, Some(file)) => {
                let data = file
                    .read_at(layout.chunk_at(chunk), chunk_len(chunk, there))
                    .await?;
                let slot = file.read_at(layout.slot_at(chunk), 4).await?;
                let crc = decode_slots(&slot, 1).first().copied().unwrap_or(0);
                // An overlay's file lacks the chunks that it inherits.
                let is_synced_hole =
                    chunk_len(chunk, synced) == CHUNK && data.len() == CHUNK && is_zero(&data);
                is_synced_hole
                    .then_some(CHUNK)
                    .or_else(|| checksummed(&data, crc, chunk_len(chunk, synced)))
            }
            (None, None) => None,
        };
        let Some(len) = len else { break };
        length += len as u64;
        if len < CHUNK {
            break;
        }
        chunk += 1;
    }
    if length.min(there) >= synced {
        return Ok(good(length));
    }
    let why = if there < synced {
        format!("the file has {there} bytes of data, but {synced} were synced")
    } else {
        format!(
            "the synced chunk at byte {} does not match its checksum",
            chunk_start(chunk)
        )
    };
    Ok(Verified {
        length: synced,
        bad: Some(why),
    })
}

/// The length at which a chunk matches `crc`: its full length or, if partly synced, a prefix of at least `synced`
/// bytes.
///
/// A checkpoint can apply an append before a sync records the new length. Later bytes whose record was lost in a crash
/// then hide the chunk's real end.
fn checksummed(data: &[u8], crc: u32, synced: usize) -> Option<usize> {
    let whole = !data.is_empty() && crc32c::crc32c(data) == crc;
    whole.then_some(data.len()).or_else(|| {
        let (least, more) = data.split_at_checked(synced).filter(|_| synced > 0)?;
        let mut sum = crc32c::crc32c(least);
        if sum == crc {
            return Some(synced);
        }
        let grown = more.iter().position(|byte| {
            sum = crc32c::crc32c_append(sum, std::slice::from_ref(byte));
            sum == crc
        });
        grown.map(|more| synced + more + 1)
    })
}

/// Truncates a replica and clears the checksums beyond its end, so that they cannot validate old data after a later
/// append is lost in a crash. Returns whether the file changed.
pub(in crate::store) async fn shorten(
    file: &File,
    layout: Layout,
    length: u64,
) -> io::Result<bool> {
    let mut changed = false;
    let mut from = layout.slot_at(chunks_of(length));
    // The number of slots depends on the block size.
    let end = layout.slot_at(layout.chunks());
    while from < end {
        // Most of the slot area is a hole.
        from = file.next_data(from).await?.max(from);
        let till = (from - from % CHUNK64 + CHUNK64).min(end);
        let wanted = usize::try_from(till.saturating_sub(from)).map_err(io::Error::other)?;
        let slots = file.read_at(from, wanted).await?;
        if let Some(last) = slots.iter().rposition(|b| *b != 0) {
            file.write_at(from, vec![0; last + 1]).await?;
            changed = true;
        }
        from = till.max(from);
    }
    let whole = layout.data_at() + length;
    if file.len().await? != whole {
        file.set_len(whole).await?;
        changed = true;
    }
    Ok(changed)
}

/// A replica that has to be written to before it can be used.
pub(super) struct Repair {
    pub(super) holes: Holes,
    pub(super) header: Header,
    pub(super) verified: Verified,
}

impl Repair {
    pub(super) fn state(&self, synced: u64) -> Record {
        Record {
            block: self.header.block,
            generation: self.header.generation,
            block_size: self.header.block_size,
            synced,
            bad: self.header.bad,
            lost_writes: self.header.lost_writes,
            ..Record::default()
        }
    }
}

pub(super) async fn open_replica(shared: &Shared, block: BlockId) -> io::Result<File> {
    let how = Open {
        write: true,
        ..Open::read()
    };
    shared.io.open(&shared.names.replica(block), how).await
}
