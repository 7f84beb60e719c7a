# Without faults, a customer gets exactly its limit over three nodes, fast or slow.
for: 7s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: one-slow, rate: 1/s}
  - {route: api, tenant: one-fast, rate: 60/s, at_once: 30}
  - {route: api, tenant: fifty-slow, rate: 10/s}
  - {route: api, tenant: fifty-fast, rate: 60/s, at_once: 30}
  - {route: api, tenant: large, rate: 1800/s, at_once: 9, protocol: http2}
faults: []
expect:
  - {admitted: 1, tenant: one-slow}
  - {admitted: 1, tenant: one-fast}
  - {admitted: 50, tenant: fifty-slow}
  - {admitted: 50, tenant: fifty-fast}
  - {admitted: 10000, tenant: large}
  - {billed: 1, quota: monthly, tenant: one-fast}
  - {billed: 50, quota: monthly, tenant: fifty-fast}
  - {billed: 10000, quota: monthly, tenant: large}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {monthly: {key: tenant, limit: 50, period: month}}
    tenants:
      one-slow: {limits: {monthly: 1}}
      one-fast: {limits: {monthly: 1}}
      large: {limits: {monthly: 10000}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
