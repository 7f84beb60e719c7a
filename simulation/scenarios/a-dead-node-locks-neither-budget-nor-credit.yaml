# A node dies while its requests hold a whole budget and a whole credit. Both are free once it has missed a
# calendar minute, after about 74 s.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 92s
calm: 6s
start: "2027-01-15T09:30:45Z"
traffic:
  - {route: team, tenant: acme, rate: 12/s, during: 1s to 2s, spread: to node-3, response_time: 5s to 6s}
  - {route: paid, tenant: acme, rate: 12/s, during: 1s to 2s, spread: to node-3, response_time: 5s to 6s}
  - {route: team, tenant: acme, rate: 1/s, during: 77s to 82s, spread: to node-1}
  - {route: paid, tenant: acme, rate: 1/s, during: 77s to 82s, spread: to node-2}
faults:
  - at 2.100s kill node-3 for 82s
expect:
  - {served: 100%, after: 76s}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas:
      team: {key: tenant, limit: 1000, period: month, on_crash: forgive}
      monthly: {key: tenant, limit: 100, period: month, overflow: credit, on_crash: deduct}
      credit: {key: tenant, limit: 900, period: never}
    routes:
      - name: team
        match: {path: /team}
        upstream: api
        access: {issuers: [dev]}
        quotas: [{quota: team, cost: {reserve: 100, settle: {header: x-cost}}}]
      - name: paid
        match: {path: /paid}
        upstream: api
        access: {issuers: [dev]}
        quotas: [{quota: monthly, cost: {reserve: 100, settle: {header: x-cost}}}]
