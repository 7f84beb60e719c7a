//! Metrics of the calls to language models on metered routes.

use super::catalog;
use super::registry::{Sample, Scrape};
use crate::telemetry::model_calls::{Buckets, CallLabels, DURATION_BOUNDS_MS, ModelCalls, TOKEN_BOUNDS};

pub(super) fn collect(scrape: &mut Scrape, calls: &ModelCalls) {
    let tokens = scrape.family(&catalog::MODEL_TOKENS);
    for (labels, stats) in &calls.0 {
        for (kind, counts) in [("input", &stats.input_tokens), ("output", &stats.output_tokens)] {
            tokens.add(&[&values(labels)[..], &[kind]].concat(), histogram(counts, &TOKEN_BOUNDS, 1.0));
        }
    }
    let durations = scrape.family(&catalog::MODEL_DURATION);
    for (labels, stats) in &calls.0 {
        for (error, counts) in &stats.durations_ms {
            durations
                .add(&[&values(labels)[..], &[*error]].concat(), histogram(counts, &DURATION_BOUNDS_MS, 1e3));
        }
    }
    let cached = scrape.family(&catalog::MODEL_CACHED_TOKENS);
    for (labels, stats) in &calls.0 {
        cached.add(&values(labels), stats.cached_tokens);
    }
    let cost = scrape.family(&catalog::MODEL_COST);
    for (labels, stats) in &calls.0 {
        cost.add(&values(labels), stats.cost_billionths as f64 / 1e9);
    }
}

fn values(labels: &CallLabels) -> [&str; 4] {
    let (route, model) = labels.target.as_ref().map_or(("", ""), |(route, model)| (route.as_str(), model));
    [route, labels.operation, labels.provider, model]
}

/// `per_unit` recorded values make one of the metric's unit.
fn histogram(buckets: &Buckets, bounds: &[u64], per_unit: f64) -> Sample {
    Sample::Histogram {
        sum: buckets.sum as f64 / per_unit,
        count: buckets.counts.iter().sum(),
        buckets: bounds.iter().map(|bound| *bound as f64 / per_unit).zip(buckets.counts).collect(),
    }
}
