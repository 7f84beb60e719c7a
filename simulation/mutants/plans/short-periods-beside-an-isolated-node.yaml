# An isolated node spends its large draws, while the others use up a quota per hour and a fixed window.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 8s
calm: 2s
traffic:
  - {route: api, tenant: acme, rate: 30/s}
  - {route: signup, tenant: globex, rate: 20/s}
faults: [at 2s isolate follower for 4s]
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      hourly: {key: tenant, limit: 100, period: hour}
      window: {key: address, limit: 60, period: hour}
    routes:
      - {name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [hourly]}
      - {name: signup, match: {path: /signup}, upstream: api, access: {issuers: [dev]}, quotas: [window]}
