# A customer exhausts March. April begins in Berlin's summer time while all nodes are down, and one clock is an hour ahead.
for: 20s
calm: 10s
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
start: "2026-03-31T23:59:53+02:00"
traffic:
  - {route: api, tenant: acme, rate: 20/s}
faults:
  - at 0s wall-jump node-2 by +1h
  - at 4s all-power, lost, for 5s
expect:
  - {admitted: 50, before: 4s}
  - {admitted: 100}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {monthly: {key: tenant, limit: 50, period: month, time_zone: Europe/Berlin}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
