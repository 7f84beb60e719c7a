# Two of three nodes are down, and a tenant sends the third node enough requests to use up its whole budget.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 11s
calm: 1s
traffic: [{route: api, tenant: acme, rate: 10/s, spread: to node-3, during: 7.500s to 9s}]
faults: [at 1s kill node-1 node-2 for 9s]
gateway:
  - |
    quorum_loss: {serve_for: 1h}
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, limit: 12, period: month}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [sold]}]
