//! The language, as a test of each sentence of its contract and as properties of random programs. Each test runs on
//! the engine and on the oracle.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod suite {
    #[macro_use]
    mod harness;
    mod by_key;
    mod compare;
    mod continuous;
    mod dataflows;
    mod declarations;
    mod definitions;
    mod divergence;
    mod docs;
    mod errors;
    mod format;
    mod generator;
    mod helpers;
    mod oneshot;
    mod planner;
    mod properties;
    mod provenance;
    mod replication;
    mod rollups;
    mod rules;
    mod select_all;
    mod shrink;
    mod streams;
    mod subject;
    mod time;
    mod trace;
}
