//! Small programs, with their exact diagnostics and lowered rules.
//!
//! `BOOMFS_GOLDEN=1 cargo test -p overlog golden` rewrites the files in `golden/`; read the difference before
//! you keep it.
#![allow(
    clippy::disallowed_methods,
    reason = "golden files and the documentation are on disk"
)]

mod show;

use crate::diag::{CODES, Diagnostics};
use crate::functions::{EvalError, Function};
use crate::ir::{Program, Type};
use crate::value::Value;
use crate::{CompileOptions, Dialect, Sources, compile, compile_query};
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::path::PathBuf;

fn host() -> Vec<Function> {
    vec![Function::new(
        "double",
        &[Type::Int],
        Type::Int,
        |args| match args {
            [Value::Int(i)] => i
                .checked_mul(2)
                .map(Value::Int)
                .ok_or_else(|| EvalError("overflow".to_owned())),
            _ => Err(EvalError("no int".to_owned())),
        },
    )]
}

fn build(text: &str) -> Result<(Program, String), Diagnostics> {
    let mut sources = Sources::new();
    sources.add("t.olg", text);
    // `schema.olg` is there for the programs that include something.
    sources.add(
        "schema.olg",
        "table from_schema(A: int, B: string) keys(A);\nwatch(from_schema);\n",
    );
    let jol = text.starts_with("// jol");
    let dialect = if jol { Dialect::Jol } else { Dialect::Overlog };
    let (program, warnings) = compile("t.olg", &sources, &host(), CompileOptions { dialect })?;
    let diagnostics_of: Vec<String> = warnings
        .iter()
        .map(|d| d.render(&program.sources))
        .collect();
    Ok((program, diagnostics_of.join("\n")))
}

/// A program's diagnostics, or `ok`.
fn diagnostics_of(text: &str) -> String {
    match build(text) {
        Ok((_, warnings)) if warnings.is_empty() => "ok\n".to_owned(),
        Ok((_, warnings)) => warnings,
        Err(diagnostics) => diagnostics.render(),
    }
}

/// A case of a golden file: a name, a text and what comes of it.
struct Case {
    name: String,
    text: String,
    expected: String,
}

const CASE: &str = "\n==== ";
const RESULT: &str = "\n---- result\n";

fn golden(file: &str, run: impl Fn(&str) -> String) -> Vec<Case> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("src/check/golden")
        .join(file);
    let all = format!("\n{}", std::fs::read_to_string(&path).unwrap());
    let mut cases = Vec::new();
    for part in all.split(CASE).skip(1) {
        let (name, rest) = part.split_once('\n').unwrap();
        let (text, expected) = rest.split_once(RESULT).unwrap_or((rest, ""));
        let text = text.trim_end().to_owned();
        cases.push(Case {
            name: name.to_owned(),
            text,
            expected: expected.trim_end().to_owned(),
        });
    }
    if std::env::var_os("BOOMFS_GOLDEN").is_some() {
        let write = |case: &Case| {
            format!(
                "==== {}\n{}{RESULT}{}\n",
                case.name,
                case.text,
                run(&case.text).trim_end()
            )
        };
        let text: Vec<String> = cases.iter().map(write).collect();
        std::fs::write(&path, text.join("\n")).unwrap();
        return cases;
    }
    for case in &cases {
        assert_eq!(
            run(&case.text).trim_end(),
            case.expected,
            "{}: {}",
            file,
            case.name
        );
    }
    cases
}

#[test]
fn golden_diagnostics() {
    let cases = golden("diagnostics.txt", |text| match text.strip_prefix("?") {
        // A query on the program after the first empty line.
        Some(rest) => {
            let (query, program) = rest.split_once('\n').unwrap();
            let (program, _) = build(program).unwrap();
            compile_query(&program, query.trim()).map_or_else(|d| d.render(), |_| "ok".to_owned())
        }
        None => diagnostics_of(text),
    });
    let covered: BTreeSet<&str> = cases
        .iter()
        .filter_map(|c| c.name.split(' ').next())
        .collect();
    // Only a host knows the units of its columns.
    for (code, _) in CODES
        .iter()
        .filter(|(code, _)| *code != crate::diag::code::WRONG_RESULT)
    {
        assert!(covered.contains(code), "no case for {code}");
    }
    for case in &cases {
        let code = case.name.split(' ').next().unwrap();
        let expected = if code == "ok" { "ok" } else { code };
        assert!(
            case.expected.contains(expected),
            "{} does not show {expected}",
            case.name
        );
    }
}

#[test]
fn golden_lowering() {
    golden("lowering.txt", |text| match build(text) {
        Ok((program, _)) => show::program(&program),
        Err(diagnostics) => diagnostics.render(),
    });
}

#[test]
fn golden_queries() {
    let schema = "const LEAST = 7; words kind = file | dir; fn old(I, S) :- inode(I, K, Size), Size > S, K != dir;\n\
                  table inode(Ino: int, Kind: kind, Size: int) keys(Ino);\n\
                  table dentry(Parent: int, Name: string, Ino: int) keys(Parent, Name);\n\
                  view big(Ino: int); big(I) :- inode(Ino: I, Size: S), S > 1000;\n\
                  event made(Ino: int); event gone(Ino: int); gone(I) :- inode#delete(I, _, _);\n\
                  table twice(A: int); twice(double(I)) :- made(I);\n";
    let (program, _) = build(schema).unwrap();
    golden("queries.txt", |text| {
        match compile_query(&program, text.trim()) {
            Ok(query) => {
                let mut whole = program.clone();
                whole.functions = query.functions.clone();
                format!(
                    "columns: {}\n{}",
                    query.columns.join(" | "),
                    show::rule(&whole, &query.rule)
                )
            }
            Err(diagnostics) => diagnostics.render(),
        }
    });
}

#[test]
fn codes_are_unique_and_sorted() {
    assert!(CODES.windows(2).all(|w| w[0].0 < w[1].0));
}

#[test]
fn includes_are_read_once_and_relative_to_the_includer() {
    let mut sources = Sources::new();
    sources.add(
        "rules/main.olg",
        "include \"a.olg\"; include \"../lib/b.olg\"; include \"a.olg\"; x(2);",
    );
    assert_eq!(
        sources.missing("rules/main.olg"),
        ["lib/b.olg", "rules/a.olg"]
    );
    sources.add(
        "rules/a.olg",
        "include \"main.olg\"; include \"../lib/b.olg\"; table x(A: int); watch(x);",
    );
    sources.add("lib/b.olg", "x(1);");
    assert_eq!(sources.missing("rules/main.olg"), Vec::<String>::new());
    let (program, warnings) =
        compile("rules/main.olg", &sources, &[], CompileOptions::default()).unwrap();
    assert!(warnings.is_empty());
    let rows: Vec<String> = program
        .facts
        .iter()
        .map(|f| format!("{:?}", f.row))
        .collect();
    assert_eq!(rows, ["[1]", "[2]"]);
    let names: Vec<&str> = program.sources.iter().map(|s| s.name.as_str()).collect();
    assert_eq!(names, ["rules/main.olg", "rules/a.olg", "lib/b.olg"]);
}

#[test]
fn prefixed_include_copies_a_source_under_new_names() {
    let mut sources = Sources::new();
    sources.add(
        "walk.olg",
        "const STEPS = 3; table edge(A: int, B: int); event at(A: int); fn goes(A, B) :- at(A), edge(A, B);
        next: at(B) :- goes(A, B), A < STEPS; twice: at(A * 2) :- at(A), A < limit(STEPS); fn limit(X) = X - 1;",
    );
    sources.add(
        "main.olg",
        "include \"walk.olg\"; include \"walk.olg\" as other; include \"walk.olg\" as other; \
        other_edge(1, 2); other_at(A) :- at(A);",
    );
    let (program, _) = compile("main.olg", &sources, &[], CompileOptions::default()).unwrap();
    let relations = program.relations.iter().map(|r| r.name.as_str());
    let relations: Vec<&str> = relations.filter(|r| !r.starts_with("sys_")).collect();
    assert_eq!(relations, ["edge", "at", "other_edge", "other_at"]);
    let rules: Vec<&str> = program.rules.iter().map(|r| r.name.as_str()).collect();
    assert_eq!(
        rules,
        ["next", "twice", "other_next", "other_twice", "other_at_1"]
    );
}

#[test]
fn a_wildcard_includes_each_match_once_in_name_order() {
    let mut sources = Sources::new();
    sources.add(
        "r/main.olg",
        "include 'ops/c.olg'; include 'ops/*.olg'; include '*.olg'; view x(A: int); x(5);",
    );
    sources.add("r/ops/c.olg", "x(1);");
    sources.add("r/ops/b.olg", "x(3); include '../lib/d.olg';");
    sources.add("r/ops/a.olg", "x(2);");
    for ignored in [
        "r/ops/.a.olg",
        "r/ops/a.txt",
        "r/ops/old/a.olg",
        "ops/a.olg",
    ] {
        sources.add(ignored, "x(0);");
    }
    assert_eq!(sources.missing("r/main.olg"), ["r/lib/d.olg"]);
    assert_eq!(
        sources.wildcards("r/main.olg"),
        ["r/", "r/ops/"].map(|directory| (directory.to_owned(), ".olg".to_owned()))
    );
    sources.add("r/lib/d.olg", "x(4);");
    let (program, _) = compile("r/main.olg", &sources, &[], CompileOptions::default()).unwrap();
    let rows: Vec<Value> = program.facts.iter().map(|f| f.row[0].clone()).collect();
    assert_eq!(rows, [1, 2, 3, 4, 5].map(Value::Int));
}

#[test]
fn extensions_follow_the_declared_values_of_an_enumeration() {
    let text = "words op += c | d;\nwords op = a | b;\nwords op += e;\nview v(Op: op, Order: list);\n\
        v(e, [order(a), order(b), order(c), order(d), order(e)]);\n";
    let (program, _) = build(text).unwrap();
    assert_eq!(program.facts[0].row[1].to_string(), "[0, 1, 2, 3, 4]");
    assert_eq!(crate::format(text).unwrap(), text);
}

#[test]
fn a_missing_main_source_is_reported() {
    let error = compile("none.olg", &Sources::new(), &[], CompileOptions::default()).unwrap_err();
    assert!(
        error
            .render()
            .starts_with("error[OLG0015]: source none.olg is not registered"),
        "{error}"
    );
}

#[test]
fn all_errors_of_a_file_are_reported_together() {
    let text = "table t(A: int;\nevent e(X: itn);\nt(X) :- e(X), ;\nt(A) :- f(A);\ne(B) :- e(A);\n";
    let codes: Vec<&str> = build(text)
        .unwrap_err()
        .list
        .iter()
        .map(|d| d.code)
        .collect();
    assert_eq!(
        codes,
        ["OLG0010", "OLG0103", "OLG0010", "OLG0201", "OLG0301"]
    );
}

fn chain(statement: impl Fn(usize) -> String) -> String {
    let first = "fn f0(X) = X > 0; table t(A: int);".to_owned();
    (0..5_000).fold(first, |all, n| all + &statement(n))
}

#[test]
fn deep_nesting_is_rejected_without_stack_overflow() {
    let deep = [
        format!("t({}1{});", "(".repeat(50_000), ")".repeat(50_000)),
        format!("t({}1{});", "[".repeat(50_000), "]".repeat(50_000)),
        format!("t({}X);", "!".repeat(50_000)),
        format!("t({}X);", "- ".repeat(50_000)),
        format!("t(1{});", " + 1".repeat(50_000)),
        format!("t(X{});", "[0]".repeat(50_000)),
        format!("t({}1);", "f(".repeat(50_000)),
        format!("t(1{});", " ? 1 : 1".repeat(50_000)),
        format!("a(X) :- {}b(X);", "N := count<X> { ".repeat(50_000)),
        // Each needs the next one, or is nested once more.
        chain(|n| format!("const C{n} = C{} + 1;", n + 1)),
        chain(|n| format!("fn f{n}(X) :- f{}(X);", n + 1)),
        chain(|n| format!("fn f{}(X) :- t(X), notin f{n}(X);", n + 1)),
        chain(|n| format!("fn f{}(X) = f{n}(X) + f{n}(X);", n + 1)),
        chain(|n| format!("fn f{}(X) :- f{n}(X), f{n}(X);", n + 1)),
    ];
    for text in deep {
        let error = build(&text).unwrap_err();
        assert!(
            error.list.iter().any(|d| d.code == "OLG0011"),
            "{}",
            error.list.len()
        );
    }
}

/// The blocks of docs/overlog/OVERLOG.md between fences that start with this word.
fn blocks(fence: &str) -> Vec<String> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/overlog/OVERLOG.md");
    let text = std::fs::read_to_string(path).unwrap();
    let mut out = Vec::new();
    let mut block: Option<String> = None;
    for line in text.lines() {
        match &mut block {
            Some(_) if line == "```" => out.extend(block.take()),
            Some(text) => text.extend([line, "\n"]),
            None if line.strip_prefix("```") == Some(fence) => block = Some(String::new()),
            None => {}
        }
    }
    out
}

#[test]
fn examples_of_the_documentation_compile() {
    let blocks = blocks("overlog");
    assert!(blocks.len() > 10);
    for text in blocks {
        if let Err(diagnostics) = build(&text) {
            panic!("{text}\n{diagnostics}");
        }
    }
}

#[test]
fn invalid_documentation_examples_fail_with_documented_codes() {
    let blocks = blocks("overlog,error");
    assert!(!blocks.is_empty());
    for text in blocks {
        let code = text.split("// ").nth(1).and_then(|c| c.get(..7)).unwrap();
        let error = build(&text).unwrap_err();
        assert!(error.list.iter().any(|d| d.code == code), "{text}\n{error}");
    }
}

#[test]
fn the_documentation_lists_every_code_and_function() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/overlog/OVERLOG.md");
    let text = std::fs::read_to_string(path).unwrap();
    for (code, _) in CODES {
        assert!(
            text.contains(code),
            "docs/overlog/OVERLOG.md does not explain {code}"
        );
    }
    for function in crate::functions::builtins() {
        assert!(
            text.contains(&format!("`{}(", function.name)),
            "docs/overlog/OVERLOG.md does not list {}",
            function.name
        );
    }
}

/// Words that make programs which get far before they fail.
const SOUP: &[&str] = &[
    "table",
    "view",
    "event",
    "timer",
    "watch",
    "invariant",
    "define",
    "const",
    "fn",
    "words",
    "record",
    "with",
    "order",
    "LIMIT",
    "kind",
    "r",
    "|",
    "..",
    "include",
    "program",
    "import",
    "delete",
    "update",
    "next",
    "public",
    "notin",
    "in",
    "keys",
    "volatile",
    "replicated",
    "by",
    "kept",
    "lazy",
    "eager",
    "t",
    "v",
    "e",
    "f",
    "X",
    "Y",
    "N",
    "_",
    "count",
    "sum",
    "max",
    "argmax",
    "top",
    "int",
    "string",
    "addr",
    "list",
    "any",
    "size",
    "split",
    "(",
    ")",
    "{",
    "}",
    "[",
    "]",
    ",",
    ";",
    ":",
    "::",
    ":-",
    ":=",
    "+=",
    "+",
    "-",
    "*",
    "/",
    "%",
    "==",
    "=",
    "!=",
    "!",
    "<",
    "<=",
    ">",
    ">=",
    "&&",
    "||",
    "?",
    "@",
    "#",
    ".",
    "#insert",
    "#delete",
    "1",
    "0",
    "2.5",
    "9223372036854775808",
    "500ms",
    "0xff",
    "\"a\"",
    "@\"h:1\"",
    "true",
    "null",
    "\n",
    "/*",
    "*/",
    "//",
    "\"",
    "\\",
    "const LIMIT = 3;",
    "fn h(X) = X + LIMIT;",
    "fn i(X) :- t(X, Y), h(Y) > 0;",
    "words kind = file | dir;",
    "record r(A: int, B: kind);",
    "event z(R: r, K: kind);",
    "r(1, dir)",
    "z(R, K)",
    "i(X)",
    "notin i(X)",
    "R with { A: 1 }",
    "R.A",
    "[X, ..] := L",
    "table t(A: int, B: int) keys(A);",
    "view v(A: int);",
    "event e(X: int);",
    "event f(@To: addr, X: int);",
    "t(X, Y) :- e(X), Y := X + 1;",
    "v(X) :- t(X, _), notin v(X);",
    "N := count<X> { t(X, _) }",
    "X, Y in L",
];

fn cases() -> u32 {
    200 * std::env::var("BOOMFS_TEST_SCALE").map_or(1, |scale| scale.parse().unwrap())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases()))]

    #[test]
    fn random_tokens_never_panic(words in prop::collection::vec(0..SOUP.len(), 0..80)) {
        let text = words.into_iter().map(|w| SOUP[w]).collect::<Vec<_>>().join(" ");
        let _ = diagnostics_of(&text);
    }

    #[test]
    fn statements_of_random_tokens_never_panic(words in prop::collection::vec(0..SOUP.len(), 0..20)) {
        let body = words.into_iter().map(|w| SOUP[w]).collect::<Vec<_>>().join(" ");
        let text = format!("table t(A: int, B: int) keys(A); event e(X: int); view v(A: int); t(X, Y) :- e(X), {body};");
        let _ = diagnostics_of(&text);
        let (program, _) = build("table t(A: int, B: int) keys(A); event e(X: int); view v(A: int);").unwrap();
        let _ = compile_query(&program, &body).map_err(|d| d.render());
    }

    #[test]
    fn bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = diagnostics_of(&String::from_utf8_lossy(&bytes));
    }

    #[test]
    fn text_never_panics(text in "\\PC{0,200}") {
        let _ = diagnostics_of(&text);
    }
}

#[test]
fn a_warning_does_not_stop_a_program() {
    // An unread table is a warning and does not stop the program.
    let (_, warnings) = build("table t(A: int); t(1);").unwrap();
    assert!(warnings.starts_with("warning[OLG0903]"), "{warnings}");
}
