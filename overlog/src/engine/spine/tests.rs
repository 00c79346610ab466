//! Slabs and merges, checked against ordered collections.

use super::*;
use differential_dataflow::batcher::merge::Sealer;
use differential_dataflow::trace::{Trace, TraceReader};
use proptest::prelude::*;
use std::collections::BTreeMap;
use timely::dataflow::operators::generic::OperatorInfo;
use timely::progress::frontier::AntichainRef;

type TimedRow = (Vec<u8>, Vec<u8>, Tick);
type Updates = BTreeMap<TimedRow, Diff>;

fn batch_of<'r>(
    changes: impl Iterator<Item = (&'r [u8], &'r [u8], Diff)>,
    rows: usize,
    time: Tick,
) -> Option<Batch<Tick>> {
    let capacity = BatchCapacity {
        rows,
        hashed: true,
        ..BatchCapacity::default()
    };
    build_batch(changes, capacity, time)
}

/// A batch of one time gets a hash index, as in a table.
fn batch(updates: &Updates) -> Batch<Tick> {
    let times = Vec::from_iter(updates.keys().map(|(_, _, time)| *time));
    if times.iter().all(|time| *time == times[0]) {
        let rows = updates.iter().map(|((k, v, _), n)| (&k[..], &v[..], *n));
        return batch_of(rows, updates.len(), times[0]).unwrap();
    }
    let row = |bytes: &Vec<u8>| Row::from_bytes(bytes.clone());
    let all = updates
        .iter()
        .map(|((k, v, t), n)| ((row(k), row(v)), *t, *n));
    RowBuilder::seal(&mut vec![all.collect()]).unwrap()
}

fn contents(batch: &Batch<Tick>) -> Vec<(TimedRow, Diff)> {
    let OrdValStorage { keys, vals, upds } = &batch.storage;
    let mut all = Vec::new();
    for at in 0..keys.len() {
        let (key, (start, end)) = (keys.index(at), vals.bounds(at));
        assert!(start < end && keys.find(hash(key), key) == Some(at));
        for val in start..end {
            for (time, diff) in (upds.bounds(val).0..upds.bounds(val).1).map(|u| upds.get_abs(u)) {
                all.push(((key.to_vec(), vals.get_abs(val).to_vec(), *time), *diff));
            }
        }
    }
    assert_eq!(all.len(), batch.updates);
    all
}

/// Also returns the number of steps.
fn merge(
    a: &Batch<Tick>,
    b: &Batch<Tick>,
    since: Tick,
    fuel: isize,
) -> (Option<Batch<Tick>>, usize) {
    let mut merger = merger::Merger::new([a, b], AntichainRef::new(&[since]));
    let is_done = |_: &usize| {
        let mut left = fuel;
        merger.step([a, b], &mut left);
        left > 0
    };
    let steps = (1..100_000).find(is_done).unwrap();
    (merger.finish().0, steps)
}

fn updates() -> impl Strategy<Value = Updates> {
    (1..200_u8, 0..200_u8, 1..3_u64, any::<bool>()).prop_flat_map(
        |(keys, first, times, deletes)| {
            let key = (0..keys)
                .prop_map(move |key| vec![key.wrapping_add(first); 1 + usize::from(key % 7 / 6)]);
            let row = (key, prop::collection::vec(0..2_u8, 0..3), 0..times);
            let diff =
                any::<bool>().prop_map(move |is_gone| if deletes && is_gone { -1 } else { 1 });
            prop::collection::btree_map(row, diff, 1..300)
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 256,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn seek_agrees_with_binary_search(
        stored in prop::collection::btree_set(0..=255_u8, 0..150),
        sought in prop::collection::btree_set(0..=255_u8, 0..150),
        hashed: bool,
    ) {
        let stored = Vec::from_iter(stored);
        let mut slab = Slab::<true>::allocate(stored.len(), 0, hashed);
        stored.iter().for_each(|key| slab.push_ref(&[*key]));
        slab.index_keys();
        let mut from = 0;
        for key in sought {
            prop_assert_eq!(slab.seek(&[key], &mut from), stored.binary_search(&key).ok());
        }
    }

    #[test]
    fn a_merge_adds_up_the_updates(a in updates(), b in updates(), since in 0..3_u64, fuel in 1..200_isize) {
        let mut expected = Updates::new();
        for ((key, val, time), diff) in a.iter().chain(&b) {
            *expected.entry((key.clone(), val.clone(), since.max(*time))).or_default() += diff;
        }
        expected.retain(|_, diff| *diff != 0);
        let (merged, _) = merge(&batch(&a), &batch(&b), since, fuel);
        prop_assert_eq!(merged.as_ref().map(contents).unwrap_or_default(), Vec::from_iter(expected));
    }
}

#[test]
fn rows_that_cancel_use_fuel() {
    for keys in [1, 1_000] {
        let rows = |diff| {
            let row = |n: u16| ((n % keys).to_be_bytes().into(), n.to_be_bytes().into(), 0);
            batch(&(0..1_000).map(|n| (row(n), diff)).collect())
        };
        let (merged, steps) = merge(&rows(1), &rows(-1), 0, 100);
        assert_eq!((merged.is_none(), steps), (true, 21));
    }
}

#[test]
fn a_trace_keeps_few_batches_whatever_the_sizes_of_its_changes() {
    let mut trace = RowSpine::<Tick>::new(OperatorInfo::new(0, 0, Rc::from([0])), None, None);
    let (mut live, mut most) = (0..0_u32, 0);
    for time in 0..3_000_u64 {
        // The rows of a queue, which grows and then shrinks to nothing.
        let size = [1, 30, 0, 7, 2, 500][(time * time / 7 % 6) as usize];
        let (changed, diff) = match time < 1_400 {
            true => (live.end..live.end + size, 1),
            false => (live.start..live.end.min(live.start + size), -1),
        };
        *(if diff > 0 {
            &mut live.end
        } else {
            &mut live.start
        }) = changed.end;
        let keys = Vec::from_iter(changed.map(u32::to_be_bytes));
        let batch = batch_of(
            keys.iter().map(|key| (&key[..], &[][..], diff)),
            keys.len(),
            time,
        );
        let [lower, upper, since] = [time, time + 1, 0].map(Antichain::from_elem);
        trace.insert(Span::new(
            Description::new(lower, upper, since),
            batch.map(Rc::new),
        ));
        trace.set_logical_compaction(AntichainRef::new(&[time + 1]));
        trace.set_physical_compaction(AntichainRef::new(&[time + 1]));
        let (mut end, mut batches) = (0, Vec::new());
        trace.map_spans(|span| {
            assert_eq!(
                std::mem::replace(&mut end, span.upper()[0]),
                span.lower()[0]
            );
            batches.extend(span.inner.clone());
        });
        assert_eq!(end, time + 1);
        most = most.max(batches.len());
        if time % 500 == 499 {
            let mut sums = Updates::new();
            for ((key, val, _), diff) in batches.iter().flat_map(|batch| contents(batch)) {
                *sums.entry((key, val, 0)).or_default() += diff;
            }
            sums.retain(|_, diff| *diff != 0);
            let row = |n: u32| ((n.to_be_bytes().into(), Vec::new(), 0), 1);
            assert!(sums == live.clone().map(row).collect(), "at {time}");
        }
    }
    assert!(most <= 17, "{most} batches");
}
