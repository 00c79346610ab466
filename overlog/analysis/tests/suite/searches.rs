//! Specifications, budgets and reports.

use super::{file, searched, setup, source};
use overlog_analysis::{Bounds, Model, Search, Stop, Strategy, Verdict, search};
use std::time::Duration;

const PING: &str = r#"event go(@N: addr); event ping(@To: addr, Text: string); table got(Text: string);
go(@"a"); ping(@addr("b"), "<script>'&") :- go(_); got(Text) :- ping(_, Text);"#;

fn model(program: &str, spec: &str) -> Result<Model, String> {
    Model::load(&setup(
        vec![source("p.olg", program), source("s.olg", spec)],
        "a b",
    ))
    .map_err(|error| error.to_string())
}

#[test]
fn a_report_explains_the_counterexample_and_escapes_text() {
    let report = searched(
        &model(PING, "pre(1) :- go(_); post(1) :- got(_, _);").unwrap(),
        Strategy::Lineage,
        &Bounds::new(3, 2, 0),
    );
    let json = report.json();
    assert_eq!(
        (&json["verdict"], &json["executions"]),
        (&"counterexample".into(), &2.into())
    );
    assert_eq!(
        json["counterexample"]["replay"],
        "boomfs olg run p.olg --nodes a,b --eot 3 --fault 'lose a b 1'"
    );
    assert_eq!(json["counterexample"]["confirmed"], true);
    let page = report.html();
    for part in [
        "<svg",
        "ping (lost)",
        "message from a to b in round 1 (cut)",
        "got(&quot;&lt;script&gt;'&amp;&quot;) by got_1 at b in round 2",
    ] {
        assert!(page.contains(part), "{part} is missing in {page}");
    }
    assert!(!page.contains("<script"));
}

#[test]
fn specifications_read_rounds_and_invariants() {
    let mut bounds = Bounds::new(5, 2, 0);
    (bounds.losses, bounds.delays) = (Some(0), 1);
    for (program, spec) in [
        (PING, "fail(Round) :- ping_log(Round, _, _), Round > 3;"),
        (PING, "fail(1) :- got(Node, _), notin got_log(3, Node, _);"),
        (
            &format!("{PING} invariant late(Now) :- ping(_, _), sys_tick(_, Now), Now > 3s;"),
            "",
        ),
    ] {
        for strategy in [Strategy::Lineage, Strategy::Exhaustive, Strategy::Random] {
            let report = searched(&model(program, spec).unwrap(), strategy, &bounds);
            assert_eq!(
                report.counterexample.unwrap().faults,
                ["delay a b 1 2"],
                "{spec}"
            );
        }
    }
}

#[test]
fn specification_that_checks_no_execution_is_vacuous() {
    let verdict = |spec| {
        searched(
            &model(PING, spec).unwrap(),
            Strategy::Exhaustive,
            &Bounds::new(3, 2, 0),
        )
        .verdict
    };
    assert_eq!(
        verdict("pre(T) :- got(@\"a\", T); post(T) :- pre(T);"),
        Verdict::Vacuous
    );
    assert_eq!(
        verdict("fail(T) :- got(_, T); discard(1) :- go(_);"),
        Verdict::Vacuous
    );
}

#[test]
fn search_stopped_by_budget_is_not_reported_as_exhaustive() {
    let files = vec![
        file("examples/broadcast/ack.olg"),
        file("examples/broadcast/spec.olg"),
    ];
    let model = Model::load(&setup(files, "a b c")).unwrap();
    for strategy in [Strategy::Lineage, Strategy::Exhaustive, Strategy::Random] {
        for stop in [Stop::Time, Stop::Memory, Stop::Executions] {
            let mut settings = Search::new(strategy, Bounds::new(6, 4, 1));
            match stop {
                Stop::Time => settings.time = Duration::ZERO,
                Stop::Memory => settings.memory_bytes = 1,
                _ => (settings.executions, settings.width) = (Some(1), 0),
            }
            let report = search(&model, &settings, &mut |_| {}).unwrap();
            assert_eq!(
                (report.verdict, report.stopped),
                (Verdict::NoneFound, Some(stop)),
                "{strategy:?}"
            );
            assert!(report.text().contains("proves nothing"));
        }
    }
}

#[test]
fn the_time_budget_ends_an_execution() {
    let endless = "A in range(0, 9999), B in range(0, 9999), C in range(0, 9999), A + B + C < 0";
    let in_program =
        format!("{PING} got(\"late\") :- ping(_, _), sys_tick(_, Now), Now > 3s, {endless};");
    let in_spec = format!("fail(1) :- ping_log(Round, _, _), Round > 3, {endless};");
    let always = format!("fail(1) :- got(_, _), {endless};");
    let mut bounds = Bounds::new(5, 2, 0);
    (bounds.losses, bounds.delays) = (Some(0), 1);
    for (program, spec) in [
        (&*in_program, "fail(1) :- got(_, \"late\");"),
        (PING, &in_spec),
        (PING, &always),
    ] {
        for strategy in [Strategy::Lineage, Strategy::Exhaustive, Strategy::Random] {
            let mut settings = Search::new(strategy, bounds.clone());
            settings.time = Duration::from_millis(100);
            let report = search(&model(program, spec).unwrap(), &settings, &mut |_| {}).unwrap();
            assert_eq!(
                (report.verdict, report.stopped),
                (Verdict::NoneFound, Some(Stop::Time)),
                "{strategy:?}: {spec}"
            );
        }
    }
}

#[test]
fn invalid_specifications_are_refused() {
    for (program, spec, message) in [
        (PING, "", "no property to check"),
        (PING, "post(T) :- got(_, T);", "both pre and post"),
        (PING, "\nfail(T) :- gone(_, T);", "s.olg:2:12"),
        (
            PING,
            "fail(T) :- got(_, T); og_input(1, @\"a\");",
            "no event og",
        ),
        (
            &format!("{PING} post(T) :- got(T);"),
            "",
            "in a file of its own",
        ),
        (
            &format!("{PING} got(R) :- sys_error(R, _);"),
            "fail(T) :- got(_, T);",
            "does not model",
        ),
    ] {
        let error = model(program, spec).err().unwrap();
        assert!(error.contains(message), "{error}");
    }
}
