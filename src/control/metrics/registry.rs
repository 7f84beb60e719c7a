//! The samples of one scrape, and their encoding with `prometheus-client`.

use std::fmt;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use world::histogram::FixedHistogram;

use super::catalog::Metric;

/// The metric families of one scrape, in the order in which they were added.
#[derive(Debug, Default)]
pub(super) struct Scrape {
    families: Vec<Family>,
}

/// The series of one metric.
#[derive(Debug)]
pub(super) struct Family {
    metric: &'static Metric,
    series: Vec<(Vec<(&'static str, String)>, Sample)>,
}

#[derive(Debug)]
pub(super) enum Sample {
    Integer(u64),
    Float(f64),
    Histogram {
        sum: f64,
        count: u64,
        /// Finite upper bounds, each with its own count (not cumulative).
        buckets: Vec<(f64, u64)>,
    },
}

impl From<u64> for Sample {
    fn from(value: u64) -> Self {
        Self::Integer(value)
    }
}

impl From<bool> for Sample {
    fn from(value: bool) -> Self {
        Self::Integer(value.into())
    }
}

/// Whole numbers are exported without a decimal point.
impl From<f64> for Sample {
    fn from(value: f64) -> Self {
        let whole = value as u64;
        if whole as f64 == value { Self::Integer(whole) } else { Self::Float(value) }
    }
}

/// In seconds, truncated to milliseconds.
impl From<Duration> for Sample {
    fn from(value: Duration) -> Self {
        (value.as_millis() as f64 / 1e3).into()
    }
}

impl Scrape {
    /// Adds a family. Its help and type are exported even if it has no series.
    pub(super) fn family(&mut self, metric: &'static Metric) -> &mut Family {
        self.families.push(Family { metric, series: Vec::new() });
        self.families.last_mut().expect("a family was just added")
    }

    /// Adds a metric that has no labels.
    pub(super) fn set(&mut self, metric: &'static Metric, sample: impl Into<Sample>) {
        self.family(metric).add(&[], sample);
    }

    /// Like [`Scrape::set`], but omits the metric if its value is unknown.
    pub(super) fn set_if_known(&mut self, metric: &'static Metric, sample: Option<impl Into<Sample>>) {
        if let Some(sample) = sample {
            self.set(metric, sample);
        }
    }

    pub(super) fn encode(self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).expect("writing to a String cannot fail");
        // The encoder writes bounds below 0.0001 with an exponent. To Prometheus 2 that is a different series
        // from the released one. The pattern cannot match inside a label value, where quotes are escaped.
        text.replace(r#"{le="5e-05"}"#, r#"{le="0.00005"}"#)
    }
}

impl Family {
    /// Adds a series. `labels` holds the values, in the order in which the catalog names them.
    pub(super) fn add(&mut self, labels: &[&str], sample: impl Into<Sample>) {
        debug_assert_eq!(labels.len(), self.metric.labels.len(), "labels of {}", self.metric.name);
        let labels = self.metric.labels.iter().zip(labels).map(|(name, value)| (*name, (*value).to_owned()));
        self.series.push((labels.collect(), sample.into()));
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        for Family { metric, series } in &self.families {
            // The encoder appends `_total` to the name of a counter.
            let name = metric.name.trim_end_matches("_total");
            let mut family = encoder.encode_descriptor(name, metric.help, None, metric.kind)?;
            for (labels, sample) in series {
                sample.encode(metric.kind, family.encode_family(labels)?)?;
            }
        }
        Ok(())
    }
}

impl Sample {
    /// `per_unit` recorded values make one of the metric's unit.
    pub(super) fn from_histogram<const N: usize>(
        histogram: &FixedHistogram<N>,
        bounds: &[u64; N],
        per_unit: f64,
    ) -> Self {
        Self::Histogram {
            sum: histogram.sum as f64 / per_unit,
            count: histogram.count,
            buckets: bounds.iter().map(|bound| *bound as f64 / per_unit).zip(histogram.buckets).collect(),
        }
    }

    fn encode(&self, kind: MetricType, mut encoder: MetricEncoder) -> fmt::Result {
        let is_counter = kind == MetricType::Counter;
        match self {
            Self::Integer(value) if is_counter => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
            Self::Float(value) if is_counter => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
            Self::Integer(value) => encoder.encode_gauge(value),
            Self::Float(value) => encoder.encode_gauge(value),
            Self::Histogram { sum, count, buckets } => {
                encoder.encode_histogram::<NoLabelSet>(*sum, *count, buckets, None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::catalog;

    fn samples(scrape: Scrape) -> Vec<String> {
        scrape.encode().lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect()
    }

    #[test]
    fn a_counter_keeps_its_suffix_in_every_line_and_there_is_no_eof_marker() {
        let mut scrape = Scrape::default();
        scrape.set(&catalog::TUNNELS_OPENED, 3_u64);
        let name = "quorumgate_tunnels_opened_total";
        let expected = format!("# HELP {name} Tunnels opened.\n# TYPE {name} counter\n{name} 3\n");
        assert_eq!(scrape.encode(), expected);
    }

    #[test]
    fn label_values_are_escaped() {
        let mut scrape = Scrape::default();
        scrape.family(&catalog::TENANT_REQUESTS).add(&["a\"b\\c\nd{le=\"5e-05\"}"], 1_u64);
        assert_eq!(samples(scrape), [r#"quorumgate_tenant_requests{tenant="a\"b\\c\nd{le=\"5e-05\"}"} 1"#]);
    }

    #[test]
    fn whole_numbers_have_no_decimal_point() {
        let mut scrape = Scrape::default();
        scrape.set(&catalog::PROCESS_CPU, 2.0);
        scrape.set(&catalog::VIEW_AGE, Duration::from_micros(1_500_900));
        assert_eq!(samples(scrape), ["process_cpu_seconds_total 2", "quorumgate_view_age_seconds 1.5"]);
    }
}
