# A month starts together with daylight saving time. acme's bill becomes final while a request of globex is still open.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 8s
start: "2026-09-05T23:59:56-04:00"
traffic:
  - {route: api, tenant: acme, rate: 10/s}
  - {route: stream, tenant: globex, rate: 3/s, during: 1.500s to 2.500s, response_time: 10s}
faults: []
expect: [{admitted: 30, tenant: acme}, {served: 100%, tenant: globex}]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {monthly: {key: tenant, unit: tokens, limit: 100, period: month, time_zone: America/Santiago}}
    tenants: {acme: {billing_anchor: "2026-01-06", limits: {monthly: 15}}, globex: {billing_anchor: "2026-01-06"}}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [{quota: monthly, cost: 1}]}
      - {name: stream, match: {path: /stream}, upstream: api, access: {issuers: [dev]}, meter: {pointer: /cost, reserve: 10}, quotas: [monthly]}
