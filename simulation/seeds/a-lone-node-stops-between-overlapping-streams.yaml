# Seed 77100: each stream that the only member accepted while it drained kept its ports open for another. It drained
# for the whole 30 s, and then cut the streams that it had accepted last.
nodes: 1
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 45s
calm: 42s
faults:
  - at 2s stop node-1 for 100ms
traffic:
  - {route: stream, tenant: acme, rate: 2/s, response_time: 5s to 8s}
expect: [{recovery: at most 13s}]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {monthly: {key: tenant, unit: tokens, limit: 100000, period: month}}
    routes:
      - {name: stream, match: {path: /stream}, upstream: api, access: {issuers: [dev]}, meter: {pointer: /cost, reserve: 10}, quotas: [monthly]}
