# A rename refills no bucket. `unlimited` exempts globex from the rate limit, but not from its suspension.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 7s
calm: 2s
traffic:
  - {route: api, tenant: acme, rate: 10/s}
  - {route: api, tenant: globex, rate: 10/s}
faults: [at 2s revision, at 3s tenant globex suspend, at 4s tenant globex resume]
expect:
  - {admitted: 5, tenant: acme}
  - {refused: 0, tenant: globex, after: 2.500s}
  - {unauthorized: 9 to 11, tenant: globex}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {hourly: {key: tenant, limit: {rate: 5/h, burst: 5}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [hourly]}]
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {calls: {key: tenant, limit: {rate: 5/h, burst: 5}, renamed_from: hourly}}
    tenants: {globex: {limits: {calls: unlimited}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [calls]}]
