# Reservations fill a bucket for longer than it takes to refill, and most of each is refunded.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 12s
traffic:
  - {route: api, tenant: acme, rate: 20/s, response_time: 9s to 10s}
  - {route: api, tenant: acme, rate: 50/s, at_once: 50}
faults: []
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, limit: {rate: 50/s, burst: 100}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [{quota: sold, cost: {reserve: 10, settle: {header: x-cost}}}]}]
