//! Generated coordination, checked by comparing the outputs of all schedules.

use super::{file, run, searched, setup, source};
use overlog::ir::Source;
use overlog_analysis::order::{Roles, coordinate};
use overlog_analysis::{Bounds, Model, Strategy, Verdict};

/// Producers a and b repeat their rows, the end of each key and a request at every timer, so a restart loses no input.
const PRODUCERS: &str = r#"
timer tick(1s);
table data(@Node: addr, Key: int, Value: int);
table done(@Node: addr, Key: int);
table wanted(Key: int);
event item(@To: addr, Key: int, Value: int);
event end(@Node: addr, Key: int);
event ask(@To: addr, Key: int);
table stored(Key: int, Value: int);
event out(Key: int, Value: int);
data(@"a", 1, 10); data(@"b", 1, 20); data(@"b", 2, 30);
done(@"a", 1); done(@"a", 2); done(@"b", 1); done(@"b", 2);
wanted(1); wanted(2);
emit: item(@addr("c"), Key, Value) :- tick(_), data(_, Key, Value);
finish: end(@Me, Key) :- tick(_), done(@Me, Key);
inquire: ask(@addr("c"), Key) :- tick(Now), Now > 1s, done(@"a", Key);
store: stored(Key, Value) :- item(_, Key, Value);
"#;

fn sealing(producers: &[&str], event: &str, column: &str) -> Roles {
    let mut roles = Roles::default();
    roles.producers = vec![(
        None,
        producers.iter().map(|&name| name.to_owned()).collect(),
    )];
    roles.closes = vec![(None, (event.to_owned(), column.to_owned()))];
    roles
}

fn ordering() -> Roles {
    let mut roles = Roles::default();
    roles.always_order = true;
    roles
}

/// The coordinated program, whose reasons must mention `reason`.
fn coordinated(program: &Source, roles: &Roles, reason: &str) -> Source {
    let result = coordinate(std::slice::from_ref(program), roles).unwrap();
    assert!(
        result.reasons.concat().contains(reason),
        "{:?}",
        result.reasons
    );
    source("coordinated.olg", &result.text.unwrap())
}

/// Any two delays and duplicates before round `eff`.
fn reordering(eot: u32, eff: u32) -> Bounds {
    let mut bounds = Bounds::new(eot, eff, 0);
    (bounds.losses, bounds.faults) = (Some(0), Some(2));
    (bounds.delays, bounds.duplicates) = (2, 2);
    bounds
}

/// Also losses and restarts.
fn all_faults(eot: u32, eff: u32) -> Bounds {
    let mut bounds = reordering(eot, eff);
    (bounds.losses, bounds.restarts) = (None, 2);
    bounds
}

fn is_safe(model: &Model, bounds: &Bounds) -> bool {
    let report = searched(model, Strategy::Exhaustive, bounds);
    assert!(
        report.warnings.is_empty() && report.verdict != Verdict::Vacuous,
        "{report:?}"
    );
    report.verdict == Verdict::Exhausted
}

fn is_confluent(files: &[&Source], nodes: &str, bounds: &Bounds) -> bool {
    let setup = setup(files.iter().copied().cloned().collect(), nodes);
    is_safe(&Model::confluence(&setup, &[], bounds.eot).unwrap(), bounds)
}

/// The output events of a run, sorted and without repetitions.
fn outputs(files: &[&Source], nodes: &str, prefix: &str) -> Vec<String> {
    let setup = setup(files.iter().copied().cloned().collect(), nodes);
    let lines = run(&setup, Some(14), &[]).unwrap().into_iter();
    let mut lines = Vec::from_iter(lines.filter(|line| line.starts_with(prefix)));
    lines.sort();
    lines.dedup();
    lines
}

#[test]
fn the_examples_have_an_anomaly_only_without_coordination() {
    for (program, script, nodes, roles, reason, output) in [
        (
            "cart/destructive.olg",
            "cart/visit.script",
            "client server",
            Roles::default(),
            "Ordered action, checkout",
            "receipt(",
        ),
        (
            "word_count/count.olg",
            "word_count/text.script",
            "a b r",
            sealing(&["a", "b"], "end", "Batch"),
            "Sealed on word.Batch",
            "total(",
        ),
        (
            "clicks/report.olg",
            "clicks/day.script",
            "a b r1 r2",
            sealing(&["a", "b"], "campaign_ends", "Campaign"),
            "Sealed on click.Campaign",
            "poor(",
        ),
    ] {
        let [before, script] = [program, script].map(|name| file(&format!("examples/{name}")));
        let after = coordinated(&before, &roles, reason);
        let bounds = reordering(14, 6);
        assert!(
            !is_confluent(&[&before, &script], nodes, &bounds),
            "{program}"
        );
        assert!(
            is_confluent(&[&after, &script], nodes, &bounds),
            "{program}"
        );
        let [before, after] =
            [&before, &after].map(|program| outputs(&[program, &script], nodes, output));
        assert!(
            !before.is_empty() && before == after,
            "{before:?} {after:?}"
        );
    }
}

#[test]
fn the_ordered_cart_meets_its_specification() {
    let cart = coordinated(
        &file("examples/cart/destructive.olg"),
        &Roles::default(),
        "Ordered",
    );
    let model = Model::load(&setup(vec![cart, file("examples/cart/spec.olg")], "")).unwrap();
    let mut bounds = reordering(14, 5);
    bounds.inputs = 2;
    assert!(is_safe(&model, &bounds));
}

#[test]
fn sealing_gives_each_kind_of_reader_the_complete_rows_despite_losses_and_restarts() {
    for (reader, expected) in [
        ("out(K, N) :- ask(_, K), N := sum<V> { stored(K, V) };", "out(1, 30); out(2, 30);"),
        ("out(K, count<*>) :- ask(_, K), stored(K, _);", "out(1, 2); out(2, 1);"),
        ("out(K, 0) :- ask(_, K), notin stored(K, 20);", "out(2, 0);"),
        ("out(K, N) :- tick(_), wanted(K), N := count<*> { stored(K, _) };", "out(1, 2); out(2, 1);"),
        ("view total(K: int, N: int); total(K, sum<V>) :- stored(K, V); out(K, N) :- total(K, N);", "out(1, 30); out(2, 30);"),
        ("out(K, 0) :- tick(_), wanted(K), notin stored(K, 20);", "out(2, 0);"),
        ("out(K, sum<V>) :- item(_, K, V);", "out(1, 30); out(2, 30);"),
        (
            "event slow(K: int, V: int); table late(K: int, V: int); next slow(K, V) :- stored#insert(K, V);
             late(K, V) :- slow(K, V); out(K, N) :- ask(_, K), N := sum<V> { late(K, V) };",
            "out(1, 30); out(2, 30);",
        ),
    ] {
        let before = source("p.olg", &format!("{PRODUCERS}{reader}"));
        let after = coordinated(&before, &sealing(&["a", "b"], "end", "Key"), "Sealed on item.Key");
        let lines = outputs(&[&after], "a b c", "out(");
        let at_consumer = lines.iter().filter_map(|line| line.strip_suffix(" // at c"));
        assert_eq!(Vec::from_iter(at_consumer).join(" "), expected, "{reader}");
        assert!(is_confluent(&[&after], "a b c", &all_faults(12, 4)), "{reader}");
        let is_right = outputs(&[&before], "a b c", "out(") == lines;
        assert!(!is_right || !is_confluent(&[&before], "a b c", &all_faults(12, 4)), "{reader}");
    }
}

#[test]
fn ordering_makes_replicas_agree_despite_losses_and_restarts() {
    let register = source(
        "register.olg",
        r#"table own(@Node: addr, Value: int); table replica(Node: addr); table has_sent(Value: int);
        timer tick(1s); event write(@To: addr, Value: int); table history(Values: list) keys();
        own(@"a", 1); own(@"b", 2); own(@"c", 3); replica(@"b"); replica(@"c"); history([]);
        write(@To, V) :- tick(_), own(_, V), notin has_sent(V), replica(To);
        has_sent(V) :- tick(_), own(_, V);
        history(Old + [V]) :- write(_, V), history(Old);"#,
    );
    let spec = source(
        "spec.olg",
        r#"fail(1) :- history(@"b", One), history(@"c", Other), One != Other;
        fail(2) :- history(@"b", Values), own(_, V), N := count<I> { I, V in Values }, N != 1;"#,
    );
    let ordered = coordinated(&register, &Roles::default(), "Ordered write");
    for (program, expected) in [(register, false), (ordered, true)] {
        let model = Model::load(&setup(vec![program, spec.clone()], "a b c")).unwrap();
        assert_eq!(is_safe(&model, &all_faults(18, 5)), expected);
    }
    // Ordering leaves runs different.
    let [program, script, spec] = ["report.olg", "day.script", "agreement.olg"]
        .map(|name| file(&format!("examples/clicks/{name}")));
    let (ordered, bounds) = (
        coordinated(&program, &ordering(), "--order"),
        reordering(14, 5),
    );
    assert!(!is_confluent(&[&ordered, &script], "a b r1 r2", &bounds));
    for (program, expected) in [(program, false), (ordered, true)] {
        let model = Model::load(&setup(
            vec![program, script.clone(), spec.clone()],
            "a b r1 r2",
        ));
        assert_eq!(is_safe(&model.unwrap(), &bounds), expected);
    }
}

#[test]
fn nothing_is_resent_while_acknowledgments_arrive() {
    let lines = (1..=8).map(|n| format!("> line(@\"a\", 1, {n}, [\"x\"])\n"));
    let script = source("s", &String::from_iter(lines));
    let spec = source(
        "spec.olg",
        "fail(Line) :- word_data_log(One, _, _, _, _, Line), word_data_log(Other, _, _, _, _, Line), One < Other;",
    );
    let count = coordinated(
        &file("examples/word_count/count.olg"),
        &sealing(&["a"], "end", "Batch"),
        "Sealed",
    );
    let model = Model::load(&setup(vec![count, script, spec], "a r")).unwrap();
    assert!(is_safe(&model, &Bounds::new(14, 0, 0)));
    assert!(
        !is_safe(&model, &Bounds::new(14, 3, 0)),
        "a lost acknowledgment causes no repetition"
    );
}

#[test]
fn a_row_after_the_close_or_from_another_node_violates_an_invariant() {
    let count = coordinated(
        &file("examples/word_count/count.olg"),
        &sealing(&["a", "b"], "end", "Batch"),
        "Sealed",
    );
    for (script, invariant) in [
        (
            "> end(@\"a\", 1)\n> line(@\"a\", 1, 1, [\"x\"])",
            "word_sent_after_close",
        ),
        ("> line(@\"r\", 1, 1, [\"x\"])", "word_sent_by_other_node"),
    ] {
        let model = Model::load(&setup(vec![count.clone(), source("s", script)], "a b r")).unwrap();
        let report = searched(&model, Strategy::Exhaustive, &Bounds::new(4, 0, 0));
        assert!(report.counterexample.unwrap().violation.contains(invariant));
    }
}

#[test]
fn a_sequencer_or_receiver_outside_the_nodes_violates_an_invariant() {
    let [count, script] =
        ["count.olg", "text.script"].map(|name| file(&format!("examples/word_count/{name}")));
    let mut misspelled = ordering();
    misspelled.sequencer = Some("q".to_owned());
    for (roles, nodes, invariant) in [
        (misspelled, "a b r", "sequencer_is_not_a_node"),
        (ordering(), "a b", "receiver_is_not_a_node"),
        (Roles::default(), "a b", "word_consumer_is_not_a_node"),
    ] {
        let files = vec![coordinated(&count, &roles, "word"), script.clone()];
        let model = Model::load(&setup(files, nodes)).unwrap();
        let report = searched(&model, Strategy::Exhaustive, &Bounds::new(4, 0, 0));
        assert!(report.counterexample.unwrap().violation.contains(invariant));
    }
}

#[test]
fn a_key_can_name_its_producer_and_a_new_input_can_close_it() {
    let program = source(
        "p.olg",
        r#"event put(@N: addr, V: int); event item(@To: addr, From: addr, V: int); table got(From: addr, V: int);
        view total(From: addr, Sum: int); event out(From: addr, Sum: int);
        item(@addr("c"), Me, V) :- put(@Me, V); got(F, V) :- item(_, F, V);
        total(F, sum<V>) :- got(F, V); out(F, S) :- total(F, S);"#,
    );
    let script = source(
        "s",
        "> put(@\"a\", 1); put(@\"b\", 5)\n> put(@\"a\", 2)\n> close_item(@\"a\", @\"a\")\n",
    );
    let mut roles = Roles::default();
    roles.producers = vec![(Some("item".to_owned()), vec!["From".to_owned()])];
    let sealed = coordinated(&program, &roles, "Sealed on item.From");
    assert_eq!(
        outputs(&[&sealed, &script], "a b c", "out("),
        ["out(@\"a\", 3); // at c"]
    );
}

#[test]
fn a_program_without_races_between_messages_is_unchanged() {
    let local = "event e(A: int); table t(A: int) keys(); t(A) :- e(A);";
    for program in [file("examples/cart/monotone.olg"), source("p.olg", local)] {
        assert_eq!(
            coordinate(&[program], &Roles::default()).unwrap().text,
            None
        );
    }
}

#[test]
fn what_cannot_be_sealed_is_ordered_with_a_reason() {
    for (reader, reason) in [
        (
            "out(0, N) :- ask(_, _), N := count<*> { stored(_, _) };",
            "no column of the messages",
        ),
        (
            "out(K, N) :- ask(_, _), wanted(K), N := count<*> { stored(K, _) };",
            "ask has no column with the key K",
        ),
        (
            "out(K, N) :- ask(_, K), N := count<*> { stored(K, _) }; out(V, N) :- ask(_, V), N := count<*> { stored(_, V) };",
            "by a different key",
        ),
        (
            "out(0, N) :- tick(_), N := count<*> { stored(_, _) };",
            "NOT RESOLVED for tick",
        ),
        (
            "table last(K: int, V: int) keys(K); last(K, V) :- item(_, K, V); out(K, T) :- ask(_, K), sys_tick(_, T);",
            "NOT RESOLVED",
        ),
    ] {
        let program = source("p.olg", &format!("{PRODUCERS}{reader}"));
        let text = coordinated(&program, &Roles::default(), reason).text;
        assert!(
            text.contains("order_applies") && !text.contains("item_seal"),
            "{text}"
        );
    }
}

#[test]
fn unusable_requests_are_refused() {
    let count = file("examples/word_count/count.olg");
    let with = |more: &str| source("p.olg", &format!("{}{more}", count.text));
    let mut sequenced = Roles::default();
    sequenced.sequencer = Some("a".to_owned());
    for (program, roles, message) in [
        (
            count.clone(),
            sealing(&["a"], "end", "Id"),
            "no event end with a column Id",
        ),
        (count.clone(), sequenced, "omit --sequencer"),
        (
            file("examples/cart/destructive.olg"),
            sealing(&["a"], "pay", "Client"),
            "no message is sealed",
        ),
        (
            file("examples/cart/monotone.olg"),
            sealing(&["a"], "pay", "Client"),
            "no message is sealed",
        ),
        (
            with("table word_sent(A: int);"),
            Roles::default(),
            "word_sent",
        ),
        (
            with("alias term = word; term(@R, B, 0, 0, \"\") :- end(_, B), reducer(R);"),
            Roles::default(),
            "under another name",
        ),
    ] {
        let error = coordinate(&[program], &roles).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
    let [cart, visit, spec] = ["monotone.olg", "visit.script", "spec.olg"]
        .map(|name| file(&format!("examples/cart/{name}")));
    for (files, output, eot, message) in [
        (vec![&cart], "receipt", 10, "no rows of receipt"),
        (vec![&cart, &visit], "receipts", 10, "no relation receipts"),
        (
            vec![&cart, &visit],
            "receipt",
            4,
            "still change after round 4",
        ),
        (
            vec![&cart, &visit],
            "receipt",
            6,
            "final only after round 6",
        ),
        (vec![&cart, &spec], "receipt", 10, "cannot use"),
    ] {
        let setup = setup(files.into_iter().cloned().collect(), "");
        let settings = overlog_analysis::Search::new(Strategy::Exhaustive, reordering(eot, 4));
        let model = Model::confluence(&setup, &[output.to_owned()], eot);
        let report =
            model.and_then(|model| overlog_analysis::search(&model, &settings, &mut |_| {}));
        let error = report.unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}
