//! Records which NameNode leads and how it was elected, for the report.

use crate::elections::{self, Step};
use crate::identify;
use crate::report::Term;
use crate::workload::Shared;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The interval between probes, which is the resolution of the timeline.
const PROBE: Duration = Duration::from_millis(200);
/// How long a leader may take to return its election steps: while the probes wait for that, and after the last.
const FETCH: Duration = Duration::from_millis(500);
const LAST_FETCH: Duration = Duration::from_secs(10);

/// Probes the NameNodes until the workload stops. Asks only the last leader for as long as that one leads.
pub(crate) async fn watch(shared: Arc<Shared>, addrs: Vec<String>) -> (Vec<Term>, Vec<Step>) {
    let start_ns = shared.io.now_ns() - shared.now().cast_signed();
    let (mut steps, mut explained) = (Vec::new(), 0);
    let fetch = async |term: Option<&Term>, deadline| {
        let namenode = term?.namenode;
        elections::fetch(
            &shared.io,
            addrs.get(namenode - 1)?,
            namenode,
            start_ns,
            deadline,
        )
        .await
    };
    let (mut terms, mut at, mut continues) = (Vec::<Term>::new(), 0, false);
    while !shared.stop.load(Ordering::Relaxed) {
        let addr = addrs.get(at).map_or("", String::as_str);
        let leads = identify::identity(&shared.io, addr)
            .await
            .is_some_and(|identity| identity.leads);
        let now = shared.now();
        match terms.last_mut() {
            Some(last) if leads && continues => last.to_ns = now,
            _ if leads => terms.push(Term {
                namenode: at + 1,
                from_ns: now,
                to_ns: now,
            }),
            _ => at = (at + 1) % addrs.len().max(1),
        }
        // Not at a term's first probe, when the query could delay the clients' reconnection.
        if leads
            && continues
            && explained < terms.len()
            && let Some(more) = fetch(terms.last(), FETCH).await
        {
            explained = terms.len();
            steps.extend(more);
        }
        continues = leads;
        shared.io.sleep(if leads { PROBE } else { PROBE / 4 }).await;
    }
    if explained < terms.len() {
        steps.extend(fetch(terms.last(), LAST_FETCH).await.unwrap_or_default());
    }
    (terms, steps)
}
