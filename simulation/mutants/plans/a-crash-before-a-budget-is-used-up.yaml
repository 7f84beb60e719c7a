# All nodes crash with unreported draws. Then three tenants exhaust their budgets.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 12s
calm: 8s
traffic:
  - {route: api, tenant: acme, rate: 40/s}
  - {route: api, tenant: globex, rate: 37/s}
  - {route: api, tenant: initech, rate: 1/31ms}
faults: ["at 1s all-power, lost, for 100ms"]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, limit: 300, period: month}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [sold]}]
