# Node 2 catches up in one large commit, whose sync fails. It restarted from the page cache, and built on pages that
# the disk never had. After the final power cut its log was damaged.
nodes: 3
for: 9s
calm: 1s
snapshot_after_entries: 20000
faults:
  - at 1s isolate node-2 for 4s
  - at 2s trial of 1s
  - at 4.900s disk-error node-2 after 0 operations, pages cached, for 100ms
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 10/s}
  - {route: api, tenant: globex, rate: 5/s, protocol: http2}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {rate: {key: tenant, limit: 8/s}, monthly: {key: tenant, limit: 100000, period: month}}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [rate, monthly]}
