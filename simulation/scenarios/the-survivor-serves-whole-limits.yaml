# Two of three nodes are down, and the third gets all traffic. acme sends 80 % of its rate limit and is served. globex sends twice
# the limit and gets 429 for the excess. initech has used up its hourly bucket at another node, and the outage does not refill it.
for: 35s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 8/s, spread: to node-3}
  - {route: api, tenant: globex, rate: 20/s, spread: to node-3}
  - {route: export, tenant: initech, rate: 5/s, spread: to node-1, during: 100ms to 2s}
  - {route: export, tenant: initech, rate: 1/s, spread: to node-3, during: 12s to 22s}
faults:
  - at 5s kill node-1 node-2 for 19s
expect:
  - {served: 100%, tenant: acme, after: 12s}
  - {served: 95 to 110, tenant: globex, after: 12s, before: 22s}
  - {served: 5, tenant: initech}
  - {failed: 0, after: 12s, before: 22s}
gateway:
  - |
    quorum_loss: {serve_for: 1h, rate_limits: whole}
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas:
      rate: {key: tenant, limit: 10/s}
      monthly: {key: tenant, limit: 10000, period: month}
      hourly: {key: tenant, limit: {rate: 5/h, burst: 5}}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: {api_keys: true}, quotas: [rate, monthly]}
      - {name: export, match: {path: /export}, upstream: api, access: {api_keys: true}, quotas: [hourly]}
