# All nodes crash after they have reported a busy tenant's requests, and before they have returned their prefetch.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 12s
calm: 4s
traffic:
  - {route: api, tenant: acme, rate: 30/s, during: 1s to 3s}
faults: ["at 0s quota-grant credit acme 600", "at 7s all-power, lost, for 100ms"]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {credit: {key: tenant, limit: 0, period: never, on_crash: deduct}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [credit]}]
