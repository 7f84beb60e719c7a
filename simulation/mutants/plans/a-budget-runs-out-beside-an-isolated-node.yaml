# An isolated node keeps admitting by its replica, while the others use up the budget.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 8s
calm: 2s
traffic:
  - {route: api, tenant: acme, rate: 90/s}
  - {route: api, tenant: globex, rate: 1/12ms}
faults: [at 2s isolate follower for 4s]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, limit: 300, period: month}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [sold]}]
