//! The messages and text forms of streamed queries.

use super::*;

pub(crate) fn messages(book: &mut Book) {
    use QueryMode::{Changes, Explain, Rows, Watch, Why, WhyNot};
    let (req, credit) = (9, 4096);
    for mode in [Rows, Watch, Changes, Explain, Why, WhyNot] {
        let request = QueryRequest {
            mode,
            order: vec![("N".to_owned(), true)],
            limit: Some(10),
            interval_ms: 250,
            ..QueryRequest::new("? up(N);")
        };
        let name = format!("open_query.{mode:?}").to_lowercase();
        book.add(
            &name,
            &ToNameNode::OpenQuery {
                req,
                request,
                credit,
            },
        );
    }
    book.add("query_credit", &ToNameNode::QueryCredit { req, credit });
    book.add("flushed", &ToNameNode::Flushed { number: 3 });
    let page = QueryPage {
        columns: vec!["N".to_owned()],
        added: vec!["[1]".to_owned()],
        removed: vec!["[2]".to_owned()],
        run: 7,
        restarted: false,
        up_to_date: true,
    };
    assert_eq!(page.cost(), 207, "both sides must count alike");
    book.add("query_page", &FromNameNode::QueryPage { req, page });
    let warning = Some("late".to_owned());
    book.add(
        "query_progress",
        &FromNameNode::QueryProgress { req, warning },
    );
    book.add("flush", &FromNameNode::Flush { number: 3 });
}

#[test]
fn escaped_names_round_trip() {
    assert_eq!(text::escape(b"a\xff\xc3\xa9"), "a\u{fffd}ff\u{e9}");
    assert_eq!(text::unescape("\u{fffd}+1"), "\u{fffd}+1".as_bytes());
    assert_eq!(text::literal(b"a\"\\\n\xff"), r#""a\"\\\x0a\xff""#);
    // Every string of five bytes over an alphabet that can spell an escape.
    let alphabet = b"\xef\xbf\xbd\xfff\0";
    for n in 0..6_usize.pow(5) {
        let name = [0, 1, 2, 3, 4].map(|at| alphabet[n / 6_usize.pow(at) % 6]);
        assert_eq!(text::unescape(&text::escape(&name)), name);
    }
}
