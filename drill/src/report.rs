//! Drill reports as text, JSON and self-contained HTML.

use crate::application::{ApplicationReport, CommandReport};
use crate::digests::Comparison;
use crate::elections::{Failover, PHASES, Step};
use crate::history::Operation;
use crate::html::{self, HEAD, put};
use crate::junit::{Check, Outcome, escape};
use crate::model::{Answer, Op};
use crate::scenario::{ABOUT_LINEAGE, ABOUT_UPGRADE, LINEAGE, Scenario, UPGRADE};
use crate::settings::Settings;
use crate::workload::Shared;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

/// Acknowledgments this soon after a fault may come from the old leader.
const ECHO_NS: u64 = 10_000_000;

/// An injected fault.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fault {
    /// The fault type.
    pub scenario: Scenario,
    /// A human-readable description.
    pub what: String,
    /// Start time, in ns since the drill started.
    pub from_ns: u64,
    /// When injection completed. Earlier acknowledgments may come from the affected node.
    pub done_ns: u64,
    /// When the fault was undone.
    pub to_ns: u64,
}

/// A period in which every probe found the same leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Term {
    /// The leader's number, starting at 1.
    pub namenode: usize,
    /// Its activation, or else the first probe, in ns since the drill started.
    pub from_ns: u64,
    /// The last probe.
    pub to_ns: u64,
}

/// A data loss or consistency violation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The affected object.
    pub what: String,
    /// The evidence.
    pub why: String,
}

impl Loss {
    pub(crate) fn of_error(what: impl Into<String>, error: &anyhow::Error) -> Loss {
        let (what, why) = (what.into(), format!("{error:#}"));
        Loss { what, why }
    }
}

/// A latency distribution in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Distribution {
    /// The number of samples.
    pub count: usize,
    /// The median.
    pub median_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// The maximum.
    pub most_ms: f64,
}

impl Distribution {
    fn of(mut all_ns: Vec<u64>) -> Distribution {
        all_ns.sort_unstable();
        let at = |percent: usize| {
            let place = (all_ns.len() * percent).div_ceil(100).saturating_sub(1);
            all_ns.get(place).map_or(0.0, |ns| ms(*ns))
        };
        Distribution {
            count: all_ns.len(),
            median_ms: at(50),
            p99_ms: at(99),
            most_ms: at(100),
        }
    }
}

/// The results of a drill.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// The scenario's name, or `schedule`.
    pub scenario: String,
    /// The number of NameNodes.
    pub namenodes: usize,
    /// The number of DataNodes.
    pub datanodes: usize,
    /// The number of read-write clients.
    pub clients: u64,
    /// The duration of the drill.
    pub took_ms: f64,
    /// The number of recorded operations.
    pub operations: usize,
    /// The number of operations without a result.
    pub unanswered: usize,
    /// The number of unexpected errors.
    pub errors: u64,
    /// The number of files written and verified.
    pub files: u64,
    /// The total size of those files.
    pub bytes: u64,
    /// Latency of operations that were answered.
    pub latency: Distribution,
    /// Time from each leader fault to the next acknowledged write.
    pub failover: Distribution,
    /// The number of leader faults that no acknowledged write followed.
    pub never_recovered: usize,
    /// The violations found. Must be empty for the drill to pass.
    pub losses: Vec<Loss>,
    /// The injected faults, in order.
    pub faults: Vec<Fault>,
    /// The leaders, in order.
    #[serde(default)]
    pub leaders: Vec<Term>,
    /// The final states of the NameNodes, for each partition in which they are equal. A difference is a loss.
    #[serde(default)]
    pub digests: Vec<Comparison>,
    /// Repeats the sequence of faults.
    #[serde(default)]
    pub seed: Option<u64>,
    /// The limit on the time of a failover.
    #[serde(default)]
    pub max_failover_ms: Option<f64>,
    #[serde(default)]
    pub(crate) application: Option<ApplicationReport>,
    /// The phases of the failovers whose election is known.
    #[serde(default)]
    failovers: Vec<Failover>,
    /// The start and duration of every failover.
    #[serde(skip)]
    outages_ns: Vec<(u64, Option<u64>)>,
    #[serde(skip)]
    dots: Vec<Dot>,
}

/// An operation in the latency plot.
#[derive(Clone, Debug, PartialEq)]
struct Dot {
    process: u64,
    begun_ns: u64,
    took_ns: Option<u64>,
    writes: bool,
}

#[expect(clippy::cast_precision_loss, reason = "drill durations fit in an f64")]
fn ms(ns: u64) -> f64 {
    (ns / 1_000) as f64 / 1_000.0
}

/// For each leader fault: its start and the time to the next acknowledged write, in ns.
fn failovers(history: &[Operation<Op, Answer>], faults: &[Fault]) -> Vec<(u64, Option<u64>)> {
    let mut acked: Vec<u64> = history
        .iter()
        .filter(|o| o.op.writes())
        .filter_map(|o| o.ended.as_ref().map(|(ns, _)| *ns))
        .collect();
    acked.sort_unstable();
    let hits = faults.iter().filter(|f| f.scenario.hits_leader());
    hits.map(|fault| {
        let after = acked.partition_point(|ns| *ns <= fault.done_ns + ECHO_NS);
        let next = acked.get(after).map(|ns| ns - fault.from_ns);
        (fault.from_ns, next)
    })
    .collect()
}

impl Report {
    /// Summarizes a finished drill.
    pub fn new(
        settings: &Settings,
        (namenodes, datanodes): (usize, usize),
        history: Vec<Operation<Op, Answer>>,
        faults: Vec<Fault>,
        losses: Vec<Loss>,
        shared: &Shared,
    ) -> Report {
        let failovers = failovers(&history, &faults);
        let dot = |o: &Operation<Op, Answer>| Dot {
            process: o.process,
            begun_ns: o.begun_ns,
            took_ns: o.ended.as_ref().map(|(ns, _)| ns - o.begun_ns),
            writes: o.op.writes(),
        };
        let dots: Vec<Dot> = history.iter().map(dot).collect();
        Report {
            scenario: settings.course.name().to_owned(),
            namenodes,
            datanodes,
            clients: settings.clients,
            took_ms: ms(shared.now()),
            operations: dots.len(),
            unanswered: dots.iter().filter(|d| d.took_ns.is_none()).count(),
            errors: shared.errors.load(Ordering::Relaxed),
            files: shared.files.load(Ordering::Relaxed),
            bytes: shared.bytes.load(Ordering::Relaxed),
            latency: Distribution::of(dots.iter().filter_map(|d| d.took_ns).collect()),
            failover: Distribution::of(failovers.iter().filter_map(|(_, ns)| *ns).collect()),
            never_recovered: failovers.iter().filter(|(_, ns)| ns.is_none()).count(),
            losses,
            faults,
            leaders: Vec::new(),
            digests: Vec::new(),
            seed: None,
            max_failover_ms: None,
            application: None,
            failovers: Vec::new(),
            outages_ns: failovers,
            dots,
        }
    }

    pub(crate) fn explain_failovers(&mut self, steps: &[Step]) {
        self.skip_writes_of_old_leaders(steps);
        let explain = |(from_ns, took_ns): &(u64, Option<u64>)| {
            Failover::explain(steps, *from_ns, (*took_ns)?)
        };
        self.failovers = self.outages_ns.iter().filter_map(explain).collect();
        // A probe of the old leader can take much longer than the failover.
        let mut previous_ns = 0;
        for term in &mut self.leaders {
            let is_start = |step: &&Step| {
                (step.namenode, &*step.name) == (term.namenode, "active")
                    && (previous_ns..term.from_ns).contains(&step.at_ns)
            };
            let starts = steps.iter().filter(is_start).map(|step| step.at_ns);
            term.from_ns = starts.max().unwrap_or(term.from_ns);
            previous_ns = term.to_ns;
        }
    }

    /// A leader that was stopped, or whose replies were slow, can acknowledge a write well after its fault. That does
    /// not end the failover.
    fn skip_writes_of_old_leaders(&mut self, steps: &[Step]) {
        use Scenario::{CutLeader, KillLeader, PauseLeader, StopLeader};
        let writes = self.dots.iter().filter(|dot| dot.writes);
        let acked = BTreeSet::from_iter(writes.filter_map(|dot| Some(dot.begun_ns + dot.took_ns?)));
        let faults = self.faults.iter().filter(|f| f.scenario.hits_leader());
        for (fault, (from_ns, took_ns)) in faults.zip(&mut self.outages_ns) {
            let times = steps
                .iter()
                .filter(|step| step.name == "active")
                .map(|step| step.at_ns);
            let active_ns = times
                .filter(|ns| (*from_ns..fault.to_ns).contains(ns))
                .min();
            if let (KillLeader | PauseLeader | CutLeader | StopLeader, Some(active_ns)) =
                (fault.scenario, active_ns)
                && let Some(next_ns) = acked.range(active_ns..).next()
            {
                *took_ns = took_ns.map(|ns| ns.max(next_ns - *from_ns));
            }
        }
        self.failover =
            Distribution::of(self.outages_ns.iter().filter_map(|(_, ns)| *ns).collect());
    }

    /// The median of each phase.
    fn phases(&self) -> String {
        let median = |(at, name): (usize, &str)| {
            let times = self
                .failovers
                .iter()
                .filter_map(|one| one.phases_ms().get(at).copied());
            let all = Distribution::of(times.map(|ms| (ms * 1e6) as u64).collect());
            format!("{name} {:.0} ms", all.median_ms)
        };
        Vec::from_iter(PHASES.into_iter().enumerate().map(median)).join(", ")
    }

    /// Whether the drill passed.
    pub fn is_clean(&self) -> bool {
        !self.checks().iter().any(Check::has_failed)
    }

    /// All pass conditions.
    pub fn checks(&self) -> Vec<Check> {
        let Report {
            errors,
            unanswered,
            never_recovered,
            ..
        } = *self;
        let losses = self
            .losses
            .iter()
            .map(|loss| format!("{}: {}\n", loss.what, loss.why));
        let failed = format!("operations that failed: {errors}; that got no answer: {unanswered}");
        let stuck = format!("leader faults that no acknowledged write followed: {never_recovered}");
        let mut checks = vec![
            Check::new(
                "consistency",
                (!self.losses.is_empty()).then(|| losses.collect()),
            ),
            Check::new(
                "operations",
                (errors > 0 || unanswered > 0).then_some(failed),
            ),
            Check::new("recovery", (never_recovered > 0).then_some(stuck)),
        ];
        checks.extend(self.optional_checks());
        checks
    }

    /// The conditions that options have added.
    fn optional_checks(&self) -> Vec<Check> {
        let Distribution { count, most_ms, .. } = self.failover;
        let failover = self.max_failover_ms.map(|limit_ms| Check {
            name: "failover time",
            outcome: match count {
                0 => Outcome::Skipped("no failover was measured"),
                _ if most_ms <= limit_ms => Outcome::Passed,
                _ => Outcome::Failed(format!(
                    "the longest took {most_ms:.1} ms; the limit is {limit_ms:.1} ms"
                )),
            },
        });
        let mut checks = Vec::from_iter(failover);
        if let Some(ApplicationReport { run, verify }) = &self.application {
            checks.push(Check::new("run command", self.explain(run)));
            checks.extend(
                verify
                    .iter()
                    .map(|verify| Check::new("verify command", self.explain(verify))),
            );
        }
        checks
    }

    /// Why a command failed, with its last lines among the faults of that time and the one before.
    fn explain(&self, command: &CommandReport) -> Option<String> {
        let mut text = command.failure.clone()?;
        let mut events = vec![(
            command.from_ns,
            format!("command starts: {}", command.command),
        )];
        events.extend(
            command
                .output
                .iter()
                .map(|line| (line.at_ns, format!("| {}", line.text))),
        );
        events.push((command.to_ns, "command ends".to_owned()));
        let earlier = self
            .faults
            .partition_point(|fault| fault.to_ns < command.from_ns);
        let faults = (1..).zip(&self.faults).skip(earlier.saturating_sub(1));
        for (number, fault) in faults.take_while(|(_, fault)| fault.from_ns <= command.to_ns) {
            events.push((
                fault.from_ns,
                format!("fault {number} starts: {}", fault.what),
            ));
            events.push((fault.to_ns, format!("fault {number} ends")));
        }
        events.sort_by_key(|(at_ns, _)| *at_ns);
        for (at_ns, event) in events {
            let event = event
                .replace(['\t', '\n'], " ")
                .replace(char::is_control, "?");
            text += &format!("\n{:9.3} s  {event}", ms(at_ns) / 1e3);
        }
        Some(text)
    }

    /// Renders a plain-text summary.
    pub fn text(&self) -> String {
        let mut text = format!(
            "{}: {} NameNodes, {} DataNodes, {} clients, {:.1} s\n",
            self.scenario,
            self.namenodes,
            self.datanodes,
            self.clients,
            self.took_ms / 1_000.0
        );
        text += &format!(
            "operations: {}, unanswered: {}, errors: {}; latency: median {:.2} ms, p99 {:.2} ms, max {:.1} ms\n",
            self.operations,
            self.unanswered,
            self.errors,
            self.latency.median_ms,
            self.latency.p99_ms,
            self.latency.most_ms
        );
        if self.files > 0 {
            text += &format!(
                "files written and verified: {} ({} bytes)\n",
                self.files, self.bytes
            );
        }
        if self.failover.count > 0 || self.never_recovered > 0 {
            text += &format!(
                "leader faults: {}; time to the next acknowledged write: median {:.0} ms, p99 {:.0} ms, max {:.0} ms; not recovered: {}\n",
                self.failover.count + self.never_recovered,
                self.failover.median_ms,
                self.failover.p99_ms,
                self.failover.most_ms,
                self.never_recovered
            );
        }
        let kills = self
            .faults
            .iter()
            .filter(|fault| fault.scenario == Scenario::KillMount);
        let pauses = Distribution::of(kills.map(|fault| fault.to_ns - fault.from_ns).collect());
        if pauses.count > 0 {
            text += &format!(
                "killed workers: {}; pause of the mount: median {:.0} ms, p99 {:.0} ms, max {:.0} ms\n",
                pauses.count, pauses.median_ms, pauses.p99_ms, pauses.most_ms
            );
        }
        if !self.failovers.is_empty() {
            text += &format!("median phases: {}\n", self.phases());
        }
        if let Some(application) = &self.application {
            text += &format!(
                "executions of the run command: {}\n",
                application.run.executions
            );
        }
        for comparison in &self.digests {
            text += &format!("{}\n", comparison.text());
        }
        match self.losses.as_slice() {
            [] => text += "every history is linearizable, and no acknowledged write was lost",
            losses => {
                for loss in losses {
                    text += &format!("LOST: {}: {}\n", loss.what, loss.why);
                }
            }
        }
        text.truncate(text.trim_end().len());
        for Check { name, outcome } in self.optional_checks() {
            text += &match outcome {
                Outcome::Passed => format!("\n{name}: passed"),
                Outcome::Skipped(why) => format!("\n{name}: not checked: {why}"),
                Outcome::Failed(why) => format!("\nFAILED: {name}: {why}"),
            };
        }
        if let Some(seed) = self.seed.filter(|_| !self.is_clean()) {
            text += &format!("\nto repeat these faults, use --seed {seed}");
        }
        text
    }

    /// Renders an HTML page.
    pub fn html(&self) -> String {
        let mut page = String::from(HEAD);
        let verdict = if self.is_clean() { "passed" } else { "failed" };
        let other = match self.scenario.as_str() {
            LINEAGE => ABOUT_LINEAGE,
            UPGRADE => ABOUT_UPGRADE,
            _ => SCHEDULE,
        };
        put(
            &mut page,
            format_args!(
                "<h1>Drill: {}</h1><p>{}.</p><p>Result: {verdict}</p><pre>{}</pre>",
                escape(&self.scenario),
                escape(Scenario::of(&self.scenario).map_or(other, Scenario::about)),
                escape(&self.text())
            ),
        );
        self.picture(&mut page);
        let unexplained = self.failover.count.saturating_sub(self.failovers.len());
        html::failovers(&mut page, &self.failovers, unexplained);
        page += "<h2>Faults</h2><table><tr><th>Start (s)<th>End (s)<th>Fault</tr>";
        for fault in &self.faults {
            put(
                &mut page,
                format_args!(
                    "<tr><td>{:.3}<td>{:.3}<td>{}</tr>",
                    ms(fault.from_ns) / 1e3,
                    ms(fault.to_ns) / 1e3,
                    escape(&fault.what)
                ),
            );
        }
        page += "</table></html>\n";
        page
    }

    /// Plots latency, on a logarithmic scale, against time.
    fn picture(&self, page: &mut String) {
        let width = 1_200.0_f64.max(self.took_ms / 25.0).min(30_000.0);
        let (height, low, high) = (320.0, 0.1_f64, 60_000.0_f64);
        let x = |at_ms: f64| 40.0 + at_ms / self.took_ms.max(1.0) * (width - 50.0);
        let scale = (high / low).log10();
        let y =
            |at_ms: f64| height - 20.0 - (at_ms.max(low) / low).log10() / scale * (height - 40.0);
        put(
            page,
            format_args!(
                "<h2>Operations</h2><p>Each dot shows the start time and latency of one operation. Writes are dark blue, reads are light blue, and unanswered operations are red, at the top. Faults are shaded. The green bars show which NameNode was the leader.</p><div class=\"scroll\"><svg width=\"{width:.0}\" height=\"{:.0}\">",
                height + LANE * (self.namenodes + 1) as f64
            ),
        );
        for fault in &self.faults {
            let (from, to) = (x(ms(fault.from_ns)), x(ms(fault.to_ns)));
            put(
                page,
                format_args!(
                    "<rect class=\"fault\" x=\"{from:.1}\" y=\"10\" width=\"{:.1}\" height=\"{:.0}\"><title>{}</title></rect>",
                    (to - from).max(1.0),
                    height - 30.0,
                    escape(&fault.what)
                ),
            );
        }
        for step in [0.1, 1.0, 10.0, 100.0, 1_000.0, 10_000.0] {
            put(
                page,
                format_args!(
                    "<line x1=\"40\" x2=\"{width:.0}\" y1=\"{0:.1}\" y2=\"{0:.1}\"/><text x=\"0\" y=\"{0:.1}\">{step} ms</text>",
                    y(step)
                ),
            );
        }
        self.lanes(page, &x, height);
        // Sample long histories, but keep every slow operation.
        let thin = (self.dots.len() / MAX_DOTS).max(1);
        for (at, dot) in self.dots.iter().enumerate() {
            let slow = dot.took_ns.is_none_or(|ns| ns > 100_000_000);
            if !slow && at % thin != 0 {
                continue;
            }
            let class = match (dot.took_ns, dot.writes) {
                (None, _) => "lost",
                (_, true) => "write",
                _ => "read",
            };
            let up = dot.took_ns.map_or(y(high), |ns| y(ms(ns)));
            put(
                page,
                format_args!(
                    "<circle class=\"{class}\" cx=\"{:.1}\" cy=\"{up:.1}\" r=\"1.5\"/>",
                    x(ms(dot.begun_ns))
                ),
            );
        }
        page.push_str("</svg></div>");
    }

    /// Draws the time axis and, below `top`, one lane of leadership for each NameNode.
    fn lanes(&self, page: &mut String, x: &dyn Fn(f64) -> f64, top: f64) {
        let seconds = (self.took_ms / 1_000.0) as usize;
        for second in (0..=seconds).step_by(seconds / 200 + 1 + usize::from(seconds > 30)) {
            let at = x(second as f64 * 1_000.0);
            put(
                page,
                format_args!(
                    "<text x=\"{at:.1}\" y=\"{:.0}\">{second} s</text>",
                    top - 4.0
                ),
            );
        }
        for number in 1..=self.namenodes {
            put(
                page,
                format_args!(
                    "<text x=\"0\" y=\"{:.0}\">NN {number}</text>",
                    top + LANE * number as f64
                ),
            );
        }
        for Term {
            namenode,
            from_ns,
            to_ns,
        } in &self.leaders
        {
            let (from, to) = (x(ms(*from_ns)), x(ms(*to_ns)));
            put(
                page,
                format_args!(
                    "<rect class=\"leader\" x=\"{from:.1}\" y=\"{:.0}\" width=\"{:.1}\" height=\"10\"><title>NameNode {namenode} leads</title></rect>",
                    top + LANE * *namenode as f64 - 9.0,
                    (to - from).max(2.0)
                ),
            );
        }
    }
}

/// Replaces the scenario description when the drill follows a schedule.
const SCHEDULE: &str = "Inject faults at the times listed in a schedule file";

/// The height of a NameNode's lane in the timeline, in pixels.
const LANE: f64 = 16.0;

/// The approximate limit on plotted operations.
const MAX_DOTS: usize = 40_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distribution_has_median_p99_and_maximum() {
        let spread = Distribution::of((1..=100).map(|n| n * 1_000_000).collect());
        assert_eq!(
            (spread.median_ms, spread.p99_ms, spread.most_ms),
            (50.0, 99.0, 100.0)
        );
        assert_eq!(Distribution::of(Vec::new()), Distribution::default());
    }

    /// A drill with one fault, from 1 s to 2 s.
    fn report() -> Report {
        let fault = Fault {
            scenario: Scenario::KillLeader,
            what: "killed <1>".to_owned(),
            from_ns: 1_000_000_000,
            done_ns: 1_000_000_000,
            to_ns: 2_000_000_000,
        };
        Report {
            digests: Default::default(),
            seed: None,
            max_failover_ms: None,
            application: None,
            failovers: vec![Failover {
                from_ns: 1_000_000_000,
                namenode: 2,
                reason: "<silence>".to_owned(),
                refused_ms: None,
                detection_ms: 300.0,
                election_ms: 50.0,
                catch_up_ms: 30.0,
                reconnection_ms: 20.0,
            }],
            outages_ns: Vec::new(),
            scenario: Scenario::KillLeader.name().to_owned(),
            namenodes: 3,
            datanodes: 0,
            clients: 1,
            took_ms: 3_000.0,
            operations: 3,
            unanswered: 1,
            errors: 0,
            files: 0,
            bytes: 0,
            latency: Distribution::default(),
            failover: Distribution::of(vec![400_000_000]),
            never_recovered: 0,
            losses: vec![Loss {
                what: "a file".to_owned(),
                why: "gone".to_owned(),
            }],
            faults: vec![fault],
            leaders: vec![Term {
                namenode: 2,
                from_ns: 1_400_000_000,
                to_ns: 3_000_000_000,
            }],
            dots: vec![
                Dot {
                    process: 1,
                    begun_ns: 1,
                    took_ns: Some(5),
                    writes: true,
                },
                Dot {
                    process: 1,
                    begun_ns: 1,
                    took_ns: None,
                    writes: true,
                },
            ],
        }
    }

    #[test]
    fn a_failover_ends_at_the_next_acknowledged_write() {
        let write = |begun_ns: u64, end: Option<u64>| Operation {
            process: 1,
            op: Op::Unlink("a".to_owned()),
            begun_ns,
            ended: end.map(|ns| (ns, Answer::Done)),
        };
        let history = vec![
            write(500_000_000, Some(501_000_000)),
            write(1_000_500_000, Some(1_400_000_000)),
            write(1_600_000_000, None),
        ];
        assert_eq!(
            failovers(&history, &report().faults),
            [(1_000_000_000, Some(400_000_000))]
        );
    }

    #[test]
    fn a_write_of_the_old_leader_does_not_end_a_failover() {
        let ns = |ms: u64| ms * 1_000_000;
        let write = |ms: u64| Dot {
            process: 1,
            begun_ns: ns(ms - 1),
            took_ns: Some(ns(1)),
            writes: true,
        };
        let mut report = Report {
            dots: vec![write(1_020), write(1_400)],
            outages_ns: vec![(ns(1_000), Some(ns(20)))],
            ..report()
        };
        report.explain_failovers(&[Step {
            namenode: 2,
            at_ns: ns(1_380),
            round: 2,
            name: "active".to_owned(),
            reason: String::new(),
        }]);
        assert_eq!(report.failover, Distribution::of(vec![ns(400)]));
    }

    #[test]
    fn a_page_shows_faults_operations_and_losses() {
        let report = report();
        let page = report.html();
        for part in [
            "killed &lt;1&gt;",
            "class=\"fault\"",
            "NameNode 2 leads",
            "class=\"write\"",
            "class=\"lost\"",
            "LOST: a file: gone",
            "Result: failed",
            "median 400 ms",
            "detection 300 ms, election 50 ms, catch-up 30 ms, reconnection 20 ms",
            "<td>300.0<td>50.0<td>30.0<td>20.0<td>400.0",
            "class=\"detection\" style=\"width:75.00%\"",
            "&lt;silence&gt;",
        ] {
            assert!(page.contains(part), "{part} is missing in {page}");
        }
        let json = serde_json::to_string(&report).unwrap();
        let back: Report = serde_json::from_str(&json).unwrap();
        assert_eq!(back.faults, report.faults);
    }
}
