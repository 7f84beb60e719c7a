# An isolated node draws for more keys than fit into a report. The others use up the budget of one of those keys.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 7s
calm: 1s
traffic:
  - {route: api, tenant: acme, rate: 100/s, spread: to node-1}
  - {route: api, tenant: acme, rate: 1/4s, spread: to node-3}
  - {route: api, tenant: customer, tenants: 5000, rate: 600/s, at_once: 3, spread: to node-3, protocol: http2}
faults: [at 2s isolate node-3 for 3s]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, limit: 300, period: month}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [sold]}]
