# Leaders change while every node has several reports pending, so some reports arrive without their predecessors.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 12s
calm: 4s
traffic: [{route: api, tenant: acme, tenants: 300, rate: 40/s}]
faults:
  - at 1s stop leader for 1s
  - at 3s pause leader for 1s
  - at 5s kill leader for 1s
  - at 7s deaf leader for 1s
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, limit: 50, period: month}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [sold]}]
