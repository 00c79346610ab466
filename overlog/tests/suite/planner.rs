//! Queries and subscriptions on a tree of files: their results against the oracle, and their cost in counted steps.

use super::harness::{prepare, program, show};
use super::streams::{LIMITS, Mirror, drain, select};
use overlog::api::{Options, Time};
use overlog::ir::{Program, RelId};
use overlog::node::Node;
use overlog::query::{Limits, Selection, Tree, ViewHint};
use overlog::{Prepared, Row, Value};
use overlog_oracle as oracle;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const SCHEMA: &str = r#"
table entry(Parent: int, Name: string, Ino: int) keys(Parent, Name);
table dir(Ino: int);
table inode(Ino: int, Uid: int, Size: int) keys(Ino);
event put_entry(P: int, N: string, I: int); entry(P, N, I) :- put_entry(P, N, I);
event del_entry(P: int, N: string, I: int); delete entry(P, N, I) :- del_entry(P, N, I);
event put_dir(I: int); dir(I) :- put_dir(I);
event del_dir(I: int); delete dir(I) :- del_dir(I);
event put_inode(I: int, U: int, S: int); inode(I, U, S) :- put_inode(I, U, S);
event del_inode(I: int, U: int, S: int); delete inode(I, U, S) :- del_inode(I, U, S);
event spin(N: int); next spin(N + 1) :- spin(N);
view path(Path: string, Ino: int) lazy;
path("/", 0) :- dir(0);
path(A == "/" ? A + N : A + "/" + N, I) :- entry(D, N, I), path(A, D);
view file(Path: string, Ino: int, Size: int) lazy;
file(P, I, S) :- inode(I, _, S), path(P, I);
view owner(Uid: int, Files: int) kept;
owner(U, count<I>) :- inode(I, U, _);
dir(0);
"#;

const QUERIES: &[&str] = &[
    "? path(P, I);",
    r#"? path("/a/b", I);"#,
    r#"? P in ["", "/", "a", "/a", "/a/", "//a", "/ab/a"], path(P, I);"#,
    r#"? X in ["", "/", "a", "/a", "/a/", "//", "/b/a"], path(P, I), starts_with(P, X);"#,
    "? r(S, P) :- file(P, _, S), S > 2;",
    "? r(top<3, [S, P]>) :- file(P, _, S);",
    "? r(U, count<I>, sum<S>, argmax<S, P>, avg<float(S) / 3.0>) :- file(P, I, S), inode(I, U, _);",
    "? r(D, count<N>) :- entry(D, N, _);",
    "? r(P) :- dir(D), notin entry(D, _, _), path(P, D);",
    "? r(I) :- inode(I, _, _), notin path(_, I);",
    "? r(P, Q) :- entry(_, N, A), entry(_, N, B), A < B, file(P, A, S), file(Q, B, S);",
    "? dir(D), N := sum<S> { entry(D, _, I), inode(I, _, S) }, L := set<M> { entry(D, M, _) },
       F := least<2, O> { entry(D, O, _) };",
    "? inode(I, _, S), N := count<J> { inode(J, _, T), entry(_, _, J), T > S };",
    "? dir(D), path(A, D), N := count<P> { path(P, _), starts_with(P, A) };",
    "? owner(U, N), inode(I, U, N);",
    "below(D, D) :- dir(D); below(D, I) :- below(D, P), entry(P, _, I);
     ? r(P, sum<S>) :- path(P, D), below(D, I), inode(I, _, S);",
    "reach(U, S) :- inode(I, U, S), notin entry(0, _, I); reach(A, C) :- reach(A, B), reach(B, C); ? reach(A, B);",
    "even(0); odd(I) :- even(D), entry(D, _, I); even(I) :- odd(D), entry(D, _, I); ? odd(I);",
    "? dir(D), L := least<2, [S, U]> { inode(_, U, S), S > D };",
    "? dir(D), L := least<2, [N, C, M]> { entry(D, N, I), C := count<*> { entry(I, _, _) },
       M := list<[U, S]> { inode(I, U, S) } };",
    "? r(U, count<I>, sum<S>, max<S>) :- inode(I, U, S), S != 1, I != U;",
    "? r(U % 2, S, sum<I / S>) :- inode(I, U, S), I / S > 1, S > 0;",
    "? r(count<I>) :- inode(I, U, U);",
    "? r(I, J, count<*>) :- inode(I, U, _), inode(J, _, S), U + 1 == S % 3 && I != J;",
    "? r(U, sum<S> / count<*>, max<S> - min<S>) :- inode(_, U, S);",
    "? r(D, count<*> { entry(D, _, _) } + 1) :- dir(D);",
    "? r(U, median<S>, percentile<90, P>) :- file(P, I, S), inode(I, U, _);",
];

#[derive(Clone, Default)]
struct Model {
    entries: BTreeMap<(i64, String), i64>,
    dirs: BTreeSet<i64>,
    inodes: BTreeMap<i64, (i64, i64)>,
}

impl Model {
    fn rows(&self) -> BTreeSet<(&'static str, Row)> {
        let int = |i: &i64| Value::Int(*i);
        let entries = self
            .entries
            .iter()
            .map(|((p, n), i)| ("entry", Row::new(&[int(p), Value::str(n), int(i)])));
        let dirs = self.dirs.iter().map(|d| ("dir", Row::new(&[int(d)])));
        let inodes = self
            .inodes
            .iter()
            .map(|(i, (u, s))| ("inode", Row::new(&[i, u, s].map(int))));
        entries.chain(dirs).chain(inodes).collect()
    }

    /// Directories below 6 are moved, also into detached cycles; files are linked, unlinked and changed.
    fn mutate(&mut self, below: &mut impl FnMut(i64) -> i64) {
        let (parent, node) = (below(6).min(below(6)), 1 + below(14));
        let place = (
            parent,
            ["a", "ab", "b", "a\0", "c."][below(5) as usize].to_owned(),
        );
        match below(6) {
            0 => _ = self.entries.remove(&place),
            1 => _ = self.inodes.remove(&node),
            2 | 3 => _ = self.inodes.insert(node, (below(4), below(6))),
            _ => {
                self.entries.retain(|_, other| *other != node || node >= 6);
                self.entries.insert(place, node);
                self.dirs
                    .extend([parent, node].into_iter().filter(|d| (1..6).contains(d)));
            }
        }
    }

    /// Directories of 100 files each. Ten files are larger than 1,000,000.
    fn with_files(files: i64) -> Model {
        let mut model = Model::default();
        for n in 0..files {
            let (dir, ino) = (1 + n / 100, 10_000 + n);
            model.dirs.insert(dir);
            model.entries.insert((0, format!("d{dir}")), dir);
            model.entries.insert((dir, format!("f{}", n % 100)), ino);
            model.inodes.insert(
                ino,
                (
                    n % 7,
                    if n % (files / 10) == 5 {
                        2_000_000
                    } else {
                        n * 7_919 % 100_003
                    },
                ),
            );
        }
        model
    }
}

struct Fs {
    program: Arc<Program>,
    node: Node,
    model: Model,
}

impl Fs {
    fn new(model: Model, recent_rows: usize) -> Fs {
        let program = program(SCHEMA);
        let options = Options {
            recent_rows,
            max_ticks: 5,
            ..Options::new(Value::addr("me"))
        };
        let mut node = Node::new(program.clone(), options).unwrap();
        let [paths, entries, branches] =
            ["path", "entry", "dir"].map(|name| program.find(name).unwrap());
        node.set_tree(Tree {
            paths,
            entries,
            branches,
            root: Value::Int(0),
        });
        node.start(true, Time::default()).unwrap();
        let mut fs = Fs {
            program,
            node,
            model: Model::default(),
        };
        fs.change(|empty| *empty = model);
        fs
    }

    fn rel(&self, name: &str) -> RelId {
        self.program.find(name).unwrap()
    }

    fn change(&mut self, change: impl FnOnce(&mut Model)) {
        let old = self.model.rows();
        change(&mut self.model);
        let new = self.model.rows();
        let changes = old
            .difference(&new)
            .map(|row| ("del", row))
            .chain(new.difference(&old).map(|row| ("put", row)));
        let inputs = changes
            .map(|(verb, (table, row))| (self.rel(&format!("{verb}_{table}")), row.clone()))
            .collect();
        self.node.run(inputs, Time::default()).unwrap();
    }

    fn prepare(&self, text: &str) -> Prepared {
        prepare(&self.program, text)
    }

    fn oracle(&self, query: &Prepared) -> Vec<Row> {
        let mut oracle =
            oracle::Node::new(query.program.clone(), Options::new(Value::addr("me"))).unwrap();
        for (table, row) in self.model.rows() {
            oracle.restore(self.rel(table), vec![row]).unwrap();
        }
        oracle.start(true, Time::default()).unwrap();
        oracle
            .query_rule(&query.rule, &query.program.functions)
            .unwrap()
    }

    /// The rows of a query and the steps that it took.
    fn measure(
        &mut self,
        text: &str,
        selection: &Selection,
        limits: Limits,
    ) -> Result<(Vec<Row>, u64), String> {
        let mut stream = self.node.select(&self.prepare(text), selection, limits)?;
        Ok((drain(&mut self.node, &mut stream)?, stream.steps()))
    }
}

#[test]
fn queries_and_subscriptions_agree_with_the_oracle_while_a_tree_changes() {
    let mut answered = BTreeSet::new();
    for seed in 0..std::env::var("BOOMFS_CASES").map_or(8, |n| n.parse().unwrap()) {
        let mut state: u64 = seed;
        let mut below = |n: i64| {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            (state >> 33) as i64 % n
        };
        let mut fs = Fs::new(Model::default(), [1, 512][seed as usize % 2]);
        fs.change(|model| (0..seed % 4 * 20).for_each(|_| model.mutate(&mut below)));
        let queries: Vec<_> = QUERIES.iter().map(|text| fs.prepare(text)).collect();
        let mut mirrors: Vec<_> = queries
            .iter()
            .map(|query| Mirror::new(&mut fs.node, query))
            .collect();
        for round in 0..60 {
            fs.change(|model| (0..=below(6)).for_each(|_| model.mutate(&mut below)));
            for ((text, query), mirror) in QUERIES.iter().zip(&queries).zip(&mut mirrors) {
                // Mostly, the next change arrives in the middle of an update.
                mirror.slice(&mut fs.node, below(300) as u64);
                if below(4) == 0 {
                    let expected = fs.oracle(query);
                    assert_eq!(
                        select(&mut fs.node, query, &Selection::default()).unwrap(),
                        expected,
                        "{text}, seed {seed}, round {round}"
                    );
                    assert_eq!(
                        mirror.rows(&mut fs.node),
                        expected,
                        "watching {text}, seed {seed}, round {round}"
                    );
                    answered.extend(expected.first().map(|_| text));
                }
            }
        }
    }
    assert_eq!(answered, QUERIES.iter().collect());
}

#[test]
fn long_scans_and_cases_agree_with_the_oracle() {
    let helpers = "view seventh(I: int) lazy; seventh(I) :- inode(I, 3, _);
        view sized(I: int, S: int) keys(I) lazy;
        sized(I, S) :- inode(I, _, S), notin seventh(I); sized(I, -S) :- seventh(I), inode(I, _, S);";
    let queries = [
        "? r(U, count<*>, sum<S>) :- inode(_, U, S);",
        "? r(count<I>, min<S>) :- inode(I, 2, S);",
        "? r(D, count<N>) :- entry(D, N, _);",
        "? r(U, sum<T>) :- inode(_, U, S), T := U == 1 ? 0 : S;",
        "? r(D, sum<I>) :- dir(D), entry(D, _, I), notin seventh(I);",
        "? r(count<I>, sum<S>) :- sized(I, S);",
        "? r(least<5, [S, I]>) :- sized(I, S);",
        "? r(max<I>) :- sized(I, S), S < 0;",
        "? r(I, T) :- sized(I, S), S < -99000, sized(I, T);",
    ];
    for recent_rows in [1, 512] {
        let mut fs = Fs::new(Model::with_files(1_500), recent_rows);
        // Each round leaves another batch, with deletions in the older ones.
        for round in [2, 3, 50] {
            fs.change(|model| {
                model.inodes.retain(|ino, _| ino % (round * 5) != 1);
                model.inodes.insert(10_000 + round, (round % 7, round));
            });
            for text in queries {
                let mut query = fs.prepare(&format!("{helpers} {text}"));
                let expected = fs.oracle(&query);
                assert!(!expected.is_empty(), "{text}");
                let hints = [
                    ("sized", ViewHint::Cases),
                    ("seventh", ViewHint::EvaluatedFirst),
                ];
                for (name, hint) in hints {
                    let view = query.program.find(name).unwrap();
                    hint.apply(Arc::make_mut(&mut query.program), view);
                    let found = select(&mut fs.node, &query, &Selection::default());
                    assert_eq!(found.unwrap(), expected, "{text}, {hint:?}");
                }
            }
        }
    }
}

#[test]
fn query_cost_is_proportional_to_rows_needed() {
    let mut sizes = [2_000, 20_000].map(|files| Fs::new(Model::with_files(files), 512));
    // The query, its limit, its rows, and the most steps for each additional file.
    for (text, limit, rows, per_file) in [
        (r#"? path("/d3/f7", I);"#, None, 1, 0),
        (r#"? file(P, _, S), P == "/d3/" + "f7";"#, None, 1, 0),
        (r#"? file(P, _, S), starts_with(P, "/d3/");"#, None, 100, 0),
        ("? path(P, 10007);", None, 1, 0),
        ("? r(S, P) :- file(P, _, S), S > 1000000;", None, 10, 0),
        (
            "? L := least<5, [I, U]> { inode(I, U, _), I > 10100 };",
            None,
            1,
            0,
        ),
        ("? file(P, _, _);", Some(5), 5, 0),
        ("? r(top<10, [S, P]>) :- file(P, _, S);", None, 1, 1),
        ("? r(U, count<I>, sum<S>) :- inode(I, U, S);", None, 7, 2),
        (
            r#"in_dir(D, D) :- dir(D); in_dir(D, I) :- in_dir(D, P), entry(P, _, I); ? path("/d3", D), in_dir(D, I);"#,
            None,
            101,
            0,
        ),
        // Each side of the equality is computed from another atom.
        (
            "? r(count<*>) :- inode(I, _, _), inode(J, _, _), I * 2 == J * 2 + 2;",
            None,
            1,
            30,
        ),
        // No arrangement is ordered by name.
        (
            "? r(count<I>) :- inode(I, _, _), notin entry(_, str(I), _);",
            None,
            1,
            30,
        ),
    ] {
        let selection = Selection {
            order: Vec::new(),
            limit,
        };
        let [small, large] = sizes
            .each_mut()
            .map(|fs| fs.measure(text, &selection, LIMITS).unwrap());
        assert_eq!((small.0.len(), large.0.len()), (rows, rows), "{text}");
        assert!(
            large.1 <= small.1 + 200 + per_file * 18_000,
            "{text}: {} and {} steps",
            small.1,
            large.1
        );
    }
}

#[test]
fn a_huge_directory_does_not_slow_queries_about_small_ones() {
    let mut model = Model::with_files(100);
    for ino in 20_000..40_000 {
        model.entries.insert((0, format!("f{ino}")), ino);
        model.inodes.insert(ino, (0, 1));
    }
    let text = r#"? path("/d1", D), entry(D, _, I), inode(I, U, S), U < 9, S + 1 > 0;"#;
    let (rows, steps) = Fs::new(model, 512)
        .measure(text, &Selection::default(), LIMITS)
        .unwrap();
    assert_eq!(rows.len(), 100);
    assert!(steps < 5_000, "{steps}");
}

#[test]
fn update_cost_is_proportional_to_the_change() {
    // The subscriptions start on an empty tree, where any plan looks good.
    let mut fs = Fs::new(Model::default(), 512);
    let texts = [0, 4, 5, 6, 7, 8, 11, 15].map(|at| QUERIES[at]);
    let mut mirrors = texts.map(|text| {
        let query = fs.prepare(text);
        Mirror::new(&mut fs.node, &query)
    });
    for files in [10, 10_000] {
        fs.change(|model| *model = Model::with_files(files));
        mirrors
            .iter_mut()
            .for_each(|mirror| drop(mirror.rows(&mut fs.node)));
    }
    fs.change(|model| {
        model.entries.remove(&(1, "f5".to_owned()));
        model.entries.insert((2, "new".to_owned()), 99_999);
        model.inodes.insert(99_999, (1, 3_000_000));
    });
    for (text, mirror) in texts.iter().zip(&mut mirrors) {
        let (before, query) = (mirror.stream.steps(), fs.prepare(text));
        assert_eq!(
            mirror.rows(&mut fs.node),
            select(&mut fs.node, &query, &Selection::default()).unwrap(),
            "{text}"
        );
        assert!(
            mirror.stream.steps() - before < 5_000,
            "{text}: {} steps",
            mirror.stream.steps() - before
        );
    }
}

#[test]
fn rankings_are_exact_with_ties_filters_and_mass_deletions() {
    let mut fs = Fs::new(Model::with_files(10_000), 512);
    let query = fs.prepare("? r(top<15, [S, I]>) :- file(_, I, S);");
    let mut mirror = Mirror::new(&mut fs.node, &query);
    for ceiling in [i64::MAX, 99_990, 40_000, 500, 0] {
        fs.change(|model| {
            model
                .inodes
                .values_mut()
                .filter(|i| i.1 > ceiling)
                .for_each(|i| i.1 = 0)
        });
        let mut sorted: Vec<_> = fs.model.inodes.iter().map(|(i, (_, s))| [*s, *i]).collect();
        sorted.sort_unstable();
        let top: Vec<_> = sorted[sorted.len() - 15..]
            .iter()
            .map(|pair| Value::list(pair.map(Value::Int)))
            .collect();
        assert_eq!(mirror.rows(&mut fs.node), [Row::new(&[Value::list(top)])]);
        let first = Selection {
            order: vec![(0, false)],
            limit: Some(15),
        };
        let (rows, _) = fs
            .measure("? r(S, I) :- file(_, I, S), I % 50 == 0;", &first, LIMITS)
            .unwrap();
        let least = sorted.iter().filter(|[_, i]| i % 50 == 0).take(15);
        assert_eq!(
            rows,
            least
                .map(|pair| Row::new(&pair.map(Value::Int)))
                .collect::<Vec<_>>()
        );
    }
}

#[test]
fn budgets_end_runaway_queries_but_not_streamed_results() {
    let mut fs = Fs::new(Model::with_files(10_000), 512);
    let (all, limits) = (
        Selection::default(),
        Limits {
            steps: 500_000,
            bytes: 64 << 10,
        },
    );
    assert_eq!(
        fs.measure("? file(P, I, S);", &all, limits)
            .unwrap()
            .0
            .len(),
        10_000
    );
    for (text, budget) in [
        ("? r(count<*>) :- inode(A, _, _), inode(B, _, _);", "work"),
        (
            "? N := count<*> { inode(A, _, _), inode(B, _, _) };",
            "work",
        ),
        ("n(0); n(X + 1) :- n(X); ? n(X);", "memory"),
    ] {
        let error = fs.measure(text, &all, limits).unwrap_err();
        assert!(
            error.starts_with(&format!("the query exceeded its {budget} budget")),
            "{text}: {error}"
        );
    }
    let mut unread = fs
        .node
        .follow(&fs.prepare("? inode(I, _, _);"), false, limits)
        .unwrap();
    assert_eq!(drain(&mut fs.node, &mut unread).unwrap(), []);
    fs.change(|model| model.inodes.clear());
    assert!(
        drain(&mut fs.node, &mut unread)
            .unwrap_err()
            .contains("memory budget")
    );
}

#[test]
fn an_expression_fails_a_query_only_if_the_other_terms_hold() {
    let mut fs = Fs::new(Model::with_files(100), 512);
    let mut rows = |text| {
        fs.measure(text, &Selection::default(), LIMITS)
            .map(|(rows, _)| rows.len())
    };
    assert!(
        rows("? inode(I, U, _), X := 1 / U;")
            .unwrap_err()
            .contains("zero")
    );
    assert_eq!(rows("? inode(I, U, _), 6 / U > 5, U != 0;"), Ok(15));
    assert_eq!(
        rows("? inode(I, U, _), X := 1 / U, entry(U, \"f1\", _);"),
        Ok(15)
    );
}

#[test]
fn an_expression_that_fails_in_a_helper_gives_one_warning() {
    let mut fs = Fs::new(Model::with_files(100), 512);
    for (text, warnings) in [
        ("h(I, 1 / U) :- inode(I, U, _); ? h(I, X);", 1),
        (
            "h(I, 1 / U) :- inode(I, U, _); h(0, 0); ? r(count<*>) :- h(_, _);",
            1,
        ),
        ("h(U, sum<1 / U>) :- inode(_, U, _); ? h(U, X);", 1),
        (
            "h(I) :- inode(I, U, _), 1 / U > 0; ? inode(I, _, _), notin h(I);",
            1,
        ),
        ("h(I, 1 / U) :- inode(I, U, _), U != 0; ? h(I, X);", 0),
    ] {
        let query = fs.prepare(text);
        let once = fs.node.select(&query, &Selection::default(), LIMITS);
        for mut stream in [once, fs.node.follow(&query, true, LIMITS)].map(Result::unwrap) {
            while fs.node.advance(&mut stream, 1000).unwrap().status == overlog::Status::Working {}
            let found = stream.take_warnings();
            assert_eq!(found.len(), warnings, "{text}: {found:?}");
            assert!(
                found.iter().all(|warning| warning.contains("zero")),
                "{found:?}"
            );
        }
    }
}

#[test]
fn events_are_joined_with_the_state_of_their_tick() {
    let mut fs = Fs::new(Model::with_files(100), 512);
    let texts = [
        "? r(P) :- del_entry(_, _, I), path(P, I);",
        "? r(P, N) :- entry#insert(D, N, _), path(P, D);",
    ];
    let mut streams = texts.map(|text| fs.node.follow(&fs.prepare(text), true, LIMITS).unwrap());
    for _ in 0..2 {
        fs.change(|model| _ = model.entries.insert((1, "brief".to_owned()), 7));
        fs.change(|model| _ = model.entries.remove(&(1, "brief".to_owned())));
    }
    // A run that is rolled back has no events.
    let entry = Row::new(&[Value::Int(0), Value::str("d1"), Value::Int(1)]);
    let inputs = vec![
        (fs.rel("del_entry"), entry),
        (fs.rel("spin"), Row::new(&[Value::Int(0)])),
    ];
    fs.node.run(inputs, Time::default()).unwrap_err();
    let seen = streams.each_mut().map(|stream| {
        drain(&mut fs.node, stream)
            .unwrap()
            .iter()
            .map(show)
            .collect::<Vec<_>>()
    });
    assert_eq!(seen, [[r#""/d1/brief""#; 2], [r#""/d1", "brief""#; 2]]);
}

#[test]
fn change_events_of_an_on_demand_view_match_its_results() {
    let mut fs = Fs::new(Model::default(), 512);
    let rows = |fs: &mut Fs| {
        let found = fs.measure("? file(P, I, S);", &Selection::default(), LIMITS);
        BTreeSet::from_iter(found.unwrap().0.iter().map(show))
    };
    let texts = ["? file#insert(P, I, S);", "? file#delete(P, I, S);"];
    let mut streams = texts.map(|text| fs.node.follow(&fs.prepare(text), true, LIMITS).unwrap());
    let (mut seed, mut events) = (1_i64, 0);
    let mut below = |n: i64| {
        seed = seed * 48_271 % 2_147_483_647;
        seed % n
    };
    for _ in 0..300 {
        let before = rows(&mut fs);
        fs.change(|model| model.mutate(&mut below));
        let after = rows(&mut fs);
        let seen = streams.each_mut().map(|stream| {
            BTreeSet::from_iter(drain(&mut fs.node, stream).unwrap().iter().map(show))
        });
        assert_eq!(seen, [&after - &before, &before - &after]);
        events += seen.iter().map(BTreeSet::len).sum::<usize>();
    }
    assert!(events > 20, "{events}");
}
