# A grant survives an upgrade and a rename to a soft limit. The void removes the half that is left.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 18s
calm: 3s
traffic:
  - {route: api, tenant: acme, rate: 20/s, during: 500ms to 1.500s}
  - {route: api, tenant: acme, rate: 10/s, during: 15s to 18s}
faults:
  - at 0s quota-grant monthly acme 20
  - at 4s upgrade node-1
  - at 8.100s upgrade node-2
  - at 12.200s upgrade node-3
  - at 13.500s revision
  - at 14.500s quota-void monthly acme
expect: [{admitted: 20, before: 2s}, {admitted: 25}]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {monthly: {key: tenant, limit: 10, period: month}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {calls: {key: tenant, limit: {included: 10, up_to: 15}, period: month, renamed_from: monthly}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [calls]}]
