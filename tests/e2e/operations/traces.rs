//! A trace links client, gateway and service. The client's sampling decision takes precedence over the sample
//! rate.

use serde_json::Value;

use crate::support::{self, Cluster, GATEWAY, Upstream};

const TRACE: &str = "0c5e77a1d2b34f60918a2b3c4d5e6f7c";
const CLIENT: &str = "b1e2d3c4f5a69781";

/// All spans that the collector has.
fn spans(collector: &Upstream) -> Vec<Value> {
    let messages = collector.requests();
    let spans = |message: &String| {
        let body = message.split_once("\r\n\r\n").map_or_default(|(_, body)| body);
        let message: Value = serde_json::from_str(body).expect("JSON");
        message["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().cloned().expect("a list")
    };
    messages.iter().flat_map(spans).collect()
}

#[test]
fn a_trace_joins_client_gateway_and_service() {
    // given a service, a collector, and a node with a sample rate of 100 %
    let service = Upstream::responding("{}");
    let collector = Upstream::responding("{}");
    let settings =
        format!("traces: {{url: \"http://{}/v1/traces\", sample_rate: 100%}}\n", collector.address);
    let gateway = GATEWAY.replace("@UPSTREAM@", &service.address.to_string());
    // A repeated request would add spans, so each one outlasts a stall instead.
    let gateway = gateway
        .replace("limit: 5/min", "limit: 5/min, wait: 10s")
        .replace("issuers: [dev]", "issuers: [dev], serve_stale_for: 1h");
    let cluster = Cluster::start_with(1, &gateway, &settings);
    let token = format!("Bearer {}", cluster.token("acme", &["orders:read"]));
    let get = |parent: Option<&str>| {
        let headers = [Some(("authorization", token.as_str())), parent.map(|it| ("traceparent", it))];
        let headers: Vec<(&str, &str)> = headers.into_iter().flatten().collect();
        let answer = support::request(cluster.nodes[0].http, "GET", "/orders", &headers, "");
        let answer = answer.expect("the node runs");
        assert_eq!(answer.status, 200);
        answer.header("x-request-id").expect("each has one").to_owned()
    };

    // when one client samples its trace, one does not, and one sends no traceparent
    get(Some(&format!("00-{TRACE}-{CLIENT}-01")));
    get(Some(&format!("00-{}-{CLIENT}-00", TRACE.replace('0', "1"))));
    let own = get(Some("00-nonsense"));
    let expected = |all: &[Value]| all.iter().filter(|span| span["kind"] == 2).count() == 2;
    cluster.wait(0, "/livez", "collected", |_| expected(&spans(&collector)));

    // then the gateway's span is a child of the client's, and the service's parent is the gateway's
    // attempt
    let all = spans(&collector);
    let of = |trace: &str| -> Vec<&Value> { all.iter().filter(|span| span["traceId"] == trace).collect() };
    let joined = of(TRACE);
    let names: Vec<&str> = joined.iter().filter_map(|span| span["name"].as_str()).collect();
    assert_eq!(names, ["GET /orders", "limit", "authenticate", "quotas", "GET"]);
    let attribute = |span: &Value, key: &str| {
        let found = span["attributes"].as_array()?.iter().find(|it| it["key"] == key)?;
        found["value"]["stringValue"].as_str().map(str::to_owned)
    };
    assert_eq!(attribute(joined[0], "url.path").as_deref(), Some("/orders"));
    assert_eq!(attribute(joined[0], "quorumgate.route").as_deref(), Some("orders"));
    assert_eq!(attribute(joined[4], "url.full"), Some(format!("http://{}/orders", service.address)));
    assert_eq!(joined[0]["parentSpanId"], CLIENT);
    assert!(joined[1..].iter().all(|span| span["parentSpanId"] == joined[0]["spanId"]), "{joined:?}");
    let reported: Vec<String> = {
        let asked = service.requests();
        let parent = |request: &String| {
            request.lines().find_map(|line| line.strip_prefix("traceparent: ").map(str::to_owned))
        };
        asked.iter().filter_map(parent).collect()
    };
    let attempt = joined[4]["spanId"].as_str().expect("an id");
    assert_eq!(reported[0], format!("00-{TRACE}-{attempt}-01"));

    // and the second client's traceparent is unchanged, and the third request starts its own trace
    assert_eq!(reported[1], format!("00-{}-{CLIENT}-00", TRACE.replace('0', "1")));
    let own = own.replace('-', "");
    assert!(reported[2].contains(&own) && of(&own).len() == 5, "{reported:?} {all:?}");
}
