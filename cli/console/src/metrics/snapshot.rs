//! The values of one scrape.

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use std::collections::BTreeMap;

/// Adds current values to a snapshot. It must not block.
pub type Source = Box<dyn Fn(&mut Snapshot) + Send + Sync>;

/// The value of one series.
#[derive(Clone, Debug)]
pub enum Sample {
    /// A value that only grows. The encoder appends `_total` to its name.
    Counter(f64),
    /// A value that can go up and down.
    Gauge(f64),
    /// A distribution.
    Histogram {
        /// The sum of all observations.
        sum: f64,
        /// Upper bounds with their own, not cumulative, counts. The last bound is infinity.
        buckets: Vec<(f64, u64)>,
    },
}

type Labels = Vec<(String, String)>;

#[derive(Clone, Debug)]
pub(super) struct Family {
    help: String,
    kind: MetricType,
    series: BTreeMap<Labels, Sample>,
}

/// The metrics of one scrape.
#[derive(Clone, Debug, Default)]
pub struct Snapshot(pub(super) BTreeMap<String, Family>);

impl Snapshot {
    /// Adds a series. The first series of a name sets its help text and type.
    pub fn add(&mut self, name: &str, help: &str, labels: &[(&str, &str)], sample: Sample) {
        let family = self.0.entry(name.to_owned()).or_insert_with(|| Family {
            help: help.to_owned(),
            kind: match sample {
                Sample::Counter(_) => MetricType::Counter,
                Sample::Gauge(_) => MetricType::Gauge,
                Sample::Histogram { .. } => MetricType::Histogram,
            },
            series: BTreeMap::new(),
        });
        let labels = labels.iter().map(|&(k, v)| (k.to_owned(), v.to_owned()));
        family.series.insert(labels.collect(), sample);
    }
}

impl Collector for Snapshot {
    fn encode(&self, mut encoder: DescriptorEncoder) -> std::fmt::Result {
        for (name, family) in &self.0 {
            let mut encoder = encoder.encode_descriptor(name, &family.help, None, family.kind)?;
            for (labels, sample) in &family.series {
                let mut series = encoder.encode_family(labels)?;
                match sample {
                    Sample::Counter(n) => series.encode_counter::<NoLabelSet, _, f64>(n, None)?,
                    Sample::Gauge(n) => series.encode_gauge(n)?,
                    Sample::Histogram { sum, buckets } => {
                        let count = buckets.iter().map(|(_, count)| count).sum();
                        series.encode_histogram::<NoLabelSet>(*sum, count, buckets, None)?;
                    }
                }
            }
        }
        Ok(())
    }
}
