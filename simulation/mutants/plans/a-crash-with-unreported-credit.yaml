# All nodes crash before they have reported the last requests of many prepaid tenants.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 6s
calm: 4s
traffic:
  - {route: api, tenant: prepaid, tenants: 20, rate: 10/s}
faults: ["at 1s all-power, lost, for 100ms"]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {credit: {key: tenant, limit: 50, period: never}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [credit]}]
