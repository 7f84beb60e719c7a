# Two of three nodes die while three tenants send 90 % of their rate limit. The requests of acme wait for a calendar quota, those of
# globex for a slot, and those of initech for a limit by address. Each tenant's requests then reach its rate limit together, and get no 429.
for: 11s
calm: 2s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: monthly, tenant: acme, rate: 90/s, spread: to node-3, during: 0s to 8s}
  - {route: slots, tenant: globex, rate: 18/s, spread: to node-3, during: 3100ms to 8s}
  - {route: address, tenant: initech, rate: 18/s, spread: to node-3, during: 3100ms to 8s}
faults:
  - at 3s kill node-1 node-2 for 5500ms
expect:
  - {served: 100%, tenant: acme}
  - {served: 100%, tenant: globex}
  - {served: 100%, tenant: initech}
gateway:
  - |
    quorum_loss: {serve_for: 1h, rate_limits: whole}
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas:
      rate: {key: tenant, limit: 100/s}
      low-rate: {key: tenant, limit: 20/s}
      monthly: {key: tenant, limit: 2000, period: month}
      parallel: {key: tenant, concurrent: 100}
      per-address: {key: address, limit: 20/s}
    routes:
      - {name: monthly, match: {path: /monthly}, upstream: api, access: {api_keys: true}, quotas: [rate, monthly]}
      - {name: slots, match: {path: /slots}, upstream: api, access: {api_keys: true}, quotas: [low-rate, parallel]}
      - {name: address, match: {path: /address}, upstream: api, access: {api_keys: true}, quotas: [low-rate, per-address]}
