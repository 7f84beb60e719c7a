# When the day ends, 48 tenants have an open request without a lease, because it exceeds a shadow quota. Their leases take many reports.
nodes: 1
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 1s
bounds: {account_report_items: 4}
start: "2026-03-29T23:59:58Z"
traffic:
  - {route: api, tenant: a, tenants: 48, rate: 48/s, response_time: 10s}
faults: []
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"], connections_max: 2000}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, limit: 0, period: day, mode: shadow}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [{quota: sold, cost: {reserve: 10, settle: {header: x-cost}}}]}]
