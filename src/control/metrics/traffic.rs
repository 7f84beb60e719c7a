//! Request and connection metrics, from the sum of the per-thread recorders.

use telemetry::recorder::{DURATION_BOUNDS_US, Latency, Tally};
use telemetry::{access_log, slo, traces};

use super::catalog::{self, Metric};
use super::registry::{Sample, Scrape};

/// Upper bounds of the buckets for upstream and added latency, in µs.
const BUCKETS_US: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    5_000_000, 30_000_000,
];

pub(super) fn collect(scrape: &mut Scrape, tally: &Tally) {
    requests(scrape, tally);
    durations(scrape, tally);
    slos(scrape, tally);
    connections(scrape, tally);
    tcp_routes(scrape, tally);
    scrape.set(&catalog::ACCESS_LOG_DROPPED, access_log::dropped());
    scrape.set(&catalog::LOG_LINES_DROPPED, gateway_io::log_queue::dropped());
    scrape.set(&catalog::SPANS_DROPPED, traces::dropped());
}

fn requests(scrape: &mut Scrape, tally: &Tally) {
    scrape.set(&catalog::REQUESTS_RECEIVED, tally.received);
    scrape.set(&catalog::REQUESTS_ADMITTED, tally.admitted);

    let responses = scrape.family(&catalog::RESPONSES);
    for ((route, class, rejection), count) in &tally.classes {
        let route = route.as_ref().map_or("", |route| route.as_str());
        responses.add(&[route, &format!("{class}xx"), rejection.unwrap_or("")], *count);
    }

    let cost_errors = scrape.family(&catalog::QUOTA_COST_ERRORS);
    for ((quota, reason), count) in &tally.cost_errors {
        cost_errors.add(&[quota.as_str(), reason], *count);
    }

    let split = scrape.family(&catalog::SPLIT_RESPONSES);
    for (route, branches) in &tally.branches {
        for (upstream, counts) in branches {
            for (class, count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
                split.add(&[route.as_str(), upstream.as_str(), &format!("{class}xx")], *count);
            }
        }
    }

    let versions = scrape.family(&catalog::VERSION_REQUESTS);
    for ((route, version), callers) in &tally.callers {
        versions.add(&[route.as_str(), version.as_str()], callers.total());
    }

    let cached = scrape.family(&catalog::CACHE_REQUESTS);
    for ((route, result), count) in &tally.cache_results {
        cached.add(&[route.as_str(), result], *count);
    }

    let ignored = scrape.family(&catalog::IGNORED_CREDENTIALS);
    for (route, count) in &tally.ignored_credentials {
        ignored.add(&[route.as_str()], *count);
    }

    let mirrored = scrape.family(&catalog::MIRRORED_REQUESTS);
    for (route, outcomes) in &tally.mirrors {
        for (outcome, count) in outcomes {
            mirrored.add(&[route.as_str(), outcome], *count);
        }
    }
}

fn durations(scrape: &mut Scrape, tally: &Tally) {
    let requests = scrape.family(&catalog::REQUEST_DURATION);
    for (outcome, timed) in &tally.responses {
        let route = outcome.route.as_ref().map_or("", |route| route.as_str());
        let status = outcome.status.to_string();
        let error = outcome.rejection.unwrap_or(if outcome.status >= 500 { &status } else { "" });
        let histogram = Sample::from_histogram(timed, &DURATION_BOUNDS_US, 1e6);
        requests.add(&[outcome.method, &status, route, error], histogram);
    }
    scrape.set(&catalog::UPSTREAM_DURATION, histogram(&tally.upstream));
    scrape.set(&catalog::ADDED_DURATION, histogram(&tally.added));
}

fn slos(scrape: &mut Scrape, tally: &Tally) {
    let mut add = |metric: &'static Metric, select: fn(slo::Counts) -> u64| {
        let family = scrape.family(metric);
        for (route, counts) in &tally.objectives.0 {
            for (objective, counts) in
                slo::NAMES.iter().zip(counts).filter(|(_, [requests, _])| *requests > 0)
            {
                family.add(&[route.as_str(), objective], select(*counts));
            }
        }
    };
    add(&catalog::SLO_REQUESTS, |[requests, _]| requests);
    add(&catalog::SLO_MISSED, |[_, missed]| missed);
}

fn connections(scrape: &mut Scrape, tally: &Tally) {
    scrape.set(&catalog::CONNECTIONS, tally.connections_opened.saturating_sub(tally.connections_closed));
    scrape.set(&catalog::CONNECTIONS_OPENED, tally.connections_opened);
    scrape.set(&catalog::CONNECTIONS_REFUSED, tally.connections_refused);
    let failed = scrape.family(&catalog::CONNECTIONS_FAILED);
    for (reason, count) in &tally.connections_failed {
        failed.add(&[reason], *count);
    }
    scrape.set(&catalog::TUNNELS, tally.tunnels_opened.saturating_sub(tally.tunnels_closed));
    scrape.set(&catalog::TUNNELS_OPENED, tally.tunnels_opened);
    let bytes = scrape.family(&catalog::TUNNEL_BYTES);
    bytes.add(&["client"], tally.tunnel_up_bytes);
    bytes.add(&["upstream"], tally.tunnel_down_bytes);
}

fn tcp_routes(scrape: &mut Scrape, tally: &Tally) {
    let open = scrape.family(&catalog::TCP_CONNECTIONS);
    for (route, counts) in &tally.tcp.0 {
        open.add(&[route.as_str()], counts.open);
    }

    let closed = scrape.family(&catalog::TCP_CONNECTIONS_CLOSED);
    for (route, counts) in &tally.tcp.0 {
        for (reason, count) in &counts.closed {
            closed.add(&[route.as_str(), reason.unwrap_or("")], *count);
        }
    }

    let bytes = scrape.family(&catalog::TCP_BYTES);
    for (route, counts) in &tally.tcp.0 {
        bytes.add(&[route.as_str(), "client"], counts.up_bytes);
        bytes.add(&[route.as_str(), "upstream"], counts.down_bytes);
    }
}

/// Regroups an HDR histogram into [`BUCKETS_US`].
fn histogram(latency: &Latency) -> Sample {
    let mut from = 0;
    let buckets = BUCKETS_US.map(|bound| {
        let count = latency.histogram.count_between(from, bound);
        from = latency.histogram.highest_equivalent(bound) + 1;
        (seconds(bound), count)
    });
    Sample::Histogram {
        sum: seconds(latency.sum_us),
        count: latency.histogram.len(),
        buckets: buckets.into(),
    }
}

fn seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use config::ids::{RouteName, UpstreamName};
    use config::slo::Objectives;
    use config::units::Percentage;
    use telemetry::{ResponseSample, Telemetry};

    use super::{Scrape, Tally, collect};

    fn answer<'a>(route: &'a RouteName, status: u16, rejection: Option<&'static str>) -> ResponseSample<'a> {
        let upstream = rejection.is_none().then(|| Duration::from_millis(3));
        let total = Duration::from_micros(3_040);
        ResponseSample {
            route: Some(route),
            objectives: None,
            method: &http::Method::GET,
            branch: None,
            status,
            rejection,
            total,
            upstream,
        }
    }

    fn render(tally: &Tally) -> String {
        let mut scrape = Scrape::default();
        collect(&mut scrape, tally);
        scrape.encode()
    }

    #[test]
    fn splits_mirrors_tunnels_and_failed_connections_are_exported() {
        let route = RouteName::parse("v1").expect("a name");
        let blue = config::ids::UpstreamName::parse("blue").expect("a name");

        let text = render(&Tally {
            branches: [(route.clone(), [(blue, [0, 0, 2, 0, 0, 0])].into())].into(),
            mirrors: [(route, [("answered", 3)].into())].into(),
            connections_failed: [("proxy-header-late", 4)].into(),
            tunnels_opened: 7,
            tunnels_closed: 2,
            tunnel_up_bytes: 8,
            tunnel_down_bytes: 9,
            ..Telemetry::new().tally()
        });

        for line in [
            r#"quorumgate_split_requests_answered_total{route="v1",upstream="blue",class="2xx"} 2"#,
            r#"quorumgate_mirrored_requests_total{route="v1",outcome="answered"} 3"#,
            r#"quorumgate_connections_failed_total{reason="proxy-header-late"} 4"#,
            "quorumgate_tunnels 5",
            "quorumgate_tunnels_opened_total 7",
            r#"quorumgate_tunnel_bytes_total{from="client"} 8"#,
            r#"quorumgate_tunnel_bytes_total{from="upstream"} 9"#,
        ] {
            assert!(text.lines().any(|exported| exported == line), "{line} is missing in\n{text}");
        }
    }

    #[test]
    fn counts_from_two_threads_are_summed() {
        // given two threads' recorders
        let telemetry = Telemetry::new();
        let orders = RouteName::parse("orders").expect("a valid name");
        let split = RouteName::parse("split").expect("a valid name");
        let green = UpstreamName::parse("green").expect("a valid name");
        let share = Percentage::parse("99.9%").expect("a valid percentage");
        let objectives = Objectives { availability: Some(share), latency: None };
        for recorder in [telemetry.recorder(), telemetry.recorder()] {
            recorder.connection_opened();
            recorder.received();
            recorder.admitted();
            recorder.responded(&answer(&orders, 200, None));
            recorder.responded(&ResponseSample {
                branch: Some(&green),
                objectives: Some(&objectives),
                ..answer(&split, 502, Some("upstream-broken"))
            });
            recorder.received();
            recorder.responded(&answer(&orders, 429, Some("over-quota")));
        }

        // when they are read
        let summary = telemetry.summary();

        // then the sums are reported
        assert_eq!((summary.received, summary.answered_2xx, summary.answered_4xx), (4, 2, 2));
        assert_eq!((summary.admitted, summary.refused_over_quota, summary.connections), (2, 2, 2));
        let text = render(&telemetry.tally());
        for line in [
            "http_server_request_duration_seconds_bucket{http_request_method=\"GET\",\
             http_response_status_code=\"200\",http_route=\"orders\",error_type=\"\",le=\"0.005\"} 2",
            "http_server_request_duration_seconds_count{http_request_method=\"GET\",\
             http_response_status_code=\"429\",http_route=\"orders\",error_type=\"over-quota\"} 2",
            "http_server_request_duration_seconds_sum{http_request_method=\"GET\",\
             http_response_status_code=\"200\",http_route=\"orders\",error_type=\"\"} 0.00608",
            "quorumgate_split_requests_answered_total{route=\"split\",upstream=\"green\",class=\"5xx\"} 2",
            "quorumgate_objective_requests_total{route=\"split\",objective=\"availability\"} 2",
            "quorumgate_objective_missed_total{route=\"split\",objective=\"availability\"} 2",
            "quorumgate_upstream_duration_seconds_bucket{le=\"0.0025\"} 0",
            "quorumgate_upstream_duration_seconds_bucket{le=\"0.005\"} 2",
            "quorumgate_upstream_duration_seconds_bucket{le=\"+Inf\"} 2",
            "quorumgate_upstream_duration_seconds_sum 0.006",
            "quorumgate_added_duration_seconds_count 6",
            "# TYPE quorumgate_connections gauge",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
        }
    }

    #[test]
    fn the_number_of_duration_series_is_bounded() {
        let telemetry = Telemetry::new();
        let recorder = telemetry.recorder();
        for number in 0..3_000 {
            let route = RouteName::parse(&format!("route-{number}")).expect("a valid name");
            recorder.responded(&answer(&route, 204, None));
        }
        let tally = telemetry.tally();
        let text = render(&telemetry.tally());
        let rest = "http_server_request_duration_seconds_count{http_request_method=\"_OTHER\",\
            http_response_status_code=\"200\",http_route=\"\",error_type=\"\"} 2000";
        assert!(text.lines().any(|line| line == rest), "{rest} is missing");
        assert_eq!((tally.responses.len(), tally.summary().answered_2xx), (1_001, 3_000));
    }

    #[test]
    fn every_family_has_its_help_and_type_once() {
        let text = render(&Telemetry::new().tally());
        let helped: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("# HELP ")).collect();
        let names: std::collections::BTreeSet<&str> =
            helped.iter().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(helped.len(), names.len());
        assert_eq!(text.lines().filter(|line| line.starts_with("# TYPE ")).count(), names.len());
    }

    #[test]
    fn bucket_bounds_are_plain_decimals() {
        let text = render(&Telemetry::new().tally());
        let prefix = "quorumgate_added_duration_seconds_bucket{le=\"";
        let bounds = text.lines().filter_map(|line| line.strip_prefix(prefix)?.strip_suffix("\"} 0"));
        assert_eq!(
            bounds.collect::<Vec<_>>().join(" "),
            "0.00005 0.0001 0.00025 0.0005 0.001 0.0025 0.005 0.01 0.025 0.05 0.1 0.25 0.5 1 5 30 +Inf"
        );
    }
}
