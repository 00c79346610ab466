#![allow(clippy::disallowed_methods, reason = "the tests damage real files")]

use super::store::Settings;
use super::{ChangeStore, read_page};
use crate::codec::errno;
use boomfs_io::Io;
use boomfs_wire::{ChangeFilter, ChangePosition, ClusterId};
use overlog::{Row, Value};
use std::ops::RangeInclusive;
use std::path::Path;

const SETTINGS: Settings = Settings {
    is_enabled: true,
    // A chunk has about 80 records.
    max_bytes: 64 << 10,
    keep_ns: u64::MAX >> 1,
    id: 7,
    start: 0,
    expired: 0,
};

/// Slot `n` has `n % 4` records.
fn paths(slots: RangeInclusive<u64>) -> Vec<String> {
    let of_slot = |slot: u64| (0..slot % 4).map(move |index| format!("/{slot}/{index}"));
    slots.flat_map(of_slot).collect()
}

fn apply(store: &ChangeStore, slots: RangeInclusive<u64>) {
    for slot in slots {
        let (number, text) = (Value::Int(slot.cast_signed()), Value::str);
        let row = |path: String| {
            #[rustfmt::skip]
            let values = [
                number.clone(), number.clone(), text("create"), Value::str(path), text(""), text("file"),
                number.clone(), Value::Int(0), text("client"), Value::Int(0),
            ];
            Row::new(&values).as_bytes().to_vec()
        };
        let rows = Vec::from_iter(paths(slot..=slot).into_iter().flat_map(row));
        store.apply(slot, Some((slot.cast_signed(), &rows)));
    }
}

async fn open(data: &Path, applied: u64) -> ChangeStore {
    let store = ChangeStore::open(&Io::real(), data, ClusterId(1), applied).await;
    let store = store.unwrap();
    store.configure(SETTINGS);
    store
}

fn after(slot: u64) -> ChangePosition {
    ChangePosition {
        log: SETTINGS.id,
        slot: slot + 1,
        index: 0,
    }
}

/// The paths up to the end, and the position after each.
async fn read(
    store: &ChangeStore,
    mut from: ChangePosition,
) -> Result<(Vec<String>, Vec<ChangePosition>), i32> {
    let mut all = (Vec::new(), Vec::new());
    loop {
        let page = read_page(store, from, false, &ChangeFilter::default()).await;
        let page = page.map_err(|failure| failure.errno)?;
        let records = page.records.into_iter();
        all.extend(records.map(|record| (String::from_utf8(record.path).unwrap(), record.next)));
        from = page.next;
        if page.is_end {
            return Ok(all);
        }
    }
}

fn files(data: &Path) -> Vec<std::path::PathBuf> {
    let entries = std::fs::read_dir(data.join("log/changes")).unwrap();
    let mut files = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    files.sort();
    files
}

#[tokio::test]
async fn a_reader_continues_after_any_record() {
    let data = tempfile::tempdir().unwrap();
    let store = open(data.path(), 0).await;
    apply(&store, 1..=200);
    store.write(false).await.unwrap();
    assert!(files(data.path()).len() > 1);
    let (all, positions) = read(&store, ChangePosition::default()).await.unwrap();
    assert_eq!(all, paths(1..=200));
    for (count, position) in (1..).zip(positions) {
        assert_eq!(read(&store, position).await.unwrap().0, all[count..]);
    }
}

#[tokio::test]
async fn a_replay_from_any_checkpoint_neither_loses_nor_repeats_records() {
    for checkpoint in [0, 90, 150] {
        let data = tempfile::tempdir().unwrap();
        let store = open(data.path(), 0).await;
        for slots in [1..=90, 91..=150] {
            apply(&store, slots);
            store.write(true).await.unwrap();
        }
        apply(&store, 151..=260);
        store.write(false).await.unwrap();
        let store = open(data.path(), checkpoint).await;
        apply(&store, checkpoint + 1..=300);
        store.write(true).await.unwrap();
        let store = open(data.path(), 300).await;
        assert_eq!(read(&store, after(0)).await.unwrap().0, paths(1..=300));
    }
}

#[tokio::test]
async fn expiry_refuses_only_the_readers_that_would_miss_a_record() {
    let data = tempfile::tempdir().unwrap();
    let store = open(data.path(), 0).await;
    apply(&store, 1..=199);
    (200..=210).for_each(|slot| store.apply(slot, Some((0, &[]))));
    store.write(true).await.unwrap();
    let settings = Settings {
        expired: 199,
        ..SETTINGS
    };
    store.configure(settings);
    store.write(true).await.unwrap();
    assert_eq!(files(data.path()).len(), 1);
    let store = open(data.path(), 210).await;
    store.configure(settings);
    apply(&store, 211..=211);
    assert_eq!(read(&store, after(199)).await.unwrap().0, paths(211..=211));
    assert_eq!(read(&store, after(198)).await, Err(errno::ESTALE));
    let other_log = ChangePosition {
        log: 8,
        ..after(199)
    };
    assert_eq!(read(&store, other_log).await, Err(errno::ESTALE));
}

#[tokio::test]
async fn skipped_slots_and_damaged_files_are_gaps_until_a_peer_fills_them() {
    let [data, other] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let (store, peer) = (open(data.path(), 0).await, open(other.path(), 0).await);
    apply(&peer, 1..=300);
    apply(&store, 1..=100);
    apply(&store, 231..=300);
    store.write(false).await.unwrap();
    store.write(false).await.unwrap();
    assert_eq!(store.gaps(), std::slice::from_ref(&(101..=230)));
    let damaged = files(data.path()).remove(0);
    let mut bytes = std::fs::read(&damaged).unwrap();
    bytes[200] ^= 1;
    std::fs::write(&damaged, bytes).unwrap();
    assert_eq!(read(&store, after(0)).await, Err(errno::EAGAIN));
    assert_eq!(store.gaps().len(), 2);
    store.set_lost(store.gaps());
    assert_eq!(read(&store, after(0)).await, Err(errno::ENODATA));

    while let Some(gap) = store.gaps().pop() {
        let chunk = peer.read(*gap.start(), *gap.end()).await.unwrap();
        assert!(store.fill(&chunk.unwrap()));
    }
    store.write(true).await.unwrap();
    let store = open(data.path(), 300).await;
    assert_eq!(read(&store, after(0)).await.unwrap().0, paths(1..=300));
}
