# Requests are admitted in one day, and their costs become known in the next.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 7s
start: "2026-03-29T23:59:56Z"
traffic: [{route: api, tenant: acme, rate: 10/s, response_time: 8s to 10s}]
faults: []
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {sold: {key: tenant, limit: 100000, period: day}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [{quota: sold, cost: {reserve: 10, settle: {header: x-cost}}}]}]
