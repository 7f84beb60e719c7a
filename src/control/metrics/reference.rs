//! Checks that `docs/reference/metrics.md` matches the catalog. `WRITE_SCHEMAS=1` rewrites the page.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use prometheus_client::metrics::MetricType;

use super::catalog::SECTIONS;

const INTRODUCTION: &str = "\
# Metrics

<!-- Generated from src/control/metrics/catalog.rs. \
To update: WRITE_SCHEMAS=1 cargo test -p quorumgate-control metrics::reference -->

Every node exports Prometheus metrics (text format 0.0.4) at `GET /metrics` on the admin API, \
and on the health listener if
`health.metrics` is set. Counters start at zero when the process starts. \
The series of a removed route disappear
after 5 to 10 minutes. Values describe the scraped node, so scrape every
node. See [monitoring](../operate/monitoring.md) for alert rules and a Grafana dashboard.
";

fn page() -> String {
    let mut page = INTRODUCTION.to_owned();
    for (title, metrics) in SECTIONS {
        page += &format!("\n## {title}\n\n| Metric | Type | Labels | Meaning |\n|---|---|---|---|\n");
        for (metric, notes) in *metrics {
            let labels: Vec<String> = metric.labels.iter().map(|label| format!("`{label}`")).collect();
            let meaning = format!("{} {notes}", metric.help);
            let kind = metric.kind.as_str();
            page +=
                &format!("| `{}` | {kind} | {} | {} |\n", metric.name, labels.join(", "), meaning.trim_end());
        }
    }
    page
}

#[test]
fn the_metrics_reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/metrics.md");
    let expected = page();
    if std::env::var_os("WRITE_SCHEMAS").is_some() {
        fs::write(&path, &expected).expect("the page is writable");
    }
    let found = fs::read_to_string(&path).expect("the page exists");
    assert!(found == expected, "{} is out of date; run this test with WRITE_SCHEMAS=1", path.display());
}

#[test]
fn metric_names_are_unique_and_only_counters_end_in_total() {
    let mut names = BTreeSet::new();
    for (metric, _) in SECTIONS.iter().flat_map(|(_, metrics)| *metrics) {
        assert!(names.insert(metric.name), "{} is declared twice", metric.name);
        assert_eq!(metric.name.ends_with("_total"), metric.kind == MetricType::Counter, "{}", metric.name);
    }
}
