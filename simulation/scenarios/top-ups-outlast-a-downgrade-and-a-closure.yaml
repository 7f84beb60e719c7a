# Both tenants use their 10, buy 20, and spend 5 of them. acme moves down, up and down again, and globex upgrades with a new period
# while the leader dies. Each can then spend exactly the other 15, and globex also its new limit.
nodes: 3
network: {delay: 1ms to 2ms}
disk: {sync: 1ms to 4ms}
for: 24s
calm: 6s
start: "2027-01-15T09:30:45Z"
traffic:
  - {route: api, tenant: acme, rate: 10/s, during: 1s to 2.500s}
  - {route: api, tenant: globex, rate: 10/s, during: 1s to 2.500s}
  - {route: api, tenant: acme, rate: 10/s, during: 18s to 24s}
  - {route: api, tenant: globex, rate: 10/s, during: 18s to 24s}
faults:
  - at 0s quota-grant monthly acme 20
  - at 0s quota-grant monthly globex 20
  - at 7s tenant acme plan free
  - at 8s tenant acme plan pro
  - at 9s tenant acme plan free
  - at 10s tenant globex subscribe pro
  - at 10.050s kill leader for 1s
expect:
  - {admitted: 30, tenant: acme}
  - {admitted: 55, tenant: globex}
gateway:
  - |
    upstreams: {api: {endpoints: ["http://api.internal:8080"]}}
    issuers: {dev: {issuer: dev, audiences: [api], keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}}
    quotas: {monthly: {key: tenant, limit: 10, period: month}}
    plans: {free: {limits: {monthly: 2}}, pro: {limits: {monthly: 25}}}
    routes: [{name: api, match: {path: /api}, upstream: api, access: {issuers: [dev]}, quotas: [monthly]}]
