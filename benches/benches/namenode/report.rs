//! The figures of each turn, and their summary.

use crate::workload::Step;
use boomfs_benches::measure::us;
use std::collections::HashMap;
use std::time::Duration;

/// The measurements of one turn.
pub(crate) struct Turn {
    pub(crate) operations: usize,
    pub(crate) time: Duration,
    /// Of all NameNodes, until they were idle again.
    pub(crate) cpu: Duration,
    /// Of the largest NameNode, at the end.
    pub(crate) resident_bytes: u64,
}

impl Turn {
    /// Microseconds per operation with one request in flight, and otherwise operations per second.
    fn speed(&self, in_flight: usize) -> f64 {
        match in_flight {
            1 => us(self.time) / self.operations as f64,
            _ => self.operations as f64 / self.time.as_secs_f64(),
        }
    }

    fn cpu_per_operation(&self) -> f64 {
        us(self.cpu) / self.operations as f64
    }
}

/// The turns of all rounds, by cluster, operation and number of requests in flight.
#[derive(Default)]
pub(crate) struct Report(HashMap<(&'static str, Step, usize), Vec<Turn>>);

impl Report {
    pub(crate) fn add(&mut self, cluster: &'static str, step: Step, in_flight: usize, turn: Turn) {
        let key = (cluster, step, in_flight);
        self.0.entry(key).or_default().push(turn);
    }

    /// Prints the median speed of each cluster as a Markdown table.
    pub(crate) fn print_table(&self, clusters: &[&'static str], in_flight: usize) {
        let unit = if in_flight == 1 {
            "microseconds"
        } else {
            "per second"
        };
        println!(
            "\n| {in_flight} in flight, {unit} | {} |",
            clusters.join(" | ")
        );
        println!("|---|{}", "---|".repeat(clusters.len()));
        for step in Step::ALL {
            let cells = clusters.iter().map(|cluster| {
                let turns = self.0.get(&(cluster, step, in_flight))?;
                Some(summary(
                    turns.iter().map(|turn| turn.speed(in_flight)).collect(),
                    0,
                ))
            });
            if let Some(cells) = cells.collect::<Option<Vec<_>>>() {
                println!("| {:24} | {} |", step.name(), cells.join(" | "));
            }
        }
    }

    /// Checkpoints and merges move a NameNode's size by a quarter, so one sample cannot compare two clusters.
    /// The cluster that was started first tends to be about 12 MiB larger, whichever binary it runs.
    pub(crate) fn print_memory(&self, clusters: &[&'static str]) {
        for cluster in clusters {
            let turns = self
                .0
                .iter()
                .filter(|((of, ..), _)| of == cluster)
                .flat_map(|(_, turns)| turns);
            let sizes = Vec::from_iter(turns.map(|turn| turn.resident_bytes >> 20));
            let mean = sizes.iter().sum::<u64>() / sizes.len().max(1) as u64;
            let most = sizes.iter().max().unwrap_or(&0);
            println!(
                "resident MiB of the largest NameNode, {cluster}: mean {mean}, maximum {most}"
            );
        }
    }

    pub(crate) fn print(&self, clusters: &[&'static str], in_flight: usize) {
        let quantity = match in_flight {
            1 => "latency in us",
            _ => "operations per second",
        };
        println!(
            "{in_flight} in flight: {quantity}, then CPU us per operation; median (quartiles)"
        );
        for step in Step::ALL {
            let of = |cluster| self.0.get(&(cluster, step, in_flight));
            let line = |name: &str, (speed, cpu): (Vec<f64>, Vec<f64>), digits| {
                let (speed, cpu) = (summary(speed, digits), summary(cpu, digits));
                println!("  {:24} {name:19} {speed:>26} {cpu:>26}", step.name());
            };
            let figures = |turn: &Turn| (turn.speed(in_flight), turn.cpu_per_operation());
            for (name, turns) in clusters.iter().filter_map(|c| Some((c, of(c)?))) {
                line(name, turns.iter().map(figures).unzip(), 0);
            }
            if let [one, other] = clusters
                && let Some((above, below)) = of(one).zip(of(other))
            {
                // Comparing adjacent turns cancels drift in the machine's speed.
                let pairs = above.iter().map(figures).zip(below.iter().map(figures));
                let ratios = pairs.map(|(a, b)| (a.0 / b.0, a.1 / b.1));
                line(&format!("{one} / {other}"), ratios.unzip(), 2);
            }
        }
    }
}

fn summary(mut figures: Vec<f64>, digits: usize) -> String {
    figures.sort_by(f64::total_cmp);
    let quartile = |q| figures.get(figures.len() * q / 4).copied();
    let [low, middle, high] = [1, 2, 3].map(|q| quartile(q).unwrap_or(f64::NAN));
    format!("{middle:.digits$} ({low:.digits$}-{high:.digits$})")
}
