//! Arrangements against a map: many rows, changed at random, in batches and not.

use super::*;
use crate::api::Options;
use crate::check::{CompileOptions, Sources, compile};
use crate::engine::dataflows::{Flows, all_rows};
use crate::engine::index::{self, Cursor, Scan, Snapshot};
use crate::engine::write_buffer::Point;
use crate::plan::Schedule;
use crate::value::Value;
use differential_dataflow::trace::TraceReader;
use std::collections::BTreeSet;
use std::sync::Arc;
use timely::progress::frontier::AntichainRef;

const PROGRAM: &str = "
table t(A: int, B: int, C: string, D: int) keys(A, B) volatile;
event e(C: string);
event found(A: int);
by_another_column: found(A) :- e(C), t(A, _, C);
";

/// What the table has: by its key, the other columns.
type Model = BTreeMap<(i64, i64), (String, i64)>;

fn row(key: (i64, i64), (c, d): &(String, i64)) -> Row {
    Row::new(&[key.0.into(), key.1.into(), Value::str(c), (*d).into()])
}

struct Random(u64);

impl Random {
    fn below(&mut self, n: i64) -> i64 {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (self.0 >> 33).cast_signed() % n
    }
}

/// Looks a row up by its key, and by one more column.
fn check_points(snapshot: &Snapshot, model: &Model, random: &mut Random) {
    for _ in 0..20 {
        let key = (random.below(40), random.below(40));
        let packed = Row::new(&[key.0.into(), key.1.into()]);
        let identity = packed.as_bytes().len();
        let found = |prefix: &[u8]| {
            let point = Point {
                prefix,
                identity,
                key: Some(identity),
            };
            let found = snapshot.point(&point);
            found.map(|(key, val)| Row::from_bytes([key, val].concat()))
        };
        let known = model.get(&key);
        assert_eq!(
            found(packed.as_bytes()),
            known.map(|v| row(key, v)),
            "{key:?}"
        );
        for c in ["c1", "c2"] {
            let longer = Row::new(&[key.0.into(), key.1.into(), Value::str(c)]);
            let known = known.filter(|(known, _)| known == c);
            assert_eq!(
                found(longer.as_bytes()),
                known.map(|v| row(key, v)),
                "{key:?} {c}"
            );
        }
    }
}

#[test]
fn arrangements_match_a_reference_map() {
    let mut sources = Sources::new();
    sources.add("test.olg", PROGRAM);
    let (program, _) = compile("test.olg", &sources, &[], CompileOptions::default()).unwrap();
    let (_, indexes) = Schedule::new(&program).unwrap();
    let rel = program.find("t").unwrap();
    let ids = indexes.of(rel);
    assert_eq!(ids.len(), 2, "one by the key, one by C");
    let (mut table, mut traces) = TableWriter::new(rel, &indexes);
    let mut recent = vec![Rc::default(); indexes.len()];
    let (mut model, mut random, mut now) = (Model::new(), Random(7), 0);
    for round in 0..3_000 {
        let mut changes = BTreeMap::new();
        for _ in 0..=random.below(if round % 50 == 0 { 400 } else { 4 }) {
            let key = (random.below(40), random.below(40));
            let new = match random.below(3) {
                0 => None,
                _ => Some((format!("c{}", random.below(5)), random.below(3))),
            };
            changes.insert(key, new);
        }
        let mut deltas = Vec::new();
        for (key, new) in changes {
            let old = match &new {
                Some(new) => model.insert(key, new.clone()),
                None => model.remove(&key),
            };
            if old != new {
                deltas.extend(old.map(|old| (rel, row(key, &old), false)));
                deltas.extend(new.map(|new| (rel, row(key, &new), true)));
            }
        }
        table.keep(&deltas, &mut recent);
        if random.below(20) == 0 {
            now += 1;
            table.advance(now, &mut recent);
            for trace in traces.values_mut() {
                trace.set_logical_compaction(AntichainRef::new(&[now]));
                trace.set_physical_compaction(AntichainRef::new(&[now]));
            }
        }
        let snapshot = |id: &IndexId| Snapshot {
            batches: traces.get(id).map(index::batches).unwrap_or_default(),
            recent: recent.get(id.0).cloned().unwrap_or_default(),
        };
        check_points(&snapshot(ids.first().unwrap()), &model, &mut random);
        if round % 10 != 0 {
            continue;
        }
        let all: Vec<Row> = model.iter().map(|(key, value)| row(*key, value)).collect();
        for id in ids {
            let mut rows = all_rows(snapshot(id), indexes.get(*id));
            rows.sort_unstable();
            assert_eq!(rows, all, "round {round}");
        }
        // By the first column of the other one.
        let by_c = ids.last().unwrap();
        let mut scan = Scan::new();
        let seek = scan.seek_mut();
        packed::pack(&Value::str("c3"), &mut seek.prefix);
        seek.columns = 1;
        scan.start(snapshot(by_c), indexes.get(*by_c).key_columns);
        let mut found = 0;
        while scan.advance() {
            found += 1;
        }
        let known = model.values().filter(|(c, _)| c == "c3").count();
        assert_eq!(found, known, "round {round}");
    }
    assert!(
        model.len() > 500,
        "{}: enough for hashes of keys",
        model.len()
    );
}

#[test]
fn scans_of_a_declared_index_match_a_reference_set() {
    let mut sources = Sources::new();
    let table = "table t(A: int, B: int, C: int) index(B) volatile;";
    sources.add("test.olg", table);
    let (program, _) = compile("test.olg", &sources, &[], CompileOptions::default()).unwrap();
    let indexes = Arc::new(Schedule::new(&program).unwrap().1);
    let rel = program.find("t").unwrap();
    let [id] = *indexes.of(rel) else { panic!() };
    let def = indexes.get(id);
    assert_eq!((&def.order[..], def.key_columns), (&[1, 0, 2][..], 1));
    let mut options = Options::new(Value::addr("node"));
    options.recent_rows = 200;
    let mut flows = Flows::new(Arc::new(program), Arc::clone(&indexes), &options).unwrap();
    let packed = |ints: &[i64]| Row::new(&Vec::from_iter(ints.iter().map(|n| Value::Int(*n))));
    let (mut model, mut random, mut found) = (BTreeSet::new(), Random(11), 0);
    // Low keys have many changes in the write buffer, and high ones few.
    let draw = |random: &mut Random| {
        let keys = 1 + random.below(60);
        [random.below(keys), random.below(6), random.below(3)]
    };
    for _ in 0..5_000 {
        let [b, a, c] = draw(&mut random);
        let is_new = !model.remove(&[b, a, c]) && model.insert([b, a, c]);
        flows.change(&[(rel, packed(&[a, b, c]), is_new)]);

        let (prefix, mut scan) = (draw(&mut random), Scan::new());
        let prefix = &prefix[..1 + usize::from(random.below(2) == 0)];
        let mut bound = || (random.below(2) == 0).then(|| (random.below(6), random.below(2) == 0));
        let (low, high) = (bound(), bound());
        let seek = scan.seek_mut();
        (seek.prefix, seek.columns) = (packed(prefix).as_bytes().to_vec(), prefix.len());
        let pack = |(n, excluded): (i64, bool)| (packed(&[n]).as_bytes().to_vec(), excluded);
        (seek.low, seek.high) = (low.map(pack), high.map(pack));
        scan.start(flows.snapshot(id), def.key_columns);
        let mut rows = Vec::new();
        while scan.advance() {
            rows.push(Row::from_bytes([scan.row().0, scan.row().1].concat()));
        }
        let expected = model.iter().filter(|row| {
            let next = row[prefix.len()];
            row.starts_with(prefix)
                && low.is_none_or(|(n, excluded)| next >= n + i64::from(excluded))
                && high.is_none_or(|(n, excluded)| next <= n - i64::from(excluded))
        });
        assert_eq!(rows, Vec::from_iter(expected.map(|row| packed(row))));
        found += rows.len();
    }
    assert!(found > 5_000, "only {found} rows were found");
}

/// The rows from `low` on, and the number of deleted rows that the scan passed.
fn scan_from(snapshot: &Snapshot, def: &IndexDef, low: i64) -> (Vec<Row>, usize) {
    let (mut cursor, mut rows, mut deleted) = (Cursor::default(), Vec::new(), 0);
    cursor.seek_mut().low = Some((Row::new(&[low.into()]).as_bytes().to_vec(), false));
    cursor.start(snapshot, def.key_columns);
    while let Some(exists) = cursor.advance_once(snapshot) {
        let (key, val) = cursor.row(snapshot);
        match exists {
            true => rows.push(restore_order(key, val, &def.order)),
            false => deleted += 1,
        }
    }
    (rows, deleted)
}

#[test]
fn scans_of_a_queue_jump_over_deleted_rows_and_find_new_ones() {
    // The join makes `A` the key of the table, so that keys have several values.
    let program = "
        table t(A: int, B: int) keys(A, B) volatile;
        table u(A: int) keys(A) volatile;
        view v(A: int, B: int) kept;
        view w(A: int, B: int) kept;
        copies: v(A, B) :- t(A, B);
        joins: w(A, B) :- u(A), t(A, B);";
    let mut sources = Sources::new();
    sources.add("test.olg", program);
    let (program, _) = compile("test.olg", &sources, &[], CompileOptions::default()).unwrap();
    let indexes = Arc::new(Schedule::new(&program).unwrap().1);
    let [table, view] = ["t", "v"].map(|name| program.find(name).unwrap());
    let options = Options::new(Value::addr("node"));
    let mut flows = Flows::new(Arc::new(program), Arc::clone(&indexes), &options).unwrap();
    let row = |n: &i64| Row::new(&[(n / 7).into(), (n % 7).into()]);
    let mut model: BTreeSet<i64> = (0..8_000).collect();
    flows.change(&Vec::from_iter(model.iter().map(|n| (table, row(n), true))));
    let (mut random, mut passed, mut earlier) = (Random(3), 0, Vec::new());
    for round in 0..300 {
        let taken = (0..10).filter_map(|_| model.pop_first());
        flows.change(&Vec::from_iter(taken.map(|n| (table, row(&n), false))));
        let back = random.below(10 * round + 1);
        if round % 30 == 29 && model.insert(back) {
            flows.change(&[(table, row(&back), true)]);
        }
        let mut now = Vec::new();
        for rel in [table, view] {
            if rel == view && round % 3 != 0 {
                continue;
            }
            flows.catch_up_with(&[table][..usize::from(rel == view)]);
            let id = indexes.of(rel)[0];
            let snapshot = flows.snapshot(id);
            for low in [0, random.below(600)] {
                let (rows, deleted) = scan_from(&snapshot, indexes.get(id), low);
                let expected: Vec<Row> = model.range(7 * low..).map(row).collect();
                assert_eq!(rows, expected, "round {round}");
                passed += if low == 0 { deleted } else { 0 };
            }
            now.push((id, snapshot, model.len()));
        }
        for (id, snapshot, rows) in std::mem::replace(&mut earlier, now) {
            assert_eq!(scan_from(&snapshot, indexes.get(id), 0).0.len(), rows);
        }
    }
    // Without gaps, the scans would pass 600,000 deleted rows.
    assert!(passed < 60_000, "{passed} deleted rows were passed");
}

#[test]
fn compaction_frees_deleted_rows_and_changes_no_others() {
    let mut sources = Sources::new();
    let view = "view v(A: int, B: int, C: string, D: int) kept; v(A, B, C, D) :- t(A, B, C, D);";
    sources.add("test.olg", format!("{PROGRAM}{view}"));
    let (program, _) = compile("test.olg", &sources, &[], CompileOptions::default()).unwrap();
    let indexes = Arc::new(Schedule::new(&program).unwrap().1);
    let (rel, view) = (program.find("t").unwrap(), program.find("v").unwrap());
    let options = Options::new(Value::addr("node"));
    let mut flows = Flows::new(Arc::new(program), Arc::clone(&indexes), &options).unwrap();
    let row = |n: i64| row((n, 0), &(format!("c{}", n % 5), n));
    let (mut random, mut live) = (Random(5), 0..0);
    for _ in 0..6 {
        let end = live.end + random.below(30_000);
        let start = live.start + random.below(end - live.start);
        let inserted = (live.end..end).map(|n| (rel, row(n), true));
        let deleted = (live.start..start).map(|n| (rel, row(n), false));
        for changes in [Vec::from_iter(inserted), Vec::from_iter(deleted)] {
            changes.chunks(100).for_each(|some| flows.change(some));
        }
        live = start..end;
        assert!((0..10_000).any(|_| !flows.compact_step()), "it never ends");
        for id in [indexes.of(rel), indexes.of(view)].concat().iter() {
            let snapshot = flows.snapshot(*id);
            let stored: usize = snapshot.batches.iter().map(|batch| batch.updates).sum();
            let mut rows = all_rows(snapshot, indexes.get(*id));
            rows.sort_unstable();
            assert_eq!(rows, Vec::from_iter(live.clone().map(row)));
            assert!(stored <= rows.len() * 9 / 7 + 512, "{stored} for {live:?}");
        }
    }
}
