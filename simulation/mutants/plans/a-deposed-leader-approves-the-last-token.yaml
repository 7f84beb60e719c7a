# A tenant spends four of its five tokens. The leader, node-1, is then cut off, and approves the fifth for itself. The tenant moves to
# another node, and sends during the handover and after the old leader's permit has expired.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 14s
calm: 1s
traffic:
  - {route: api, tenant: acme, rate: 4/s, during: 3s to 3.900s}
  - {route: api, tenant: acme, rate: 10/s, spread: to node-1, during: 4.550s to 4.700s}
  - {route: api, tenant: acme, rate: 2/s, spread: to node-2, during: 8s to 13s}
faults: [at 4.500s isolate node-1 for 8s]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {rate: {key: tenant, limit: 5/min}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [rate]}]
