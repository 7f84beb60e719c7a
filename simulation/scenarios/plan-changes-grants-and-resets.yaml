# A downgrade and an upgrade give nothing extra. A grant adds 10, and a reset restores all 60, although both are sent twice.
for: 14s
calm: 4s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
traffic:
  - {route: api, tenant: acme, rate: 20/s}
faults:
  - at 1s revision
  - at 3s revision
  - at 6s quota-grant monthly acme 10
  - at 9s quota-reset monthly acme
expect:
  - {admitted: 50, before: 5.500s}
  - {admitted: 60, before: 8.500s}
  - {admitted: 120}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {monthly: {key: tenant, limit: 10, period: month}}
    tenants: {acme: {limits: {monthly: 50}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {monthly: {key: tenant, limit: 10, period: month}}
    tenants: {acme: {limits: {monthly: 10}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {monthly: {key: tenant, limit: 10, period: month}}
    tenants: {acme: {limits: {monthly: 50}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
