# One node is down, and one of the two others has a clock that is an hour ahead.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 7s
calm: 1s
traffic: [{route: api, tenant: acme, rate: 5/s}]
faults: [at 0s kill node-3 for 6s, at 4s wall-jump node-2 by +1h]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, limit: 100, period: hour}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [sold]}]
