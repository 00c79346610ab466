//! Parts of the HTML report: the page's head, and the chart of the failovers.

use crate::elections::{Failover, PHASES};
use crate::junit::escape;
use std::fmt::Write;

pub(crate) const HEAD: &str =
    "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\"><title>boomfs drill</title><style>
body{font:15px/1.5 system-ui,sans-serif;margin:2em;max-width:80em}
pre{background:#f4f4f4;padding:1em;white-space:pre-wrap}
table{border-collapse:collapse}td,th{padding:.2em .8em;text-align:left;border-bottom:1px solid #ddd}
.scroll{overflow-x:auto}svg{background:#fff}line{stroke:#e4e4e4}text{font-size:10px;fill:#777}
.fault{fill:#d9534f;opacity:.2}.leader{fill:#3c8d4f}.write{fill:#1f4e79}.read{fill:#8fb8de}.lost{fill:#d9534f}
#failovers :is(td,th):not(:last-child){text-align:right;white-space:nowrap;padding:.2em .5em}
.bar{display:flex;width:12em;height:1em}.key{display:inline-block;width:.8em;height:.8em;margin-right:.3em}
.detection{background:#e69f00}.election{background:#0072b2}.catch-up{background:#009e73}.reconnection{background:#cc79a7}
</style>";

pub(crate) fn put(page: &mut String, what: std::fmt::Arguments<'_>) {
    // Writing to a String cannot fail.
    let _ = page.write_fmt(what);
}

/// A table with a bar for each failover. `unexplained` more have no recorded election.
pub(crate) fn failovers(page: &mut String, all: &[Failover], unexplained: usize) {
    if all.is_empty() && unexplained == 0 {
        return;
    }
    page.push_str("<h2>Failovers</h2>");
    if unexplained > 0 {
        put(
            page,
            format_args!(
                "<p>Failovers without a breakdown: {unexplained}. The leader did not change, failed before it was asked, or runs a release before 0.3.0.</p>"
            ),
        );
    }
    if all.is_empty() {
        return;
    }
    page.push_str(
        "<p>Times are in ms, from the new leader's own records. Detection lasts until it becomes a candidate, the election until a majority has promised, catch-up until it has applied all earlier log slots, and reconnection until a client's write is acknowledged.</p><div class=\"scroll\"><table id=\"failovers\"><tr><th>Start (s)<th>Leader",
    );
    for name in PHASES {
        put(
            page,
            format_args!("<th><span class=\"key {name}\"></span>{name}"),
        );
    }
    page.push_str("<th>Total<th><th>Cause of the election</tr>");
    let longest_ms = all.iter().map(Failover::total_ms).fold(1.0, f64::max);
    all.iter()
        .for_each(|failover| row(page, failover, longest_ms));
    page.push_str("</table></div>");
}

fn row(page: &mut String, failover: &Failover, longest_ms: f64) {
    let start = failover.from_ns as f64 / 1e9;
    put(
        page,
        format_args!("<tr><td>{start:.3}<td>NN {}", failover.namenode),
    );
    for ms in failover
        .phases_ms()
        .into_iter()
        .chain([failover.total_ms()])
    {
        put(page, format_args!("<td>{ms:.1}"));
    }
    page.push_str("<td><div class=\"bar\">");
    for (name, ms) in PHASES.into_iter().zip(failover.phases_ms()) {
        let width = 100.0 * ms / longest_ms;
        put(
            page,
            format_args!(
                "<span class=\"{name}\" style=\"width:{width:.2}%\" title=\"{name}: {ms:.1} ms\"></span>"
            ),
        );
    }
    let refused = failover.refused_ms.map(|ms| format!(" (first at {ms:.1})"));
    put(
        page,
        format_args!(
            "</div><td>{}{}</tr>",
            escape(&failover.reason),
            refused.unwrap_or_default()
        ),
    );
}
