//! The response fields and metrics of calendar quotas, concurrency limits, meters and contracts.

use std::collections::BTreeSet;

use serde_json::json;

use super::{add_metrics, call, observe_until_complete, released, root};
use crate::support::{self, Cluster, Upstream, ok, request};

const GATEWAY: &str = "
upstreams: {provider: {endpoints: 'http://@PROVIDER@'}}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
models:
  small: {max_input_tokens: 1000, max_output_tokens: 100, per_million: {input: 2, cache_read: 1, output: 10}}
quotas:
  spend: {key: tenant, unit: USD, limit: 5, period: month}
  once: {key: tenant, limit: 1, period: never}
  trial: {key: tenant, limit: 1, period: never, mode: shadow}
  parallel: {key: tenant, concurrent: 5}
contracts: {orders: {file: orders.yaml}}
routes:
  - {name: chat, match: {path: /v1}, upstream: provider, access: {issuers: [dev]}, quotas: [spend], \
     meter: {api: openai-chat}}
  - {name: once, match: {path: /once}, upstream: provider, access: {issuers: [dev]}, quotas: [once]}
  - {name: orders, match: {path: /orders}, upstream: provider, access: {issuers: [dev]}, \
     quotas: [trial, parallel],
     contract: {name: orders, mode: report}}
";
const CONTRACT: &str = "
openapi: 3.1.0
info: {title: Orders, version: '1'}
paths:
  /orders: {post: {operationId: createOrder, \
      requestBody: {content: {application/json: {schema: {required: [count]}}}}}}
";
const COMPLETION: &str =
    r#"{"usage":{"prompt_tokens":30,"completion_tokens":5,"prompt_tokens_details":{"cached_tokens":20}}}"#;

const READS: [&str; 11] = [
    "GET /v1/cluster/calendar",
    "GET /v1/config",
    "GET /v1/contracts",
    "GET /v1/events",
    "GET /v1/overview",
    "GET /v1/rollout",
    "GET /v1/routes",
    "GET /v1/search/tenants?prefix=a",
    "GET /v1/status",
    "GET /v1/usage",
    "GET /v1/usage/history?tenant=acme",
];

#[test]
fn released_billing_fields_and_metrics_appear() {
    // given a node with each kind of quota, a grant and a reset
    let provider = Upstream::responding(COMPLETION);
    let cluster = Cluster::start(1, support::GATEWAY);
    std::fs::write(cluster.folder.path().join("orders.yaml"), CONTRACT).expect("written");
    ok(&cluster.apply(&GATEWAY.replace("@PROVIDER@", &provider.address.to_string())));
    let mut fields = BTreeSet::new();
    for (route, body) in [
        ("POST /v1/tenants", json!({"tenants": {"acme": {"limits": {"parallel": 6}}}})),
        ("POST /v1/quotas/spend/grants", json!({"id": "order-1", "amount": "1", "key": {"tenant": "acme"}})),
        ("POST /v1/quotas/spend/reset", json!({"id": "ticket-1", "key": {"tenant": "acme"}})),
        ("POST /v1/idempotency/purge", json!({"all": true})),
        ("POST /v1/cluster/cookie-key/rotate", json!({})),
    ] {
        call(&cluster, route, &body.to_string(), &mut fields);
    }

    // when a tenant uses them
    let authorization = format!("Bearer {}", cluster.token("acme", &[]));
    let headers = [("authorization", authorization.as_str()), ("content-type", "application/json")];
    let body = json!({"model": "small", "messages": [{"role": "user", "content": "Hello"}]}).to_string();
    let mut metrics = BTreeSet::new();
    observe_until_complete(|| {
        for path in ["/v1/chat/completions", "/once", "/orders"] {
            request(cluster.nodes[0].http, "POST", path, &headers, &body).expect("the node runs");
        }
        for route in READS {
            call(&cluster, route, "", &mut fields);
        }
        add_metrics(&cluster, &mut metrics);
        released::recording().is_none()
            && released::missing(root(), "billing-responses", &fields).is_empty()
            && released::missing(root(), "billing-metrics", &metrics).is_empty()
    });

    // then
    released::assert_kept(root(), "billing-responses", &fields);
    released::assert_kept(root(), "billing-metrics", &metrics);
}
