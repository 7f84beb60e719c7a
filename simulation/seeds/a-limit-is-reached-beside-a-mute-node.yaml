# Seed 1064025: a tenant reached its limit late in the liveness check, while a mute node held its last units. The
# invariant objected to the documented 6 s of `quota-undecided`.
nodes: 3
for: 18s
calm: 2s
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
liveness: {majority: [node-1, node-2], during: 1s to 16s}
faults:
  - at 1s mute node-3 for 15s
traffic:
  - {route: api, tenant: acme, rate: 11/s, spread: to node-1}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {hourly: {key: tenant, limit: 150, period: hour}}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [hourly]}
