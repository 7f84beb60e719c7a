# This limit is too small for draws and approvals. Each request needs a commit, so the log is at its cap of 100 entries per second. A request that arrives while its node's batch is queued at
# the leader still joins the next entry.
for: 8s
nodes: 3
network: {delay: 1ms to 1ms}
disk: {sync: 1ms to 1ms}
traffic:
  - {route: api, tenant: many, tenants: 4000, rate: 250/s}
faults: []
expect:
  - {served: 100%}
  - {latency: at most 22ms, percentile: 99, after: 2s}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {limit: {key: tenant, limit: 2/min}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [limit]}]
