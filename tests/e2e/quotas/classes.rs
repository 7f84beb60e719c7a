//! A choice of quotas gives each class its own exact limit, and a failed response value is refunded.

use super::calendar_quotas::zone_at_noon;
use crate::support::{Cluster, ok, request, until_decided, wait_until};

const CLASSES: usize = 13;

/// Class `cN` may send N + 2 requests. Its shadow quota allows one less.
fn thirteen_classes() -> String {
    let mut quotas = String::new();
    for class in 0..CLASSES {
        quotas += &format!("  e{class}: {{key: all, limit: {}/h}}\n", class + 2);
        quotas += &format!("  s{class}: {{key: all, limit: {}/h, mode: shadow}}\n", class + 1);
    }
    let choice = |prefix: &str| {
        let classes = Vec::from_iter((0..CLASSES).map(|class| format!("c{class}: {prefix}{class}")));
        format!("{{by: {{value: class}}, quotas: {{{}}}}}", classes.join(", "))
    };
    format!(
        "upstreams: {{shop: {{endpoints: 'http://@UPSTREAM@'}}}}\nquotas:\n{quotas}\
         routes: [{{name: api, match: {{path: /}}, upstream: shop, access: public, \
         values: {{class: request.query.class}}, quotas: [{}, {}]}}]",
        choice("e"),
        choice("s")
    )
}

#[test]
fn thirteen_classes_each_admit_exactly_their_limit_on_three_nodes() {
    let cluster = Cluster::start_with_stable_leader(3, &thirteen_classes());
    let terms = cluster.terms();

    for class in 0..CLASSES {
        let send =
            |number: usize| until_decided(|| cluster.get(number % 3, &format!("/?class=c{class}"), None));
        let responses = Vec::from_iter((0..class + 5).map(send));
        cluster.assert_no_election(&terms);

        let statuses = Vec::from_iter(responses.iter().map(|response| response.status));
        assert_eq!(statuses, [vec![200; class + 2], vec![429; 3]].concat(), "class {class}");
        let policy = responses[0].header("ratelimit-policy").expect("the header");
        assert!(policy.starts_with(&format!("\"e{class}\";")) && !policy.contains(','), "{policy}");
    }
    assert_eq!(cluster.get(0, "/?class=other", None).status, 403);

    // Only the admitted request beyond its limit counts against a shadow quota.
    wait_until("each shadow quota would have rejected one request", || {
        let metrics = Vec::from_iter((0..3).map(|node| cluster.admin(node, "/metrics").body)).concat();
        let count = |class: usize| -> u64 {
            let series = format!("quorumgate_quota_shadow_rejections_total{{quota=\"s{class}\"}} ");
            metrics.lines().filter_map(|line| line.strip_prefix(&series)?.parse::<u64>().ok()).sum()
        };
        let counts = Vec::from_iter((0..CLASSES).map(count));
        if counts == [1; CLASSES] { Ok(()) } else { Err(counts) }
    });
}

#[test]
fn a_failed_response_value_is_refunded_unless_the_client_can_make_it_fail() {
    let route = |name: &str, value: &str| {
        format!(
            "{{name: {name}, match: {{path: /{name}}}, upstream: shop, access: {{api_keys: true}}, \
             quotas: [monthly], values: {{v: {value:?}}}, \
             headers: {{response: {{set: {{x-v: {{template: '{{v}}'}}}}}}}}}}"
        )
    };
    let configuration = format!(
        "upstreams: {{shop: {{endpoints: 'http://@UPSTREAM@'}}}}\n\
         quotas: {{monthly: {{key: tenant, limit: 100, period: month, time_zone: {}}}}}\n\
         routes: [{}, {}, {{name: usage, match: {{path: /usage}}, usage: true, access: {{api_keys: true}}}}]",
        zone_at_noon(),
        route("upstream", "response.headers.absent"),
        route("client", "response.status + int(request.query.n)"),
    );
    let cluster = Cluster::start(1, &configuration);
    let key = ok(&cluster.run(&["key", "create", "web", "--tenant", "acme"]));
    let get = |path: &str| {
        let headers = [("x-api-key", key.as_str())];
        until_decided(|| request(cluster.nodes[0].http, "GET", path, &headers, "").expect("a response"))
    };

    let paths = ["/upstream", "/upstream", "/upstream", "/client?n=x", "/client?n=1"];
    assert_eq!(paths.map(|path| get(path).status), [502, 502, 502, 502, 200]);

    wait_until("two requests are billed", || {
        let usage = get("/usage").json();
        if usage["usage"][0]["used"] == "2" { Ok(()) } else { Err(usage) }
    });
}
