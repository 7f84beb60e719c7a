# A tenant spends its burst at two nodes, exceeds its limit at the first, and returns to the second after 0.8 s.
for: 12s
calm: 1s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - route: api
    tenant: acme
    spread: hops every 200ms
    replay:
      every: 10s
      at_ms: >-
        0 2 4 6 8 10 12 14 16 18 20 22 24 26 28 30 32 34 36 38 40 42 44 46 48 50
        200 200 200 200 200 200 200 200 200 200 200 200 200 200
        600 600 600 600 600 600 600 600 600 600 600 600 600 600 600 600 600 600 600 600
        600 600 600 600 600 600 600 600 600 600 600 600 600 600 600 600 600 600 600 600
        1400 1400 1400 1400 1400 1400 1400 1400 1400 1400 1400 1400 1400 1400 1400 1400
faults: []
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas: {limit: {key: tenant, limit: 40/s}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {api_keys: true}, quotas: [limit]}]
