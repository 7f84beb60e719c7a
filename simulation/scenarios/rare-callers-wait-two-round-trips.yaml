# The round trip between nodes is 150 ms. Every request is the first of its tenant and needs a commit, so the log is always busy.
# A request waits for two round trips and the gaps between pipelined messages. The client and the upstream add a few ms.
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
  - at 1ms slow node-1 node-2 by 74ms for 19s
  - at 1ms slow node-1 node-3 by 74ms for 19s
  - at 1ms slow node-2 node-3 by 74ms for 19s
expect:
  - {served: 100%, after: 3s}
  - {latency: at most 320ms, percentile: 50, after: 3s, before: 19s}
  - {latency: at most 350ms, route: credit, after: 3s, before: 19s}
  - {latency: at most 350ms, route: parallel, after: 3s, before: 19s}
  - {latency: at most 350ms, route: monthly, after: 3s, before: 19s}
  - {latency: at most 350ms, route: daily, after: 3s, before: 19s}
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
