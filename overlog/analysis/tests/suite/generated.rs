//! Random programs. The oracle runs every schedule on the engine, which shares no evaluation code with the searches.

use super::{run, searched, setup, source};
use overlog_analysis::{Bounds, Model, Search, Strategy, Verdict, search};
use std::collections::BTreeSet;

struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self
            .0
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit
    }

    fn pick<'a>(&mut self, from: &[&'a str]) -> &'a str {
        from[self.below(from.len())]
    }
}

/// `BOOMFS_TEST_SCALE` multiplies the number of cases, and `BOOMFS_SEED` selects others.
fn seeds(cases: u64) -> std::ops::Range<u64> {
    let number = |name| std::env::var(name).map_or(1, |text| text.parse::<u64>().unwrap());
    let first = number("BOOMFS_SEED") * 1_000_000;
    first..first + cases * number("BOOMFS_TEST_SCALE")
}

const DECLARATIONS: &str = r#"
table sim_self(Node: addr); table sim_node(Node: addr);
table bag(X: int); table soft(X: int) volatile; table cell(K: int, V: int) keys(K);
table best(K: int, V: max<int>) keys(K); table pile(All: set<int>) keys();
view reach(X: int); view cheap(X: int, Cost: min<int>); view tally(N: int, Sum: int); view gap(X: int);
event go(@N: addr, X: int); event m(@To: addr, X: int); event q(@To: addr, X: int) eager;
event e(X: int); event later(X: int);
timer tick(1s);
go(@"a", 0); go(@"b", 1); cell(0, 0); soft(2);
reach(X) :- bag(X);
reach(V) :- reach(K), cell(K, V);
cheap(X, 0) :- soft(X);
cheap((X + 1) % 3, C + 1) :- cheap(X, C), bag(X);
tally(count<X>, sum<X>) :- bag(X);
gap(X) :- X in [0, 1, 2], notin bag(X);
e((X + 1) % 3) :- e(X), soft(X);
m(@P, X) :- go(_, X), sim_self(Me), sim_node(P), P != Me;
bag(X) :- m(_, X);
"#;

fn overlog_rule(dice: &mut Rng) -> String {
    let trigger = dice.pick(&[
        "m(_, X)",
        "m(_, X)",
        "q(_, X)",
        "e(X)",
        "later(X)",
        "bag#insert(X)",
        "gap#delete(X)",
        "tick(_), bag(X)",
        "tick(_), gap(X)",
        "tick(_), cell(_, X)",
        "sys_start(_, false), X := 1",
    ]);
    let condition = dice.pick(&[
        "Y := X",
        "Y := X + 1",
        "bag(Y)",
        "soft(Y)",
        "cell(X, Y)",
        "best(_, Y)",
        "reach(Y), Y != X",
        "cheap(X, Y)",
        "tally(Y, _)",
        "tally(_, Y)",
        "notin soft(X), Y := 2",
        "notin q(_, _), Y := 1",
        "notin bag(2), Y := X + 2",
        "Y := count<Z> { reach(Z) }",
        "Y := max<Z> { m(_, Z) }",
        "pile(All), Y := size(All)",
        "sys_tick(_, Now), Y := Now / 1s",
        "L := list<Z> { cell(_, Z) }, Y := size(L)",
    ]);
    let peer = ", sim_self(Me), sim_node(P), P != Me";
    // A head that could trigger its own rule again in the same run would not terminate.
    let is_message = trigger.starts_with(['m', 'q', 't', 's']);
    let (head, more) = match dice.below(if is_message { 14 } else { 10 }) {
        0 | 1 => ("m(@P, Y % 3)", peer),
        2 => ("q(@P, Y % 3)", peer),
        3 => ("bag(Y % 3)", ""),
        4 => ("soft(Y % 3)", ""),
        5 => ("cell(X % 2, Y % 3)", ""),
        6 => ("best(X % 2, Y)", ""),
        7 => (
            dice.pick(&[
                "update cell(K: 0, V += Y)",
                "update cell(K: X, V: Y)",
                "update best(K: 0, V: Y)",
            ]),
            "",
        ),
        8 => (
            dice.pick(&["delete soft(X)", "delete cell(_, Y)", "delete best(X, _)"]),
            "",
        ),
        9 => (
            dice.pick(&["pile([Y % 3])", "m(@addr(\"disk\"), Y % 3)"]),
            "",
        ),
        10 => ("e(Y % 3)", ""),
        11 => ("next later(Y % 3)", ""),
        12 => ("delete bag(X)", ""),
        _ => ("cell(1, min<Y>)", ""),
    };
    format!("{head} :- {trigger}, {condition}{more};\n")
}

/// Small bounds for two nodes, and every schedule within them.
fn schedules(case: u64, restarts: bool) -> (Bounds, Vec<Vec<String>>) {
    let each = |name: &str, rounds: u32, end: &str| -> Vec<String> {
        let places: &[&str] = if matches!(name, "lose" | "delay" | "duplicate") {
            &["a b", "b a"]
        } else {
            &["a", "b"]
        };
        places
            .iter()
            .flat_map(|place| (1..=rounds).map(move |round| format!("{name} {place} {round}{end}")))
            .collect()
    };
    let at_most_one = |faults: Vec<String>| {
        Vec::from_iter(faults.into_iter().map(|fault| vec![fault]).chain([vec![]]))
    };
    let mut bounds = Bounds::new(4, 3, 0);
    bounds.max_delay = 1;
    let groups = match case % 4 {
        0 => each("lose", 2, "")
            .into_iter()
            .map(|loss| at_most_one(vec![loss]))
            .collect(),
        1 => {
            (bounds.crashes, bounds.losses) = (1, Some(1));
            vec![
                at_most_one(each("lose", 2, "")),
                at_most_one(each("crash", 4, "")),
            ]
        }
        2 => {
            (bounds.losses, bounds.delays, bounds.duplicates) = (Some(0), 1, 1);
            vec![
                at_most_one(each("delay", 2, " 1")),
                at_most_one(each("duplicate", 2, " 1")),
            ]
        }
        _ => {
            (bounds.losses, bounds.partitions, bounds.restarts) =
                (Some(0), 1, usize::from(restarts));
            let spans = ["a", "b"].iter().flat_map(|node| {
                [(1, 2), (1, 3), (2, 3)].map(|(from, to)| {
                    vec![
                        format!("isolate {node} {from}"),
                        format!("rejoin {node} {to}"),
                    ]
                })
            });
            vec![
                spans.chain([vec![]]).collect(),
                at_most_one(each("restart", if restarts { 2 } else { 0 }, "")),
            ]
        }
    };
    let product = |all: Vec<Vec<String>>, group: Vec<Vec<String>>| {
        all.iter()
            .flat_map(|first| {
                group
                    .iter()
                    .map(move |second| [&first[..], second].concat())
            })
            .collect()
    };
    (bounds, groups.into_iter().fold(vec![vec![]], product))
}

/// Checks that each search finds a counterexample exactly if the oracle has one.
fn agree(model: &Model, bounds: &Bounds, expected: bool, context: &str) {
    let exhaustive = searched(model, Strategy::Exhaustive, bounds);
    assert_eq!(
        exhaustive.verdict == Verdict::Counterexample,
        expected,
        "{context}\n{}",
        exhaustive.text()
    );
    for width in [256, 2, 0] {
        let mut settings = Search::new(Strategy::Lineage, bounds.clone());
        settings.width = width;
        let report = search(model, &settings, &mut |_| {}).unwrap();
        assert_eq!(report.stopped, None);
        assert_eq!(
            report.verdict == Verdict::Counterexample,
            expected,
            "width {width}: {context}\n{}",
            report.text()
        );
    }
}

/// Some rows that differ between executions, then some that do not.
fn targets(finals: &[Vec<String>], dice: &mut Rng) -> Vec<String> {
    let all: BTreeSet<&String> = finals
        .iter()
        .flatten()
        .filter(|line| !line.starts_with("round"))
        .collect();
    let (steady, varying): (Vec<_>, Vec<_>) = all
        .into_iter()
        .partition(|row| finals.iter().all(|rows| rows.contains(row)));
    let mut draw = |from: &[&String], n| {
        Vec::from_iter((0..from.len().min(n)).map(|_| from[dice.below(from.len())].clone()))
    };
    [draw(&varying, 3), draw(&steady, 1)].concat()
}

#[test]
fn searches_agree_with_the_engine_on_overlog_programs() {
    let mut verdicts = [0, 0];
    for seed in seeds(3) {
        let mut dice = Rng(seed);
        let text: String = (0..7).map(|_| overlog_rule(&mut dice)).collect();
        let program = source("program.olg", &format!("{DECLARATIONS}{text}"));
        let (bounds, schedules) = schedules(seed, true);
        let deployed = setup(vec![program.clone()], "a b");
        let stored = |mut lines: Vec<String>| {
            lines.retain(|line| !["later(", "q("].iter().any(|event| line.starts_with(event)));
            lines
        };
        let finals: Vec<_> = schedules
            .iter()
            .map(|faults| stored(run(&deployed, Some(4), faults).unwrap()))
            .collect();
        let targets = targets(&finals, &mut dice);
        let atom = |target: &str| {
            let (row, node) = target.split_once("; // at ").unwrap();
            row.replacen('(', &format!("(@\"{node}\", "), 1)
        };
        for (one, other) in targets.iter().zip(targets.iter().cycle().skip(1)) {
            for wanted in [true, false] {
                let spec = format!(
                    "fail(1) :- {}, {}{};",
                    atom(one),
                    if wanted { "" } else { "notin " },
                    atom(other)
                );
                let expected = finals
                    .iter()
                    .any(|rows| rows.contains(one) && rows.contains(other) == wanted);
                let model = Model::load(&setup(
                    vec![program.clone(), source("spec.olg", &spec)],
                    "a b",
                ))
                .unwrap();
                agree(
                    &model,
                    &bounds,
                    expected,
                    &format!("seed {seed}\n{text}{spec}"),
                );
                verdicts[usize::from(expected)] += 1;
            }
        }
    }
    assert!(verdicts.iter().all(|n| *n > 1), "{verdicts:?}");
}

fn dedalus_rule(dice: &mut Rng) -> String {
    let (head, first, second) = (dice.below(4), dice.below(4), dice.below(4));
    let condition = match dice.below(6) {
        0 => format!("r{second}(N, Y)"),
        1 => format!("r{first}(N, Y), notin r{second}(N, X)"),
        2 => format!("r{second}(N, Y), Y > X"),
        3 => "size(N, Y)".to_owned(),
        4 => format!("r{first}(N, Y), notin r{second}(N, _)"),
        _ => format!("r{second}(N, Y)@1"),
    };
    match dice.below(5) {
        0 | 1 => {
            format!("r{head}(P, (X + Y) % 3)@async :- r{first}(N, X), peer(N, P), {condition};\n")
        }
        2 => format!("r{head}(N, (Y + 1) % 3)@next :- r{first}(N, X), {condition};\n"),
        3 => format!("r{head}(N, X)@next :- r{head}(N, X);\n"),
        _ => format!("r3(N, Y) :- r{first}(N, X), r{second}(N, Y);\n"),
    }
}

#[test]
fn searches_agree_with_enumeration_on_dedalus_programs() {
    let base = r#"peer("a", "b")@1; peer("b", "a")@1; r0("a", 0)@1; r0("b", 1)@1; r1("a", 2)@1;
        peer(N, P)@next :- peer(N, P); r0(N, X)@next :- r0(N, X); r1(P, X)@async :- r0(N, X), peer(N, P);
        r2(N, X)@next :- r1(N, X); size(N, count<X>) :- r2(N, X);"#;
    let mut verdicts = [0, 0];
    for seed in seeds(24) {
        let mut dice = Rng(seed);
        let text: String = (0..6).map(|_| dedalus_rule(&mut dice)).collect();
        let (pre, post) = (dice.below(4), dice.below(4));
        let text = format!(
            "{base}\n{text}pre(N, X) :- r{pre}(N, X); pre(N, 1) :- peer(N, _); post(N, X) :- r{post}(N, X);"
        );
        let deployed = setup(vec![source("program.ded", &text)], "a b");
        let (bounds, schedules) = schedules(seed, false);
        let calm = run(&deployed, Some(4), &[]).unwrap();
        let expected = schedules.iter().any(|faults| {
            let rows = run(&deployed, Some(4), faults).unwrap();
            let mut goals = calm.iter().filter(|row| row.starts_with("post("));
            goals
                .any(|goal| !rows.contains(goal) && rows.contains(&goal.replacen("post", "pre", 1)))
        });
        agree(
            &Model::load(&deployed).unwrap(),
            &bounds,
            expected,
            &format!("seed {seed}\n{text}"),
        );
        verdicts[usize::from(expected)] += 1;
    }
    assert!(verdicts.iter().all(|n| *n > 1), "{verdicts:?}");
}
