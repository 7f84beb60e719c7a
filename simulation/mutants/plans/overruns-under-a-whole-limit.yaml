# A node without a quorum serves a tenant whose requests often cost more than their reservations.
for: 18s
calm: 2s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 8/s, spread: to node-3, failures: [overrun, overrun, overrun, overrun, overrun]}
faults:
  - at 1s isolate node-3 for 15s
gateway:
  - |
    quorum_loss: {serve_for: 1h, rate_limits: whole}
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas: {tokens: {key: tenant, limit: 20/s}}
    routes:
      - name: api
        match: {path: /api}
        upstream: api
        access: {api_keys: true}
        quotas: [{quota: tokens, cost: {reserve: 10, settle: {header: x-cost}}}]
