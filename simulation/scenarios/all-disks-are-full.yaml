# The disks of all nodes fill together. After 10 s at most, a tenant at 80 % of its rate limit is served.
# The nodes recover by themselves, and the invariants check that each request is billed once.
for: 35s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 8/s, spread: in turn}
faults:
  - at 3s disk-full node-1 node-2 node-3 for 20s
expect:
  - {served: 100%, after: 13s}
  - {unanswered: 0}
  - {recovery: at most 10s}
gateway:
  - |
    quorum_loss: {serve_for: 1h, rate_limits: whole}
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas:
      rate: {key: tenant, limit: 10/s}
      monthly: {key: tenant, limit: 10000, period: month}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: {api_keys: true}, quotas: [rate, monthly]}
