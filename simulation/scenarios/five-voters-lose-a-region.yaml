# Voters in three regions, 2 + 2 + 1, with round trips of 80 ms between them. Most requests under 100/s do not wait, and the first
# request of a tenant with prepaid credit waits for two round trips. Then the leader's region is cut off. It returns 503, and the others serve every request.
for: 17s
calm: 1s
nodes: 5
network: {delay: 1ms to 1ms}
disk: {sync: 1ms to 1ms}
traffic:
  - {route: api, tenant: acme, rate: 20/s, spread: to node-3}
  - {route: api, tenant: globex, rate: 5/s, spread: to node-2, during: 2s to 15s}
  - {route: credit, tenant: prepaid, tenants: 100, rate: 4/s, spread: to node-5}
faults:
  - at 1ms slow node-1 node-3 by 39ms for 15s
  - at 1ms slow node-1 node-4 by 39ms for 15s
  - at 1ms slow node-1 node-5 by 39ms for 15s
  - at 1ms slow node-2 node-3 by 39ms for 15s
  - at 1ms slow node-2 node-4 by 39ms for 15s
  - at 1ms slow node-2 node-5 by 39ms for 15s
  - at 1ms slow node-3 node-5 by 39ms for 15s
  - at 1ms slow node-4 node-5 by 39ms for 15s
  - at 6s isolate node-1 node-2 for 9s
expect:
  - {served: 100%, tenant: acme}
  - {served: 100%, route: credit}
  - {latency: at most 10ms, percentile: 90, tenant: acme, before: 6s}
  - {latency: 160ms to 200ms, percentile: 50, route: credit, after: 1s, before: 5s}
  # These requests wait for the new leader.
  - {latency: 400ms to 2500ms, route: credit, after: 6s, before: 7s}
  - {served: 0, tenant: globex, after: 11s, before: 14s}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      rate: {key: tenant, limit: 100/s}
      credit: {key: tenant, limit: 10000, period: never}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [rate]}
      - {name: credit, match: {path: /credit}, upstream: api, access: {issuers: [dev]}, quotas: [credit]}
