# An isolated node spends its draw and crashes. When its permit has expired, the tenant empties the bucket at another node.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 11s
calm: 1s
traffic:
  - {route: api, tenant: acme, rate: 20/s, spread: to node-3, during: 1.100s to 1.500s}
  - {route: api, tenant: acme, rate: 60/s, spread: to node-1, during: 8.500s to 10s}
faults: [at 1s isolate node-3 for 1s, at 1.800s kill node-3 for 8s]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {rate: {key: tenant, limit: {rate: 10/min, burst: 60}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [rate]}]
