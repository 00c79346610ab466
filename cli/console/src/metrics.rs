//! `GET /metrics`. The roles keep their own counters; a scrape copies them into a [`Snapshot`] and encodes that.

mod cluster;
mod saved;
mod snapshot;

pub(crate) use saved::SavedQueries;
pub use snapshot::{Sample, Snapshot, Source};

use crate::Cluster;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;
use std::sync::Arc;

const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(crate) struct Exporter {
    pub sources: Vec<Source>,
    pub cluster: Option<Cluster>,
}

impl Exporter {
    pub(crate) fn routes(self) -> Router {
        Router::new()
            .route("/metrics", get(scrape))
            .with_state(Arc::new(self))
    }
}

async fn scrape(State(exporter): State<Arc<Exporter>>) -> Response {
    let mut snapshot = Snapshot::default();
    for source in &exporter.sources {
        source(&mut snapshot);
    }
    if let Some(cluster) = &exporter.cluster {
        cluster::collect(cluster, &mut snapshot).await;
    }
    let mut registry = Registry::default();
    registry.register_collector(Box::new(snapshot));
    let mut text = String::new();
    match prometheus_text::encode(&mut text, &registry) {
        Ok(()) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}
