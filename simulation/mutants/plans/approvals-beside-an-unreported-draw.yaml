# A tenant draws half of its twelve tokens, and one more at a node that is cut off. It then empties the bucket at the leader.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 10s
calm: 1s
traffic:
  - {route: api, tenant: acme, rate: 5/s, during: 3s to 4.100s}
  - {route: api, tenant: acme, rate: 10/s, spread: to node-3, during: 4.550s to 4.640s}
  - {route: api, tenant: acme, rate: 4/s, spread: to node-1, during: 5s to 7s}
faults: [at 4.500s isolate node-3 for 4.500s]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {rate: {key: tenant, limit: {rate: 6/min, burst: 12}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [rate]}]
