# A node with a rate share gets three times the limit, so the leader recalls the share.
for: 10s
calm: 3s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 0s to 1ms}
traffic:
  - {route: api, rate: 10/s, spread: to node-3}
  - {route: api, rate: 200/s, spread: to node-3, during: 6s to 10s}
faults: []
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas: {limit: {key: route, limit: {rate: 64/s, burst: 128}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public, quotas: [limit]}]
