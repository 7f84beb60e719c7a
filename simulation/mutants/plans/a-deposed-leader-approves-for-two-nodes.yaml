# A tenant spends three of its five tokens. The leader, node-1, is then cut off together with node-2, and the tenant sends to both. During the
# handover, it moves to another node.
nodes: 5
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 11s
calm: 1s
traffic:
  - {route: api, tenant: acme, rate: 4/s, during: 3s to 3.700s}
  - {route: api, tenant: acme, rate: 10/s, spread: to node-1, during: 4.550s to 4.640s}
  - {route: api, tenant: acme, rate: 10/s, spread: to node-2, during: 4.650s to 4.740s}
  - {route: api, tenant: acme, rate: 2/s, spread: to node-3, during: 8s to 10s}
faults:
  - at 4.500s part node-1 node-3 for 5.500s
  - at 4.500s part node-1 node-4 for 5.500s
  - at 4.500s part node-1 node-5 for 5.500s
  - at 4.500s part node-2 node-3 for 5.500s
  - at 4.500s part node-2 node-4 for 5.500s
  - at 4.500s part node-2 node-5 for 5.500s
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {rate: {key: tenant, limit: 5/min}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [rate]}]
