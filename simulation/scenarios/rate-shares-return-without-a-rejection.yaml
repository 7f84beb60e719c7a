# Every node has a rate share when the traffic rises to 60 of 64 requests per second, nearly all at one node. The ledger needs the
# shares back for that, and no request may be rejected meanwhile.
for: 20s
calm: 6s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 0s to 1ms}
traffic:
  - {route: api, rate: 10/s, spread: in turn}
  - {route: api, rate: 50/s, spread: to node-1, during: 7s to 20s}
faults: []
expect:
  - {refused: 0}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas: {limit: {key: route, limit: {rate: 64/s, burst: 128}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public, quotas: [limit]}]
