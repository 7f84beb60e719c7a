# The traffic is well below the limit, so the nodes get rate shares. One node is paused until its share has expired, and then the
# leader is killed. The shares must be reclaimed and granted again without a false rejection.
for: 30s
calm: 8s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 10/s, at_once: 8, spread: to node-1}
  - {route: api, tenant: other, rate: 10/s, at_once: 8, spread: to node-2}
faults:
  - at 7s pause node-2 for 8s
  - at 18s kill leader for 2s
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    quotas: {limit: {key: route, limit: {rate: 200/s, burst: 200}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: public, quotas: [limit]}]
