# Node 3 returns over links of 256 kbit/s, and needs a snapshot with about 1,000 accounts. The leader takes several more
# snapshots during the transfer. The invariant `snapshots` checks that node 3 continues from the log after the first.
for: 35s
nodes: 3
snapshot_after_entries: 8
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 8/s, spread: in turn}
faults:
  - at 1s kill node-3 for 11s
  - at 1s key-flood every 5ms for 7s
  - at 12s narrow node-1 node-3 to 32KiB/s for 13s
  - at 12s narrow node-2 node-3 to 32KiB/s for 13s
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers:
      dev: {issuer: quorumgate-dev, audiences: [quorumgate], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
    quotas:
      rate: {key: tenant, limit: 10/s}
      monthly: {key: tenant, limit: 10000, period: month}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [rate, monthly]}
