# A node with a rate share is isolated, so the leader cannot recall the share. Clients then empty both the share and the ledger's bucket.
for: 16s
calm: 6s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 0s to 1ms}
traffic:
  - {route: api, rate: 10/s, spread: to node-3}
  - {route: api, rate: 80/s, spread: to node-3, during: 6.800s to 10s}
  - {route: api, rate: 200/s, spread: to node-1, during: 6.800s to 10s}
faults:
  - at 6s isolate node-3 for 4s
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas: {limit: {key: route, limit: {rate: 64/s, burst: 128}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public, quotas: [limit]}]
