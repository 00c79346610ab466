//! Records which NameNode leads, for the timeline of a report.

use crate::identify;
use crate::report::Term;
use crate::workload::Shared;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The interval between probes, which is the resolution of the timeline.
const PROBE: Duration = Duration::from_millis(200);

/// Probes the NameNodes until the workload stops. Asks only the last leader for as long as that one leads.
pub async fn watch(shared: Arc<Shared>, addrs: Vec<String>) -> Vec<Term> {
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
        continues = leads;
        shared.io.sleep(if leads { PROBE } else { PROBE / 4 }).await;
    }
    terms
}
