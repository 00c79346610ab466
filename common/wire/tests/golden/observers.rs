//! The messages of observers and materialized views.

use super::*;
use boomfs_wire::{
    FromObserver, ObserverInfo, QueryMode, QueryPage, QueryRequest, ToObserver, ViewReport, errno,
};

pub(crate) fn messages(book: &mut Book) {
    let name = || "v".to_owned();
    let observer = || ObserverInfo {
        id: 7,
        addr: "o:1".to_owned(),
        workers: 2,
    };
    book.op(
        "create_view",
        Op::CreateView {
            name: name(),
            text: "t".to_owned(),
            budget: 9,
            replace: true,
        },
    );
    book.op("drop_view", Op::DropView { name: name() });
    let view = ViewReport {
        name: name(),
        version: 3,
        state: "stale".to_owned(),
        rows: 4,
        bytes: 5,
        message: "m".to_owned(),
    };
    book.read(
        "announce_observer",
        ReadOp::AnnounceObserver {
            observer: observer(),
            bytes: 6,
            views: vec![view],
        },
    );
    book.read(
        "authorize_query",
        ReadOp::AuthorizeQuery {
            role: "mount".to_owned(),
            certificate: 8,
        },
    );
    book.answer("observers", Answer::Observers(vec![observer()]));
    book.add(
        "throughput",
        &ToNameNode::Throughput {
            read: 1,
            written: 2,
        },
    );
    let feed = QueryRequest {
        mode: QueryMode::Feed,
        ..QueryRequest::new("q")
    };
    book.add(
        "open_feed",
        &ToNameNode::OpenQuery {
            req: 1,
            request: feed,
            credit: 2,
        },
    );
    book.add(
        "observer.query",
        &ToObserver::Query {
            request: QueryRequest::new("q"),
            stale: true,
        },
    );
    book.add(
        "observer.join",
        &ToObserver::Join {
            members: vec![observer()],
            id: 7,
            release: "1".to_owned(),
        },
    );
    book.add("observer.page", &FromObserver::Page(QueryPage::default()));
    book.add("observer.warning", &FromObserver::Warning("w".to_owned()));
    book.add("observer.keep_alive", &FromObserver::KeepAlive);
    book.add("observer.end", &FromObserver::End);
    book.add(
        "observer.failed",
        &FromObserver::Failed(errno::failure(errno::EAGAIN, "m")),
    );
}
