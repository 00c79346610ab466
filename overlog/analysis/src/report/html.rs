//! A report as one HTML file, with a message diagram and the lineage.

use super::derivation::Derivation;
use super::{Counterexample, Report};
use crate::fault::Fault;
use crate::model::Sent;
use crate::script::fact;

const HEAD: &str = r#"<!doctype html><html lang="en"><meta charset="utf-8"><title>boomfs fault search</title><style>
body{font:15px/1.5 system-ui,sans-serif;margin:2em;max-width:80em}h1{font-size:1.4em;overflow-wrap:anywhere}
pre{background:#f4f4f4;padding:1em;white-space:pre-wrap}.scroll{overflow-x:auto}
table{border-collapse:collapse}td,th{padding:.2em .8em;text-align:left;border-bottom:1px solid #ddd}
svg text{font-size:12px;paint-order:stroke;stroke:#fff;stroke-width:3px;text-anchor:middle}
line{stroke:#1f4e79}.grid{stroke:#eee}.node{stroke:#444;stroke-width:2}
line.lost{stroke:#c0392b;stroke-dasharray:5 3}line.late{stroke:#b9770e}
text.lost{fill:#c0392b}text.late{fill:#b9770e}text.input{fill:#1e7e34}td.lost,.cut{color:#c0392b;font-weight:bold}
.tree,.tree ul{list-style:none;padding-left:1.4em;font:13px/1.6 ui-monospace,monospace}.tree ul{border-left:1px solid #ddd}
</style>"#;

/// The distances between nodes and between rounds, in pixels.
const COLUMN: f64 = 220.0;
const ROW: f64 = 80.0;

fn escape(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    text.replace('>', "&gt;").replace('"', "&quot;")
}

fn x(node: usize) -> f64 {
    170.0 + COLUMN * node as f64
}

fn y(round: u32) -> f64 {
    ROW * f64::from(round) - 30.0
}

fn line(class: &str, from: (f64, f64), to: (f64, f64), more: &str) -> String {
    format!(
        r#"<line class="{class}" x1="{:.0}" y1="{:.0}" x2="{:.0}" y2="{:.0}"{more}/>"#,
        from.0, from.1, to.0, to.1
    )
}

fn text(class: &str, (x, y): (f64, f64), text: &str) -> String {
    format!(
        r#"<text class="{class}" x="{x:.0}" y="{y:.0}">{}</text>"#,
        escape(text)
    )
}

impl Report {
    /// The report as a web page that needs no other file.
    pub fn html(&self) -> String {
        let (headline, scope) = (escape(&self.headline()), escape(&self.scope()));
        let mut page = format!(
            "{HEAD}<h1>{headline}</h1><pre>files: {}\n{scope}</pre>",
            escape(&self.files.join(", "))
        );
        if let Some(found) = &self.counterexample {
            page += "<h2>Schedule</h2><ul>";
            page.extend(
                found
                    .steps()
                    .iter()
                    .map(|step| format!("<li>{}</li>", escape(step))),
            );
            page += &format!("</ul><pre>{}</pre>", escape(&found.replay));
            page += "<h2>Messages</h2><p>Time runs downward. Lost messages are dashed and red, and late ones are orange.</p>";
            page += &found.diagram(self.bounds.eot);
            page += &found.table();
            page += "<h2>Lineage</h2><p>Each row is followed by the premises of the rule that derived it. Messages that the faults remove or delay are marked.</p>";
            for (caption, all) in found.lineage.iter().filter(|(_, all)| !all.is_empty()) {
                page += &format!(
                    r#"<h3>{}</h3><ul class="tree">{}</ul>"#,
                    escape(caption),
                    tree(all)
                );
            }
        }
        page + "</html>\n"
    }
}

fn tree(all: &[Derivation]) -> String {
    let item = |step: &Derivation| {
        let text = match step.cut {
            true => format!(r#"<span class="cut">{} (cut)</span>"#, escape(&step.text)),
            false => escape(&step.text),
        };
        match step.premises.is_empty() {
            true => format!("<li>{text}</li>"),
            false => format!(
                "<li><details open><summary>{text}</summary><ul>{}</ul></details></li>",
                tree(&step.premises)
            ),
        }
    };
    all.iter().map(item).collect()
}

impl Counterexample {
    fn diagram(&self, eot: u32) -> String {
        let (width, height) = (x(self.nodes.len()) - COLUMN / 2.0, y(eot) + 30.0);
        let mut svg = format!(
            r##"<div class="scroll"><svg width="{width:.0}" height="{height:.0}" role="img" aria-label="Message diagram"><marker id="tip" markerWidth="9" markerHeight="8" refX="9" refY="4" orient="auto"><path d="M0 0L9 4L0 8z" fill="#1f4e79"/></marker>"##
        );
        for round in 1..=eot {
            svg += &line("grid", (60.0, y(round)), (width, y(round)), "");
            svg += &text("", (30.0, y(round) + 4.0), &format!("round {round}"));
        }
        for (node, name) in self.nodes.iter().enumerate() {
            let crash = (1..=eot).find(|round| self.schedule.contains(&Fault::Crash(node, *round)));
            svg += &text("", (x(node), 16.0), name);
            svg += &line(
                "node",
                (x(node), 24.0),
                (x(node), y(crash.unwrap_or(eot))),
                "",
            );
        }
        svg.extend(self.messages.iter().map(arrows));
        for fault in &self.schedule {
            if let Fault::Crash(node, round)
            | Fault::Restart(node, round)
            | Fault::Isolate(node, round)
            | Fault::Rejoin(node, round) = *fault
            {
                svg += &text(
                    "lost",
                    (x(node), y(round) + 4.0),
                    &fault.name().to_uppercase(),
                );
            }
        }
        for input in &self.generated {
            svg += &text(
                "input",
                (x(input.node), y(input.round) - 9.0),
                &fact(&input.event, &input.row),
            );
        }
        svg + "</svg></div>"
    }

    fn table(&self) -> String {
        let mut table =
            String::from("<table><tr><th>Round<th>From<th>To<th>Arrives in round<th>Rows</tr>");
        for Sent {
            link,
            rows,
            arrivals,
        } in &self.messages
        {
            let [from, to] = [link.from, link.to]
                .map(|at| escape(self.nodes.get(at).map_or("", String::as_str)));
            let arrives = match arrivals.is_empty() {
                true => r#"<td class="lost">never"#.to_owned(),
                false => format!(
                    "<td>{}",
                    Vec::from_iter(arrivals.iter().map(u32::to_string)).join(", ")
                ),
            };
            table += &format!(
                "<tr><td>{}<td>{from}<td>{to}{arrives}<td>{}</tr>",
                link.round,
                escape(&rows.join(", "))
            );
        }
        table + "</table>"
    }
}

fn arrows(sent: &Sent) -> String {
    let from = (x(sent.link.from), y(sent.link.round));
    let toward = |round: u32, part: f64| {
        (
            from.0 + (x(sent.link.to) - from.0) * part,
            from.1 + (y(round) - from.1) * part,
        )
    };
    let mut names: Vec<&str> = sent
        .rows
        .iter()
        .filter_map(|row| row.split('(').next())
        .collect();
    names.dedup();
    let (names, next) = (names.join(", "), sent.link.round + 1);
    let mut svg = format!("<g><title>{}</title>", escape(&sent.rows.join("\n")));
    if sent.arrivals.is_empty() {
        svg += &line("lost", from, toward(next, 0.7), "");
        svg += &text("lost", toward(next, 0.7), &format!("{names} (lost)"));
    }
    for round in &sent.arrivals {
        let class = if *round == next { "" } else { "late" };
        svg += &line(
            class,
            from,
            toward(*round, 1.0),
            r#" marker-end="url(#tip)""#,
        );
        svg += &text(class, toward(*round, 0.3), &names);
    }
    svg + "</g>"
}
