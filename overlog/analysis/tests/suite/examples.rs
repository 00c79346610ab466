//! The examples have the verdicts that their comments state.

use super::{file, searched, setup};
use overlog_analysis::{Bounds, Model, Strategy, Verdict};

/// `files` are relative to `examples`. Returns the faults of the lineage search's counterexample.
fn verdict(files: &str, nodes: &str, bounds: &Bounds) -> Option<Vec<String>> {
    let sources = files
        .split(' ')
        .map(|name| file(&format!("examples/{name}")))
        .collect();
    let model = Model::load(&setup(sources, nodes)).unwrap();
    let [lineage, exhaustive] = [Strategy::Lineage, Strategy::Exhaustive]
        .map(|strategy| searched(&model, strategy, bounds));
    assert!(
        lineage.warnings.is_empty() && lineage.executions <= 2,
        "{files}: {lineage:?}"
    );
    let size = |report: &overlog_analysis::Report| {
        report
            .counterexample
            .as_ref()
            .map(|found| found.faults.len() + found.inputs.len())
    };
    assert_eq!(size(&lineage), size(&exhaustive), "{files}");
    if lineage.counterexample.is_none() {
        assert_eq!(
            [lineage.verdict, exhaustive.verdict],
            [Verdict::NoneFound, Verdict::Exhausted],
            "{files}"
        );
    }
    lineage.counterexample.map(|found| found.faults)
}

/// The kinds of the faults in the counterexample, or `safe`.
fn kinds(files: &str, nodes: &str, (eot, eff, crashes): (u32, u32, usize)) -> String {
    let mut bounds = Bounds::new(eot, eff, crashes);
    bounds.inputs = 2;
    let Some(faults) = verdict(files, nodes, &bounds) else {
        return "safe".to_owned();
    };
    let mut kinds: Vec<&str> = faults
        .iter()
        .map(|fault| fault.split(' ').next().unwrap())
        .collect();
    kinds.sort_unstable();
    kinds.join(" ")
}

#[test]
fn broadcasts() {
    for (name, bounds, expected) in [
        ("simple", (4, 2, 0), "lose"),
        ("retry", (6, 3, 0), "safe"),
        ("retry", (4, 2, 1), "crash lose"),
        ("relay", (5, 0, 2), "safe"),
        ("relay", (5, 3, 0), "lose lose"),
        ("gossip", (6, 4, 1), "safe"),
        ("ack", (6, 4, 1), "safe"),
    ] {
        assert_eq!(
            kinds(
                &format!("broadcast/{name}.olg broadcast/spec.olg"),
                "a b c",
                bounds
            ),
            expected,
            "{name}"
        );
    }
    assert_eq!(
        kinds("broadcast/retry.ded", "a b c", (4, 2, 1)),
        "crash lose"
    );
    assert_eq!(kinds("broadcast/retry.ded", "a b c", (6, 3, 0)), "safe");
}

#[test]
fn atomic_commit() {
    for (name, spec, bounds, expected) in [
        ("two_phase", "agreement", (7, 5, 1), "safe"),
        ("two_phase", "termination", (5, 0, 1), "crash"),
        ("three_phase", "termination", (9, 0, 2), "safe"),
        ("three_phase", "agreement", (9, 0, 2), "safe"),
        ("three_phase", "agreement", (9, 7, 1), "lose"),
    ] {
        assert_eq!(
            kinds(
                &format!("commit/{name}.olg commit/{spec}.olg"),
                "a b c d",
                bounds
            ),
            expected,
            "{name} {spec}"
        );
    }
}

#[test]
fn key_value_stores() {
    assert_eq!(
        kinds("kv/async.olg kv/spec.olg", "a b c", (5, 3, 1)),
        "crash lose lose"
    );
    assert_eq!(
        kinds("kv/quorum.olg kv/spec.olg", "a b c", (5, 3, 1)),
        "safe"
    );
    assert_eq!(
        kinds("kv/quorum.olg kv/spec.olg", "a b c", (5, 3, 2)),
        "crash crash lose"
    );
}

#[test]
fn carts() {
    let mut bounds = Bounds::new(9, 5, 0);
    (
        bounds.losses,
        bounds.delays,
        bounds.duplicates,
        bounds.inputs,
    ) = (Some(0), 2, 1, 3);
    assert_eq!(
        verdict("cart/destructive.olg cart/spec.olg", "", &bounds).map(|faults| faults.len()),
        Some(1)
    );
    assert_eq!(
        verdict("cart/monotone.olg cart/spec.olg", "", &bounds),
        None
    );
}

#[test]
fn the_examples_are_formatted() {
    for directory in [
        "broadcast",
        "cart",
        "clicks",
        "commit",
        "kv",
        "paxos",
        "word_count",
    ] {
        for entry in std::fs::read_dir(format!(
            "{}/../../examples/{directory}",
            env!("CARGO_MANIFEST_DIR")
        ))
        .unwrap()
        {
            let path = entry.unwrap().path();
            let text = std::fs::read_to_string(&path).unwrap();
            let is_rules = path.extension().is_some_and(|extension| extension == "olg");
            assert!(
                !is_rules || overlog::format(&text).unwrap() == text,
                "boomfs olg fmt {}",
                path.display()
            );
        }
    }
}
