//! Scripts, CSV facts and the prompt.

use super::{run, setup, source};
use overlog_analysis::Session;

fn output(text: &str, nodes: &str) -> Result<String, String> {
    run(&setup(vec![source("p.olg", text)], nodes), None, &[]).map(|lines| lines.join("\n"))
}

#[test]
fn a_dump_shows_the_definitions_above_it() {
    let text = "define(link, {int, int});\ndefine(path, {int, int});\npath(A, B) :- link(A, B);\nlink(1, 2);\n\\dump path\n\
        path(A, C) :- path(A, B), link(B, C);\nlink(2, 3);\n\\dump path\n";
    assert_eq!(
        output(text, "").unwrap(),
        "path(1, 2);\npath(1, 2);\npath(1, 3);\npath(2, 3);"
    );
}

const COUNTER: &str = "table total(N: int) keys(); table soft(N: int) volatile; total(0);
event add(N: int); event tell(@To: addr, N: int); event told(N: int);
tell(@addr(\"b\"), N) :- add(N); told(N) :- tell(_, N); soft(N) :- tell(_, N); update total(N += M) :- tell(_, M);\n";

#[test]
fn scripts_give_inputs_and_faults() {
    let after = |script: &str| {
        output(
            &format!(
                "{COUNTER}{script}\n? t(N, S) :- total(N), N > 0, S := list<X> {{ soft(X) }};"
            ),
            "a b",
        )
    };
    assert_eq!(
        after("> @a add(2); add(3)").unwrap(),
        "told(2); // at b\ntold(3); // at b\nt(5, [2, 3]); // at b"
    );
    assert_eq!(
        after("\\lose a b 1\n> @a add(2)\n> @a add(3);").unwrap(),
        "told(3); // at b\nt(3, [3]); // at b"
    );
    assert!(
        after("\\duplicate a b 2 3\n\\at 2 @a add(2)")
            .unwrap()
            .ends_with("t(4, [2]); // at b")
    );
    assert!(
        after("\\restart b 3\n> @a add(2)\n> @a add(3)")
            .unwrap()
            .ends_with("t(2, []); // at b")
    );
    assert_eq!(after("\\crash b 2\n> @a add(2)").unwrap(), "");
}

#[test]
fn invalid_script_lines_have_positions() {
    for (line, message) in [
        ("> add(1)", "p.olg:4: add has no location column"),
        ("> @c add(1)", "p.olg:4: unknown node c"),
        ("> @a add(\"x\")", "p.olg (script):4:"),
        ("> @a total(1)", "p.olg:4: total is not an event"),
        ("\\dump totals", "p.olg:4: cannot dump totals"),
        ("\\lose a b", "p.olg:4: invalid fault"),
        ("\\step 2\n\\crash a 1", "p.olg:5: round 1 is over"),
        ("\\list", "p.olg:4: unknown command"),
        ("? totl(N);", "p.olg (script):4:3"),
    ] {
        let error = output(&format!("{COUNTER}{line}"), "a b").unwrap_err();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn spreadsheet_csv_exports_are_parsed() {
    let load = |csv: &str| {
        let mut setup = setup(
            vec![source("p.olg", "table t(Name: string, N: int, Ok: bool);")],
            "",
        );
        setup.facts.push(("t".to_owned(), source("t.csv", csv)));
        run(&setup, None, &[]).map(|lines| lines.join(" "))
    };
    for csv in [
        "\"a, \"\"b\"\"\",1,true\nc,2,false",
        "\u{feff}Name,N,Ok\r\n\"a, \"\"b\"\"\", 1 ,TRUE\r\n\r\nc,2,FALSE\r\n,,\r\n",
        "ok;n;name\ntrue;1;\"a, \"\"b\"\"\"\nfalse;2;c\n",
        "Exported in May\n\nName,N,Ok\n\"a, \"\"b\"\"\",1,true\nc,2,false",
        "\"a, \"\"b\"\"\",1.0,true\nc,0.2E+01,false",
        "sep=|\r\n\"a, \"\"b\"\"\"|1|true\r\nc|2|false\r\n",
        "N, Name, Ok\n1, \"a, \"\"b\"\"\", true\n2, c, false\n",
        "\"a, \"\"b\"\"\",1,true,\nc,2,false,\n",
        "Name,N,Ok\r\"a, \"\"b\"\"\",1,true\rc,2,false\r",
        "Note\tName\tN\tOk\nx\t\"a, \"\"b\"\"\"\t1\ttrue\ny\tc\t2\tfalse\n",
    ] {
        assert_eq!(
            load(csv).unwrap(),
            r#"t("a, \"b\"", 1, true); t("c", 2, false);"#
        );
    }
    assert!(
        load("a,1,true\nb,x,true")
            .unwrap_err()
            .starts_with("t.csv, row 2: column N must be of type int")
    );
    for (csv, cause) in [
        ("Exported in May\na,1,true", "delete a title"),
        ("a,1,true\n\"b,2,true\nc,3,true", "row 2"),
        ("Name,N,Ok\na,1,true,more", "the header has 3"),
        ("a,1,true\n Total,1,true", "row 2: it looks like a total"),
        ("a,1.5,true", "must be of type int"),
        ("a,1.000,true", "must be of type int"),
        ("a,1E+19,true", "must be of type int"),
    ] {
        let error = load(csv).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
    assert!(
        load("a,1")
            .unwrap_err()
            .starts_with("t.csv, row 1: found 2 fields")
    );
}

#[test]
fn the_prompt_survives_invalid_entries() {
    let (mut session, mut lines) = (Session::new(&setup(Vec::new(), "")), Vec::new());
    let entries = [
        ("table t(A: int); event e(A: int);", true),
        ("t(A) :- f(A);", false),
        ("e(1);", true),
        ("t(A) :- e(A);", true),
        ("next e(A + 1) :- e(A), A > 5;", true),
        ("> e(6)", false),
        ("> e(2)", true),
        ("\\dump t", true),
    ];
    for (entry, is_valid) in entries {
        assert_eq!(
            session
                .enter(entry, &mut |line| lines.push(line.to_string()))
                .is_ok(),
            is_valid,
            "{entry}"
        );
    }
    assert_eq!(lines, ["t(1);", "t(2);"]);
}
