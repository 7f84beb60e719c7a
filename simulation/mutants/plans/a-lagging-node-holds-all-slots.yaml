# A node with long exchanges learns late that its slots were renewed, and is isolated meanwhile.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 11s
calm: 1s
traffic:
  - {route: api, tenant: acme, rate: 4/20s, at_once: 4, spread: to node-3, response_time: 10s}
  - {route: api, tenant: acme, rate: 2/s, spread: to node-1, response_time: 10s}
faults: [at 900ms deaf node-3 for 1.900s, at 1.200s mute node-3 for 8s]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, concurrent: 4}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [sold]}]
