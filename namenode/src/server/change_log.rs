//! Writes the change log in the background, and exchanges missing parts of it with the other NameNodes.

use super::conn::{Conn, Item};
use super::context::Context;
use super::peers;
use crate::changes::{ChangeStore, Chunk};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{Blob, FromNameNode, ToNameNode};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::BufReader;

const WRITE_INTERVAL: Duration = Duration::from_millis(250);
/// The pause between attempts to fetch missing slots.
const FETCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a peer may send nothing.
const PART_DEADLINE: Duration = Duration::from_secs(5);
const PART_BYTES: usize = 256 << 10;

/// Runs until it is aborted.
pub(crate) async fn maintain(context: Arc<Context>) {
    let (io, store) = (&context.io, &context.changes);
    store.remove_temporary_files().await;
    let write = async {
        let mut has_failed = false;
        loop {
            io.sleep(WRITE_INTERVAL).await;
            let outcome = store.write(false).await;
            if let (Err(e), false) = (&outcome, has_failed) {
                tracing::warn!("cannot write the change log; its records stay in memory: {e}");
            }
            has_failed = outcome.is_err();
        }
    };
    let fetch = async {
        loop {
            io.sleep(FETCH_INTERVAL).await;
            fill_gaps(&context).await;
        }
    };
    tokio::join!(biased; write, fetch);
}

async fn fill_gaps(context: &Context) {
    let store = &context.changes;
    let (mut lost, mut have_all_answered) = (store.gaps(), true);
    for (nonce, host) in context.peers.members() {
        if !store.gaps().is_empty()
            && let Err(why) = fetch_from(context, nonce, &host).await
        {
            tracing::debug!("cannot fetch changes from {host}: {why}");
            have_all_answered = false;
        }
    }
    let left = store.gaps();
    lost.retain(|gap| have_all_answered && left.contains(gap));
    store.set_lost(lost);
}

/// Fetches all missing slots that a peer has.
async fn fetch_from(context: &Context, nonce: u64, host: &str) -> Result<(), String> {
    let (io, store) = (&context.io, &context.changes);
    let stream = peers::open(io, context.peers.me(), nonce, host).await;
    let (reader, mut writer) = stream.map_err(|e| e.to_string())?.into_split();
    let meter = reader.meter();
    let mut reader = BufReader::new(reader);
    for gap in store.gaps() {
        let (mut first, last) = gap.into_inner();
        while first <= last {
            let request = ToNameNode::FetchChanges { first, last };
            let sent = write_message(&mut writer, &request, &[]).await;
            sent.map_err(|e| e.to_string())?;
            let mut file = Vec::new();
            loop {
                let read = read_message::<FromNameNode, _>(&mut reader);
                match io
                    .idle_timeout(PART_DEADLINE, || meter.received(), read)
                    .await
                {
                    Ok(Ok(Some((FromNameNode::Changes { bytes }, _)))) if bytes.0.is_empty() => {
                        break;
                    }
                    Ok(Ok(Some((FromNameNode::Changes { bytes }, _)))) => file.extend(bytes.0),
                    _ => return Err("the transfer was interrupted".to_owned()),
                }
            }
            if file.is_empty() {
                break;
            }
            let chunk = Chunk::decode(&file, store.cluster).map_err(|bad| bad.0)?;
            first = first.max(chunk.span.last) + 1;
            if store.fill(&chunk) {
                store.write(false).await.map_err(|e| e.to_string())?;
            }
        }
    }
    Ok(())
}

/// Sends the first file that has any of these slots, or nothing.
pub(crate) async fn send(store: &ChangeStore, slots: RangeInclusive<u64>, conn: &Conn) {
    let chunk = store.read(*slots.start(), *slots.end()).await;
    let file = match chunk.map(|chunk| chunk.map(|chunk| chunk.encode(store.cluster))) {
        Ok(None) => Vec::new(),
        Ok(Some(Ok(file))) => file,
        _ => return conn.push(Item::Close),
    };
    for part in file.chunks(PART_BYTES).chain([&[][..]]) {
        let bytes = Blob(part.to_vec());
        conn.push(Item::message(FromNameNode::Changes { bytes }));
        conn.wait_for_capacity().await;
    }
}
