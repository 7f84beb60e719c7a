# Seed 1887: the `calendar` invariant took a cluster for healthy once all its nodes had been down for 7 s.
seed: 1
for: 30s
calm: 10s
nodes: 3
start: "2026-11-30T23:59:50Z"
traffic:
  - {route: api, tenant: acme, rate: 20/s}
faults:
  - at 4s all-power, lost, for 12s
expect:
  - {admitted: 100}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {monthly: {key: tenant, limit: 50, period: month}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
