# All nodes crash with unreported leases. Then a tenant exhausts its budget, which is too small for draws.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 6s
calm: 4s
traffic:
  - {route: api, tenant: acme, rate: 20/s}
faults: ["at 1s all-power, lost, for 100ms"]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, limit: 50, period: month}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [sold]}]
