//! Integration tests of the I/O layer. They share one process, so none may change process-wide limits.
#![allow(
    clippy::disallowed_methods,
    reason = "tests compare the simulator with real files and clocks"
)]
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod backends;
mod shortage;
mod sim;
mod trust;

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: std::io::Result<T>, kind: std::io::ErrorKind) {
    assert_eq!(result.unwrap_err().kind(), kind);
}
