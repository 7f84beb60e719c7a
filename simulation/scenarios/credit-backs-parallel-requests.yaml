# Slow requests reserve more than their month has. acme has plenty of credit, and never waits. globex uses up
# its credit. The requests of initech cost less than its month, so its credit pays nothing.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 10s
calm: 4s
traffic:
  - {route: api, tenant: acme, rate: 5/s, response_time: 3s to 4s, headers_percent: 100}
  - {route: api, tenant: globex, rate: 10/s, response_time: 3s to 4s, headers_percent: 100}
  - {route: api, tenant: initech, rate: 12/s, during: 1s to 2s, response_time: 2s to 3s, headers_percent: 100}
faults:
  - at 4s isolate follower for 1s
expect:
  - {served: 100%, tenant: acme, before: 3s}
  - {served: 100%, tenant: initech}
  - {billed: 150, quota: monthly, tenant: acme}
  - {billed: 200 to 300, quota: credit, tenant: globex}
  - {billed: 0, quota: credit, tenant: initech}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      monthly: {key: tenant, limit: 150, period: month, overflow: credit, on_crash: deduct}
      credit: {key: tenant, limit: 100000, period: never, on_crash: deduct}
    tenants: {globex: {limits: {credit: 300}}, initech: {limits: {monthly: 1000}}}
    routes:
      - name: api
        match: {path: /api}
        upstream: api
        access: {issuers: [dev]}
        quotas: [{quota: monthly, cost: {reserve: 100, settle: {header: x-cost}}}]
