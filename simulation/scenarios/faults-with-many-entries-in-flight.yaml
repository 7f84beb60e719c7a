# Slow links and disks keep several reports, batches and entries in flight while nodes are cut off and lose power.
for: 30s
calm: 6s
nodes: 3
network: {delay: 1ms to 1ms}
disk: {sync: 1ms to 1ms}
traffic:
  - {route: credit, tenant: prepaid, tenants: 20, rate: 7/s}
  - {route: parallel, tenant: batch, tenants: 20, rate: 1/190ms}
  - {route: monthly, tenant: trial, tenants: 20, rate: 1/230ms}
  - {route: daily, tenant: free, tenants: 20, rate: 1/170ms}
faults:
  - at 1ms slow node-1 node-2 by 40ms for 23s
  - at 1ms slow node-1 node-3 by 40ms for 23s
  - at 1ms slow node-2 node-3 by 40ms for 23s
  - at 1ms slow-disk node-1 by 80ms for 23s
  - at 1ms slow-disk node-2 by 80ms for 23s
  - at 1ms slow-disk node-3 by 80ms for 23s
  - at 2s isolate follower for 700ms
  - at 4s power-cut leader, torn, for 2s
  - at 9s isolate leader for 3s
  - at 14s deaf follower for 2s
  - at 19s all-power torn for 1s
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
