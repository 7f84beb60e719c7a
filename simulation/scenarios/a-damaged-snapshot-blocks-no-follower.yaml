# A bit flips in the snapshots of nodes 1 and 2 while node 3 is down. The leader notices that when node 3 returns, and
# writes a new snapshot. So node 3 serves long before the next regular snapshot, and the leader can restart.
for: 40s
nodes: 3
snapshot_after_entries: 200
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 4/s, spread: in turn}
faults:
  - at 1s kill node-3 for 11s
  - at 1s key-flood every 20ms for 9s
  - at 11s damage-snapshot leader for 15s
  - at 20s kill leader for 1s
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
