//! Metrics of the calls to language models on metered routes.

use telemetry::model_calls::{CallLabels, DURATION_BOUNDS_MS, ModelCalls, TOKEN_BOUNDS};

use super::catalog;
use super::registry::{Sample, Scrape};

pub(super) fn collect(scrape: &mut Scrape, calls: &ModelCalls) {
    let tokens = scrape.family(&catalog::MODEL_TOKENS);
    for (labels, stats) in &calls.0 {
        for (kind, counts) in [("input", &stats.input_tokens), ("output", &stats.output_tokens)] {
            tokens.add(
                &[&values(labels)[..], &[kind]].concat(),
                Sample::from_histogram(counts, &TOKEN_BOUNDS, 1.0),
            );
        }
    }

    let durations = scrape.family(&catalog::MODEL_DURATION);
    for (labels, stats) in &calls.0 {
        for (error, counts) in &stats.durations_ms {
            durations.add(
                &[&values(labels)[..], &[*error]].concat(),
                Sample::from_histogram(counts, &DURATION_BOUNDS_MS, 1e3),
            );
        }
    }

    let cached = scrape.family(&catalog::MODEL_CACHED_TOKENS);
    for (labels, stats) in &calls.0 {
        cached.add(&values(labels), stats.cached_tokens);
    }

    let unpriced = scrape.family(&catalog::MODEL_UNPRICED_TOOL_CALLS);
    for (labels, stats) in &calls.0 {
        for (tool, calls) in &stats.unpriced_tools {
            unpriced.add(&[&values(labels)[..], &[*tool]].concat(), calls.count);
        }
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
