# Two of three nodes are down. The third restarts late in its grace period, and gets requests until after that period.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 20s
calm: 1s
traffic: [{route: api, tenant: acme, rate: 2/s, spread: to node-3}]
faults: [at 1s kill node-1 node-2 for 18s, at 13s kill node-3 for 100ms]
gateway:
  - |
    quorum_loss: {serve_for: 10s}
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}}]
