//! Random programs whose event rules were compiled: they do what the interpreter does, and what the oracle does.
#![cfg(test)]
#![allow(
    dead_code,
    unused_macros,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[path = "../suite"]
mod suite {
    pub(crate) mod compare;
    pub(crate) mod generator;
    #[macro_use]
    pub(crate) mod harness;
    pub(crate) mod subject;
}

#[allow(
    warnings,
    clippy::all,
    reason = "written by a program, for another one"
)]
mod programs {
    include!(concat!(env!("OUT_DIR"), "/programs.rs"));
}

use overlog::api::{Options, Time};
use overlog::ir::Program;
use overlog::node::{Node, Planned};
use overlog::{Row, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use suite::compare::{Seen, Step, Stored, agree, steps};
use suite::harness::check;
use suite::subject::{Interpreted, LowRowLimit, Setup, Variant};

/// Attaches the program's compiled rules.
struct CompiledRules;

impl Setup for CompiledRules {
    const NAME: &str = "compiled";

    fn apply(planned: Planned, _: &mut Options) -> Planned {
        let mut all = programs::PROGRAMS.iter();
        let found = all.find(|(_, rules)| planned.clone().compiled(*rules).is_compiled());
        // A clone would keep the interpreter's plans.
        planned.compiled(found.expect("a program that was compiled").1)
    }
}

type Compiled = Variant<CompiledRules>;

/// Inputs by chance.
fn inputs(seed: u64) -> Vec<Vec<u8>> {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut list = || (&mut dice).random_iter().take(140).collect();
    (0..12).map(|_| list()).collect()
}

/// `BOOMFS_CASES` is how many lists of inputs each program gets.
fn for_all(test: impl Fn(&Arc<Program>, u64) -> Result<Seen, String>) -> Seen {
    let cases = std::env::var("BOOMFS_CASES")
        .ok()
        .and_then(|n| n.parse().ok());
    let mut all = Seen::new();
    // The last two have relations of their own.
    let random = programs::PROGRAMS.split_last_chunk::<2>().unwrap().0;
    for (text, _) in random {
        let program = Arc::new(check(text).unwrap());
        for seed in 0..cases.unwrap_or(20) {
            match test(&program, seed) {
                Ok(seen) => seen
                    .into_iter()
                    .for_each(|(what, n)| *all.entry(what).or_default() += n),
                Err(why) => panic!("{text}\ninputs {seed}\n{why}"),
            }
        }
    }
    all
}

/// Rows of a few ints and names.
fn steps_of_views(seed: u64) -> Vec<Step> {
    let mut dice = StdRng::seed_from_u64(seed);
    let mut run = || {
        let mut row = || {
            let (k, l) = (dice.random_range(0..7), dice.random_range(0..7));
            let name = format!("\"n{}\"", dice.random_range(0..3));
            let (event, values) = match dice.random_range(0..6) {
                0..3 => ("put", vec![k.to_string(), l.to_string(), name]),
                3 => ("drop", vec![k.to_string()]),
                _ => ("ask", vec![k.to_string(), l.to_string(), name]),
            };
            (event.to_owned(), values)
        };
        Step::Run((0..5).map(|_| row()).collect())
    };
    (0..20).map(|_| run()).collect()
}

#[test]
fn on_demand_views_and_range_scans_match_the_oracle() {
    let (text, rules) = programs::PROGRAMS.last().unwrap();
    let program = Arc::new(check(text).unwrap());
    for seed in 0..50 {
        let steps = steps_of_views(seed);
        agree::<overlog_oracle::Node, Compiled>(&program, &program, &steps)
            .unwrap_or_else(|why| panic!("inputs {seed}\n{why}"));
    }
    // And no rule was interpreted.
    let planned = Planned::new(program.clone()).unwrap().compiled(*rules);
    let mut node = Node::of(&planned, Options::new(Value::addr("n"))).unwrap();
    let time = Time {
        wall_ns: 1,
        mono_ns: 1,
    };
    node.start(true, time).unwrap();
    for event in ["put", "ask"] {
        for k in 0..6 {
            let row = Row::new(&[k.into(), (k + 1).into(), Value::str("n1")]);
            node.run(vec![(program.find(event).unwrap(), row)], time)
                .unwrap();
        }
    }
    assert!(node.given_up().is_empty(), "{:?}", node.given_up());
    let got = node.rows(program.find("got").unwrap()).unwrap();
    let how: BTreeSet<String> = got.iter().map(|r| r.values()[0].to_string()).collect();
    // All rules but the one that asks for what is not there.
    assert_eq!(how.len(), 14, "{how:?}");
}

#[test]
fn compiled_rules_match_the_interpreter() {
    let seen = for_all(|program, seed| {
        agree::<Node, Compiled>(program, program, &steps(program, &inputs(seed)))
    });
    for what in [
        "changes",
        "messages",
        "observed events",
        "rows of tables",
        "rules with errors",
    ] {
        assert!(
            seen.get(what).is_some_and(|n| *n > 0),
            "no case had {what}: {seen:?}"
        );
    }
}

#[test]
fn compiled_rules_match_the_oracle() {
    for_all(|program, seed| {
        agree::<overlog_oracle::Node, Compiled>(program, program, &steps(program, &inputs(seed)))
    });
}

#[test]
fn replicas_agree_on_log_entries_under_a_low_row_limit_however_they_evaluate_rules() {
    type Limited<S> = Variant<LowRowLimit<S>>;
    let text = include_str!("../log.olg");
    let program = Arc::new(check(text).unwrap());
    let entry = |slot: i64| Step::Run(vec![("log".to_owned(), vec![slot.to_string()])]);
    let steps = Vec::from_iter((0..80).map(entry));
    let seen =
        agree::<Limited<Interpreted>, Limited<CompiledRules>>(&program, &program, &steps).unwrap();
    assert!(seen["runs over a limit"] > 0 && seen["changes"] > 0);
}

/// Generated code counts reads and derivations together, and the interpreter separately.
#[test]
fn an_entry_of_an_older_log_fails_only_if_both_counts_exceed_the_limit() {
    let program = Arc::new(check(include_str!("../log.olg")).unwrap());
    let mut options = Options::new(Value::addr("n"));
    options.max_rows = 100;
    let planned = CompiledRules::apply(Planned::new(program.clone()).unwrap(), &mut options);
    let mut node = Node::of(&planned, options).unwrap();
    node.limit_replicated_runs(true);
    node.start(true, Time::default()).unwrap();
    let event = |name, n: i64| (program.find(name).unwrap(), Row::new(&[n.into()]));
    for (entry, applies, steps) in [(0, true, 1), (1, true, 2), (2, false, 2)] {
        let rows = (0..40).map(|n| event("add", 40 * entry + n));
        node.run(rows.collect(), Time::default()).unwrap();
        let before = node.operator_statistics()[0].steps;
        let outcome = node.run(vec![event("log", entry)], Time::default());
        let taken = node.operator_statistics()[0].steps - before;
        assert_eq!((outcome.is_ok(), taken), (applies, steps), "entry {entry}");
    }
    assert_eq!(node.rows(program.find("pairs").unwrap()).unwrap().len(), 2);
}

#[test]
fn compiled_rules_count_the_same_firings_as_the_interpreter() {
    let seen = for_all(|program, seed| {
        let mut plain = Stored::<Node>::new(program);
        let mut compiled = Stored::<Compiled>::new(program);
        let mut total = 0;
        let steps = steps(program, &inputs(seed));
        for step in std::iter::once(None).chain(steps.iter().map(Some)) {
            plain.node.trace(program.clone()).unwrap();
            compiled.node.0.trace(program.clone()).unwrap();
            assert_eq!(plain.step(step).is_ok(), compiled.step(step).is_ok());
            let [expected, found] = [&mut plain.node, &mut compiled.node.0].map(|node| {
                let mut rows = BTreeMap::<_, u64>::new();
                for (at, tick) in node.take_trace().into_iter().enumerate() {
                    for (rule, count) in tick.firings {
                        *rows.entry((at, rule)).or_default() += count;
                    }
                }
                rows
            });
            if expected != found {
                return Err(format!("interpreted: {expected:?}\ncompiled: {found:?}"));
            }
            total += found.len();
        }
        Ok(Seen::from([("firings", total)]))
    });
    assert!(seen["firings"] > 0);
}
