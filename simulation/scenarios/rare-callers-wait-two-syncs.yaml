# Every sync takes 350 ms. Every request is the first of its tenant and needs a commit, so the log is always busy. A request waits
# for the sync in progress, and then for its own. A third is needed when the log's file grows.
for: 24s
calm: 4s
nodes: 3
network: {delay: 1ms to 1ms}
disk: {sync: 1ms to 1ms}
traffic:
  - {route: credit, tenant: prepaid, tenants: 200, rate: 7/s}
  - {route: parallel, tenant: batch, tenants: 200, rate: 1/190ms}
  - {route: monthly, tenant: trial, tenants: 200, rate: 1/230ms}
  - {route: daily, tenant: free, tenants: 200, rate: 1/170ms}
faults:
  - at 1ms slow-disk node-1 by 349ms for 19s
  - at 1ms slow-disk node-2 by 349ms for 19s
  - at 1ms slow-disk node-3 by 349ms for 19s
expect:
  - {served: 100%, after: 3s}
  - {latency: at most 700ms, percentile: 50, after: 3s, before: 19s}
  - {latency: at most 750ms, percentile: 90, after: 3s, before: 19s}
  - {latency: at most 1100ms, route: credit, after: 3s, before: 19s}
  - {latency: at most 1100ms, route: parallel, after: 3s, before: 19s}
  - {latency: at most 1100ms, route: monthly, after: 3s, before: 19s}
  - {latency: at most 1100ms, route: daily, after: 3s, before: 19s}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      credit: {key: tenant, limit: 10000, period: never}
      parallel: {key: tenant, concurrent: 5}
      monthly: {key: tenant, limit: 50, period: month}
      daily: {key: tenant, limit: {rate: 20/1d, burst: 20}}
    routes:
      - {name: credit, match: {path: /credit}, upstream: api, access: {issuers: [dev]}, quotas: [credit]}
      - {name: parallel, match: {path: /parallel}, upstream: api, access: {issuers: [dev]}, quotas: [parallel]}
      - {name: monthly, match: {path: /monthly}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}
      - {name: daily, match: {path: /daily}, upstream: api, access: {issuers: [dev]}, quotas: [daily]}
