# A grant is voided while open requests hold a part of it.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 3s
traffic: [{route: api, tenant: acme, rate: 10/s, during: 500ms to 1s, response_time: 8s}]
faults: [at 0s quota-grant sold acme 100, at 1.500s quota-void sold acme]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, unit: tokens, limit: 0, period: never}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, meter: {pointer: /cost, reserve: 10}, quotas: [sold]}]
