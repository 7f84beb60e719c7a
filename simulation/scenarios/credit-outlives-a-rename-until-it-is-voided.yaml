# 20 requests are included, and credit pays for 30 more. Another grant is voided unspent, and the rename changes nothing.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 8s
calm: 3s
traffic: [{route: api, tenant: acme, rate: 10/s}]
faults:
  - at 0s tenant acme limit monthly 20
  - at 0s quota-grant credit acme 500
  - at 500ms quota-grant credit acme 30
  - at 1s quota-void credit acme
  - at 3s revision
expect: [{admitted: 50}]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      monthly: {key: tenant, limit: 40, period: month, overflow: credit}
      credit: {key: tenant, limit: 0, period: never}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      calls: {key: tenant, limit: 40, period: month, overflow: wallet, renamed_from: monthly}
      wallet: {key: tenant, limit: 0, period: never, renamed_from: credit}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [calls]}]
