//! Tests of sessions, searches and the order analysis.
#![allow(clippy::disallowed_methods)] // Tests read the examples from disk.
#![cfg(test)]

#[path = "suite/coordination.rs"]
mod coordination;
#[path = "suite/dedalus.rs"]
mod dedalus;
#[path = "suite/examples.rs"]
mod examples;
#[path = "suite/generated.rs"]
mod generated;
#[path = "suite/order.rs"]
mod order;
#[path = "suite/searches.rs"]
mod searches;
#[path = "suite/sessions.rs"]
mod sessions;

use overlog::ir::Source;
use overlog_analysis::{Bounds, Model, Report, Search, Session, Setup, Strategy, files, search};
use std::path::Path;

/// A file of the repository.
fn file(path: &str) -> Source {
    files::read(
        &Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../..")
            .join(path),
    )
    .unwrap()
}

fn source(name: &str, text: &str) -> Source {
    Source {
        name: name.to_owned(),
        text: text.to_owned(),
    }
}

/// `nodes` is separated by spaces.
fn setup(files: Vec<Source>, nodes: &str) -> Setup {
    let mut setup = Setup::default();
    setup.files = files;
    setup.nodes = nodes.split_whitespace().map(str::to_owned).collect();
    setup
}

fn searched(model: &Model, strategy: Strategy, bounds: &Bounds) -> Report {
    let report = search(model, &Search::new(strategy, bounds.clone()), &mut |_| {}).unwrap();
    assert!(
        report.stopped.is_none() || strategy == Strategy::Random,
        "{}",
        report.text()
    );
    report
}

/// The output of `olg run`, or its error.
fn run(setup: &Setup, eot: Option<u32>, scheduled: &[String]) -> Result<Vec<String>, String> {
    let (mut session, mut lines) = (Session::new(setup), Vec::new());
    session.eot = eot;
    scheduled
        .iter()
        .for_each(|command| session.schedule(command));
    let out = &mut |line: overlog_analysis::Line| lines.push(line.to_string());
    let ran = match setup.is_dedalus().unwrap() {
        true => session.dedalus(setup, &[], out),
        false => setup
            .files
            .iter()
            .try_for_each(|file| session.file(file, out))
            .and_then(|()| session.finish(&[], out)),
    };
    ran.map(|()| lines).map_err(|error| error.to_string())
}
