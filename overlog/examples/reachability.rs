//! Compiles a program, runs it with some events, and queries the result.

use overlog::{
    CompileOptions, Host, Limits, Node, Options, Row, Selection, Sources, Status, Time, Value,
};
use std::sync::Arc;

const PROGRAM: &str = "
    table link(From: string, To: string);
    view reachable(From: string, To: string);
    event connect(From: string, To: string);

    stores_link: link(A, B) :- connect(A, B);
    reaches_neighbor: reachable(A, B) :- link(A, B);
    reaches_transitively: reachable(A, C) :- reachable(A, B), link(B, C);
";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut sources = Sources::new();
    sources.add("main.olg", PROGRAM);
    let (program, _warnings) =
        overlog::compile("main.olg", &sources, &[], CompileOptions::default())?;
    let connect = program.find("connect").ok_or("connect is not declared")?;

    let mut node = Node::new(Arc::new(program), Options::new(Value::addr("local")))?;
    node.start(true, Time::default())?;
    let event = |from: &str, to: &str| (connect, Row::new(&[from.into(), to.into()]));
    let output = node.run(vec![event("a", "b"), event("b", "c")], Time::default())?;
    // A host would now store the changes and send the messages.
    assert_eq!((output.changes.len(), output.messages.len()), (2, 0));

    let text = r#"? reachable("a", To);"#;
    let query = overlog::prepare_query(node.program(), text, &Host::default())?;
    let limits = Limits {
        steps: 1_000_000,
        bytes: 1 << 20,
    };
    let mut stream = node.select(&query, &Selection::default(), limits)?;
    let mut rows = Vec::new();
    loop {
        let page = node.advance(&mut stream, 1_000)?;
        rows.extend(page.added);
        if page.status == Status::Finished {
            break;
        }
    }
    rows.sort();
    println!("{:?}: {rows:?}", query.columns);
    let expected = ["b", "c"].map(|to| Row::new(&["a".into(), to.into()]));
    assert_eq!(rows, expected);
    Ok(())
}

#[test]
fn query_returns_reachable_nodes() -> Result<(), Box<dyn std::error::Error>> {
    main()
}
