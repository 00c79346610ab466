//! The console's files, embedded in the binary. They hold no cluster data and need no token.

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;

macro_rules! assets {
    ($($kind:literal: $($name:literal)+;)+) => {
        &[$($((concat!("/", $name), $kind, include_str!(concat!("../assets/", $name))),)+)+]
    };
}

/// Path, media type and content.
const ASSETS: &[(&str, &str, &str)] = assets! {
    "text/html; charset=utf-8": "index.html";
    "text/css; charset=utf-8": "style.css";
    "image/svg+xml": "icon.svg";
    "application/json": "panels.json";
    "text/javascript; charset=utf-8":
        "api.js" "chart.js" "csv.js" "dataflow.js" "datanode.js" "dom.js" "editor.js" "files.js" "format.js"
        "history.js" "main.js" "overlog.js" "overview.js" "panel.js" "proof.js" "query.js" "snapshots.js"
        "table.js" "treemap.js";
};

pub(crate) fn routes() -> Router {
    let mut router = Router::new();
    for &(path, kind, content) in ASSETS {
        let respond = move || async move { ([(CONTENT_TYPE, kind)], content) };
        router = router.route(path.trim_end_matches("index.html"), get(respond));
    }
    router
}
